"""Runs the `warrener` commands of tests in forks of one process that has already imported their modules.

Imports take most of the CPU time of a command and of `warrener up`. The embedded server avoids them in the same way, so
this module uses its protocol (see `entry_point`), but for any command and directory. A command runs in a new
interpreter after all if its process or its variables could make an import behave differently.

The file runs as a script, both as the server and as the process that stands in for a command.
"""

from __future__ import annotations

import marshal
import os
import signal
import socket
import sys

from warrener_services.cli.launch import entry_point

_STARTUP_VARIABLES = ("PYTHON", "LANG", "LC_", "LD_", "TZ", "TERM", "COLOR", "HOME", "TMPDIR", "XDG_", "SSL_")
_PACKAGES = (
    *("warrener.api", "warrener.client", "warrener.messages", "warrener.sdk.workflow_function", "warrener.worker"),
    *("warrener_services.cli.commands", "warrener_services.cli.launch.up", "warrener_services.data_staging"),
    *("warrener_services.gateway", "warrener_services.job_submission", "warrener_services.scheduler"),
)
_LIBRARIES = ("httpcore", "httpx", "uvicorn", "uvloop")


def stand_in(address: str, argv: list[str]) -> None:
    """Run a command in a child of the server, or else become that command."""
    with socket.socket(socket.AF_UNIX) as connection:
        if connection.connect_ex(f"\0{address}"):  # The server is out of reach from another network namespace.
            os.execv(argv[0], argv)
        data = marshal.dumps((argv, dict(os.environ), str(os.getpid()), entry_point.describe_process()))
        connection.sendall(len(data).to_bytes(entry_point.NUMBER_BYTES) + data)
        if (child := int.from_bytes(connection.recv(entry_point.NUMBER_BYTES), signed=True)) > 0:
            os._exit(entry_point._wait_for_child(connection, child))
    os.execv(argv[0], argv)


def serve(listener: socket.socket) -> None:
    """Fork a child for each connection. Only a child returns, after it has become ready to run its command."""
    import gc

    from warrener.core.system.sockets import get_peer_user
    from warrener_services.cli.launch import command_server

    gc.disable()
    command_server._preload()
    _preload_services()
    gc.freeze()
    gc.enable()
    connections: dict[int, socket.socket] = {}
    signal.signal(signal.SIGCHLD, lambda *_: command_server._reap_children(connections))
    while True:
        connection = listener.accept()[0]
        if get_peer_user(connection) != os.geteuid():
            connection.close()
            continue
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        if (child := os.fork()) == 0:
            for inherited in (listener, *connections.values()):
                inherited.close()
            _take_over(connection)
            return
        connections[child] = connection
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])


def _preload_services() -> None:
    from importlib import import_module
    from pkgutil import walk_packages

    from pydantic import BaseModel

    for name in (*_PACKAGES, *_LIBRARIES):
        package = import_module(name)
        for module in walk_packages(package.__path__, f"{name}.") if name in _PACKAGES else ():
            if ".script_support" not in module.name:  # Those files are copied into jobs.
                import_module(module.name)
    models = BaseModel.__subclasses__()
    for model in models:
        models += model.__subclasses__()
        if model.__module__.startswith("warrener"):
            model.model_rebuild(raise_errors=False)


def _take_over(connection: socket.socket) -> None:
    from pathlib import Path

    from warrener.core.system.process_settings import set_process_title
    from warrener_services.cli.launch import command_server

    size = int.from_bytes(connection.recv(entry_point.NUMBER_BYTES, socket.MSG_WAITALL))
    argv, variables, pid, process = marshal.loads(connection.recv(size, socket.MSG_WAITALL))
    os.chdir(f"/proc/{pid}/cwd")
    changed = {name for name, _ in variables.items() ^ os.environ.items()}
    if (
        process != entry_point.describe_process()
        or Path(argv[0]).parent != Path(sys.executable).parent
        or any(word in name for name in changed for word in _STARTUP_VARIABLES)
        or command_server._hides_user_module(argv)
    ):
        os._exit(0)
    os.environ.clear()
    os.environ.update(variables)
    os.setsid()
    command_server._reset_signals()
    connection.sendall(os.getpid().to_bytes(entry_point.NUMBER_BYTES))
    command_server._replace_streams(socket.recv_fds(connection, 1, 3)[1])
    connection.close()
    sys.argv = argv
    sys.modules["__main__"] = type(sys)("__main__")  # Usage messages would name this file.
    set_process_title(os.fsencode(" ".join(argv)))


def _run_commands(listener: socket.socket) -> None:
    import atexit
    from contextlib import ExitStack

    last_exit_handler = ExitStack()
    atexit.register(last_exit_handler.close)
    from warrener.core.gc_tuning import has_user_modules
    from warrener_services.cli.launch.embedded import _exit_without_teardown

    serve(listener)
    try:
        entry_point.main()
    except SystemExit as stop:
        if isinstance(stop.code, int) and not has_user_modules():
            last_exit_handler.callback(_exit_without_teardown, stop.code)
        raise


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        _run_commands(socket.socket(fileno=int(sys.argv[2])))
    else:
        stand_in(sys.argv[1], sys.argv[2:])
