"""A shared installation is set up from the command line, without a token on the gateway."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.servers.process import find_free_port
from tests.support.terminal import Terminal


@pytest.mark.slow
def test_first_administrator_adds_a_user_who_runs_a_workflow(tmp_path: Path) -> None:
    (tmp_path / "hello.yaml").write_text("workflow: hello\ntasks:\n  greet: {shell: echo hello}\n")
    url = f"http://127.0.0.1:{find_free_port()}"
    server = Terminal.create(tmp_path, WARRENER_LISTEN=url)

    def use_token(printed: str) -> Terminal:
        return Terminal.create(tmp_path, WARRENER_GATEWAY=url, WARRENER_TOKEN=printed.strip())

    ada = use_token(server.check_output("admin", "users", "bootstrap", "ada"))
    with server.run_up():
        assert "token is missing" in server.run("auth", "whoami").stderr
        for command in ("admin set project/red", "admin set user/bob", "admin projects set-member red bob submitter"):
            ada.check_output(*command.split())
        bob = use_token(ada.check_output("auth", "tokens", "create", "laptop", "--user", "bob"))
        bob.check_output("run", "hello.yaml")
        assert "owner    bob," in bob.check_output("status", "last")
        assert "'default' does not exist, or you have no access" in bob.run("--project", "default", "runs").stderr
