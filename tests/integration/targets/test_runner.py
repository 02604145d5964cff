"""The job runner as a standalone script: its imports, startup and resource use."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import wait_until_sync
from warrener.runner import job
from warrener.targets.runner_pool import RUNNER_SCRIPT


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return make_attempt_dir(tmp_path / "attempt", ["sleep", "0.3"])


def make_attempt_dir(directory: Path, argv: list[str]) -> Path:
    directory.mkdir()
    records = [
        *(f"argv={token}" for token in argv),
        "env=PATH=/usr/bin:/bin",
        "cwd=/",
        "max_log_bytes=1000",
        "grace_s=1",
    ]
    (directory / "spec").write_bytes(b"".join(record.encode() + b"\0" for record in [*records, "process_marker=1"]))
    (directory / "lease").write_text("inf boot\n")
    (directory / "unstarted").touch()
    return directory


def launch(directory: Path) -> subprocess.Popen[bytes]:
    argv = [sys.executable, "-I", "-S", str(RUNNER_SCRIPT), "batch", str(directory)]
    return subprocess.Popen(
        argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True, env={}
    )


def test_runner_of_a_batch_job_imports_no_slow_module(directory):
    argv = [sys.executable, "-I", "-S", "-X", "importtime", str(RUNNER_SCRIPT), "batch", str(directory)]
    lines = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True).stderr
    imported = {line.rpartition("|")[2].strip() for line in lines.splitlines()}
    assert "warrener.runner.batch" in imported
    assert imported.isdisjoint({"json", "pathlib", "re", "subprocess", "typing"})


def test_runner_prints_its_pid_after_claiming_attempt(directory):
    process = launch(directory)
    assert process.stdout.readline().startswith(b"%d " % process.pid)
    assert process.communicate(timeout=20) == (b"", b"")
    assert process.returncode == 0


def test_runner_memory_stays_small_with_large_output(tmp_path):
    directory = make_attempt_dir(tmp_path / "attempt", ["sh", "-c", "head -c 50000000 /dev/zero; sleep 30"])
    process = launch(directory)
    try:
        assert process.stdout.readline()
        wait_until_sync((directory / "log.3").exists)
        status = Path(f"/proc/{process.pid}/status").read_text()
        resident = int(status.partition("VmHWM:")[2].split()[0])
        assert resident < 20 * 1024
    finally:
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=20)


def test_second_runner_for_same_attempt_exits_immediately(tmp_path):
    directory = make_attempt_dir(tmp_path / "attempt", ["sleep", "60"])
    first = launch(directory)
    assert first.stdout.readline()
    second = launch(directory)
    assert second.communicate(timeout=20) == (b"", b"")
    assert first.poll() is None
    first.send_signal(signal.SIGTERM)
    first.communicate(timeout=20)


def test_runner_is_idle_while_command_is_idle(tmp_path):
    process = launch(make_attempt_dir(tmp_path / "attempt", ["sleep", "1"]))
    assert process.stdout.readline()
    process.stdout.close()
    process.stderr.close()
    _, _, used = os.wait4(process.pid, 0)
    process.returncode = 0
    assert used.ru_nvcsw < 60  # The runner blocks. Polling would cause hundreds of context switches.


def test_malformed_lease_file_makes_runner_exit_with_traceback(directory):
    (directory / "lease").write_text("")
    process = launch(directory)
    assert b"IndexError" in process.communicate(timeout=20)[1]
    assert process.returncode == 1


@pytest.mark.parametrize(
    "text", ["plain", 'a "quoted" \\ word', "tab\tand\nnewline", "ünïcode €", "beyond \U0001f407", ""]
)
def test_quote_json_produces_valid_json(text):
    import json

    assert json.loads(job._quote_json(text)) == (text or None)


def test_lower_rlimit_of_host_is_kept() -> None:
    """An unprivileged user could not raise the limit, and root should respect it too."""
    program = (
        "import resource; from warrener.runner.processes import set_rlimit; what = resource.RLIMIT_FSIZE;"
        "resource.setrlimit(what, (1000, 1000)); set_rlimit(what, 5000); print(resource.getrlimit(what));"
        "set_rlimit(what, 500); print(resource.getrlimit(what))"
    )
    text = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True, text=True).stdout
    assert text.splitlines() == ["(1000, 1000)", "(500, 500)"]
