"""The server's end of the control socket, whose protocol is described in `warrener.client.local_server`."""

from __future__ import annotations

import asyncio
import os
import select
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Any

from warrener.client.state_directory import TOUCH_INTERVAL_S, ControlConnection, ServerClaim
from warrener.core.errors import (
    ConflictError,
    InvalidRequestError,
    StoreUnavailableError,
    WarrenerError,
    describe_error,
    flatten_exceptions,
)

if TYPE_CHECKING:
    from warrener.config.settings import Settings
    from warrener.messages.run_files import RunFileRequest, RunFileResponse
    from warrener_services.cli.launch.command_envs import CommandEnvStore
    from warrener_services.cli.launch.target_workers import TargetWorkers

_DETACHED_POLL_S = 0.5
_ENV_POLLS, _ENV_POLL_S = 250, 0.02

UnfinishedCheck = Callable[[Collection[str] | None], Awaitable[bool]]
"""Returns whether any of the given runs is unfinished. With `None`, it considers all runs."""


class ControlServer:
    """Tracks the clients of a server, tells them when it is ready, and decides when an embedded server stops.

    It is also the gateway's `LocalServer`.
    """

    def __init__(self, claim: ServerClaim) -> None:
        self._claim = claim
        self._clients: set[ControlConnection] = set()
        self._watchers: dict[ControlConnection, bool] = {}
        """The clients that are watchers, and whether each can replace this server with a full one."""
        self._ui_socket: socket.socket | None = None
        """The listening socket for browsers: first the one that a watcher has passed on, then the one in use."""
        self._admits_browsers = self.has_scheduler
        self._action_count = 0
        self._leaving: list[ControlConnection] = []
        self._greeting: dict[str, Any] | None = None
        self._detached_runs: set[str] = set()
        self._waits_for_all_runs = self._is_replaced = self._is_stopping = False
        self._changed, self._is_ready = asyncio.Event(), asyncio.Event()
        self._target_requests: asyncio.Queue[tuple[ControlConnection, dict[str, Any]]] = asyncio.Queue()
        self._env_requests: asyncio.Queue[tuple[ControlConnection, dict[str, Any]]] = asyncio.Queue()
        self._client_envs: dict[ControlConnection, dict[str | None, dict[str, str]]] = {}
        self.envs: CommandEnvStore | None = None
        """The variables of commands. A read-only server has none."""
        self.targets: frozenset[str] = frozenset()
        self.default_target: str | None = None
        self.configured_target = ""
        """The setting `target` as the user wrote it. Clients compare it with theirs, which is not resolved either."""
        self.list_starting_targets: Callable[[], Collection[str]] = tuple
        claim.listener.setblocking(False)

    @property
    def has_scheduler(self) -> bool:
        return self._claim.record.mode != "read-only"

    @contextmanager
    def open_ui_socket(self, settings: Settings) -> Iterator[socket.socket | None]:
        """Listen for browsers, on the socket of the previous server if a watcher has kept it open.

        A read-only server listens only for a watcher, so that a command such as `warrener status` opens no port.
        """
        from warrener.runtime.ui_address import open_ui_socket

        self._accept()
        for client in [*self._clients]:
            poller = select.poll()
            poller.register(client.socket, select.POLLIN)
            if poller.poll(0):
                self._read(client)
        self._admits_browsers |= bool(self._watchers)
        inherited, self._ui_socket = self._ui_socket, None
        with open_ui_socket(settings, inherited) if self._admits_browsers else nullcontext() as sock:
            if inherited is not None and inherited is not sock:
                inherited.close()
            # The HTTP server closes its descriptor before the last watchers may have asked for one.
            with nullcontext() if sock is None else sock.dup() as self._ui_socket:
                yield sock

    @asynccontextmanager
    async def keep_running(self, runs: Sequence[str]) -> AsyncIterator[bool]:
        """Stay up during a browser's action, and then for its runs. Yield whether this server can execute it."""
        if not (self._is_stopping or self.has_scheduler):
            await self._is_ready.wait()  # Until then, the watchers cannot be asked for a full server.
        if self._is_stopping or not self.has_scheduler:
            yield False
            return
        self._action_count += 1
        try:
            await self._is_ready.wait()
            self._keep(runs)
            self._announce_action()
            if self.envs is not None:  # A browser has no variables, so the server's own replace any that are missing.
                with suppress(StoreUnavailableError):  # The request then fails for the same reason.
                    await self.envs.supply(runs, None, resume=False)
            yield True
        finally:
            self._action_count -= 1
            self._changed.set()

    def request_full_server(self) -> None:
        """Have a watcher replace this server, unless it is stopping anyway. Raise `ConflictError` if none can."""
        if not (self._is_stopping or any(self._watchers.values())):
            raise ConflictError(
                "no scheduler is running, so the request was not processed; start `warrener up`, and try again"
            )
        if not self._is_stopping:
            self._announce_action()

    def _announce_action(self) -> None:
        for watcher, can_replace in self._watchers.items():
            if can_replace and self._greeting is not None:
                watcher.send(action=True)

    def announce_ready(self, **greeting: Any) -> None:
        """Send the gateway's address to the waiting clients, and to all later ones."""
        self._greeting = greeting
        self._is_ready.set()
        for client in (*self._clients, *self._watchers):
            self._greet(client)
        for watcher in self._watchers:
            watcher.send(self._ui_socket, watched=True)

    def _greet(self, client: ControlConnection) -> None:
        assert self._greeting is not None
        client.send(
            **self._greeting,
            admits_browsers=self._admits_browsers,
            has_clients=bool(self._clients - {client}),
            # Of the watchers that have waited for the server together, the first one is responsible for the UI.
            has_watchers=next(iter(self._watchers), client) is not client,
        )

    def announce_failure(self, error: BaseException) -> None:
        """Tell the waiting clients why the server has failed. This works without an event loop."""
        causes = flatten_exceptions(error)
        cause = next((cause for cause in causes if isinstance(cause, WarrenerError)), causes[0])
        message = str(cause) if isinstance(cause, WarrenerError) else f"the server failed: {describe_error(cause)}"
        if self._greeting is None:
            for client in (*self._clients, *self._watchers, *self._accept_pending()):
                client.send(error=message, is_invalid=isinstance(cause, InvalidRequestError))

    def announce_warnings(self, warnings: list[str]) -> None:
        """Send warnings to the clients that are waiting for the server to stop."""
        for client in self._leaving:
            client.send(warnings=warnings)

    async def serve(self, has_unfinished: UnfinishedCheck) -> None:
        """Serve the clients until cancelled, or until an embedded server is no longer needed.

        The connections stay open afterwards, so that the clients can wait for the process to exit.
        """
        loop = asyncio.get_running_loop()
        loop.add_reader(self._claim.listener.fileno(), self._accept)
        try:
            self._accept()
            while await self._is_needed(has_unfinished):
                is_detached = not self._clients and self._claim.record.mode != "up"
                with suppress(TimeoutError):
                    async with asyncio.timeout(_DETACHED_POLL_S if is_detached else TOUCH_INTERVAL_S):
                        await self._changed.wait()
                with suppress(OSError):
                    await asyncio.to_thread(os.utime, self._claim.lock_fd)
        finally:
            self._is_stopping = True
            loop.remove_reader(self._claim.listener.fileno())
            for client in (*self._clients, *self._watchers):
                loop.remove_reader(client.socket.fileno())

    def has_env(self, env_id: str) -> bool:
        return self.envs is not None and self.envs.find(env_id) is not None

    async def examine_jobs(
        self, targets: TargetWorkers, task_queue: str, env_id: str | None, request: RunFileRequest
    ) -> RunFileResponse:
        """Answer a request about the jobs of a command, with the variables that this command has sent."""
        for _ in range(_ENV_POLLS):  # They are sent first, but on another socket.
            sent = next((envs[env_id] for envs in self._client_envs.values() if env_id in envs), None)
            env = self.envs.find(env_id) if sent is None and env_id and self.envs is not None else sent
            if env is not None or env_id is None:
                return await targets.examine_jobs(task_queue, env, request)
            await asyncio.sleep(_ENV_POLL_S)
        raise ConflictError("the server has not received the environment variables of this command; try again")

    async def serve_target_requests(self, workers: TargetWorkers) -> None:
        """Register the targets that clients ask for, until cancelled."""

        async def reply(client: ControlConnection, request: dict[str, Any]) -> None:
            try:
                values, slots = request["target"], request["slots"]
                name = await workers.add(values, slots) if slots else workers.get_name(values)
            except Exception as error:  # noqa: BLE001 - a broken plug-in must not stop the server
                client.send(error=str(error) if isinstance(error, WarrenerError) else describe_error(error))
            else:
                self.targets |= {name}
                client.send(target=name)

        self.targets |= workers.names
        if self.has_scheduler:
            self.list_starting_targets = workers.list_starting
        async with asyncio.TaskGroup() as replies:
            while True:
                replies.create_task(reply(*await self._target_requests.get()))

    async def serve_env_requests(self) -> None:
        """Process the messages about the environment variables of clients in their order, until cancelled."""
        while True:
            client, request = await self._env_requests.get()
            reply: dict[str, Any] = {"supplied": True}
            try:
                if self.envs is not None and "env" in request:
                    in_use = {env_id for ids in self._client_envs.values() for env_id in ids if env_id}
                    await self.envs.add(request["env_id"], request["env"], in_use | {request["env_id"]})
                elif self.envs is not None:
                    await self.envs.supply(request["supply"], request["env_id"], resume=request["resume"])
            except WarrenerError as error:
                reply = {"error": str(error)}
            if "supply" in request:
                client.send(**reply)

    async def _is_needed(self, has_unfinished: UnfinishedCheck) -> bool:
        self._changed.clear()
        if self._is_replaced:
            return False
        if self._claim.record.mode != "up" and not self._is_in_use():
            has_detached_runs = self._waits_for_all_runs or bool(self._detached_runs)
            is_busy = has_detached_runs and await has_unfinished(
                None if self._waits_for_all_runs else set(self._detached_runs)
            )
            if not (is_busy or self._is_in_use() or self._changed.is_set()):  # A client may have come in the meantime.
                return False
        while self._leaving:
            (client := self._leaving.pop()).send(stays=True)
            client.socket.close()
        return True

    def _is_in_use(self) -> bool:
        # A watcher must not keep a scheduler alive, which would go on with interrupted runs and start scheduled ones.
        return bool(self._clients or self._action_count or (self._watchers and not self.has_scheduler))

    def _keep(self, runs: Sequence[str]) -> None:
        if self._claim.record.mode == "embedded":
            self._detached_runs.update(runs)
            self._waits_for_all_runs |= not runs

    def _add_watcher(self, client: ControlConnection, *, can_replace: bool) -> None:
        self._clients.discard(client)
        self._watchers[client] = can_replace
        self._changed.set()
        attached = client.take_attached()
        if self._ui_socket is None and self._greeting is None:
            self._ui_socket = attached
        elif attached is not None:
            attached.close()
        if self._greeting is not None:
            client.send(self._ui_socket, watched=True)

    def _accept_pending(self) -> list[ControlConnection]:
        accepted = []
        with suppress(OSError):
            while True:
                accepted.append(ControlConnection(self._claim.listener.accept()[0]))
        return accepted

    def _accept(self) -> None:
        for client in self._accept_pending():
            self._clients.add(client)
            asyncio.get_running_loop().add_reader(client.socket.fileno(), self._read, client)
            if self._greeting is not None:
                self._greet(client)

    def _read(self, client: ControlConnection) -> None:
        try:
            messages = client.receive()
        except (OSError, ValueError):
            messages = None
        for message in messages or ():
            if "keep" in message:
                self._keep(message["keep"])
            if "target" in message:
                self._target_requests.put_nowait((client, message))
            if "env_id" in message:
                if "env" in message:
                    self._client_envs.setdefault(client, {})[message["env_id"]] = message["env"]
                self._env_requests.put_nowait((client, message))
            if "watch" in message:
                self._add_watcher(client, can_replace=message["can_replace"])
            if "stop" in message and self._claim.record.mode == "read-only":
                self._is_replaced = True
                self._changed.set()
        if messages is None or any("leave" in message for message in messages):
            asyncio.get_running_loop().remove_reader(client.socket.fileno())
            self._clients.discard(client)
            self._watchers.pop(client, None)
            self._client_envs.pop(client, None)
            self._leaving.append(client)
            self._changed.set()
