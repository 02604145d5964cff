"""Black-box tests of the CLI commands, run as real processes."""

from __future__ import annotations

import contextlib
import json
import os
import pty
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.terminal import WARRENER, Terminal

pytestmark = pytest.mark.slow

HELLO = """\
workflow: hello
params:
  who: {type: string, default: world}
tasks:
  greet:
    argv: [echo, "hello {{ params.who }}"]
  double:
    needs: [greet]
    call: {function: numbers.double, args: {x: 21}}
"""
BAD = """\
workflow: bad
tasks:
  boom:
    argv: [sh, -c, "printf '\\\\033[31mred\\\\033[0m\\\\n'; echo dead >&2; exit 3"]
  later:
    needs: [boom]
    argv: [echo, never]
"""
INVOCATIONS = """\
workflow: ways
tasks:
  way: {switch: {on: "'left'", cases: {left: left}, default: right}}
  left: {needs: [{task: way, case: left}], argv: ["false"]}
  right: {needs: [{task: way, case: right}], argv: ["true"]}
  undo: {needs: [{task: left, on: failed}], handles_failure: true, argv: ["true"]}
"""
LONG = """\
workflow: long
tasks:
  talk:
    shell: "echo first; seq 1 500000; echo THE-REASON >&2; exit 3"
"""
SLOW = """\
workflow: slow
tasks:
  nap:
    argv: [sh, -c, "echo begun; exec sleep 900"]
"""
NOBODY = """\
workflow: nobody
tasks:
  wait:
    call: {function: absent.f, args: {}}
"""
APP = """\
import warrener


@warrener.task(worker="numbers")
def double(x: int) -> int:
    return 2 * x
"""
RUN_ID = re.compile(r"\b[0-9a-hjkmnp-tv-z]{16}\b")


HEAVY = {
    "aio_pika", "asyncpg", "cryptography", "fastapi", "sqlalchemy",
    "uvicorn", "warrener.db", "warrener.worker",
}  # fmt: skip
"""Modules that are slow to import, and that commands do not need in order to query a local gateway."""


def _terminal(directory: Path) -> Terminal:
    for name, text in (
        ("hello", HELLO),
        ("bad", BAD),
        ("slow", SLOW),
        ("long", LONG),
        ("ways", INVOCATIONS),
        ("nobody", NOBODY),
    ):
        (directory / f"{name}.yaml").write_text(text)
    (directory / "my_numbers.py").write_text(APP)
    return Terminal.create(directory)


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    """Provide a terminal with `warrener up` running."""
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = _terminal(Path(directory))
        with terminal.run_up("--app", "my_numbers", "--slots", "2") as screen:
            assert "gateway     unix:" in screen
            assert "app         numbers: double" in screen
            yield terminal


@pytest.fixture
def offline(tmp_path: Path) -> Terminal:
    """Provide a terminal with no services running."""
    return _terminal(tmp_path)


# ── with `warrener up` running ──────────────────────────────────────────────────────────────────────────────────


def test_submit_watch_prints_tasks_and_outputs(terminal: Terminal) -> None:
    done = terminal.run("submit", "hello.yaml", "-p", "who=5", "--watch")
    assert done.returncode == 0, done.stderr
    run = RUN_ID.search(done.stdout)
    assert run
    assert "greet | hello 5\ngreet succeeded" in done.stdout
    assert "double: 42" in done.stdout
    assert terminal.run("logs", run[0], "greet").stdout == "hello 5\n"


def test_status_graph_draws_run(terminal: Terminal) -> None:
    assert terminal.run("submit", "ways.yaml", "--key", "ways", "--watch").returncode == 0
    run = terminal.submit("ways.yaml", "--key", "ways").split()[0]
    drawn = terminal.run("status", run, "--graph").stdout.splitlines()[3:]
    assert [line.rstrip() for line in drawn] == [
        "○ way  ✓ succeeded",
        "├─╮",
        "● │ left  ✗ failed  the command ended with exit code 1  if way case left",
        "● │ undo  ✓ succeeded  if left failed",
        "  ● right  – skipped  way selected the case left  if way case right",
    ]


def test_json_output_is_machine_readable(terminal: Terminal) -> None:
    done = terminal.run("submit", "bad.yaml", "--watch", "--json")
    run = json.loads(done.stdout)
    assert (done.returncode, run["state"], run["outputs"]) == (1, "failed", {})
    logs = terminal.run("logs", f"{run['id']}/boom", "--json").stdout.splitlines()
    assert {(line["stream"], line["text"]) for line in map(json.loads, logs)} == {
        ("stdout", "\x1b[31mred\x1b[0m\n"), ("stderr", "dead\n"),
    }  # fmt: skip
    assert json.loads(terminal.run("why", f"{run['id']}/later", "--json").stdout)["task"] == "later"
    refused = terminal.run("cancel", run["id"], "--json")
    assert (refused.returncode, json.loads(refused.stdout)) == (2, [])


def test_cancel_wait_handles_several_runs(terminal: Terminal) -> None:
    runs = [terminal.submit("nobody.yaml"), terminal.submit("slow.yaml")]
    done = terminal.run("cancel", "--wait", runs[0], "zzzzzz", runs[1], runs[0])
    assert done.stdout.splitlines() == [f"{run} has ended: cancelled." for run in runs]
    assert (done.returncode, "there is no run zzzzzz" in done.stderr) == (2, True)


def test_first_id_of_a_chain_leads_to_its_latest_run(terminal: Terminal) -> None:
    first = terminal.submit("nobody.yaml")
    terminal.check_output("cancel", "--wait", first)
    (linked,) = [run["id"] for run in json.loads(terminal.check_output("rerun", first, "--json"))]
    assert terminal.check_output("cancel", "--wait", first) == f"{linked} has ended: cancelled.\n"
    assert f"To see all tasks: warrener status {linked}" in terminal.run("status", first, "--watch").stdout
    assert f"Deleted the linked runs {first}, {linked}" in terminal.check_output("runs", "delete", linked, "--yes")


def test_same_idempotency_key_returns_same_run(terminal: Terminal) -> None:
    first = terminal.submit("hello.yaml", "--key", "once")
    again = terminal.submit("hello.yaml", "--key", "once")
    assert again.startswith(first)
    assert "it is the same run" in again


def test_watch_of_failed_run_exits_with_1_and_suggests_command(terminal: Terminal) -> None:
    done = terminal.run("submit", "bad.yaml", "-w")
    assert done.returncode == 1
    run = RUN_ID.search(done.stdout)
    assert run
    assert "exit code 3" in done.stdout
    assert f"warrener logs {run[0]} boom" in done.stdout
    logs = terminal.run("logs", run[0], "boom", "--follow")
    assert (logs.stdout, logs.stderr) == ("red\n", "dead\n")
    assert "because it needs boom, which has failed" in terminal.run("why", f"{run[0]}/later").stdout
    assert "exit code 3" in terminal.run("status", f"{run[0]}/boom").stdout
    assert "upstream failed" in terminal.run("status", run[0]).stdout


def test_long_log_is_truncated_in_middle_and_available_in_full(terminal: Terminal) -> None:
    run = RUN_ID.search(terminal.run("submit", "long.yaml", "-w").stdout)
    assert run
    logs = terminal.run("logs", run[0], "talk")
    first, newest = re.split(r"\n\[[\d,]+ bytes are missing here\]\n", logs.stdout)
    assert first.startswith("first\n1\n2\n")
    assert newest.endswith("\n499999\n500000\n")
    assert logs.stderr == "THE-REASON\n"
    whole = terminal.run("logs", run[0], "talk", "--full")
    assert whole.stdout.split() == ["first", *map(str, range(1, 500_001))]
    assert whole.stderr == "THE-REASON\n"


def test_failed_run_can_be_retried(terminal: Terminal) -> None:
    run = RUN_ID.search(terminal.run("submit", "bad.yaml", "-w").stdout)
    assert run
    assert f", which continues {run[0]}." in terminal.run("rerun", run[0]).stdout
    assert terminal.run("status", "last", "--watch").returncode == 1


def test_running_run_can_be_followed_and_cancelled(terminal: Terminal) -> None:
    run = terminal.submit("slow.yaml")
    with terminal.start("logs", run, "nap", "--stdout", "--follow") as follow:
        assert follow.stdout is not None
        assert follow.stdout.readline() == "begun\n"
        assert terminal.run("cancel", run).returncode == 0
        assert follow.wait(timeout=30) == 0
    watched = terminal.run("status", run, "--watch")
    assert watched.returncode == 1
    assert "cancelled" in watched.stdout
    again = terminal.run("cancel", run)
    assert (again.returncode, "nothing left to cancel" in again.stderr) == (2, True)


def test_ctrl_c_stops_watch_but_not_run(terminal: Terminal) -> None:
    run = terminal.submit("nobody.yaml")
    with terminal.start("status", run, "--watch") as watch:
        assert watch.stdout is not None
        while "running" not in watch.stdout.readline():
            pass
        watch.send_signal(signal.SIGINT)
        rest = watch.stdout.read()
        assert watch.wait(timeout=10) == 130
    assert f"{run} is still running" in rest
    assert "no worker for app absent is running" in terminal.run("why", f"{run}/wait").stdout
    assert json.loads(terminal.run("status", run, "--json").stdout)["state"] == "running"
    terminal.run("cancel", run)


def test_watch_on_tty_draws_progress_bar_and_summary(terminal: Terminal) -> None:
    seen = terminal.directory / "progress-bar-seen"
    waiting = HELLO.replace("[echo,", f'[sh, -c, "until [ -e {seen} ]; do sleep 0.1; done",')
    (terminal.directory / "waiting.yaml").write_text(waiting)
    pid, screen = pty.fork()
    if pid == 0:
        os.chdir(terminal.directory)
        os.execve(WARRENER, [WARRENER, "submit", "waiting.yaml", "-w"], terminal.environment)
    displayed = b""
    with contextlib.suppress(OSError):  # The pseudo-terminal is closed when the command exits.
        while piece := os.read(screen, 65_536):
            displayed += piece
            if "━".encode() in displayed:
                seen.touch()
    os.close(screen)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
    assert "━" in displayed.decode()
    assert "double: 42" in displayed.decode()


def test_list_commands_show_runs_workers_and_dead_letters(terminal: Terminal) -> None:
    run = terminal.submit("hello.yaml", "--owner", "lists")
    assert run in terminal.run("runs", "--owner", "lists").stdout
    workers = terminal.run("workers").stdout
    for kind in ("env", "stage", "job", "call numbers"):
        assert kind in workers
    assert terminal.run("admin", "get", "dead-letters").stdout == "There are no dead letters.\n"
    assert json.loads(terminal.run("runs", "--json", "--owner", "lists").stdout)["runs"][0]["id"] == run


def test_client_commands_do_not_import_server_modules(terminal: Terminal) -> None:
    run = terminal.submit("hello.yaml")
    for args in (("runs",), ("status", run), ("submit", "hello.yaml")):
        done = terminal.run(*args, PYTHONPROFILEIMPORTTIME="1")
        assert done.returncode == 0, done.stderr
        loaded = set(re.findall(r"\| +([\w.]+)$", done.stderr, re.MULTILINE))
        assert "warrener.client.blocking_connection" in loaded
        assert not loaded & HEAVY, args


def test_commands_that_only_read_import_little(terminal: Terminal) -> None:
    run = terminal.submit("hello.yaml")
    terminal.run("status", run, "--watch")
    task = json.loads(terminal.run("status", run, "--json").stdout)["tasks"][0]["name"]
    commands = f"status {run}", f"status {run}/{task}", f"logs {run}/{task}", f"why {run}", "runs --since 1h --tag a"
    for command in (*commands, "runs", "--help"):
        done = terminal.run(*command.split(), PYTHONPROFILEIMPORTTIME="1")
        assert done.returncode == 0, done.stderr
        loaded = set(re.findall(r"\| +([\w.]+)$", done.stderr, re.MULTILINE))
        assert not loaded & {"asyncio", "httpx", "yaml", "jinja2", "structlog"}, command
        assert sum(name.startswith("warrener") for name in loaded) <= 80, command


def test_second_up_in_same_directory_is_rejected(terminal: Terminal) -> None:
    second = terminal.run("up")
    assert second.returncode == 2
    assert re.search(r"another `warrener up` \(process \d+\) is already running in", second.stderr)


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (("submit", "hello.yaml", "-p", "whom=you"), 2, "no such parameter; did you mean 'who'?"),
        (("submit", "hello.yaml", "--owner", "Not A Name"), 2, "owner"),
        (("status", "zzzzzz"), 2, "there is no run zzzzzz"),
        (("status", "abcdefgh"), 2, "there is no run abcdefgh"),
        (("why", "/"), 2, "name one of its files"),
        (("admin", "get", "dead-letter/7"), 2, "no dead letter 7"),
        (("runs", "--state", "faild"), 2, "did you mean 'failed'?"),
    ],
)
def test_invalid_input_prints_one_line_error(
    terminal: Terminal, args: tuple[str, ...], code: int, message: str
) -> None:
    done = terminal.run(*args)
    assert done.returncode == code
    assert message in done.stderr
    assert done.stderr.startswith("warrener: ")
    assert "Traceback" not in done.stderr
    assert len(done.stderr.splitlines()) == 1


# ── with no services running ────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("args", [("runs",), ("workers",), ("admin", "get", "dead-letters")])
def test_missing_gateway_error_suggests_warrener_up(offline: Terminal, args: tuple[str, ...]) -> None:
    done = offline.run(*args)
    assert done.returncode == 1
    assert "is `warrener up` running?" in done.stderr


def test_submit_leaves_the_state_of_a_stopped_server_alone(offline: Terminal) -> None:
    (Path(offline.environment["WARRENER_STATE"]) / "keys").mkdir(parents=True, exist_ok=True)
    done = offline.run("submit", "hello.yaml")
    assert done.returncode == 1
    assert "is `warrener up` running?" in done.stderr


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (("submit", "nope.yaml"), "nope.yaml: cannot be read: No such file or directory"),
        (("submit", "hello.yaml", "-p", "who"), "write a parameter as name=value"),
        (("submit", "hello.yaml", "--params", "nope.yaml"), "No such file"),
        (
            ("submit", "wrong.yaml"),
            "2 problems\n  wrong.yaml:3: tasks.a: a task must have exactly one of shell",
        ),
        (("validate", "wrong.yaml"), "wrong.yaml:3"),
        (("validate",), "specify a workflow FILE, or --schema"),
        (("up", "--app", "no_such_module"), "there is no module no_such_module"),
        (("serve", "scheduler"), "WARRENER_BROKER is not set"),
        (("serve", "schedule"), "schedule"),
        (("admin", "keys", "/dev/null/keys"), "cannot create keys"),
        (("nonsense",), "No such command"),
    ],
)
def test_invalid_input_exits_with_2_without_traceback(offline: Terminal, args: tuple[str, ...], message: str) -> None:
    (offline.directory / "wrong.yaml").write_text("workflow: wrong\ntasks:\n  a: {arg: [x]}\n")
    done = offline.run(*args)
    assert done.returncode == 2
    assert message in done.stderr
    assert "Traceback" not in done.stderr


def test_validate_works_without_gateway(offline: Terminal) -> None:
    assert offline.run("validate", "hello.yaml").stdout == "hello.yaml is valid: workflow hello, 2 tasks.\n"
    assert json.loads(offline.run("validate", "--schema").stdout)["properties"]["tasks"]


def test_validate_reports_problems_as_json(offline: Terminal) -> None:
    (offline.directory / "wrong.yaml").write_text("workflow: wrong\ntasks:\n  a: {arg: [x]}\n")
    done = offline.run("validate", "wrong.yaml", "--json")
    assert done.returncode == 2
    assert all(problem.startswith("wrong.yaml:3") for problem in json.loads(done.stdout)["problems"])
    assert json.loads(offline.run("validate", "hello.yaml", "--json").stdout)["tasks"] == ["greet", "double"]


def test_keys_command_keeps_existing_keys(offline: Terminal) -> None:
    assert offline.run("admin", "keys", "keys").returncode == 0
    before = (offline.directory / "keys/submit.key").read_text()
    assert offline.run("admin", "keys", "keys").returncode == 0
    assert (offline.directory / "keys/submit.key").read_text() == before


def test_help_lists_commands_without_importing_heavy_modules(offline: Terminal) -> None:
    text = offline.run("--help").stdout
    for command in ("up", "serve", "submit", "runs", "status", "logs", "cancel", "rerun", "why", "workers", "validate"):
        assert re.search(rf"\n  {command} ", text), command
    heavy = ["pydantic", "httpx", "sqlalchemy", "yaml", "asyncio"]
    script = f"import sys, warrener_services.cli.__main__; print([m for m in {heavy} if m in sys.modules])"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert loaded.stdout.strip() == "[]"
    assert offline.run("--version").stdout.startswith("warrener ")
