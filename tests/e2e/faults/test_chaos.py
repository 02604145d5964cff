"""Short versions of the chaos campaigns, run through their real command. `scripts/chaos` runs the full versions."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.sampling import SEED, sample
from tests.support.servers.virtual_hosts import get_skip_reason
from tests.support.waiting import wait_until_sync

ROOT = Path(__file__).parents[3]
SKIP_REASON = get_skip_reason()

pytestmark = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.rabbitmq,
    pytest.mark.postgresql,
    pytest.mark.serf,
    pytest.mark.skipif(bool(SKIP_REASON), reason=SKIP_REASON),
]


@pytest.fixture
def shared_dir(request: pytest.FixtureRequest) -> Iterator[Path]:
    """Provide a directory that, unlike pytest's, the PostgreSQL user can access. It is kept if the test fails."""
    failed_before = request.session.testsfailed
    directory = Path(tempfile.mkdtemp(prefix="warrener-chaos-"))
    directory.chmod(0o755)
    yield directory
    if request.session.testsfailed == failed_before:
        shutil.rmtree(directory)


def start(directory: Path, *args: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "tests.chaos", *args, "--dir", str(directory)],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def list_leftover_processes(directory: Path) -> list[str]:
    """Return the IDs of the processes that a campaign in this directory left running."""
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            about = (entry / "environ").read_bytes() + (entry / "cmdline").read_bytes()
        except OSError:
            continue
        if str(directory).encode() in about:
            found.append(entry.name)
    return found


@pytest.mark.parametrize("campaign", sample(["kills", "mixed", "batch"], 1))
def test_short_campaign_has_no_lost_duplicated_stuck_or_unexpected_runs(campaign: str, shared_dir: Path) -> None:
    process = start(shared_dir / "c", campaign, "--short", "--trials", "8", "--seed", str(SEED))
    out, err = process.communicate()
    about = f"TEST_SEED={SEED}\n{err}"
    assert out, about
    text = json.loads(out)
    wrong = {kind: text[kind] for kind in ("lost", "duplicated", "stuck", "unexpected")}
    assert wrong == dict.fromkeys(wrong, 0), about
    # `late` is not checked, because a machine that runs tests may be busy with other work.
    assert text["trials"] >= 4, about
    assert list_leftover_processes(shared_dir) == []


@pytest.mark.parametrize("how", sample([signal.SIGINT, signal.SIGTERM, signal.SIGKILL], 1))
def test_interrupted_campaign_leaves_no_processes(how: signal.Signals, shared_dir: Path) -> None:
    process = start(shared_dir / "c", "kills", "--short")
    agent = shared_dir / "c" / "serf-head-1"
    wait_until_sync(
        lambda: agent.exists() or process.poll() is not None, timeout_s=90
    )  # Wait until the hosts and servers have started.
    assert process.poll() is None, process.communicate()
    if how is signal.SIGINT:
        os.killpg(process.pid, how)  # A terminal sends Ctrl-C to the whole process group.
    else:
        process.send_signal(how)
    process.communicate()
    wait_until_sync(lambda: list_leftover_processes(shared_dir), lambda left: not left)
