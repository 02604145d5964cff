"""A run survives the loss of a login that needs a password, and the user is told how to log in again."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.ssh_site import SshSite
from tests.support.terminal import WARRENER, Terminal
from tests.support.waiting import wait_until_sync

pytestmark = [pytest.mark.ssh, pytest.mark.root, pytest.mark.slow]

LOGIN = "admin targets login ada@Hpc"
WORKFLOW = """
workflow: long
tasks:
  job:
    shell: echo once >>~/count; until [ -e ~/finish ]; do sleep 0.2; done
"""


def test_expired_login_is_explained_everywhere_and_work_resumes_after_named_command(tmp_path: Path) -> None:
    terminal = Terminal.create(tmp_path, WARRENER_LEASE="10s")
    with SshSite(tmp_path, terminal.environment) as site:
        site.config = "User nobody"  # Staging must use the user of the target.
        site.require_password()
        site.start()
        site.callback((site.home / "finish").touch)
        terminal.environment.update(WARRENER_TARGET=f"ssh://ada@Hpc{site.home}/jobs")
        (tmp_path / "long.yaml").write_text(WORKFLOW)
        (tmp_path / "more.yaml").write_text(
            "workflow: more\ntasks:\n  job: {shell: 'true'}\n"
            f"  fetch: {{stage: [{{from: 'sftp://Hpc{site.home}/count', to: count}}]}}"
        )
        log_out = site.run(f"{WARRENER} {LOGIN}").splitlines()[-1]
        with terminal.run_up(), terminal.start_until("job", "run", "long.yaml") as (follower, _):
            wait_until_sync((site.home / "count").exists)
            site.run(log_out)
            assert follower.stdout is not None
            assert any(LOGIN in line for line in follower.stdout)
            wait_until_sync(lambda: terminal.check_output("workers"), lambda text: "disconnected" in text)
            later = terminal.submit("more.yaml").split()[0]
            for command in ("workers", "admin alerts list", f"why {later}/job", f"why {later}/fetch"):
                text = wait_until_sync(
                    lambda command=command: " ".join(terminal.check_output(*command.split()).split()),
                    lambda text: LOGIN in text,
                )
                assert "Permission denied (password)" in text
                assert "worker-lost" not in text
            (site.home / "finish").touch()
            site.run(f"{WARRENER} {LOGIN}")
            assert follower.wait(timeout=60) == 0
            wait_until_sync(lambda: json.loads(terminal.run("status", later, "--json").stdout)["state"] == "succeeded")
            assert "bashrc" not in terminal.check_output("logs", later, "job")
        assert (site.home / "count").read_text() == "once\n"
        assert site.count_in_log("authenticating user") <= 2
