"""The agent, which connects a client to a project's server on this cluster. See `warrener.client.remote`.

    python -m warrener_services.cli.launch.agent            talks to its client on the standard streams
    python -m warrener_services.cli.launch.agent REQUEST    calls back another agent; see `other_hosts`

Every agent resumes the project's unfinished runs. Their jobs get the environment of the server, which is that of a
login shell. A run therefore needs nothing from the command that has started it, and any later server can go on.
"""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import shutil
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

from warrener.client.gateway_address import get_default_owner
from warrener.client.local_server import LocalServerSession
from warrener.client.remote.installation import INSTALLATIONS_DIR
from warrener.client.remote.locations import HOSTED_FILE, read_private_json, write_private_json
from warrener.client.remote.protocol import (
    FILES_SERVICE,
    GATEWAY_SERVICE,
    GREETING,
    UI_SERVICE,
    Attached,
    AttachRequest,
    Multiplexer,
    Stream,
    open_stream_pair,
)
from warrener.client.remote.wheels import WHEELS_SERVICE, receive_wheels
from warrener.config import state_directory as states
from warrener.config.config_file import NO_CONFIGURATION
from warrener.config.target_address import read_display_names
from warrener.core.errors import InvalidRequestError, InvalidSettingsError, WarrenerError
from warrener.core.system.host import get_host_name
from warrener.fs.threads import run_in_thread
from warrener_services.cli.launch import other_hosts, server_job

_DEFAULT_VARIABLES = {"WARRENER_IDLE_TIMEOUT": "30s", "WARRENER_UI_LISTEN": "socket"}
_OTHER_HOST_TIMEOUT_S = 90.0
_SBATCH_TIMEOUT_S = 5.0

Notify = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class _LocalServer:
    """A server on this host that is ready for the client's request."""

    session: LocalServerSession
    attached: Attached


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_beside_server: bool) -> None:
    """Attach a client to the server that it asks for, and pass on its connections until it or the server has gone."""
    loop = asyncio.get_running_loop()

    def send(**message: Any) -> None:
        writer.write(json.dumps(message).encode() + b"\n")

    def notify(text: str) -> None:
        loop.call_soon_threadsafe(partial(send, note=text))

    line = await reader.readline()
    if not line:
        return
    request = AttachRequest(**json.loads(line))
    request.directory = str(Path.home() / request.directory.removeprefix("~/"))
    state = Path(request.directory, states.STATE_DIR_NAME)
    try:
        if not is_beside_server:
            await run_in_thread(_prepare_project, request)
            if shutil.disk_usage(state).free < states.MIN_FREE_BYTES:  # The server could not even record this.
                send(note=f"warning: the disk that holds {request.directory} is full; runs wait until there is space")
        uses_job = not is_beside_server and os.environ.get(server_job.OPTIONS_VARIABLE, "false") != "false"
        server = await _find_server(request, notify, uses_job=uses_job, is_beside_server=is_beside_server)
        if isinstance(server, _LocalServer) and (rejection := await run_in_thread(_find_slurm_rejection, request)):
            send(note=f"warning: Slurm rejects a job with this run's batch options: {rejection}")
        if uses_job and isinstance(server, _LocalServer) and (request.needs_scheduler or _has_unfinished_runs(state)):
            await run_in_thread(server_job.ensure_job, state)
    except states.StateDirectoryWriteError as error:  # The setting `state` does not apply here.
        send(error=f"{error.problem}; correct that, or name another directory with --on HOST:DIRECTORY", kind="invalid")
        return
    except states.StateDirectoryLostError as error:
        send(error=str(error), kind="lost")
        return
    except WarrenerError as error:
        send(error=str(error), kind="invalid" if isinstance(error, InvalidRequestError) else "failed")
        return
    if isinstance(server, _LocalServer):
        send(ready=asdict(server.attached))
        await _forward_connections(server.session, Path(request.directory), reader, writer)
    else:
        server[1].write(json.dumps(asdict(request)).encode() + b"\n")
        await other_hosts.relay((reader, writer), server)


def _prepare_project(request: AttachRequest) -> None:
    """Create the state directory, and give this process the settings that the server is to have."""
    project = Path(request.directory)
    state = project / states.STATE_DIR_NAME
    stored = read_private_json(state / HOSTED_FILE)
    if request.variables is None and not stored:
        raise states.StateDirectoryLostError(
            f"{project} has no runs, because it does not exist or was deleted. Any jobs that they had in Slurm "
            "continue until you stop them with `scancel`"
        )
    with states.explain_os_errors(state):
        project.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.chdir(project)
    states.create_state_dir(state)
    if stored.get("installation", request.installation) != request.installation:
        _replace_other_version(state, stored["installation"])
    variables = stored["variables"] if request.variables is None else request.variables
    current = {"installation": request.installation, "variables": variables}
    if current != stored:
        write_private_json(state / HOSTED_FILE, current)
    for name in [name for name in os.environ if name.startswith("WARRENER_")]:
        del os.environ[name]
    os.environ.update(_DEFAULT_VARIABLES | variables)


def _replace_other_version(state: Path, installation: str) -> None:
    """Stop the server of another version. Raise `InvalidSettingsError` if that version has unfinished runs."""
    with suppress(states.ServerOnOtherHostError), states.hold_start_lock(state):
        found = states.connect_to_server(state)
        is_free = found is None or states.stop_server(*found, "idle")
        if is_free and not _has_unfinished_runs(state):
            return
    raise InvalidSettingsError(
        f"the project has unfinished runs that another version of Warrener has started ({installation}), and only "
        f"that version can continue them. To see, finish or cancel them, log in and use it there: "
        f"cd {shlex.quote(str(state.parent))} && {INSTALLATIONS_DIR}/{installation}/bin/warrener runs"
    )


def _has_unfinished_runs(state: Path) -> bool:
    """Read a database that no other host is using. Opening it in the usual way would migrate it."""
    uri = f"{(state / 'warrener.db').as_uri()}?mode=rw"
    with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as db:
        return db.execute("SELECT 1 FROM runs WHERE finished_at IS NULL").fetchone() is not None
    return False


async def _find_server(
    request: AttachRequest, notify: Notify, *, uses_job: bool, is_beside_server: bool
) -> _LocalServer | Stream:
    """Return the server on this host, which may be new, or the streams of an agent on its host."""
    project = Path(request.directory)
    state = project / states.STATE_DIR_NAME
    deadline_s = time.monotonic() + _OTHER_HOST_TIMEOUT_S
    has_waited = False
    has_waited_for_job = False
    while True:
        record = states.read_record(state)
        # The server of a job on this very host counts as one elsewhere, so that no command ever replaces it.
        is_job = uses_job and server_job.has_job_server(state)
        if record is not None and (is_job or record.host != get_host_name()):
            stream = await other_hosts.call_server(state, record.host)
            if stream is not None:
                return stream
        if uses_job and (record is None or is_job) and request.needs_scheduler and not has_waited_for_job:
            has_waited_for_job = True
            await run_in_thread(server_job.wait_for_job_server, state, notify)
            continue
        slots = None if request.target else request.slots
        session = LocalServerSession(
            NO_CONFIGURATION, project, creates_state=True, read_only=not request.needs_scheduler, slots=slots
        )
        # That server has started this process, which therefore has no newer settings for it.
        session.replaces_stale_server = not is_beside_server
        try:
            return _LocalServer(session, await run_in_thread(_use_server, session, request))
        except states.ServerOnOtherHostError:  # Another host can also take the project while this server is starting.
            session.close(wait=False)
            if time.monotonic() > deadline_s:
                raise
            if record is not None and not has_waited:
                has_waited = True
                notify(f"The project's server on {record.host} does not respond. Waiting until it can be replaced.")


def _use_server(session: LocalServerSession, request: AttachRequest) -> Attached:
    """Wait until the server is ready for the request, and make it finish all runs. This blocks."""
    session.connect()
    session.on_interrupted_runs = session.keep_running
    if request.needs_scheduler:
        session.keep_running()
    while not session.live_gateway:  # Interrupted runs make it ask a second time.
        session.get_gateway()
    target = None if request.target is None else session.add_target(request.target, request.slots)
    assert session.state_dir is not None
    return Attached(request.directory, get_default_owner(), target, read_display_names(session.state_dir))


def _find_slurm_rejection(request: AttachRequest) -> str:
    """Return why Slurm would refuse the jobs of the client's new run, or an empty string.

    The user of a detached run would otherwise learn of a wrong partition or a missing account only the next morning.
    It is no error, because a task's own options may replace the run's.
    """
    target = request.target or {}
    if not request.slots or target.get("target") != "slurm":
        return ""
    command = ["sbatch", "--test-only", "--time=1", *shlex.split(target.get("batch_options", "")), "--wrap=true"]
    try:
        result = subprocess.run(  # noqa: S603 - the user's own options
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_SBATCH_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""  # The run waits for Slurm, and `warrener why` says so.
    return "; ".join(result.stderr.strip().splitlines()) if result.returncode else ""


async def _forward_connections(
    session: LocalServerSession, project: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Serve the client's channels. If the server ends, so does the agent, and the next one starts a new server."""
    assert session.record is not None
    directory = Path(session.record.socket_dir)
    sockets = {GATEWAY_SERVICE: directory / states.GATEWAY_SOCKET, UI_SERVICE: directory / states.UI_SOCKET}
    services = list[asyncio.Task[None]]()

    async def connect(service: str) -> Stream:
        if service in sockets:
            return await asyncio.open_unix_connection(sockets[service])
        if service == FILES_SERVICE:
            served, connected = socket.socketpair()
            services.append(asyncio.create_task(asyncio.to_thread(_serve_files, served, project)))
            return await asyncio.open_connection(sock=connected)
        if service != WHEELS_SERVICE:
            raise ConnectionRefusedError
        own, forwarded = await open_stream_pair()
        services.append(asyncio.create_task(receive_wheels(own)))
        return forwarded

    loop = asyncio.get_running_loop()
    forwarding = asyncio.create_task(Multiplexer(reader, writer, connect).run())

    def stop() -> None:
        loop.remove_reader(session.fileno())
        forwarding.cancel()

    loop.add_reader(session.fileno(), stop)  # A ready server sends nothing until it fails.
    await asyncio.wait([forwarding])
    await asyncio.gather(*services)


def _serve_files(connection: socket.socket, project: Path) -> None:
    with connection:
        from warrener.client.in_place.channel import serve_files  # Most commands do without these modules.

        serve_files(connection, project)


async def _open_standard_streams() -> Stream:
    """Take the standard input and output for the protocol. Whatever else is printed goes to the error output."""
    loop = asyncio.get_running_loop()
    source = os.fdopen(os.dup(0), "rb", buffering=0)
    sink = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), source)
    transport, protocol = await loop.connect_write_pipe(
        lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader()), sink
    )
    return reader, asyncio.StreamWriter(transport, protocol, None, loop)


async def main(request_file: str = "") -> None:
    """Serve the client on the standard streams, or the one behind the agent that has written a request."""
    if request_file:
        reader, writer = await other_hosts.call_back(Path(request_file))
    else:
        reader, writer = await _open_standard_streams()
        writer.write(GREETING + b"\n")
    await serve(reader, writer, is_beside_server=bool(request_file))
    with suppress(OSError):
        writer.close()
        await writer.wait_closed()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
