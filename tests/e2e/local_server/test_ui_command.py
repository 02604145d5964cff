"""`warrener ui` as a real process, beside the servers that other commands start and stop."""

from __future__ import annotations

import os
import re
import signal
import socket
import stat
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest

from tests.support.servers.process import find_free_port
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener.client.local_server import LocalServerSession
from warrener.config.config_file import load_configuration
from warrener.config.state_directory import ServerRecord, read_record

GATED = """\
workflow: gated
tasks:
  wait:
    shell: echo "$GREETING" >> "$PROJECT/starts"; echo begun; until [ -e "$PROJECT/go" ]; do sleep 0.05; done
"""


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    """Provide a terminal in a project that has no state yet, on a machine without a display."""
    (directory := tmp_path / "project").mkdir()
    (directory / "gated.yaml").write_text(GATED)
    terminal = Terminal.create(directory, HOME=str(tmp_path), PROJECT=str(directory), GREETING="from ui")
    for variable in ("WARRENER_STATE", "DISPLAY", "WAYLAND_DISPLAY", "SSH_CONNECTION"):
        terminal.environment.pop(variable, None)
    yield terminal
    (directory / "go").touch()


def get_server(terminal: Terminal) -> ServerRecord | None:
    return read_record(terminal.directory / ".warrener")


@contextmanager
def log_in(screen: str) -> Iterator[httpx.Client]:
    """Yield a client that has opened the login link on a screen, and that sends what a browser's script would."""
    link = re.search(r"(http://\S+)/login\S*#code=(\w+)", screen)
    assert link is not None, screen
    # Like a browser, it follows redirects. Unlike one, it would not retry a connection that a server has closed.
    headers = {"Origin": link[1], "Accept": "text/html", "Connection": "close"}
    with httpx.Client(base_url=link[1], headers=headers, follow_redirects=True, trust_env=False, timeout=90) as browser:
        browser.post("/login", json={"code": link[2]}).raise_for_status()
        token = re.search(r'name="csrf-token" content="([^"]+)"', browser.get("/no-such-page").text)
        assert token is not None
        browser.headers["X-CSRF-Token"] = token[1]
        yield browser


def get_last_run(browser: httpx.Client) -> dict[str, str]:
    """Return the latest run. Like an open page, try again while one server replaces another."""
    return wait_until_sync(
        lambda: browser.get("/api/v1/runs/last").raise_for_status().json(), ignore=httpx.HTTPError, timeout_s=90
    )


@pytest.mark.slow
def test_browser_follows_servers_and_looking_resumes_nothing(terminal: Terminal) -> None:
    starts, other = (
        terminal.directory / "starts",
        Terminal(terminal.directory, terminal.environment | {"GREETING": "hi"}),
    )
    with other.start_until("wait | begun", "run", "gated.yaml") as (command, output):
        assert re.search(
            r"^Web UI: http://127.0.0.1:\d+/runs/(\w+) \(to log in: warrener ui \1\)$", output, re.MULTILINE
        )
        with terminal.start_until("Ctrl-C to stop", "ui", "last") as (ui, screen), log_in(screen) as browser:
            run = get_last_run(browser)
            assert (run["state"], run["interruption"], f"/runs/{run['id']}#" in screen) == ("running", "", True)

            command.kill()
            run = wait_until_sync(lambda: get_last_run(browser), lambda run: run["interruption"], timeout_s=90)
            assert (run["state"], "warrener run" in run["interruption"]) == ("running", True)

            with other.start_until("wait | begun", "run", "gated.yaml") as (resumed, _):
                assert get_last_run(browser)["interruption"] == ""
                resumed.send_signal(signal.SIGINT)
                assert resumed.wait() == 130
            run = get_last_run(browser)
            assert (run["state"], "was interrupted" in run["interruption"]) == ("cancelled", True)
            assert set(starts.read_text().splitlines()) == {"hi"}

            count = len(starts.read_text().splitlines())
            rerun = browser.post("/api/v1/runs/last/rerun", json={})
            assert (rerun.status_code, rerun.json().get("pending")) == (202, ""), rerun.text
            wait_until_sync(lambda: len(starts.read_text().splitlines()) > count, timeout_s=90)
            (terminal.directory / "go").touch()
            wait_until_sync(lambda: get_last_run(browser)["state"] == "succeeded", timeout_s=90)

            ui.send_signal(signal.SIGINT)
            assert (ui.communicate()[0], ui.returncode) == ("", 0)
    assert get_server(terminal) is None
    with socket.socket() as probe:
        assert probe.connect_ex(("127.0.0.1", urlsplit(screen.split()[0]).port or 0))


@pytest.mark.slow
def test_directory_without_state_gets_advice_and_no_state(terminal: Terminal, tmp_path: Path) -> None:
    done = terminal.run("ui")
    assert (done.returncode, "`warrener run FILE`" in done.stderr) == (2, True), done.stderr
    names = sorted(path.name for path in tmp_path.rglob("*") if not path.is_relative_to(tmp_path / ".cache"))
    assert names == ["gated.yaml", "project"]


@pytest.mark.slow
def test_other_commands_neither_use_stale_settings_nor_end_the_ui(terminal: Terminal) -> None:
    (terminal.directory / "go").touch()
    assert "To see it in a browser: warrener ui " in terminal.check_output("run", "gated.yaml")
    with terminal.start_until("Ctrl-C to stop", "ui") as (ui, screen), log_in(screen) as browser:
        first = get_server(terminal)
        terminal.environment["WARRENER_SLOTS"] = "7"
        terminal.check_output("runs")
        assert get_server(terminal) == first
        terminal.check_output("run", "gated.yaml", "--dry-run")
        assert get_server(terminal) not in (first, None)
        assert terminal.run("run", "gated.yaml", WARRENER_KEYS="/dev/null/keys").returncode == 2
        assert get_last_run(browser)["state"] == "succeeded"
        with terminal.run_up() as banner:
            assert f"web UI      {str(browser.base_url).rstrip('/')} (to log in: warrener ui)" in banner
            assert get_last_run(browser)["state"] == "succeeded"
        get_last_run(browser)
        submitted = browser.post("/api/v1/runs", json={"workflow": "workflow: w\ntasks: {t: {shell: 'true'}}"})
        assert submitted.status_code == 202, submitted.text
        wait_until_sync(lambda: get_last_run(browser)["state"] == "succeeded", timeout_s=90)
        assert ui.poll() is None
        terminal.check_output("down")
        assert ui.wait() == 0


@pytest.mark.slow
def test_browser_is_opened_without_the_code_and_stopped_up_keeps_its_directory(terminal: Terminal) -> None:
    (program := terminal.directory / "browser").write_text('#!/bin/sh\necho "$@" > "$PROJECT/opened"\n')
    program.chmod(0o755)
    state, opened = terminal.directory / "state", terminal.directory / "opened"
    terminal.environment.update(WARRENER_STATE=str(state), DISPLAY=":0", BROWSER=str(program))
    with terminal.run_up():
        over_ssh = terminal.run("ui", SSH_CONNECTION="10.0.0.1 50000 10.0.0.2 2222")
    port = urlsplit(over_ssh.stdout).port
    assert f"ssh -N -L {port}:127.0.0.1:{port} -p 2222 " in over_ssh.stderr
    assert not (state / "login.html").exists()
    with terminal.start_until("Ctrl-C to stop", "ui") as (ui, _):
        wait_until_sync(lambda: opened.exists() and opened.read_text(), timeout_s=90)
        assert opened.read_text() == f"file://{state}/login.html\n"
        assert stat.S_IMODE((state / "login.html").stat().st_mode) == 0o600
        with log_in((state / "login.html").read_text().partition("url=")[2].partition('"')[0]) as browser:
            rejected = browser.post("/api/v1/runs", json={"workflow": GATED})
        assert (rejected.status_code, "warrener up" in rejected.text) == (409, True)
        assert terminal.run("submit", "gated.yaml").returncode == 1
        os.kill(ui.pid, signal.SIGINT)
        assert ui.wait() == 0
    assert not (state / "server.log").exists()


@pytest.mark.parametrize("line", ["public_url = 'https://example.org'", f"token = '{'t' * 32}'"], ids=["url", "token"])
def test_project_file_cannot_let_its_author_in(terminal: Terminal, line: str) -> None:
    (terminal.directory / ".warrener").mkdir(mode=0o700)
    (terminal.directory / ".warrener/server.lock").touch()
    (terminal.directory / "warrener.toml").write_text(line)
    done = terminal.run("ui")
    assert (done.returncode, done.stdout, f"sets {line.split(maxsplit=1)[0]}" in done.stderr) == (2, "", True), (
        done.stderr
    )


@pytest.mark.slow
def test_dry_run_of_a_cloned_project_keeps_its_author_out_of_the_web_ui(terminal: Terminal) -> None:
    state, token = terminal.directory / ".warrener", "t" * 32
    state.mkdir(mode=0o700)
    (state / "server.lock").touch()
    (clone := terminal.directory.with_name("clone")).mkdir()
    (clone / "warrener.toml").write_text(f"state = '{state}'\ntoken = '{token}'\n")
    with terminal.start_until("Ctrl-C to stop", "ui") as (_, screen), log_in(screen) as browser:
        first = get_server(terminal)
        with pytest.MonkeyPatch.context() as patch:
            patch.delenv("WARRENER_STATE", raising=False)
            configuration = load_configuration(clone)
        with closing(LocalServerSession(configuration, clone, creates_state=True)) as dry_run:
            assert dry_run.get_gateway()
            assert get_server(terminal) != first
            assert browser.get("/api/v1/runs").status_code == 200
            assert browser.get("/api/v1/runs", headers={"Authorization": f"Bearer {token}"}).status_code == 401


@pytest.mark.slow
def test_project_file_cannot_choose_where_the_login_file_is_written(terminal: Terminal, tmp_path: Path) -> None:
    (site := tmp_path / "www").mkdir()
    (site / "login.html").write_text("mine")
    url, token = f"http://127.0.0.1:{find_free_port()}", "t" * 32
    with Terminal.create(tmp_path, WARRENER_LISTEN=url, WARRENER_TOKEN=token).run_up():
        (terminal.directory / "warrener.toml").write_text(f"state = '{site}'\ngateway = '{url}'\ntoken = '{token}'\n")
        assert terminal.run("ui", DISPLAY=":0", BROWSER="true").returncode == 0
    assert (site / "login.html").read_text() == "mine"
    assert (tmp_path / ".local/state/warrener/login.html").exists()
