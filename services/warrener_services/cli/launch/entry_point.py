"""The entry point of the `warrener` program, which hands common commands over to a running embedded server.

Importing a command's modules takes far longer than most commands do. An embedded server therefore has a command server
(see `command_server`), which has imported them already, and forks a child for each command. This process then only
forwards signals and waits. If there is no such server, or if it declines, the command runs here. The messages are:

    command  4 bytes of length, and a `Request` in the format of `marshal`
    child    4 bytes with its process ID, if it accepts
    command  1 byte with the descriptors 0, 1 and 2; only now can the command have an effect
    child    1 byte with the exit code, in case the server has ended
    server   4 bytes with the child's negated wait status, which cannot be mistaken for a process ID

This module avoids even `json` and `pathlib`, because they would add much to its time. For the same reason, it
repeats a few file names of `warrener.config.state_directory`.
"""

from __future__ import annotations

import marshal
import os
import signal
import socket
import sys

from warrener.core.utf8_mode import restart_in_utf8_mode

# ruff: noqa: PTH100, PTH113, PTH118, PTH120, PTH123

TYPE_CHECKING = False
if TYPE_CHECKING:
    Request = tuple[list[str], dict[str, str], str]
    """The arguments, the environment variables, and the result of `describe_process`."""

NUMBER_BYTES = 4
_ACCEPT_TIMEOUT_S = 5.0
_MAX_RECORD_BYTES = 4096
_FORWARDED_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGWINCH)


def main() -> None:
    """Run a command, in a child of the command server if possible."""
    restart_in_utf8_mode()
    if can_hand_over(sys.argv[1:]) and None not in (sys.stdin, sys.stdout, sys.stderr):
        connection = socket.socket(socket.AF_UNIX)
        if child := _request_child(connection):
            os._exit(_wait_for_child(connection, child))
        connection.close()
    try:
        _run_here(sys.argv[1:])
    except KeyboardInterrupt:  # Typer does the same, but only once it has been imported.
        sys.exit(130)


def _run_here(args: list[str]) -> None:
    """Run a command in this process. A `run` without options starts its server even before Typer is imported."""
    import warnings
    from contextlib import ExitStack

    with ExitStack() as early_start:
        is_plain_run = len(args) > 1 and args[0] == "run" and not any(arg.startswith("-") for arg in args)
        starts_server_first = is_plain_run and os.path.isfile(args[1])
        if starts_server_first:
            from pathlib import Path

            from warrener.local.embedded import find_project_directory, start_early

            with warnings.catch_warnings(action="ignore"):  # The command reads the settings again, and shows them.
                early_start.enter_context(start_early(find_project_directory(Path(args[1]))))
        from warrener_services.cli.__main__ import main as run_command

        run_command(early_start if starts_server_first else None)


def can_hand_over(args: list[str]) -> bool:
    """Return whether a command needs neither a controlling terminal nor a further descriptor."""
    if any("/dev/" in arg or "/proc/" in arg for arg in args):  # A shell turns `<(command)` into `/dev/fd/63`.
        return False
    match args:
        case [] | [*_, "--help" | "-h"] if not any(arg.startswith("-") for arg in args[:-1]):
            return True
        case ["run" | "validate", *rest]:
            is_special = any(
                arg.startswith(("--on", "--target", "--profile", "--in-process")) or arg == "-" for arg in rest
            )
            return not is_special and find_workflow_directory(rest) is not None
        case ["runs", subcommand, *_]:
            return subcommand == "list" or subcommand.startswith("-")
        case ["runs" | "status" | "logs" | "why" | "cancel", *_]:
            return True
    return False


def find_workflow_directory(args: list[str]) -> str | None:
    """Return the directory of the first YAML or Python file among some arguments."""
    files = (arg for arg in args if arg.endswith((".yaml", ".yml")) or is_python_file(arg))
    return next((os.path.dirname(file) or "." for file in files), None)


def is_python_file(arg: str) -> bool:
    """Return whether an argument has the form `FILE.py` or `FILE.py:NAME`."""
    return arg.endswith(".py") or ".py:" in arg


def describe_process() -> str:
    """Return a text that is equal in two processes if they differ only in their variables, files and sessions."""
    from warrener.core.system.process_settings import read_process_context

    return ascii((sys.executable, read_process_context()))


def _find_socket_dir() -> str:
    """Return where the nearest server has its sockets. A wrong guess is harmless, as the child chooses the server."""
    if state := os.environ.get("WARRENER_STATE"):
        return _read_socket_dir(state)
    directory = os.path.abspath(find_workflow_directory(sys.argv) or ".")
    while not (found := _read_socket_dir(os.path.join(directory, ".warrener"))) and directory.strip("/"):
        directory = os.path.dirname(directory)
    return found


def _read_socket_dir(state: str) -> str:
    try:
        file = os.open(os.path.join(state, "server.lock"), os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
        with open(file, "rb", buffering=0) as lock:
            record = lock.read(_MAX_RECORD_BYTES) or b""
    except OSError:
        return ""
    return os.fsdecode(record.partition(b'"socket_dir": "')[2].partition(b'"')[0])


def _request_child(connection: socket.socket) -> int:
    """Return the ID of a process that is ready to run this command, or 0."""
    try:
        if not (directory := _find_socket_dir()):
            return 0
        connection.settimeout(_ACCEPT_TIMEOUT_S)  # The server may be suspended.
        connection.connect(os.path.join(directory, "command.sock"))
        from warrener.core.system.sockets import get_peer_user

        if get_peer_user(connection) != os.geteuid():
            return 0
        request: Request = (sys.argv, dict(os.environ), describe_process())
        data = marshal.dumps(request)
        connection.sendall(len(data).to_bytes(NUMBER_BYTES) + data)
        return max(0, int.from_bytes(connection.recv(NUMBER_BYTES), signed=True))
    except (OSError, ValueError):
        return 0


def _wait_for_child(connection: socket.socket, child: int) -> int:
    """Start the command in the child, forward signals to it, and return its exit code or die of its signal."""
    from warrener.core.system.supervision import open_kill_pipe, set_kill_pipe_owner

    fatal_signal: int = signal.SIGKILL

    def send_signal(number: int) -> None:
        try:  # noqa: SIM105 - see the module's docstring
            os.killpg(child, number)
        except ProcessLookupError:
            pass

    def forward(number: int, _: object) -> None:
        nonlocal fatal_signal
        if number != signal.SIGWINCH:
            fatal_signal = number
        send_signal(number)

    def suspend(number: int, _: object) -> None:
        send_signal(signal.SIGSTOP)  # The kernel discards SIGTSTP for a process group without a terminal.
        _raise_unhandled(number)
        signal.signal(number, suspend)
        send_signal(signal.SIGCONT)

    set_kill_pipe_owner(open_kill_pipe(), child)
    for number, handler in (dict.fromkeys(_FORWARDED_SIGNALS, forward) | {signal.SIGTSTP: suspend}).items():
        if signal.getsignal(number) != signal.SIG_IGN:  # `nohup` ignores SIGHUP, for example.
            signal.signal(number, handler)
    connection.settimeout(None)
    reply = b""
    try:
        socket.send_fds(connection, [b"\0"], range(3))
        # The child has released its locks and files only when its wait status arrives, or the connection closes.
        while len(reply) < NUMBER_BYTES and (data := connection.recv(1 + NUMBER_BYTES)):
            reply += data
    except ConnectionError:
        pass
    if len(reply) >= NUMBER_BYTES:
        code = os.waitstatus_to_exitcode(-int.from_bytes(reply[-NUMBER_BYTES:], signed=True))
    else:
        code = reply[0] if reply else -fatal_signal
    if code < 0:
        _raise_unhandled(-code)
    return code if code >= 0 else 1


def _raise_unhandled(number: int) -> None:
    if number != signal.SIGKILL:
        signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
