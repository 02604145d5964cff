"""A client's session with a server on this host: `warrener up`, or an embedded server that the client starts.

The client keeps a connection to the server's control socket, which the kernel closes even if the client is killed. An
embedded server runs its scheduler and workers only while a client or a detached run needs them, and exits when it has
not been used for a while. The messages on that connection are:

    client  {"stop": CONDITION}                   make way; the server exits, or replies that it stays
    client  {"open": N}                           the client needs workers with at least N slots; with 0, it only reads
    server  {"gateway": URL, "version": V, ...}   the server is ready for that
    server  {"error": TEXT, "is_invalid": BOOL}   the server has failed
    client  {"keep": [RUN, ...]}                  keep running until these runs, or all if none is given, have finished
    client  {"target": SETTINGS, "slots": N}      check a target and start its workers; with 0 slots, only name it
    server  {"target": NAME} or {"error": TEXT}   the reply
    client  {"env_id": ID, "env": CONTEXT}        the client's `CommandContext`, for the runs that name this ID
    client  {"env_id": ID, "supply": [RUN, ...], "resume": BOOL}    give them to these runs, if they need new ones
    server  {"supplied": true} or {"error": TEXT} the reply
    client  {"leave": true}                       the client is done, and waits for a reply or the server's exit
    server  {"warnings": [TEXT, ...]}             the server could not deliver some notifications
    server  {"stays": true}                       the server does not exit
    server  {"down": true}                        the user has stopped the server

A client asks an embedded server to make way if it would itself have started that server differently (see
`warrener.client.fingerprint`). If the server is busy, the client uses it as it is.

A server that is stopping sends nothing, so a new client waits until the connection closes, and then starts the next
server. `warrener.config.state_directory` describes the locks.

This module imports only the standard library, so that the server and the client load their modules at the same time.
"""

from __future__ import annotations

import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

from warrener.client.fingerprint import compute_fingerprint
from warrener.client.remote.locations import HERE
from warrener.config import state_directory as states
from warrener.config.config_file import Configuration, ConfiguredValue, get_user_config_path
from warrener.config.state_directory import ControlConnection, ServerRecord, StateDirectoryLostError, StopCondition
from warrener.core.errors import GatewayUnavailableError, InvalidSettingsError, WarrenerError

if TYPE_CHECKING:
    from warrener.config.target_address import TargetAddress
    from warrener.fs.command_context import CommandContext

_SERVER_OPTIONS = ("-P", "-m", "warrener_services.cli.launch.embedded")
"""With -P, a file of the project, such as `queue.py`, cannot replace a module that the server imports."""
_MAX_STARTS = 5
_START_WINDOW_S = 60.0
_MAX_LOG_BYTES = 10 * 1024 * 1024
_LOG_TAIL_BYTES = 1500
_UI_LOG = "ui.log"
_ACCESS_SETTINGS = ("oidc_client_id", "oidc_issuer", "public_url", "token", "trust_network")
"""The settings with which the author of a project's file could get into the web UI, and from there run commands."""
_ADDRESS_SETTINGS = ("health", "listen")


class ServerStartError(WarrenerError):
    """The embedded server could not be started, or keeps crashing."""


def is_gateway_configured(configuration: Configuration) -> bool:
    """Return whether the settings name a gateway, a fleet or another host. No local server is then used."""
    if configuration.get("on") not in ("", HERE):
        return True
    broker = configuration.get("broker")
    return bool(configuration.get("gateway") or configuration.get("join") or (broker and broker[:7] != "memory:"))


def find_state_dir(configuration: Configuration) -> Path | None:
    """Return the configured state directory, or else the nearest project's in or above the current directory."""
    configured = configuration.get("state")
    return Path(configured).absolute() if configured else states.find_project_state()


class LocalServerSession:
    """Finds or starts a server on this host, keeps it alive, and restarts it if it dies. It is thread-safe.

    Attributes:
        state_dir: The state directory of the server, once there is one.
        record: Describes the server, once there is one.
        settings: The server's `slots` on this machine, its default `target`, its `site` and `site_dir`, once ready.
        is_automatic: Whether each request decides whether the scheduler is needed, and whether it keeps running.
        replaces_stale_server: Whether an idle server is replaced if this process would have started it differently.
        on_interrupted_runs: Called when the server is ready, if it has unfinished runs but no scheduler.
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
            read_only: Whether the client needs neither the scheduler nor the workers.
            slots: The least number of slots, unless the workers are already running.
        """
        self.configuration = configuration
        self._directory = directory
        self._creates_state = creates_state
        self._read_only = read_only
        self._slots = slots
        self.is_automatic = not creates_state
        self.replaces_stale_server = True
        self._has_workflow = self._submits = False
        self.on_interrupted_runs: Callable[[], None] = lambda: None
        self.state_dir: Path | None = None
        self.record: ServerRecord | None = None
        self.settings: Mapping[str, Any] = {}
        self._connection: ControlConnection | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._gateway: str | None = None
        self._has_scheduler = False
        """Whether the current connection has asked for the scheduler."""
        self._detached_runs: set[tuple[str, ...]] = set()
        self._envs: dict[str, CommandContext] = {}
        self._target_addresses = {"local": "local"}
        """The versions of this process's environment that the server has received, by their IDs."""
        self._start_times_s: list[float] = []
        self._lock = threading.RLock()
        self._pid = os.getpid()

    @property
    def is_embedded(self) -> bool:
        """Whether the server stops by itself, in contrast to `warrener up`."""
        return self.record is not None and self.record.mode != "up"

    @property
    def live_gateway(self) -> str | None:
        """The address of the gateway if the server is ready and sufficient, and otherwise `None`. This never blocks."""
        connection = self._connection
        if connection is None or not (self._read_only or self._has_scheduler):
            return None
        poller = select.poll()
        try:
            poller.register(connection.socket, select.POLLIN)
        except ValueError:  # Another thread has closed the socket.
            return None
        return None if poller.poll(0) else self._gateway  # A ready server sends nothing until it fails.

    def fileno(self) -> int:
        """Return the descriptor of the control connection. While the server is ready, it is not readable."""
        assert self._connection is not None
        return self._connection.socket.fileno()

    def require_scheduler(self) -> None:
        """From now on, require the scheduler and the workers."""
        self._read_only = False

    def expect_submission(self) -> None:
        """From now on, require a scheduler whose default target is the configured one, if any."""
        self._read_only = False
        self._submits = True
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
        """Require the scheduler, which keeps running until these runs, or by default all runs, have finished."""
        if tuple(runs) in self._detached_runs:
            return
        with self._lock:
            self.require_scheduler()
            self._detached_runs.add(tuple(runs))
            if self._connection is not None and self.live_gateway:
                self._connection.send(keep=runs)

    def share_env(self) -> str | None:
        """Pass this process's variables, umask and limits to the server, if any. Return their ID for submissions."""
        from warrener.fs.command_context import CommandContext

        context = CommandContext.read()
        with self._lock:
            if not self.get_gateway() or self._connection is None:
                return None
            env_id = next((key for key, known in reversed(self._envs.items()) if known == context), None)
            if env_id is None:
                env_id = os.urandom(16).hex()
                self._envs[env_id] = context
                self._connection.send(env_id=env_id, env=context)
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
        self._target_addresses[reply["target"]] = values["target"]
        return str(reply["target"])

    def get_target_address(self, name: str | None) -> TargetAddress:
        """Return the address of one of the server's targets, or with None, of its default one."""
        from warrener.config.target_address import parse_target_address, read_target_address

        self.get_gateway()
        stored = name and self.state_dir and read_target_address(self.state_dir, name)
        return parse_target_address(self._target_addresses.get(name or "") or stored or self.settings["target"])

    def connect(self) -> bool:
        """Connect to a server, which is started if necessary but may not be ready yet. Return whether there is one.

        Raises:
            InvalidSettingsError: If the state directory cannot be used.
            StateDirectoryLostError: If starting the server again would recreate a deleted or moved state directory.
        """
        with self._lock:
            if self._connection is not None and (self._read_only or self._has_scheduler):
                return True
            if self.state_dir is not None:  # Only the same state has the runs that the client knows.
                if self._creates_state and self.is_embedded and not (self.state_dir / states.SERVER_LOCK).exists():
                    raise StateDirectoryLostError(
                        f"{self.state_dir} was deleted or moved, so the server has stopped, and its jobs with it. "
                        "If you have moved the project, repeat the command there"
                    )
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
        if self._read_only and not (self._has_workflow or os.path.lexists(state / states.SERVER_LOCK)):
            return False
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
                if self._read_only or self._has_scheduler:  # Otherwise it keeps the server up until `connect` is done.
                    self._disconnect()
            while self.connect():
                if gateway := self._wait_until_ready():
                    return gateway
            return None

    def close(self, *, wait: bool = True) -> None:
        """Leave the server. With `wait`, wait until it has stopped what only this client has needed."""
        with self._lock:
            if self._connection is not None and self._pid == os.getpid() and self.is_embedded and wait:
                self._connection.send(leave=True)
                with suppress(TimeoutError, subprocess.TimeoutExpired):
                    while (message := self._connection.wait_for_message()) and not message.get("stays"):
                        _print_notices(message)  # A session that has only started the server reads its greeting here.
                    if message is None and self._process is not None:
                        self._process.wait(5)
            self._disconnect()

    def remove_unused_state(self) -> None:
        """Kill the server and delete its state directory, if this session is the only one that has ever connected."""
        if self._process is None or self.state_dir is None or self.record is None or self._pid != os.getpid():
            return
        with suppress(OSError, InvalidSettingsError), states.hold_start_lock(self.state_dir):
            if (self.state_dir / states.START_LOCK).stat().st_mtime == 0:
                os.killpg(self._process.pid, signal.SIGKILL)
                self._process.wait()
                self._disconnect()
                shutil.rmtree(self.record.socket_dir, ignore_errors=True)
                shutil.rmtree(self.state_dir)

    def _get_log_path(self, state: Path) -> Path:
        return state / states.SERVER_LOG

    def _disconnect(self) -> None:
        connection = self._connection
        process = self._process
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
            process = None
            if found is not None and found[0].mode == "embedded":
                if may_start or may_replace:
                    own = self._compute_fingerprint(state)
                    is_reader = self._read_only and self.is_automatic
                    is_stale = not found[0].fingerprint.startswith(
                        own.partition(":")[0] if is_reader and not self._has_workflow else own
                    )
                    is_unwanted = is_stale and self.replaces_stale_server
                    if is_unwanted and states.stop_server(*found, self._get_stop_condition()):
                        found = states.connect_to_server(state)
                        may_start = True
                elif not (self._read_only or states.is_project_state(state)):
                    found = None  # `warrener ui` is showing the state of a stopped `warrener up`.
            if found is None and may_start:
                record, connection, process = self._start(state)
                found = record, connection
            self._disconnect()
            if found is None:
                return False
            self.state_dir = state
            (self.record, self._connection) = found
            self._process = process
            self._pid = os.getpid()
            self._has_scheduler = not self._read_only
            self._connection.send(open=(self._slots or 1) if self._has_scheduler else 0)
        return True

    def _get_stop_condition(self) -> StopCondition:
        # Readers share a server, or else they would keep replacing each other's. A dry run needs its own settings.
        return "unused" if self._read_only and (self.is_automatic or self.record is not None) else "idle"

    def _build_environment(self) -> dict[str, str]:
        environment = os.environ | self.configuration.variables
        if self._read_only:  # Looking at a cloned project must not open the sockets that it names, or admit its author.
            for value in _list_untrusted(self.configuration, (*_ACCESS_SETTINGS, *_ADDRESS_SETTINGS)):
                del environment[value.variable]
        return environment

    def _get_project(self, state: Path) -> Path:
        return state.parent if state.name == states.STATE_DIR_NAME else (self._directory or Path()).absolute()

    def _compute_fingerprint(self, state: Path) -> str:
        return compute_fingerprint(self._build_environment(), self._get_project(state), self._get_log_path(state))

    def _start(self, state: Path) -> tuple[ServerRecord, ControlConnection, subprocess.Popen[bytes]]:
        now_s = time.monotonic()
        self._start_times_s = [*(at_s for at_s in self._start_times_s if at_s > now_s - _START_WINDOW_S), now_s]
        if len(self._start_times_s) > _MAX_STARTS:
            raise ServerStartError(f"the embedded server keeps stopping{_format_log_tail(self._get_log_path(state))}")
        is_first = not self._get_log_path(state).exists()
        process = None
        claim = states.claim_server(state, "embedded", self._compute_fingerprint(state))
        try:
            with states.explain_os_errors(state), _open_log(self._get_log_path(state)) as log:
                if is_first:  # Every client touches this file, which tells `remove_unused_state` about it.
                    os.utime(state / states.START_LOCK, (0, 0))
                connection = states.connect_to_control_socket(claim.record)
                descriptors = (claim.lock_fd, claim.listener.fileno())
                process = subprocess.Popen(  # noqa: S603 - this is our own module
                    [sys.executable, *_SERVER_OPTIONS, *map(str, (state, self._get_project(state), *descriptors))],
                    env=self._build_environment(),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    pass_fds=descriptors,
                    start_new_session=True,
                )
                record = claim.set_pid(process.pid)
        except BaseException:
            if process is None:
                claim.release()
            raise
        finally:
            claim.close()
        return record, connection, process

    def _check_version(self, server_version: str | None) -> None:
        """Refuse to give work to a server of another version. After an upgrade, it cannot even start a job."""
        from importlib.metadata import version

        if server_version != version("warrener"):
            assert self.record is not None
            self._disconnect()
            step = "run `warrener down`" if self.is_embedded else "stop it, and start it again"
            raise InvalidSettingsError(
                f"{self.record.description} on {self.state_dir} runs another version of Warrener; {step}. "
                "Its unfinished runs can then be resumed"
            )

    def _wait_until_ready(self) -> str | None:
        """Return the gateway's address, or disconnect and return `None` if the server was stopping."""
        assert self._connection is not None and self.record is not None and self.state_dir is not None  # noqa: PT018
        try:
            message = self._connection.wait_for_message()
        except TimeoutError:
            self._disconnect()
            raise GatewayUnavailableError(
                f"{self.record.description} on {self.state_dir} does not respond; if it was suspended, resume it. "
                "After an update, it may still be migrating a large database; in that case, try again later"
            ) from None
        if message is not None and "gateway" in message:
            if self._has_scheduler and self._process is None:
                self._check_version(message.get("version"))
            self._gateway = str(message["gateway"])
            self.settings = message["settings"]
            _print_notices(message)
            self._check_default_target()
            for runs in self._detached_runs:
                self._connection.send(keep=runs)
            for env_id, context in self._envs.items():
                self._connection.send(env_id=env_id, env=context)
            if message["has_interrupted_runs"]:
                self.on_interrupted_runs()
            return self._gateway
        exit_code = self._process.wait() if self._process is not None else 0
        self._disconnect()
        if message is not None and "error" in message:
            raise (InvalidSettingsError if message["is_invalid"] else ServerStartError)(message["error"])
        if exit_code:
            tail = _format_log_tail(self._get_log_path(self.state_dir))
            raise ServerStartError(f"the embedded server ended with exit code {exit_code} while starting{tail}")
        return None


class UiSession(LocalServerSession):
    """The session of `warrener ui`. It creates no state directory, and can show that of a stopped `warrener up`."""

    def wait_for_next_server(self) -> bool:
        """Wait until the server has exited, and connect to the next one. Return false after `warrener down`.

        Raises:
            WarrenerError: If the state directory was removed, or a server cannot be started.
        """
        if self._connection is not None:
            self._connection.socket.settimeout(None)
            if self._connection.wait_for_message():
                return False
        if self._process is None or not self._process.wait():  # Only crashes count against the limit on starts.
            self._start_times_s.clear()
        try:
            gateway = self.get_gateway()
        except (InvalidSettingsError, ServerStartError):  # The server that has failed may be another command's.
            gateway = self.get_gateway()
        if gateway is None:
            raise WarrenerError(f"{self.state_dir} was removed, so there is nothing left to show")
        return True

    def stop_unused_server(self) -> None:
        """Stop the server, and with it the web UI, unless another command or a run needs it."""
        if self.record is not None and self._connection is not None:
            states.stop_server(self.record, self._connection, "unused")

    def _choose_state(self) -> tuple[Path | None, bool]:
        state = find_state_dir(self.configuration) or states.get_default_state_dir()
        return state, self._may_restart(state)

    def _may_restart(self, state: Path) -> bool:
        return os.path.lexists(state / states.SERVER_LOCK)

    def _get_log_path(self, state: Path) -> Path:
        # The usual log would turn the directory of a stopped `warrener up` into a project's.
        return state / (states.SERVER_LOG if states.is_project_state(state) else _UI_LOG)

    def _start(self, state: Path) -> tuple[ServerRecord, ControlConnection, subprocess.Popen[bytes]]:
        if untrusted := _list_untrusted(self.configuration, _ACCESS_SETTINGS):
            raise InvalidSettingsError(
                f"{untrusted[0].location}: this file sets {untrusted[0].setting}, which could let others into the web "
                f"UI. If you trust it, move this line into a profile in {get_user_config_path()}"
            )
        return super()._start(state)


def _print_notices(message: Mapping[str, Any]) -> None:
    lines = [message.get("notice"), *(f"warning: {warning}" for warning in message.get("warnings", ()))]
    for line in filter(None, lines):
        print(line, file=sys.stderr)  # noqa: T201 - the server has no terminal


def _list_untrusted(configuration: Configuration, settings: Sequence[str]) -> list[ConfiguredValue]:
    return [value for value in configuration.untrusted if value.setting in settings and value.text not in ("", "false")]


def _list_shared_states(state: Path | None) -> list[Path]:
    """Return the state directories of `warrener up` outside a project that its commands may use."""
    enclosing = state and states.find_project_state(state.parent.parent)
    has_own_runs = state is not None and os.path.lexists(state / states.SERVER_LOCK)
    candidates = (enclosing, None if has_own_runs else states.get_default_state_dir())
    return [path for path in candidates if path and (record := states.read_record(path)) and record.mode == "up"]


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
