"""The entry point of the embedded server, which `warrener.client.local_server` starts as a background process.

    python -m warrener_services.cli.launch.embedded STATE PROJECT LOCK_FD LISTENER_FD

It inherits the server lock and the control socket.
"""

from __future__ import annotations

import atexit
import os
import socket
import sys
import traceback
from contextlib import ExitStack, suppress
from importlib import import_module
from pathlib import Path

from warrener.config.state_directory import ServerClaim, read_record
from warrener.core.gc_tuning import begin_service_imports, has_user_modules
from warrener.core.utf8_mode import restart_in_utf8_mode
from warrener_services.cli.launch.control import ControlServer


def main(state: str, project: str, lock_fd: str, listener_fd: str) -> None:
    """Run the services until the server is no longer needed."""
    restart_in_utf8_mode()
    begin_service_imports()
    last_exit_handler = ExitStack()
    atexit.register(last_exit_handler.close)  # The handlers that are registered later run before it.
    for descriptor in (lock_fd, listener_fd):
        os.set_inheritable(int(descriptor), False)
    record = read_record(Path(state))
    if record is None:
        sys.exit(f"{state} was removed while the server was starting")
    claim = ServerClaim(int(lock_fd), socket.socket(fileno=int(listener_fd)), record)
    control = ControlServer(claim, Path(state))
    server_pid = os.getpid()
    exit_code = 1
    try:
        from warrener_services.cli.launch.up.main import run_embedded

        import_module("warrener_services.gateway.__main__")
        exit_code = run_embedded(claim, control, Path(state), Path(project))
    except BaseException as error:  # The clients must learn of every failure.
        if os.getpid() != server_pid:  # A child of the command server is exiting.
            if isinstance(error, SystemExit) and not has_user_modules():
                last_exit_handler.callback(_exit_without_teardown, error.code)
            raise
        control.announce_failure(error)
        traceback.print_exc()
    finally:
        if os.getpid() == server_pid:
            claim.release()
            # A client is waiting, so skip the interpreter's slow finalization. Exiting closes the clients' connections.
            os._exit(exit_code)


def _exit_without_teardown(code: object) -> None:
    """End a forked command that has no open files. Taking the server's modules apart would triple its time."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    os._exit(code if isinstance(code, int) else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
