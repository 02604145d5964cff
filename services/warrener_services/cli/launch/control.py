"""The server's end of the control socket, whose protocol is described in `warrener.client.local_server`.

An embedded server alternates between two phases. In `wait_until_done`, it is busy, and its scheduler and workers run.
Otherwise it is idle, and nothing is resumed or scheduled. It then usually keeps these services for the next command, in
`wait_with_idle_services`. If they would still find something to do, they stop, and only the gateway runs, in
`wait_for_work`. Requests that arrive between the phases wait for the next.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from warrener.client.fingerprint import list_installation_times
from warrener.config.state_directory import (
    TOUCH_INTERVAL_S,
    ControlConnection,
    ServerClaim,
    StopCondition,
    is_project_state,
)
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import (
    ConflictError,
    GatewayUnavailableError,
    InvalidRequestError,
    WarrenerError,
    describe_error,
    flatten_exceptions,
)
from warrener.core.system.processes import list_descendants
from warrener.fs.command_context import CommandContext
from warrener.fs.permissions import FilePermissions
from warrener_services.cli.launch.other_hosts import answer_calls
from warrener_services.cli.launch.user_servers import mark_idle, unmark_idle

if TYPE_CHECKING:
    from warrener.messages.run_files import RunFileRequest, RunFileResponse
    from warrener_services.cli.launch.command_envs import CommandEnvStore
    from warrener_services.cli.launch.target_workers import TargetWorkers

_IDLE_POLL_S = 0.5
"""A command on another host can ask an idle server to exit only by writing to a file."""
_REST_S = 2.0
"""After this time without a client, a server counts among its user's idle ones."""
_BUSY_POLL_S = 30.0
"""How often a server checks whether its detached runs have finished, in addition to when a run changes."""
_LOCK_POLL_S = 0.5
"""A server must notice that its state directory was replaced before a new server has started there."""
_ENV_POLLS = 250
_ENV_POLL_S = 0.02
"""With `_ENV_POLLS`, how long a request waits for the environment variables of its command to arrive."""
_INTERRUPTED_RUNS = (
    "unfinished runs were interrupted. They continue with the next `warrener run` or `warrener up`, so do not submit "
    "them again. If `warrener runs` then shows one as paused, use `warrener resume RUN`"
)

WorkCheck = Callable[[], Awaitable[bool]]
"""Returns whether the database has unfinished runs, deployments, or anything else for the services."""
UnfinishedCheck = Callable[[Collection[str] | None], Awaitable[bool]]
"""Returns whether any of the given runs is unfinished. With `None`, it considers all runs."""


class ControlServer:
    """Tracks the clients of a server, tells them when it is ready, and decides when an embedded server stops.

    It is also the gateway's `LocalServer`.
    """

    def __init__(self, claim: ServerClaim, state: Path) -> None:
        self._claim = claim
        self._state = state
        self._is_up = claim.record.mode == "up"
        self._clients: dict[ControlConnection, int] = {}
        """The slots that each client needs, which is 0 if it needs no scheduler."""
        self._waiting: list[ControlConnection] = []
        self._leaving: list[ControlConnection] = []
        self._stop_requests: dict[ControlConnection, StopCondition] = {}
        self._actions: set[asyncio.Event] = set()
        """The requests of browsers that need the scheduler. Each event is set when its request can be answered."""
        self._detached_runs: set[str] = set()
        self.installation = list_installation_times()
        self._waits_for_all_runs = self._is_outdated = self._is_serving = self._is_stopping = self.has_scheduler = False
        self._may_keep_services = True
        self._has_rested = False
        self._has_no_idle_services = asyncio.Event()
        self._has_no_idle_services.set()
        self._changed = asyncio.Event()
        self._last_used_s = time.monotonic()
        self._target_requests: asyncio.Queue[tuple[ControlConnection, dict[str, Any]]] = asyncio.Queue()
        self._env_requests: asyncio.Queue[tuple[ControlConnection, dict[str, Any]]] = asyncio.Queue()
        self._client_envs: dict[ControlConnection, dict[str | None, CommandContext]] = {}
        self.envs: CommandEnvStore | None = None
        """The environment variables that clients have sent for their runs. It is `None` unless the scheduler runs."""
        self.command_server_pid: int | None = None
        self.targets: frozenset[str] = frozenset()
        self.default_target: str | None = None
        self.notice = ""
        """A message for the user of the next client."""
        self.configured_target = ""
        """The setting `target` as the user wrote it. Clients compare it with theirs, which is not resolved either."""
        self.list_starting_targets: Callable[[], Collection[str]] = tuple
        claim.listener.setblocking(False)

    def record_activity(self) -> None:
        self._last_used_s = time.monotonic()
        if self._has_rested:
            self._has_rested = False
            unmark_idle(self._claim.record)

    @asynccontextmanager
    async def keep_running(self, runs: Sequence[str]) -> AsyncIterator[None]:
        """Run the scheduler during a browser's action, and then for its runs."""
        if not (self._is_up or is_project_state(self._state)):  # Only the user knows the options of `warrener up`.
            raise ConflictError(
                "no scheduler is running, so the request was not processed; start `warrener up`, and try again"
            )
        can_answer = asyncio.Event()
        self._actions.add(can_answer)
        self._changed.set()
        try:
            if not self._is_stopping:
                await can_answer.wait()
            if self._is_stopping or self.envs is None:
                raise GatewayUnavailableError("the server is stopping, so the request was not processed; try again")
            self._keep(runs)
            # A browser has no variables, so the server's own replace any that are missing.
            await self.envs.supply(runs, None, resume=False)
            yield
        finally:
            self._actions.remove(can_answer)
            self._changed.set()

    async def expect_deployment(self) -> None:
        """Stop the idle services, and keep none from now on, because they would start the deployed workflow's runs."""
        self._may_keep_services = False
        self._changed.set()
        await self._has_no_idle_services.wait()

    def announce_failure(self, error: BaseException) -> None:
        """Tell the waiting clients why the server has failed. This works without an event loop."""
        causes = flatten_exceptions(error)
        cause = next((cause for cause in causes if isinstance(cause, WarrenerError)), causes[0])
        message = str(cause) if isinstance(cause, WarrenerError) else f"the server failed: {describe_error(cause)}"
        for client in (*self._clients, *self._accept_pending()):
            if client in self._waiting or not self._is_serving:
                client.send(error=message, is_invalid=isinstance(cause, InvalidRequestError))

    def announce_warnings(self, warnings: list[str]) -> None:
        """Send warnings to the clients that are waiting for the scheduler to stop."""
        for client in self._leaving:
            client.send(warnings=warnings)

    async def serve(self) -> None:
        """Receive the messages of clients, and watch the state directory, until cancelled.

        The connections stay open afterwards, so that the clients can wait for the process to exit.
        """
        loop = asyncio.get_running_loop()
        self._is_serving = True
        loop.add_reader(self._claim.listener.fileno(), self._accept)
        has_stopped = threading.Event()
        # Waking a thread costs a fifth of waking the event loop.
        threading.Thread(target=self._watch_lock, args=(has_stopped,), name="lock watcher", daemon=True).start()
        try:
            await loop.create_future()
        finally:
            has_stopped.set()
            self._is_stopping = True
            for action in self._actions:
                action.set()
            loop.remove_reader(self._claim.listener.fileno())
            for client in self._clients:
                loop.remove_reader(client.socket.fileno())

    async def wait_for_work(self, has_work_left: WorkCheck, idle_timeout_s: float, greeting: Mapping[str, Any]) -> int:
        """Admit the clients that only read. Return the slots for which to start workers, or 0 if it is time to exit."""
        self._has_no_idle_services.set()
        slots = await self._wait_while_idle(has_work_left, idle_timeout_s, greeting, lambda: True)
        if not slots and "detached" in self._stop_requests.values():
            for client in self._clients.keys() - self._stop_requests.keys():
                client.send(down=True)
        return slots

    async def wait_with_idle_services(
        self, has_work_left: WorkCheck, idle_timeout_s: float, greeting: Mapping[str, Any]
    ) -> int:
        """Wait for work while the services stay up. Return the slots that it needs, or 0 if the services must stop."""
        self.has_scheduler = False
        self._has_no_idle_services.clear()
        if self._is_stopping or await has_work_left():
            return 0
        if self.envs is not None:
            self.envs.keep_only(self._list_client_env_ids())
        return await self._wait_while_idle(has_work_left, idle_timeout_s, greeting, lambda: self._may_keep_services)

    async def _wait_while_idle(
        self, has_work_left: WorkCheck, idle_timeout_s: float, greeting: Mapping[str, Any], may_wait: Callable[[], bool]
    ) -> int:
        self.record_activity()
        while not self._is_stopping and may_wait():
            self._poll()
            if slots := self._count_needed_slots():
                return slots
            has_readers = bool(self._clients.keys() - self._stop_requests.keys())
            has_stop_request = any(when != "unused" or not has_readers for when in self._stop_requests.values())
            is_expired = time.monotonic() >= self._last_used_s + idle_timeout_s
            is_unwanted = not self._clients and (is_expired or self._claim.is_wanted_elsewhere(self._state))
            if self._is_outdated or has_stop_request or is_unwanted:
                self.stop()
            elif not (self._has_rested or self._clients) and time.monotonic() >= self._last_used_s + _REST_S:
                self._has_rested = True
                if not await has_work_left() and self._has_rested:
                    mark_idle(self._claim.record)
            else:
                await self._reply_and_wait(greeting, _IDLE_POLL_S)
        return 0

    async def wait_until_done(
        self,
        has_unfinished: UnfinishedCheck,
        has_only_calls: Callable[[], Awaitable[bool]],
        greeting: Mapping[str, Any],
    ) -> None:
        """Admit all clients, and return when neither they nor detached runs need the scheduler any longer."""
        self.has_scheduler = True
        self._has_no_idle_services.set()
        while True:
            self._poll()
            is_needed = bool(self._count_needed_slots())
            if "detached" in self._stop_requests.values() and (self._is_up or not is_needed):
                for client in [*self._stop_requests] if await has_unfinished(None) else ():
                    client.send(warnings=[_INTERRUPTED_RUNS])
                self.stop()
                break
            if "only_calls" in self._stop_requests.values() and await has_only_calls():
                self.stop()
                break
            if not is_needed:
                runs = None if self._waits_for_all_runs else set(self._detached_runs)
                is_busy = runs != set() and await has_unfinished(runs)
                if self._changed.is_set():  # A message has arrived in the meantime.
                    continue
                if not is_busy:
                    break
            for action in self._actions:
                action.set()
            await self._reply_and_wait(greeting, _BUSY_POLL_S)
        self._detached_runs = set()
        self._waits_for_all_runs = False

    def notify_run_change(self) -> None:
        """Make `wait_until_done` check whether the runs that need the scheduler have finished."""
        self._changed.set()

    def stop(self) -> None:
        """Make the next `wait_for_work` return 0."""
        self._is_stopping = True

    def _count_needed_slots(self) -> int:
        return max([int(self._is_up or bool(self._actions)), *self._clients.values()])

    def _poll(self) -> None:
        """Catch up with what has happened, so that a decision does not overlook a client that has just connected."""
        self._exit_if_lost()
        self._accept()
        for client in [*self._clients]:
            self._read(client)
        self._changed.clear()

    async def _reply_and_wait(self, greeting: Mapping[str, Any], timeout_s: float) -> None:
        for client in self._waiting:
            client.send(**greeting, notice=self.notice)
            self.notice = ""
        for client in (*self._stop_requests, *self._leaving):
            client.send(stays=True)
        for client in self._leaving:
            client.socket.close()
        self._waiting = []
        self._stop_requests = {}
        self._leaving = []
        await wait_for_event(self._changed, timeout_s)

    def _watch_lock(self, has_stopped: threading.Event) -> None:
        """Check that the state directory is still ours, show other hosts that this server is alive, and answer them."""
        touched_s = time.monotonic()
        while not has_stopped.is_set():
            self._exit_if_lost()
            if not self._is_stopping:
                answer_calls(self._state)
            if time.monotonic() > touched_s + TOUCH_INTERVAL_S:
                touched_s = time.monotonic()
                with suppress(OSError):
                    os.utime(self._claim.lock_fd)
                self._is_outdated = not self.has_scheduler and list_installation_times() != self.installation
            time.sleep(_LOCK_POLL_S)  # This is cheaper than waiting for the event.

    def _exit_if_lost(self) -> None:
        """Exit at once if the state directory is gone. A clean shutdown would recreate it, or damage its successor."""
        if self._claim.is_lost(self._state):
            commands = list_descendants(self.command_server_pid) if self.command_server_pid else ()
            for pid in {*list_descendants()}.difference(commands):
                with suppress(OSError):
                    os.kill(pid, signal.SIGTERM)
            with suppress(OSError):
                sys.stderr.write(f"The server exits, because {self._state} was deleted or moved.\n")
                self._claim.release()
            os._exit(1)

    def find_env(self, env_id: str | None) -> Mapping[str, str] | None:
        context = self.envs.find(env_id) if self.envs is not None and env_id else None
        return None if context is None else context.variables

    async def wait_for_env(self, env_id: str) -> Mapping[str, str]:
        for _ in range(_ENV_POLLS):  # They are sent first, but on another socket.
            sent = next((envs[env_id].variables for envs in self._client_envs.values() if env_id in envs), None)
            if (variables := self.find_env(env_id) if sent is None else sent) is not None:
                return variables
            await asyncio.sleep(_ENV_POLL_S)
        raise ConflictError("the server has not received the environment variables of this command; try again")

    async def derive_env(self, env_id: str | None, changes: Mapping[str, str | None]) -> str:
        if self.envs is None:
            raise GatewayUnavailableError("the server is stopping, so the request was not processed; try again")
        context = self.envs.find(env_id or "") or CommandContext.read()
        variables = {name: value for name, value in {**context.variables, **changes}.items() if value is not None}
        derived = os.urandom(16).hex()
        await self.envs.add(derived, context._replace(variables=variables), {derived, *self._list_client_env_ids()})
        return derived

    def find_permissions(self, env_id: str | None) -> FilePermissions:
        context = self.envs.find(env_id) if self.envs is not None and env_id else None
        return (context or CommandContext.read()).permissions

    async def examine_jobs(
        self, targets: TargetWorkers, task_queue: str, env_id: str | None, request: RunFileRequest
    ) -> RunFileResponse:
        """Answer a request about the jobs of a command, with the variables that this command has sent."""
        variables = None if env_id is None else await self.wait_for_env(env_id)
        return await targets.examine_jobs(task_queue, variables, request)

    async def serve_target_requests(self, workers: TargetWorkers) -> None:
        """Register the targets that clients ask for, until cancelled."""

        async def reply(client: ControlConnection, request: dict[str, Any]) -> None:
            try:
                values = request["target"]
                slots = request["slots"]
                name = await workers.add(values, slots) if slots else workers.get_name(values)
            except Exception as error:  # noqa: BLE001 - a broken plug-in must not stop the server
                client.send(error=str(error) if isinstance(error, WarrenerError) else describe_error(error))
            else:
                self.targets |= {name}
                client.send(target=name)

        self.targets |= workers.names
        self.list_starting_targets = lambda: workers.list_starting() if self.has_scheduler else ()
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
                    in_use = self._list_client_env_ids() | {request["env_id"]}
                    await self.envs.add(request["env_id"], CommandContext(*request["env"]), in_use)
                elif self.envs is not None:
                    await self.envs.supply(request["supply"], request["env_id"], resume=request["resume"])
            except WarrenerError as error:
                reply = {"error": str(error)}
            if "supply" in request:
                client.send(**reply)

    def _list_client_env_ids(self) -> set[str]:
        return {env_id for ids in self._client_envs.values() for env_id in ids if env_id}

    def _keep(self, runs: Sequence[str]) -> None:
        if not self._is_up:
            self._detached_runs.update(runs)
            self._waits_for_all_runs |= not runs

    def _accept_pending(self) -> list[ControlConnection]:
        accepted = []
        with suppress(OSError):
            while True:
                accepted.append(ControlConnection(self._claim.listener.accept()[0]))
        return accepted

    def _accept(self) -> None:
        for client in self._accept_pending():
            self._clients[client] = 0
            asyncio.get_running_loop().add_reader(client.socket.fileno(), self._read, client)

    def _read(self, client: ControlConnection) -> None:
        try:
            messages = client.receive(socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except (OSError, ValueError):
            messages = None
        for message in messages or ():
            if "keep" in message:
                self._keep(message["keep"])
            if "target" in message:
                self._target_requests.put_nowait((client, message))
            if "env_id" in message:
                if "env" in message:
                    self._client_envs.setdefault(client, {})[message["env_id"]] = CommandContext(*message["env"])
                self._env_requests.put_nowait((client, message))
            if "open" in message:
                self._clients[client] = message["open"]
                self._waiting.append(client)
            if "stop" in message:
                self._stop_requests[client] = message["stop"]
        self.record_activity()
        self._changed.set()
        if messages is None or any("leave" in message for message in messages):
            asyncio.get_running_loop().remove_reader(client.socket.fileno())
            del self._clients[client]
            self._client_envs.pop(client, None)
            self._leaving.append(client)
