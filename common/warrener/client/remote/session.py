"""A client's session with a project's server behind an agent. See the package for how the parts work together."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import shutil
import socket
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent import futures
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from warrener.client.remote.installation import (
    DESCRIBE_HOST_SCRIPT,
    INSTALLATIONS_DIR,
    get_installation_name,
    install,
    parse_platform,
)
from warrener.client.remote.locations import ServerLocation
from warrener.client.remote.protocol import (
    GATEWAY_SERVICE,
    GREETING,
    UI_SERVICE,
    AgentUnavailableError,
    Attached,
    AttachRequest,
    Multiplexer,
    Stream,
    Writer,
    open_stream_pair,
    read_greeting,
)
from warrener.config.config_file import PATH_SETTINGS, SECRET_SETTINGS, Configuration
from warrener.config.state_directory import GATEWAY_SOCKET, StateDirectoryLostError, create_socket_dir
from warrener.core.errors import InvalidSettingsError, UnavailableError, WarrenerError
from warrener.core.system.sockets import find_local_peer_user

if TYPE_CHECKING:
    from warrener.ssh.startup import RemotePython

T = TypeVar("T")
AGENT_OPTIONS = ("-P", "-m", "warrener_services.cli.launch.agent")
_START_SCRIPT = f"""
import os, sys
python = os.path.expanduser(python)
if os.path.exists(python):
    os.execv(python, [python, *{AGENT_OPTIONS!r}])
{DESCRIBE_HOST_SCRIPT}
sys.stdout.buffer.write({GREETING!r} + json.dumps(host).encode() + b"\\n")
"""
"""Starts the agent with the interpreter `python`. If that is not installed, it describes the host instead."""
_CLOSE_TIMEOUT_S = 1.0
_ERROR_TYPES = {"invalid": InvalidSettingsError, "lost": StateDirectoryLostError, "failed": WarrenerError}
_LOCAL_SETTINGS = frozenset(
    {
        *PATH_SETTINGS, *SECRET_SETTINGS, "content_dir", "gateway", "health", "host", "join", "listen", "on", "profile",
        "project", "public_url", "site", "ssh_key", "trust_network", "ui_listen",
    }
)  # fmt: skip
"""The settings that a server on another host does not get, because they are about this machine or are credentials."""
AGENT_SETTINGS = ("ssh", "ssh_key", "target_init", "target_python")
"""The settings that say how to start the agent. The server, and with it each job, inherits their effect."""


class RemoteServerSession:
    """Keeps a local socket connected to the gateway of a project's server, and attaches again after a failure.

    The connection is served by a thread of its own, so that blocking clients can use it. The methods are thread-safe.

    Attributes:
        location: Where the server is.
        configuration: The user's settings.
        request: What the client needs. Change it only before the first `get_gateway`.
        attached: Describes the server, once it has been reached.
        notify: Receives messages for the user about slow steps.
    """

    def __init__(self, location: ServerLocation, configuration: Configuration) -> None:
        self.location = location
        self.configuration = configuration
        self.request = AttachRequest(location.directory, get_installation_name())
        self.attached: Attached | None = None
        self.notify: Callable[[str], None] = partial(print, file=sys.stderr)
        self._lock = threading.RLock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._serving: asyncio.Task[None] | None = None
        self._multiplexer: Multiplexer | None = None
        self._python: RemotePython | None = None
        self._ui_listener: asyncio.Server | None = None
        self._socket_dir = ""
        self._pid = os.getpid()

    @property
    def live_gateway(self) -> str | None:
        """The address of the gateway while the agent is attached, and otherwise `None`. This never blocks."""
        return None if self._multiplexer is None else f"unix:{self._socket_dir}/{GATEWAY_SOCKET}"

    def send_settings(self) -> None:
        """Give a new server the user's settings, which later commands then keep using."""
        self.request.variables = self._list_settings(of_target=False)

    def _list_settings(self, *, of_target: bool) -> dict[str, str]:
        """Return the user's settings for the host as environment variables: those of the target, or the others."""
        from warrener.config.settings import Settings, is_target_setting

        variables = {}
        for name in Settings.model_fields:
            variable = f"WARRENER_{name.upper()}"
            text = self.configuration.variables.get(variable) or os.environ.get(variable)
            if text and name not in (*_LOCAL_SETTINGS, *AGENT_SETTINGS) and is_target_setting(name) == of_target:
                variables[variable] = text
        return variables

    def require_scheduler(self) -> None:
        """From now on, require the scheduler and the workers."""
        with self._lock:
            if not self.request.needs_scheduler:
                self.request.needs_scheduler = True
                if self._loop is not None:
                    self._call(self._detach())

    def get_gateway(self) -> str:
        """Attach to the server, which is installed and started if necessary, and return the address of its gateway.

        Raises:
            AgentUnavailableError: If the host cannot be reached.
            InvalidSettingsError: If the host, its directory or the target cannot be used.
            StateDirectoryLostError: If the project's directory on the host does not exist.
            WarrenerError: If the server fails to start for another reason.
        """
        with self._lock:
            if self._loop is None:
                self._socket_dir = create_socket_dir()
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=self._loop.run_forever, name="remote server", daemon=True).start()
            if self._multiplexer is None:
                self._call(self._attach())
            return f"unix:{self._socket_dir}/{GATEWAY_SOCKET}"

    def use_service(self, service: str, talk: Callable[[Stream], Awaitable[T]]) -> T:
        """Attach, and run a coroutine on a new channel to one of the agent's services."""

        async def run() -> T:
            if self._multiplexer is None:
                raise AgentUnavailableError(f"the connection to {self.location} was lost; repeat the command")
            own, forwarded = await open_stream_pair()
            forwarding = asyncio.create_task(self._multiplexer.forward(service, *forwarded))
            try:
                return await talk(own)
            finally:
                own[1].close()
                await forwarding

        self.get_gateway()
        return self._call(run())

    @contextmanager
    def connect_to_service(self, service: str) -> Iterator[socket.socket]:
        """Attach, and yield a blocking socket that leads to one of the agent's services."""
        own, forwarded = socket.socketpair()

        async def forward() -> None:
            reader, writer = await asyncio.open_connection(sock=forwarded)
            with closing(writer):
                if self._multiplexer is not None:
                    await self._multiplexer.forward(service, reader, writer)

        with own:
            self.get_gateway()
            assert self._loop is not None
            forwarding = asyncio.run_coroutine_threadsafe(forward(), self._loop)
            try:
                yield own
            finally:
                with suppress(OSError):
                    own.shutdown(socket.SHUT_RDWR)
                futures.wait([forwarding], timeout=_CLOSE_TIMEOUT_S)

    def get_directory(self) -> str:
        """Attach, and return the absolute path of the project's directory on the host."""
        if self.attached is None:
            self.get_gateway()
        assert self.attached is not None
        return os.path.normpath(self.attached.directory)

    def serve_ui(self) -> int:
        """Return a new port of 127.0.0.1 that leads to the server's web UI until `close`."""

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            peer = find_local_peer_user(writer.get_extra_info("peername"), writer.get_extra_info("sockname"))
            with closing(writer), suppress(WarrenerError):  # The browser tries again.
                if peer in (None, os.geteuid()):
                    await asyncio.to_thread(self.get_gateway)
                    if self._multiplexer is not None:
                        await self._multiplexer.forward(UI_SERVICE, reader, writer)

        self.get_gateway()
        self._ui_listener = self._call(asyncio.start_server(forward, "127.0.0.1", 0))
        return int(self._ui_listener.sockets[0].getsockname()[1])

    def run_on_host(self, *arguments: str, with_target: bool = False) -> int:
        """Run a `warrener` command in the project's directory on the host, on this terminal. Return its exit status.

        With `with_target`, the command gets the user's settings for the target.
        """
        self.get_gateway()
        assert self.attached is not None
        python = self._get_python()
        program = f"{INSTALLATIONS_DIR}/{get_installation_name()}/bin/python"
        command = shlex.join(["-P", "-m", "warrener_services.cli", *arguments])
        variables = self._list_settings(of_target=True) if with_target else {}
        env = shlex.join(["env", *(f"{name}={text}" for name, text in variables.items())])
        script = f"{python.init}\ncd {shlex.quote(self.attached.directory)} && exec {env} {program} {command}"
        return self._call(python.hosts.run_interactively(python.host, f"exec bash -l -c {shlex.quote(script)}"))

    def close(self) -> None:
        """Detach. The server continues for as long as it has unfinished runs."""
        with self._lock:
            if self._loop is not None and self._pid == os.getpid():
                try:
                    if self._ui_listener is not None:
                        self._loop.call_soon_threadsafe(self._ui_listener.close)
                    self._call(self._detach())
                finally:
                    self._loop.call_soon_threadsafe(self._loop.stop)
                    self._loop = None
                    shutil.rmtree(self._socket_dir, ignore_errors=True)

    def _call(self, work: Coroutine[Any, Any, T]) -> T:
        assert self._loop is not None
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()  # The user may have pressed Ctrl-C.

    async def _attach(self) -> None:
        await self._detach()
        is_ready = asyncio.get_running_loop().create_future()
        self._serving = asyncio.create_task(self._serve(is_ready))
        await asyncio.wait([is_ready, self._serving], return_when=asyncio.FIRST_COMPLETED)
        if not is_ready.done():
            serving = self._serving
            self._serving = None
            await serving

    async def _detach(self) -> None:
        if self._serving is not None:
            self._serving.cancel()
            await asyncio.wait([self._serving])
            self._serving = None

    async def _serve(self, is_ready: asyncio.Future[None]) -> None:
        """Start an agent, and pass connections to it until it has gone."""
        async with AsyncExitStack() as stack:
            start = self._start_over_ssh if self.location.host else _start_here
            reader, writer, read_errors = await start(stack)
            with suppress(ConnectionError):  # The reply says why.
                writer.write(json.dumps(asdict(self.request)).encode() + b"\n")
            self.attached = await self._read_reply(reader, read_errors)
            self.request.variables = None  # The host has them now, and must not recreate a deleted project.
            multiplexer = Multiplexer(reader, writer)
            path = f"{self._socket_dir}/{GATEWAY_SOCKET}"
            listener = await asyncio.start_unix_server(partial(multiplexer.forward, GATEWAY_SERVICE), path)
            stack.callback(listener.close)
            self._multiplexer = multiplexer
            try:
                is_ready.set_result(None)
                await multiplexer.run()
            finally:
                self._multiplexer = None

    async def _start_over_ssh(self, stack: AsyncExitStack) -> _Agent:
        python = self._get_python()
        interpreter = f"{INSTALLATIONS_DIR}/{get_installation_name()}/bin/python"
        script = f"python = {interpreter!r}{_START_SCRIPT}"
        try:
            session = await stack.enter_async_context(await python.start(script))
            greeting = await read_greeting(session.stdout)
            if greeting:
                await stack.aclose()
                await install(python, parse_platform(greeting), self.notify)
                session = await stack.enter_async_context(await python.start(script))
                greeting = await read_greeting(session.stdout)
        except UnavailableError as error:
            raise AgentUnavailableError(str(error)) from None
        if greeting != "":
            raise python.explain_exit(await session.wait(), session.error_output, AgentUnavailableError)

        async def read_errors() -> str:
            await session.wait()
            return session.error_output

        return session.stdout, session, read_errors

    def _get_python(self) -> RemotePython:
        from warrener.config.settings import Settings
        from warrener.ssh.connections import SshConnectionPool
        from warrener.ssh.startup import RemotePython

        if self._python is None:
            settings = self.configuration.read_settings(Settings, broker="memory://", listen="")
            location = self.location
            hosts = SshConnectionPool.from_settings(settings, user=location.user)
            self._python = RemotePython(
                hosts, (location.host, None), location.python or settings.target_python, location.init
            )
        return self._python

    async def _read_reply(self, reader: asyncio.StreamReader, read_errors: Callable[[], Awaitable[str]]) -> Attached:
        prefix = f"on {self.location.host}: " if self.location.host else ""
        with suppress(ConnectionError):
            while (line := await reader.readline()).endswith(b"\n"):
                message = json.loads(line)
                if "ready" in message:
                    return Attached(**message["ready"])
                if "error" in message:
                    raise _ERROR_TYPES[message["kind"]](prefix + message["error"])
                self.notify(message["note"])
        raise AgentUnavailableError(f"{prefix}the connection to the project's server has ended: {await read_errors()}")


_Agent = tuple[asyncio.StreamReader, Writer, Callable[[], Awaitable[str]]]
"""The streams of an agent after its greeting, and a function that returns its error output once it has ended."""


async def _start_here(stack: AsyncExitStack) -> _Agent:
    pipe = asyncio.subprocess.PIPE
    # Ctrl-C must reach only the client, which still needs the agent to stop its run.
    process = await asyncio.create_subprocess_exec(
        sys.executable, *AGENT_OPTIONS, stdin=pipe, stdout=pipe, start_new_session=True
    )
    assert process.stdin is not None and process.stdout is not None  # noqa: PT018

    async def stop() -> None:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.communicate()

    async def read_errors() -> str:
        return f"exit code {await process.wait()}"

    stack.push_async_callback(stop)
    await read_greeting(process.stdout)
    return process.stdout, process.stdin, read_errors
