"""A client's session with a server on this host: `warrener up`, or an embedded server that the client starts.

The client keeps a connection to the server's control socket, which the kernel closes even if the client is killed. An
embedded server stops when its last connection has closed. The messages on that connection are:

    server  {"gateway": URL, ...}                 the server is ready
    server  {"error": TEXT, "is_invalid": BOOL}   the server has failed
    client  {"keep": [RUN, ...]}                  keep running until these runs, or all if none is given, have finished
    client  {"target": SETTINGS, "slots": N}      check a target and start its workers; with 0 slots, only name it
    server  {"target": NAME} or {"error": TEXT}   the reply
    client  {"env_id": ID, "env": VARIABLES}      the client's environment variables, for the runs that name this ID
    client  {"env_id": ID, "supply": [RUN, ...], "resume": BOOL}    give them to these runs, if they need new ones
    server  {"supplied": true} or {"error": TEXT} the reply
    client  {"leave": true}                       the client is done, and waits for a reply or the server's exit
    server  {"stays": true}                       the server is still needed
    server  {"warnings": [TEXT, ...]}             the stopping server could not deliver some notifications
    client  {"stop": true}                        make way for a full server (only for a read-only server)

`warrener ui` is a *watcher*, which is a client that keeps only a read-only server alive. It starts a read-only server
whenever another server has stopped. It also holds on to the socket on which the servers listen for browsers, and passes
it from one server to the next, so that a browser's connections wait in between instead of being refused:

    client  {"watch": true, "can_replace": BOOL}  the client is a watcher; the socket is attached if it has one
    server  {"watched": true}                     the reply once the server is ready, with the socket that it uses
    server  {"action": true}                      a browser's action has arrived, which needs a full server

A server that is stopping sends nothing, so a new client waits until the connection closes, and then starts the next
server. `warrener.client.state_directory` describes the locks.

This module imports only the standard library, so that the server and the client load their modules at the same time.
"""

from __future__ import annotations

import json
import os
import select
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, NoReturn

from warrener.client import state_directory as states
from warrener.client.state_directory import ControlConnection, ServerMode, ServerRecord
from warrener.config.config_file import Configuration, ConfiguredValue, get_user_config_path
from warrener.core import system
from warrener.core.errors import GatewayUnavailableError, InvalidSettingsError, WarrenerError

_SERVER_OPTIONS = ("-P", "-m", "warrener_services.cli.launch.embedded")
"""With -P, a file of the project, such as `queue.py`, cannot replace a module that the server imports."""
_MAX_STARTS, _START_WINDOW_S = 5, 60.0
_MAX_LOG_BYTES = 10 * 1024 * 1024
_LOG_TAIL_BYTES = 1500
_WATCHER_LOG = "ui.log"
_ACCESS_SETTINGS = ("oidc_client_id", "oidc_issuer", "public_url", "token", "trust_network")
"""The settings with which the author of a project's file could get into the web UI, and from there run commands."""
_ACTION_TIMEOUT_S = 10.0
"""How long a watcher keeps a new full server alive for the browser to repeat its request."""


class ServerStartError(WarrenerError):
    """The embedded server could not be started, or keeps crashing."""


def is_gateway_configured(configuration: Configuration) -> bool:
    """Return whether the settings name a gateway or a fleet. No local server is then used."""
    broker = configuration.get("broker")
    return bool(configuration.get("gateway") or configuration.get("join") or (broker and broker[:7] != "memory:"))


def find_state_dir(configuration: Configuration) -> Path | None:
    """Return the configured state directory, or else the nearest project's in or above the current directory."""
    configured = configuration.get("state")
    return Path(configured).absolute() if configured else states.find_project_state()


class _PreloadedServer(NamedTuple):
    process: subprocess.Popen[bytes]
    channel: socket.socket
    environment: Mapping[str, str]


_preloaded_servers: list[_PreloadedServer] = []


@contextmanager
def preload_server(configuration: Configuration, state: Path) -> Iterator[None]:
    """Let a process import the server's modules, unless there seems to be a server for the state directory already.

    The process becomes the next server that a session starts within the context. Until then, it touches no state.
    """
    candidates = [state] if configuration.get("state") else [state, *_list_shared_states(state)]
    if any(map(states.read_record, candidates)) or _has_fleet_gateway(configuration):
        yield
        return
    environment = os.environ | configuration.variables
    channel, other_end = (socket.socket(fileno=end) for end in system.create_message_sockets())
    with channel:
        with other_end:
            process = subprocess.Popen(  # noqa: S603 - this is our own module
                [sys.executable, *_SERVER_OPTIONS],
                env=environment,
                stdin=other_end.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
        _preloaded_servers.append(server := _PreloadedServer(process, channel, environment))
        try:
            yield
        finally:
            if server in _preloaded_servers:
                _preloaded_servers.remove(server)
                process.kill()
                process.wait()


def _take_preloaded_server(
    environment: Mapping[str, str], arguments: list[str], descriptors: list[int]
) -> subprocess.Popen[bytes] | None:
    for server in _preloaded_servers:
        if server.environment == environment:  # Importing a Python workflow may have changed it.
            with server.channel, suppress(OSError):
                socket.send_fds(server.channel, [json.dumps(arguments).encode()], descriptors)
                _preloaded_servers.remove(server)
                return server.process
    return None


class LocalServerSession:
    """Finds or starts a server on this host, keeps it alive, and restarts it if it dies. It is thread-safe.

    Attributes:
        state_dir: The state directory of the server, once there is one.
        record: Describes the server, once there is one.
        settings: The server's `slots` on this machine and its default `target`, once it is ready.
        is_automatic: Whether each request decides which kind of server is needed, and whether it keeps running.
        on_interrupted_runs: Called when a read-only server is ready, if some runs are unfinished.
    """

    def __init__(
        self,
        configuration: Configuration,
        directory: Path | None = None,
        *,
        creates_state: bool = False,
        read_only: bool = True,
        slots: int | None = None,
    ) -> None:
        """Create a session without connecting.

        Args:
            configuration: The user's settings, which a new server inherits.
            directory: The project's directory. By default, the nearest project above the current directory is used.
            creates_state: Whether to create the state directory if there is none. The session is then not automatic.
            read_only: Whether a server without a scheduler and workers is sufficient.
            slots: The number of slots of a new server.
        """
        self.configuration, self._directory = configuration, directory
        self._creates_state, self._read_only, self._slots = creates_state, read_only, slots
        self.is_automatic = not creates_state
        self._has_workflow = self._submits = False
        self.on_interrupted_runs: Callable[[], None] = lambda: None
        self.state_dir: Path | None = None
        self.record: ServerRecord | None = None
        self.settings: Mapping[str, Any] = {}
        self._connection: ControlConnection | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._gateway: str | None = None
        self._greeting: Mapping[str, Any] = {}
        self._unsuitable: ServerRecord | None = None
        self._detached_runs: set[tuple[str, ...]] = set()
        self._envs: dict[str, dict[str, str]] = {}
        """The versions of this process's environment that the server has received, by their IDs."""
        self._start_times_s: list[float] = []
        self._lock, self._pid = threading.RLock(), os.getpid()

    @property
    def is_embedded(self) -> bool:
        """Whether the server stops by itself, in contrast to `warrener up`."""
        return self.record is not None and self.record.mode != "up"

    @property
    def live_gateway(self) -> str | None:
        """The address of the gateway if the server is ready and sufficient, and otherwise `None`. This never blocks."""
        connection, record = self._connection, self.record
        if connection is None or record is None or not self._is_sufficient(record):
            return None
        poller = select.poll()
        try:
            poller.register(connection.socket, select.POLLIN)
        except ValueError:  # Another thread has closed the socket.
            return None
        return None if poller.poll(0) else self._gateway  # A ready server sends nothing until it fails.

    def require_full_server(self) -> None:
        """From now on, require a server with a scheduler and workers. A read-only server is replaced by one."""
        self._read_only = False

    def expect_submission(self) -> None:
        """From now on, require a full server whose default target is the configured one, if any."""
        self._read_only, self._submits = False, True
        if self.configuration.get("target") and self.live_gateway:
            self._check_default_target()

    def _check_default_target(self) -> None:
        if self._submits and (wanted := self.configuration.get("target")) not in ("", self.settings["target"]):
            raise InvalidSettingsError(
                f"a server is already running on {self.state_dir} with the target {self.settings['target']}; "
                f"to start a run on {wanted}, use `warrener run --detach`"
            )

    def allow_new_project(self) -> None:
        """From now on, make the current directory a project if there is neither a project nor a server."""
        self._has_workflow = True

    def keep_running(self, runs: Sequence[str] = ()) -> None:
        """Require a full server, which keeps running until these runs, or by default all runs, have finished."""
        if tuple(runs) in self._detached_runs:
            return
        with self._lock:
            self.require_full_server()
            self._detached_runs.add(tuple(runs))
            if self._connection is not None and self.live_gateway:
                self._connection.send(keep=runs)

    def share_env(self) -> str | None:
        """Pass this process's environment variables to the server, if there is one. Return their ID for submissions."""
        variables = dict(os.environ)
        with self._lock:
            if not self.get_gateway() or self._connection is None:
                return None
            env_id = next((key for key, known in reversed(self._envs.items()) if known == variables), None)
            if env_id is None:
                self._envs[env_id := os.urandom(16).hex()] = variables
                self._connection.send(env_id=env_id, env=variables)
            return env_id

    def supply_env(self, runs: Sequence[str], *, resume: bool = True) -> None:
        """Give this process's variables to those of some runs that have finished, or have lost theirs in a restart.

        Args:
            runs: The runs, as a user would name them.
            resume: Whether a run that the server has paused for lack of its variables is resumed.

        Raises:
            GatewayUnavailableError: If the server does not reply, or cannot use its database.
        """
        with self._lock:
            reply = None
            if (env_id := self.share_env()) is None or self._connection is None:
                return
            self._connection.send(env_id=env_id, supply=runs, resume=resume)
            with suppress(TimeoutError):
                reply = self._connection.wait_for_message()
            if reply is None:
                self._disconnect()
                raise GatewayUnavailableError(f"the server on {self.state_dir} has stopped responding")
        if "error" in reply:
            raise GatewayUnavailableError(reply["error"])

    def add_target(self, values: Mapping[str, Any], slots: int) -> str:
        """Have the server check a target and start its workers, and return the name by which runs can choose it.

        Args:
            values: The result of `Settings.dump_target_settings`.
            slots: The least number of slots for the target. With 0, the target is not contacted.

        Raises:
            InvalidSettingsError: If the target cannot be used.
            GatewayUnavailableError: If the server does not reply.
        """
        with self._lock:
            reply = None
            if self.get_gateway() and self._connection is not None:
                self._connection.send(target=values, slots=slots)
                with suppress(TimeoutError):
                    reply = self._connection.wait_for_message()
        if reply is None:
            raise GatewayUnavailableError(f"the server on {self.state_dir} has stopped responding; repeat the command")
        if "error" in reply:
            raise InvalidSettingsError(reply["error"])
        return str(reply["target"])

    def connect(self) -> bool:
        """Connect to a server, which is started if necessary but may not be ready yet. Return whether there is one.

        Raises:
            InvalidSettingsError: If the state directory cannot be used.
        """
        with self._lock:
            if self._connection is not None:
                return True
            if self.state_dir is not None:  # Only the same state has the runs that the client knows.
                return self._connect_to(self.state_dir, may_start=self._may_restart(self.state_dir))
            state, may_start = self._choose_state()
            if state is not None and self._connect_to(state, may_start=False, may_replace=may_start):
                return True
            if not self.configuration.get("state"):
                for shared in _list_shared_states(state):
                    with suppress(InvalidSettingsError):  # The directory may be read-only, or used by another host.
                        if self._connect_to(shared, may_start=False):
                            return True
            if state is None or not may_start or _has_fleet_gateway(self.configuration):
                return False
            return self._connect_to(state, may_start=True)

    def _may_restart(self, state: Path) -> bool:
        return self.is_embedded and (self._creates_state or states.is_project_state(state))

    def _choose_state(self) -> tuple[Path | None, bool]:
        """Return the state directory to use, and whether an embedded server may be started on it."""
        if self.configuration.get("state"):
            state = find_state_dir(self.configuration)
            assert state is not None
            # Other commands must not take the directory of a `warrener up` or a fleet that happens to be stopped.
            is_project = states.is_project_state(state)
            return state, self._creates_state or is_project or (self._has_workflow and _is_unused(state))
        if not self._creates_state:
            # The next command, such as `status` or `up`, has no workflow file, and looks in the current directory.
            new = Path(states.STATE_DIR_NAME).absolute() if self._has_workflow else None
            return states.find_project_state(self._directory) or states.find_project_state() or new, True
        found = None if self._directory else states.find_project_state()
        return found or (self._directory or Path()).absolute() / states.STATE_DIR_NAME, True

    def get_gateway(self) -> str | None:
        """Wait until a server is ready, and return its gateway's address, or `None` if there is no server to use.

        Raises:
            InvalidSettingsError: If the state directory or a setting cannot be used.
            ServerStartError: If the server fails for another reason.
            GatewayUnavailableError: If the server does not respond.
        """
        with self._lock:
            if self._gateway is not None:
                if gateway := self.live_gateway:
                    return gateway
                self._disconnect()
            while self.connect():
                if gateway := self._wait_until_ready():
                    return gateway
            return None

    def close(self, *, wait: bool = True) -> None:
        """Leave the server. With `wait`, if this makes it stop, wait until its process has exited."""
        with self._lock:
            if self._connection is not None and self._pid == os.getpid() and self.is_embedded and wait:
                self._connection.send(leave=True)
                with suppress(TimeoutError, subprocess.TimeoutExpired):
                    while (message := self._connection.wait_for_message()) and not message.get("stays"):
                        for warning in message.get("warnings", ()):
                            print(f"warning: {warning}", file=sys.stderr)  # noqa: T201 - the server has no terminal
                    if message is None and self._process is not None:
                        self._process.wait(5)
            self._disconnect()

    def _is_sufficient(self, record: ServerRecord) -> bool:
        return record.mode != "read-only" or (self._read_only and record != self._unsuitable)

    def _is_suitable(self, greeting: Mapping[str, Any]) -> bool:
        """Return whether to use a read-only server that another command has started, instead of replacing it."""
        # One that only `warrener ui` keeps alive has the settings of long ago, which must not decide a dry run.
        return self.is_automatic or greeting["has_clients"] or not greeting["has_watchers"]

    def _get_log_path(self, state: Path) -> Path:
        return state / states.SERVER_LOG

    def _disconnect(self) -> None:
        connection, process = self._connection, self._process
        self._connection = self._process = self._gateway = None
        if connection is not None:
            connection.socket.close()
        if process is not None and process.poll() is None:
            threading.Thread(target=process.wait, name="embedded server reaper", daemon=True).start()

    def _connect_to(self, state: Path, *, may_start: bool, may_replace: bool = False) -> bool:
        if may_start:
            states.create_state_dir(state, is_named_by_project=self.configuration.is_untrusted("state"))
        elif not os.access(state / states.SERVER_LOCK, os.W_OK):
            return False
        with states.hold_start_lock(state):
            found = states.connect_to_server(state)
            if found is not None and not self._is_sufficient(found[0]):
                if not (may_start or may_replace):
                    return False
                states.stop_server(*found)
                found, may_start = states.connect_to_server(state), True
            if found is None and may_start:
                found = self._start(state, "read-only" if self._read_only else "embedded")
        if found is not None:
            self.state_dir, (self.record, self._connection), self._pid = state, found, os.getpid()
        return found is not None

    def _start(self, state: Path, mode: ServerMode) -> tuple[ServerRecord, ControlConnection]:
        now_s = time.monotonic()
        self._start_times_s = [*(at_s for at_s in self._start_times_s if at_s > now_s - _START_WINDOW_S), now_s]
        if len(self._start_times_s) > _MAX_STARTS:
            raise ServerStartError(f"the embedded server keeps stopping{_format_log_tail(self._get_log_path(state))}")
        project = state.parent if state.name == states.STATE_DIR_NAME else (self._directory or Path()).absolute()
        environment = os.environ | self.configuration.variables
        if mode == "read-only":  # A watcher with other settings may pass this server the port for browsers.
            for value in _list_untrusted_access_settings(self.configuration):
                del environment[value.variable]
        claim = states.claim_server(state, mode)
        try:
            with states.explain_os_errors(state), _open_log(self._get_log_path(state)) as log:
                connection = states.connect_to_control_socket(claim.record)
                descriptors = (claim.lock_fd, claim.listener.fileno())
                arguments = [str(state), str(project), str(self._slots or 0)]
                self._process = _take_preloaded_server(environment, arguments, [*descriptors, log.fileno()])
                self._process = self._process or subprocess.Popen(  # noqa: S603 - this is our own module
                    [sys.executable, *_SERVER_OPTIONS, *arguments, *map(str, descriptors)],
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    pass_fds=descriptors,
                    start_new_session=True,
                )
                record = claim.set_pid(self._process.pid)
        except BaseException:
            if self._process is None:
                claim.release()
            raise
        finally:
            claim.close()
        return record, connection

    def _wait_until_ready(self) -> str | None:
        """Return the gateway's address, or disconnect and return `None` if the server was stopping."""
        assert self._connection is not None and self.record is not None and self.state_dir is not None  # noqa: PT018
        if not self._is_sufficient(self.record):
            self._disconnect()
            return None
        try:
            message = self._connection.wait_for_message()
        except TimeoutError:
            self._disconnect()
            raise GatewayUnavailableError(
                f"{self.record.description} on {self.state_dir} does not respond; if it was suspended, resume it"
            ) from None
        if message is not None and "gateway" in message:
            if self.record.mode == "read-only" and self._process is None and not self._is_suitable(message):
                self._unsuitable = self.record
                self._disconnect()
                return None
            self._greeting = message
            self._gateway, self.settings = str(message["gateway"]), message["settings"]
            self._check_default_target()
            for runs in self._detached_runs:
                self._connection.send(keep=runs)
            for env_id, variables in self._envs.items():
                self._connection.send(env_id=env_id, env=variables)
            if message["has_interrupted_runs"]:
                self.on_interrupted_runs()
            return self._gateway
        exit_code = self._process.wait() if self._process is not None else 0
        self._disconnect()
        if message is not None:
            raise (InvalidSettingsError if message["is_invalid"] else ServerStartError)(message["error"])
        if exit_code:
            tail = _format_log_tail(self._get_log_path(self.state_dir))
            raise ServerStartError(f"the embedded server ended with exit code {exit_code} while starting{tail}")
        return None


class ServerWatcher(LocalServerSession):
    """The session of `warrener ui`, which keeps the web UI available while the servers of a project come and go.

    It never creates a state directory, and it starts a full server only for an action in a browser.
    """

    def __init__(self, configuration: Configuration) -> None:
        super().__init__(configuration)
        self._ui_socket: socket.socket | None = None
        self._has_moved = self._has_failed_to_replace = False

    @property
    def follows_other_watcher(self) -> bool:
        """Whether another `warrener ui` was already watching the server, and so keeps the UI available."""
        return bool(self._greeting.get("has_watchers"))

    def create_session(self, *, read_only: bool = True) -> LocalServerSession:
        """Return an ordinary session for the state directory that is being watched."""
        session = LocalServerSession(self.configuration, read_only=read_only)
        session.state_dir, session.record = self.state_dir, self.record
        return session

    def serve(self, on_moved: Callable[[], None]) -> NoReturn:
        """Keep a server running until `KeyboardInterrupt`. `get_gateway` must have found the first one.

        Args:
            on_moved: Is called when a new server listens for browsers on another port than the previous one.

        Raises:
            WarrenerError: If the state directory was removed, or a read-only server cannot be started.
        """
        assert self.record is not None
        while True:
            if not self._wait_for_action():
                self._reconnect()
            elif self.record.mode == "read-only":
                self._replace_with_full_server()
            if self._has_moved:
                self._has_moved = False
                on_moved()

    def close(self, *, wait: bool = True) -> None:
        self._replace_ui_socket(None)
        super().close(wait=wait)

    def _wait_for_action(self, timeout_s: float | None = None) -> bool:
        """Return true once a browser's action has arrived, and false if the server is gone or the time is up."""
        assert self._connection is not None and self.state_dir is not None  # noqa: PT018
        self._connection.socket.settimeout(timeout_s or states.TOUCH_INTERVAL_S)
        while True:
            try:
                return "action" in (self._connection.wait_for_message() or {})
            except TimeoutError:
                # The server does not notice that its state directory was deleted.
                if timeout_s is not None or states.read_record(self.state_dir) != self.record:
                    return False

    def _reconnect(self) -> None:
        if self._process is None or not self._process.poll():  # Only crashes count against the limit on starts.
            self._start_times_s.clear()
        self._disconnect()
        while True:
            previous = self.record
            try:
                gateway = self.get_gateway()
            except (InvalidSettingsError, ServerStartError):
                if self.record is None or self.record == previous or self.record.mode == "read-only":
                    raise
                continue  # Another command's server has failed to start, and that command reports it.
            if gateway is None:
                raise WarrenerError(f"{self.state_dir} was removed, so there is nothing left to show")
            return

    def _replace_with_full_server(self) -> None:
        """Start a full server, and keep it alive until the browser has repeated its request there."""
        session = self.create_session(read_only=False)
        try:
            session.connect()
            self._disconnect()
            if self.get_gateway():
                self._wait_for_action(_ACTION_TIMEOUT_S)
            else:
                self._reconnect()
        except WarrenerError as error:
            self._has_failed_to_replace = True  # Otherwise, the repeated request would cause the next try.
            print(f"warning: cannot start a server for the browser's action: {error}", file=sys.stderr)  # noqa: T201
            self._reconnect()
        finally:
            session.close(wait=False)

    def _choose_state(self) -> tuple[Path | None, bool]:
        state = find_state_dir(self.configuration) or states.get_default_state_dir()
        return state, self._may_restart(state)

    def _may_restart(self, state: Path) -> bool:
        return os.path.lexists(state / states.SERVER_LOCK)

    def _is_suitable(self, greeting: Mapping[str, Any]) -> bool:
        return bool(greeting["admits_browsers"])

    def _get_log_path(self, state: Path) -> Path:
        # The usual log would turn the directory of a stopped `warrener up` into a project's.
        return state / (states.SERVER_LOG if states.is_project_state(state) else _WATCHER_LOG)

    def _connect_to(self, state: Path, *, may_start: bool, may_replace: bool = False) -> bool:
        if not super()._connect_to(state, may_start=may_start, may_replace=may_replace):
            return False
        assert self._connection is not None
        can_replace = states.is_project_state(state) and not self._has_failed_to_replace
        self._connection.send(self._ui_socket, watch=True, can_replace=can_replace)
        return True

    def _start(self, state: Path, mode: ServerMode) -> tuple[ServerRecord, ControlConnection]:
        if untrusted := _list_untrusted_access_settings(self.configuration):
            raise InvalidSettingsError(
                f"{untrusted[0].location}: this file sets {untrusted[0].setting}, which could let others into the web "
                f"UI. If you trust it, move this line into a profile in {get_user_config_path()}"
            )
        return super()._start(state, mode)

    def _wait_until_ready(self) -> str | None:
        gateway = super()._wait_until_ready()
        if gateway is not None and self._connection is not None and self._connection.wait_for_message():
            self._replace_ui_socket(self._connection.take_attached())
            self._has_failed_to_replace &= self.record is not None and self.record.mode == "read-only"
        return gateway

    def _replace_ui_socket(self, new: socket.socket | None) -> None:
        old, self._ui_socket = self._ui_socket, new
        if old is not None:
            self._has_moved |= new is not None and new.getsockname() != old.getsockname()
            old.close()


def _list_untrusted_access_settings(configuration: Configuration) -> list[ConfiguredValue]:
    return [
        value
        for value in configuration.untrusted
        if value.setting in _ACCESS_SETTINGS and value.text not in ("", "false")
    ]


def _list_shared_states(state: Path | None) -> list[Path]:
    """Return the state directories outside a project whose servers its commands may use."""
    default = states.get_default_state_dir()
    record = states.read_record(default)
    is_only_viewed = record is not None and record.mode == "read-only"
    return [*_list_enclosing_up(state), *([] if is_only_viewed else [default])]


def _list_enclosing_up(state: Path | None) -> list[Path]:
    """Return the state directory of the project that contains another project, if `warrener up` has claimed it."""
    outer = state and states.find_project_state(state.parent.parent)
    record = outer and states.read_record(outer)
    return [outer] if outer and record and record.mode == "up" else []


def _is_unused(state: Path) -> bool:
    try:
        return not any(state.iterdir())
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def _has_fleet_gateway(configuration: Configuration) -> bool:
    """Return whether `warrener serve gateway` listens on its default socket."""
    state = Path(configuration.get("state") or states.get_default_state_dir())
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe, suppress(OSError):
        probe.connect(str(state / states.GATEWAY_SOCKET))
        return True
    return False


def _open_log(path: Path) -> BinaryIO:
    with suppress(FileNotFoundError):
        if path.stat().st_size > _MAX_LOG_BYTES:
            path.replace(path.with_suffix(".log.old"))
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600), "ab")


def _format_log_tail(path: Path) -> str:
    try:
        tail = path.read_bytes()[-_LOG_TAIL_BYTES:].decode(errors="replace").strip()
    except OSError:
        tail = ""
    return f"; the end of {path} is:\n{tail}" if tail else ""
