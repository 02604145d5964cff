"""Commands that the `warrener` program hands over to the command server of a running embedded server."""

from __future__ import annotations

import fcntl
import os
import signal
import struct
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from tests.support.terminal import WARRENER, Terminal
from tests.support.waiting import wait_until_sync
from warrener.config.state_directory import read_record

BLOCKING = """\
workflow: blocking
tasks:
  wait:
    shell: echo $$ >> "$PROJECT/starts"; until [ -e "$PROJECT/go" ]; do sleep 0.05; done
"""
NOTES = """\
workflow: notes
params: {word: {default: none}}
tasks:
  note: {shell: 'echo seen {{ params.word }} "${SEED-none} $(umask)"'}
"""


@pytest.fixture(scope="module")
def shared_terminal(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    directory = tmp_path_factory.mktemp("project")
    (directory / "blocking.yaml").write_text(BLOCKING)
    (directory / "notes.yaml").write_text(NOTES)
    terminal = Terminal.create(directory, WARRENER_IDLE_TIMEOUT="10m", PROJECT=str(directory))
    del terminal.environment["WARRENER_STATE"]
    yield terminal
    terminal.run("down")


@pytest.fixture
def terminal(shared_terminal: Terminal) -> Terminal:
    """Provide a project whose server was started by a command of this terminal."""
    for name in ("starts", "go"):
        (shared_terminal.directory / name).unlink(missing_ok=True)
    shared_terminal.check_output("run", "notes.yaml")
    return shared_terminal


def get_server(terminal: Terminal) -> psutil.Process:
    record = read_record(terminal.directory / ".warrener")
    assert record is not None
    return psutil.Process(record.pid)


def get_command_server(terminal: Terminal) -> psutil.Process:
    return next(child for child in get_server(terminal).children() if "command server" in " ".join(child.cmdline()))


def has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def wait_for_job(terminal: Terminal) -> psutil.Process:
    starts = terminal.directory / "starts"
    return psutil.Process(int(wait_until_sync(lambda: starts.exists() and starts.read_text(), timeout_s=90)))


def run_listing_imports(
    terminal: Terminal, *args: str, umask: int = -1, **variables: str
) -> tuple[subprocess.CompletedProcess[str], bool]:
    """Run a command, and also return whether it was handed over."""
    done = subprocess.run(
        [sys.executable, "-X", "importtime", WARRENER, *args], cwd=terminal.directory, umask=umask,
        env=terminal.environment | variables, capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    return done, " typer\n" not in done.stderr


@contextmanager
def start_blocking_run(terminal: Terminal) -> Iterator[tuple[subprocess.Popen[str], psutil.Process, psutil.Process]]:
    """Yield a command, the child that runs it, and its job."""
    with subprocess.Popen(
        [WARRENER, "run", "blocking.yaml"], cwd=terminal.directory, env=terminal.environment, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, process_group=0,
    ) as command:  # fmt: skip
        try:
            job = wait_for_job(terminal)
            (child,) = get_command_server(terminal).children()
            yield command, child, job
        finally:
            command.kill()


def test_child_has_the_arguments_streams_and_exit_code_of_its_command(terminal: Terminal) -> None:
    done, is_handed_over = run_listing_imports(terminal, "run", "notes.yaml", "-p", "word=second")
    assert (done.returncode, is_handed_over, "seen second none" in done.stdout + done.stderr) == (0, True, True)
    done, is_handed_over = run_listing_imports(terminal, "status", COLUMNS="50")
    assert (done.returncode, is_handed_over) == (2, True)
    assert "Usage: warrener status" in done.stderr
    assert len(done.stderr.splitlines()[-1]) == 50
    assert "there is no run" in terminal.run("status", "zzzz").stderr.lower()
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "w") as closed:
        done = subprocess.run(
            [WARRENER, "runs"], cwd=terminal.directory, env=terminal.environment, stdout=closed,
            stderr=subprocess.PIPE, text=True, check=False,
        )  # fmt: skip
    assert (done.returncode, done.stderr) == (1, "")


def test_live_view_fits_the_terminal_and_ctrl_c_stops_the_job(terminal: Terminal) -> None:
    keyboard, device = os.openpty()
    fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", 24, 33, 0, 0))
    argv = ["setsid", "--ctty", "--wait", WARRENER, "run", "blocking.yaml"]
    options = {"cwd": terminal.directory, "env": terminal.environment}
    with (
        subprocess.Popen(argv, stdin=device, stdout=device, stderr=device, **options) as command,  # type: ignore[call-overload]
        os.fdopen(keyboard, "r+b", buffering=0) as screen,
    ):
        os.close(device)
        job = wait_for_job(terminal)
        assert len(get_command_server(terminal).children()) == 1
        shown = b""
        while b"Ctrl-C stops" not in shown:
            shown += screen.read(4096)
        screen.write(b"\x03")
        with suppress(OSError):  # The last process has closed the terminal.
            while chunk := screen.read(4096):
                shown += chunk
        assert (command.wait(), has_ended(job)) == (130, True)
    assert b"\x1b[?25h" in shown  # The cursor is visible again.
    assert b"Ctrl-C stops the run; the same command" not in shown


def test_child_is_suspended_continued_and_terminated_with_its_command(terminal: Terminal) -> None:
    with start_blocking_run(terminal) as (command, child, job):
        command.send_signal(signal.SIGTSTP)
        wait_until_sync(lambda: {psutil.Process(command.pid).status(), child.status()} == {psutil.STATUS_STOPPED})
        command.send_signal(signal.SIGCONT)
        wait_until_sync(lambda: child.status() != psutil.STATUS_STOPPED)
        command.terminate()
        assert (command.wait(60), has_ended(job)) == (130, True)


def test_child_outlives_its_server_and_restarts_it(terminal: Terminal) -> None:
    command_server = get_command_server(terminal)
    with start_blocking_run(terminal) as (command, _, _):
        get_server(terminal).kill()
        wait_until_sync(lambda: has_ended(command_server))
        (terminal.directory / "go").touch()
        assert command.wait(90) == 0


def test_killing_the_command_ends_its_child_and_its_job(terminal: Terminal) -> None:
    server = get_server(terminal)
    with start_blocking_run(terminal) as (command, child, job):
        command.kill()
        wait_until_sync(lambda: all(map(has_ended, (child, job, server))))
    (terminal.directory / "go").touch()
    terminal.check_output("run", "blocking.yaml")


def test_run_whose_state_directory_is_moved_says_so_and_does_not_recreate_it(terminal: Terminal) -> None:
    state = terminal.directory / ".warrener"
    with start_blocking_run(terminal) as (command, _, job):
        state.rename(terminal.directory / "moved")
        output = command.communicate(timeout=90)[0]
        wait_until_sync(lambda: has_ended(job))
    assert (command.returncode, state.exists()) == (1, False)
    assert ".warrener was deleted or moved" in output.splitlines()[-1]
    assert "continues" not in output


def test_another_terminal_tab_uses_the_same_server_with_its_own_variables(terminal: Terminal) -> None:
    (terminal.directory / "tab.yaml").write_text("{workflow: tab, tasks: {show: {shell: echo tab $KITTY_WINDOW_ID}}}")
    server = get_server(terminal)
    done, is_handed_over = run_listing_imports(terminal, "run", "tab.yaml", KITTY_WINDOW_ID="17")
    assert (is_handed_over, "tab 17" in done.stdout, has_ended(server)) == (True, True, False)


def test_command_that_differs_from_the_server_gets_its_own_context(terminal: Terminal) -> None:
    assert not run_listing_imports(terminal, "runs", SEED="other")[1]
    done, is_handed_over = run_listing_imports(terminal, "run", "notes.yaml", "--force", umask=0o027)
    assert (is_handed_over, "seen none none 0027" in done.stdout + done.stderr) == (False, True)
    server = get_server(terminal)
    done, is_handed_over = run_listing_imports(terminal, "run", "notes.yaml", umask=0o027, WARRENER_SLOTS="7")
    assert (done.returncode, is_handed_over, has_ended(server)) == (0, True, True)
    (config := Path(terminal.directory, "warrener.toml")).write_text("target = 'ssh://host'")
    assert not run_listing_imports(terminal, "validate", "notes.yaml", umask=0o027)[1]
    config.unlink()


PYTHON_FLOW = """\
import sys
import helper
from warrener import task, workflow

if "warrener_services.cli.__main__" in sys.modules:
    log = open("import.log", "w")
    log.write(helper.WORD)

@task
def greet() -> str:
    return helper.WORD

@workflow
def main() -> str:
    return greet()
"""


def test_child_imports_a_python_workflow_afresh_and_flushes_its_files(terminal: Terminal) -> None:
    (terminal.directory / "flow.py").write_text(PYTHON_FLOW)
    for word in ("first", "edited"):
        (terminal.directory / "helper.py").write_text(f"WORD = {word!r}")
        done, is_handed_over = run_listing_imports(terminal, "run", "flow.py")
        assert (done.returncode, is_handed_over, word in done.stdout) == (0, True, True), done.stderr
        assert (terminal.directory / "import.log").read_text() == word


@pytest.mark.parametrize(("variables", "expected"), [({}, True), ({"SEED": "other"}, False)])
def test_validation_ends_like_an_interpreter(terminal: Terminal, variables: dict[str, str], expected: bool) -> None:
    (terminal.directory / "helper.py").write_text("WORD = 'imported'")
    ending = "import atexit; atexit.register(lambda: log.write(' and exited'))"
    (terminal.directory / "flow.py").write_text(PYTHON_FLOW + ending)
    done, is_handed_over = run_listing_imports(terminal, "validate", "flow.py", **variables)
    assert (done.returncode, is_handed_over) == (0, expected)
    assert (terminal.directory / "import.log").read_text() == "imported and exited"


def test_user_module_is_not_hidden_by_a_module_of_the_server(terminal: Terminal) -> None:
    directory = terminal.directory / "lab"
    directory.mkdir()
    (directory / "helper.py").write_text("from uvicorn import WORD")
    (directory / "uvicorn.py").write_text("WORD = 'mine'")
    (directory / "flow.py").write_text(PYTHON_FLOW)
    assert "is valid" in terminal.check_output("validate", "lab/flow.py")


@pytest.mark.parametrize(("statement", "code"), [("os._exit(7)", 7), ("os.abort()", -signal.SIGABRT)])
def test_command_ends_as_its_crashed_child_did(terminal: Terminal, statement: str, code: int) -> None:
    (terminal.directory / "crash.py").write_text(f"import os; {statement}")
    done, is_handed_over = run_listing_imports(terminal, "validate", "crash.py")
    assert (done.returncode, is_handed_over) == (code, True)


def test_run_from_a_deleted_directory_succeeds(terminal: Terminal) -> None:
    script = 'mkdir gone; cd gone; rmdir ../gone; exec "$0" run "$PROJECT/notes.yaml"'
    done = subprocess.run(
        ["/bin/sh", "-c", script, WARRENER], cwd=terminal.directory, env=terminal.environment,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (done.returncode, f"cd {terminal.directory} && " in done.stdout + done.stderr) == (0, True), done.stderr
