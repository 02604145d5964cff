"""The entry point of the embedded server, which `warrener.client.local_server` starts as a background process.

    python -m warrener_services.cli.launch.embedded STATE PROJECT SLOTS LOCK_FD LISTENER_FD

It inherits the server lock and the control socket. SLOTS is 0 if the settings decide. Without arguments, it imports
its modules, and then receives the arguments and descriptors through its standard input, which is a socket.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import traceback
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from warrener.client.state_directory import ServerClaim, read_record
from warrener.runtime.gc_tuning import begin_service_imports
from warrener_services.cli.launch.control import ControlServer


def main(state: str, project: str, slots: str, lock_fd: str, listener_fd: str) -> NoReturn:
    """Run the services until the last client has left."""
    for descriptor in (lock_fd, listener_fd):
        os.set_inheritable(int(descriptor), False)
    record = read_record(Path(state))
    if record is None:
        sys.exit(f"{state} was removed while the server was starting")
    claim = ServerClaim(int(lock_fd), socket.socket(fileno=int(listener_fd)), record)
    control, exit_code = ControlServer(claim), 1
    try:
        from warrener_services.cli.launch.up import run_embedded

        exit_code = run_embedded(claim, control, Path(state), Path(project), slots=int(slots) or None)
    except BaseException as error:  # noqa: BLE001 - the clients must learn of every failure
        control.announce_failure(error)
        traceback.print_exc()
    finally:
        claim.release()
        # A client is waiting, so skip the interpreter's slow finalization. Exiting closes the clients' connections.
        os._exit(exit_code)


def _wait_for_arguments() -> list[str]:
    with suppress(Exception):  # `main` runs into the same error, and can report it.
        from warrener_services.cli.launch.up import import_services

        import_services()
    with socket.socket(fileno=os.dup(0)) as client:
        message, descriptors, _, _ = socket.recv_fds(client, 65_536, 3)
    if not descriptors:  # The client has gone.
        os._exit(0)
    *inherited, log_fd = descriptors
    for stream in (sys.stdout, sys.stderr):
        os.dup2(log_fd, stream.fileno())
    os.close(log_fd)
    return [*json.loads(message), *map(str, inherited)]


if __name__ == "__main__":
    begin_service_imports()
    main(*sys.argv[1:] or _wait_for_arguments())
