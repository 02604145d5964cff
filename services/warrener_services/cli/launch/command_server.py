"""The command server, which runs commands in forks of a process that has already imported their modules.

The embedded server forks it before it starts a thread, so the two share most modules and their memory. It ends with the
embedded server, but its children do not, because a command may have to replace or restart that server.

A child runs the same `main` as any other command. It accepts a command only if it is equal to a process that the
command would have started itself. `entry_point` is the other end, and describes the protocol.
"""

from __future__ import annotations

import ctypes
import io
import marshal
import os
import signal
import socket
import sys
import time
import traceback
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, NoReturn

from warrener.client.fingerprint import list_installation_times, list_relevant_variables
from warrener.client.local_server import is_gateway_configured
from warrener.config.config_file import load_configuration
from warrener.config.state_directory import COMMAND_SOCKET, ServerClaim
from warrener.config.target_address import LOCAL_TYPE
from warrener.core.errors import WarrenerError
from warrener.core.gc_tuning import end_service_imports
from warrener.core.system.process_settings import set_process_title
from warrener.core.system.sockets import get_peer_user
from warrener.core.system.supervision import exit_with_parent
from warrener.packaging.python_files import find_import_root
from warrener_services.cli.launch.entry_point import (
    NUMBER_BYTES,
    describe_process,
    find_workflow_directory,
    is_python_file,
)

if TYPE_CHECKING:
    from warrener_services.cli.launch.entry_point import Request

_STREAMS = {"stdin": "rb", "stdout": "wb", "stderr": "wb"}
_COMMANDS = ("run", "validate", "runs", "status", "logs", "why", "cancel")
_MODULES = (
    "charset_normalizer",
    "warrener.client.endpoints.return_values",
    "warrener.client.project_environment",
    "warrener.client.secret_params",
    "warrener.local.results",
    "warrener.local.runner",
    "warrener.packaging.python_definitions",
    "warrener.workflows.script_config",
    "warrener_services.cli.formatting.dry_runs",
    "warrener_services.cli.formatting.live_view",
    "warrener_services.cli.input_parsing",
    "warrener_services.cli.run_reader",
)
_SAMPLE_WORKFLOW = """
workflow: sample
publish: [b.txt]
tasks:
  copy: {inputs: a.txt, outputs: b.txt, shell: "cp {{ inputs }} {{ outputs }}"}
"""


def start_command_server(claim: ServerClaim, installation: list[int]) -> int:
    """Fork the command server from this process, which must have no other thread, and return its process ID.

    Args:
        claim: The embedded server's claim.
        installation: The result of `list_installation_times` when this process started.

    Raises:
        SystemExit: In each child that has run a command. The callers must let it pass, so that the interpreter ends
            as usual: it waits for threads, calls exit handlers and flushes open files.
    """
    parent = os.getpid()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(Path(claim.record.socket_dir, COMMAND_SOCKET)))
        listener.listen(socket.SOMAXCONN)
        if pid := os.fork():
            return pid
        try:
            claim.close()
            exit_with_parent()
            if os.getppid() == parent:
                _serve(listener, installation)
        except Exception:  # noqa: BLE001 - commands then run in their own processes
            traceback.print_exc()
        os._exit(1)


def _serve(listener: socket.socket, installation: list[int]) -> NoReturn:
    set_process_title(b"warrener command server")
    _preload()
    end_service_imports()
    _spare_modules_at_exit()
    connections: dict[int, socket.socket] = {}
    signal.signal(signal.SIGCHLD, lambda *_: _reap_children(connections))
    while True:
        connection = listener.accept()[0]
        if get_peer_user(connection) != os.geteuid():
            connection.close()
            continue
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])  # The child may end before it is recorded.
        child = os.fork()
        if child == 0:
            for inherited in (listener, *connections.values()):
                inherited.close()
            with suppress(ConnectionError, EOFError):  # The command has stopped waiting.
                _handle(connection, installation)
            os._exit(0)
        connections[child] = connection
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])


def _reap_children(connections: dict[int, socket.socket]) -> None:
    """Tell each command how its child has ended. Only the parent can learn that of a child that has crashed."""
    with suppress(ChildProcessError):
        while True:
            child, status = os.waitpid(-1, os.WNOHANG)
            if child == 0:
                return
            with suppress(KeyError, OSError), connections.pop(child) as connection:
                connection.sendall((-status).to_bytes(NUMBER_BYTES, signed=True))


def _preload() -> None:
    """Do once what each command would do, as far as it depends only on the installation."""
    from warrener.api import login, run_files, runs, tasks
    from warrener.client.requests import build_run_request
    from warrener.workflows.loader import load_workflow
    from warrener_services.cli.__main__ import HELP_OPTIONS
    from warrener_services.cli.command_groups import load_command

    for name in _MODULES:
        import_module(name)
    # Typer and pydantic build their validators on first use.
    for name in _COMMANDS:
        load_command(name).make_context(name, [], resilient_parsing=True, help_option_names=HELP_OPTIONS)
    load_workflow(_SAMPLE_WORKFLOW)
    build_run_request({})
    for view in (
        login.LoginUrlView,
        run_files.RunDirectoryView,
        runs.DryRunView,
        runs.RunDetailView,
        runs.RunPage,
        runs.SubmitResponse,
        tasks.DependencyPage,
        tasks.TaskDetailView,
    ):
        view.model_rebuild()


def _spare_modules_at_exit() -> None:
    """Keep the contents of the present modules from being freed, for which a child would have to copy their pages.

    A child that has imported a user's modules ends as usual, so that their files are closed.
    """
    contents = [dict(vars(module)) for module in sys.modules.values() if type(module) is ModuleType]
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(contents))


def _handle(connection: socket.socket, installation: list[int]) -> None:
    """Run the command of a connection in this child, unless it must run in its own process."""
    size = int.from_bytes(connection.recv(NUMBER_BYTES, socket.MSG_WAITALL))
    request: Request = marshal.loads(connection.recv(size, socket.MSG_WAITALL))  # noqa: S302 - the peer is this user
    argv, variables, process = request
    if process != describe_process() or _select_startup_variables(variables) != _select_startup_variables(os.environ):
        return
    os.environ.clear()
    os.environ.update(variables)
    if list_installation_times() != installation or not _is_local(argv) or _hides_user_module(argv):
        return
    os.setsid()
    _reset_signals()
    connection.sendall(os.getpid().to_bytes(NUMBER_BYTES))
    descriptors = socket.recv_fds(connection, 1, len(_STREAMS))[1]
    if len(descriptors) == len(_STREAMS):
        _replace_streams(descriptors)
        code = _run_command(argv)
        with suppress(OSError):
            connection.sendall(bytes([code % 256]))
        connection.detach()  # It must stay open until the interpreter has flushed all files.
        sys.exit(code)


def _select_startup_variables(variables: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the variables that may have shaped the interpreter or its modules. Settings are read only on use."""
    return [item for item in list_relevant_variables(variables) if not item[0].startswith("WARRENER_")]


def _is_local(argv: list[str]) -> bool:
    """Return whether the settings name no other host. Logging in there may need the terminal."""
    try:
        configuration = load_configuration(Path(find_workflow_directory(argv) or ".").absolute())
    except WarrenerError:
        return False
    return configuration.get("target") in ("", LOCAL_TYPE) and not is_gateway_configured(configuration)


def _hides_user_module(argv: list[str]) -> bool:
    """Return whether a Python workflow or a module beside it has the name of one that this process has imported."""
    for arg in filter(is_python_file, argv):
        root = find_import_root(Path(arg).absolute())
        with suppress(OSError):  # The command reports a missing directory.
            for name in {entry.removesuffix(".py") for entry in os.listdir(root)} & sys.modules.keys():  # noqa: PTH208
                if (root / f"{name}.py").is_file() or (root / name / "__init__.py").is_file():
                    return True
    return False


def _reset_signals() -> None:
    """Undo what the first command may have passed on. A command does not forward the signals that it ignores."""
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _replace_streams(descriptors: list[int]) -> None:
    """Use a command's standard streams. The old objects remember properties of their files, such as being seekable."""
    for number, (name, mode) in enumerate(_STREAMS.items()):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        old = getattr(sys, name)
        buffering = 0 if old.write_through and name != "stdin" else -1
        binary = open(number, mode, buffering, closefd=False)  # noqa: SIM115 - it stays open
        stream = io.TextIOWrapper(binary, old.encoding, old.errors, "\n", write_through=old.write_through)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _run_command(argv: list[str]) -> int:
    """Run a command as the interpreter would run the `warrener` script, and return its exit code."""
    from warrener_services.cli.__main__ import main

    sys.argv = argv
    sys.modules["__main__"] = ModuleType("__main__")  # Usage messages would name the server's module.
    set_process_title(os.fsencode(" ".join(["warrener", *argv[1:]])))
    time.tzset()
    code: object = 0
    try:
        main()
    except SystemExit as stop:
        code = stop.code or 0
    except KeyboardInterrupt:
        code = 128 + signal.SIGINT
    except BaseException:  # noqa: BLE001 - as the interpreter would
        code = traceback.format_exc().rstrip()
    if isinstance(code, int):
        return code
    with suppress(OSError):
        sys.stderr.write(f"{code}\n")
    return 1
