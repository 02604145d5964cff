"""The tests cannot reach a developer's own server or settings, and leave no embedded server behind."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.isolation import IsolationError, find_system_ssh, isolate_process
from tests.support.waiting import wait_until_sync
from warrener.config.settings import Settings
from warrener.config.state_directory import read_record
from warrener.ssh.connections import SshConnectionPool

ROOT = Path(__file__).parents[3]
KILLED_TEST = """
import json, os, pathlib, sys
from tests.support.isolation import isolate_process
isolate_process()
from warrener.local.embedded import connect
os.environ["WARRENER_STATE"] = sys.argv[1]
with connect(None) as connection:
    connection.keep_running()
    connection.client.submit({"workflow": "w", "tasks": {"a": {"argv": ["sleep", "600"]}}})
    print(json.dumps([os.environ["HOME"], connection.is_embedded]), flush=True)
    os.kill(os.getpid(), 9)
"""


@pytest.mark.slow
def test_killed_test_has_used_its_own_server_and_leaves_nothing_behind(tmp_path: Path) -> None:
    (own := tmp_path / ".config/warrener").mkdir(parents=True)
    (own / "warrener.toml").write_text("gateway = 'http://127.0.0.1:1'")
    developer = {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(own.parent), "WARRENER_GATEWAY": "http://127.0.0.1:1"}
    done = subprocess.run(
        [sys.executable, "-c", KILLED_TEST, tmp_path / "state"],
        cwd=ROOT, env=os.environ | developer, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == -9, done.stderr
    home, is_embedded = json.loads(done.stdout)
    assert is_embedded
    wait_until_sync(lambda: not Path(home).exists(), timeout_s=90)
    assert read_record(tmp_path / "state") is None


@pytest.mark.skipif(find_system_ssh() is None, reason="ssh is not installed")
async def test_default_ssh_settings_use_no_file_of_the_developer(tmp_path: Path) -> None:
    pool = SshConnectionPool.from_settings(Settings(state=tmp_path))
    assert pool.client.directory is None
    destination = await pool.resolve(("127.0.0.1", None))
    assert destination.options["identityfile"] == [f"{Path.home()}/.ssh/id_ed25519"]
    assert destination.options["userknownhostsfile"] == [f"{Path.home()}/.ssh/known_hosts"]


@pytest.mark.parametrize("name", ["warrener.toml", ".warrener/server.lock"])
def test_project_above_the_temporary_directory_is_refused(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).touch()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "below"))
    with pytest.raises(IsolationError, match=str(tmp_path / Path(name).parts[0])):
        isolate_process()
