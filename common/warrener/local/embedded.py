"""`connect`, which provides a server for running a workflow, and starts an embedded one if there is no other.

This module imports the client only after it has started the server, so that both load their modules at the same time.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.client.local_server import LocalServerSession, is_gateway_configured
from warrener.client.remote.locations import ServerLocation, find_location
from warrener.config.config_file import Configuration, load_configuration
from warrener.config.state_directory import SERVER_LOG, STATE_DIR_NAME
from warrener.config.target_address import BUILT_IN_BATCH_SYSTEMS, LOCAL_TYPE, describe_target
from warrener.core.errors import InvalidSettingsError, WarrenerError
from warrener.fs.python_projects import find_project_root, is_snakefile

if TYPE_CHECKING:
    from warrener.client.sync_client import Client
    from warrener.config.settings import Settings
    from warrener.fs.site_layout import SiteLayout

_MAX_SLOTS = 100_000

PilotsFlag = int | str | Mapping[str, object] | None
"""A value for `--pilots`, such as `4`, `"max=4,cpus=32"` or `{"max": 4, "cpus": 32}`. `None` leaves the setting."""


@dataclass(frozen=True, slots=True)
class Connection:
    """A connection to the server that runs a project's workflows.

    Attributes:
        client: The client for the server. If an embedded server dies, the client's next request restarts it.
        is_embedded: Whether the scheduler stops when its last client has left. Unfinished runs are then interrupted.
        state_dir: The state directory of an embedded server or of `warrener up`, or `None` for a configured gateway.
        target: The name of the target for new runs, or `None` to let the server decide.
        is_target_chosen: Whether the user has asked for that target, with a flag or a setting.
        target_description: The address, batch options and pilots behind `target`, for messages, if they are known.
        check_inputs: The setting of that name, which is the default for new runs.
        suggests_pilots: Whether the target is the user's own batch system, and pilots are neither on nor off.
        location: Where the server is, if it is the user's own and is reached through an agent.
        has_server_job: Whether the server runs in a chain of Slurm jobs, so that Python workflows are replayed.
    """

    client: Client
    is_embedded: bool
    state_dir: Path | None
    _session: LocalServerSession | None
    target: str | None = None
    is_target_chosen: bool = False
    target_description: str = ""
    check_inputs: bool = False
    suggests_pilots: bool = False
    location: ServerLocation | None = None
    has_server_job: bool = False

    @property
    def site(self) -> SiteLayout | None:
        """The directories of the workers, if the server is the user's own."""
        from warrener.fs.site_layout import SiteLayout

        if self._session is None:
            return None
        return SiteLayout(self._session.settings["site"], Path(self._session.settings["site_dir"]))

    def supply_env(self, run: str) -> None:
        """Let a run continue with this process's environment variables, if a local server has lost the run's own."""
        if self._session is not None:
            self._session.supply_env([run])

    def keep_running(self, *runs: str) -> None:
        """Make an embedded server outlive this connection until these runs, or by default all runs, have finished."""
        if self._session is not None:
            self._session.keep_running(runs)


@contextmanager
def connect(
    directory: Path | None,
    *,
    profile: str | None = None,
    slots: int | None = None,
    target: str | None = None,
    batch_options: str | None = None,
    pilots: PilotsFlag = None,
    on: str | None = None,
    read_only: bool = False,
) -> Iterator[Connection]:
    """Connect to a server, and start an embedded one if necessary.

    The first of these is used: the configured gateway, the server that runs on the project's state directory, a
    `warrener up` on the default state directory if the project has no state, and a new embedded server. When the last
    client of an embedded server leaves this context, it waits until the jobs on this machine have stopped.

    Args:
        directory: The directory of the workflow file. The project's state directory is `.warrener` in it, unless the
            setting `state` names another. With `None`, the nearest project in or above the current directory is used.
        profile: The profile of `warrener.toml` to use. The default is `WARRENER_PROFILE`.
        slots: The least number of slots for each kind of task, if a server is started. If one is already running on
            this host with fewer slots, a warning says so.
        target: Where jobs run, instead of the setting `target`. On a shared server, it is the name of a target.
        batch_options: Options for the batch system, which are added to the setting `batch_options`.
        pilots: The number or the keys of pilot jobs, which replace those keys of the setting `pilots`.
        on: The SSH host on which the project's server is to run, instead of the setting `on`.
        read_only: Whether the client only reads. It then neither resumes runs nor starts scheduled ones.

    Raises:
        InvalidSettingsError: If a setting, the state directory or the target cannot be used.
        WarrenerError: If the embedded server fails to start for another reason.
    """
    configuration = load_configuration(directory, profile)
    if (location := find_location(configuration, directory, on)) is not None:
        flags = partial(apply_target_flags, target=target, batch_options=batch_options, pilots=pilots)
        is_chosen = bool(target or configuration.get("target"))
        with _connect_through_agent(location, configuration, flags, slots, read_only=read_only) as connection:
            yield replace(connection, is_target_chosen=is_chosen)
        return
    session = None
    if not is_gateway_configured(configuration):
        session = _create_session(configuration, directory, target, slots, read_only=read_only)
    try:
        if session is not None and not session.connect():
            session = None
        from warrener.client.gateway_address import build_gateway_address
        from warrener.client.sync_client import Client
        from warrener.config.settings import Settings

        settings = configuration.read_settings(Settings)
        on_busy = None if session else lambda error, _: warnings.warn(f"waiting, because {error}", stacklevel=1)
        with Client(build_gateway_address(settings, session=session), on_busy=on_busy) as client:
            if session is None:
                name = _choose_shared_target(configuration, target, batch_options, pilots)
                yield Connection(
                    client, is_embedded=False, state_dir=None, _session=None, target=name, is_target_chosen=bool(name),
                    check_inputs=settings.check_inputs,
                )  # fmt: skip
                return
            settings = apply_target_flags(settings, target, batch_options, pilots)
            session.get_gateway()
            is_chosen = bool(target or configuration.get("target"))
            name = _choose_own_target(session, settings, slots, is_chosen=is_chosen, read_only=read_only)
            if batch_options and not is_chosen:
                raise InvalidSettingsError("--batch-options needs --target, even if `warrener up` has a target")
            if pilots is not None and name is None:
                raise InvalidSettingsError("--pilots needs --target, even if `warrener up` has a target")
            description = describe_target(settings.target, settings.batch_options, settings.pilots)
            yield Connection(
                client,
                session.is_embedded,
                session.state_dir,
                session,
                name,
                is_chosen,
                description,
                settings.check_inputs,
                bool(settings.target_address.batch_system) and not settings.pilots,
            )
    finally:
        if session is not None:
            session.close(wait=not _is_second_interrupt(sys.exception()))


@contextmanager
def _connect_through_agent(
    location: ServerLocation,
    configuration: Configuration,
    apply_flags: Callable[[Settings], Settings],
    slots: int | None,
    *,
    read_only: bool,
) -> Iterator[Connection]:
    from warrener.client.gateway_address import build_remote_address
    from warrener.client.remote.session import AGENT_SETTINGS
    from warrener.client.sync_client import Client
    from warrener.config.settings import Settings

    settings = apply_flags(configuration.read_settings(Settings))
    target = settings.target_address
    if location.host and target.host == location.host:
        raise InvalidSettingsError(
            f"with --on {location.host}, the server is already on that host, so use "
            f"--target {target.batch_system or 'slurm'}, or --target local to run the jobs on the host itself"
        )
    if location.host and target.batch_system not in ("", *BUILT_IN_BATCH_SYSTEMS):
        raise InvalidSettingsError(
            f"--on does not install the plug-in for {target.batch_system} on {location.host}; use "
            f"--target {target.batch_system}+ssh://{target.host or location.host} without --on"
        )
    if settings.batch_options and target.is_local:
        raise InvalidSettingsError("--batch-options needs --target slurm, sge or htcondor")
    has_server_job = bool(location.host) and settings.server_job not in ("", "false")
    if has_server_job and target.batch_system != "slurm":
        raise InvalidSettingsError(
            "the setting `server_job` needs --target slurm, because jobs beside the server would end with it"
        )
    address = build_remote_address(location, configuration)
    remote = address.remote
    assert remote is not None
    if location.host:
        remote.send_settings()
    remote.request.needs_scheduler = not read_only
    if target.is_local and "slots" in settings.model_fields_set:
        slots = max(slots or 0, settings.slots)
    remote.request.slots = 0 if read_only else min(slots or 1, _MAX_SLOTS)
    if not target.is_local:
        values = settings.dump_target_settings()
        for name in AGENT_SETTINGS if location.host else ():
            values.pop(name, None)
        remote.request.target = values
    with Client(address) as client:
        remote.get_gateway()
        assert remote.attached is not None
        description = describe_target(settings.target, settings.batch_options, settings.pilots)
        yield Connection(
            client,
            is_embedded=False,
            state_dir=None,
            _session=None,
            target=remote.attached.target or LOCAL_TYPE,
            target_description=description,
            check_inputs=settings.check_inputs,
            suggests_pilots=bool(target.batch_system) and not settings.pilots,
            location=location,
            has_server_job=has_server_job,
        )


def _is_second_interrupt(error: BaseException | None) -> bool:
    """Return whether the user pressed Ctrl-C while an earlier Ctrl-C was being handled, and so wants to exit now."""
    return isinstance(error, KeyboardInterrupt) and isinstance(error.__context__, KeyboardInterrupt)


def find_project_directory(file: Path) -> Path:
    """Return the directory whose server runs the workflows of a file, without loading the file."""
    if is_snakefile(file):
        return Path.cwd()
    file = file.absolute()
    return find_project_root(file) if file.suffix == ".py" else file.parent


@contextmanager
def start_early(
    directory: Path,
    *,
    profile: str | None = None,
    slots: int | None = None,
    target: str | None = None,
    read_only: bool = False,
) -> Iterator[None]:
    """Let a project's embedded server start while the caller prepares to `connect` with the same arguments.

    If nothing connects, because the workflow is invalid, a new state directory is removed again. Problems are left for
    `connect` to report.
    """
    with ExitStack() as stack:
        with suppress(WarrenerError, OSError):
            configuration = load_configuration(directory, profile)
            state = Path(configuration.get("state") or directory / STATE_DIR_NAME)
            is_new = not os.path.lexists(state)
            is_local = not is_gateway_configured(configuration) and find_location(configuration, directory) is None
            if is_local and (is_new or os.path.lexists(state / SERVER_LOG)):
                session = _create_session(configuration, directory, target, slots, read_only=read_only)
                stack.callback(lambda: session.close(wait=not _is_second_interrupt(sys.exception())))
                if is_new:
                    stack.callback(session.remove_unused_state)
                session.connect()
        yield


def is_target_remote(directory: Path, profile: str | None, target: str | None, on: str | None = None) -> bool:
    """Return whether a flag or a setting sends jobs to another host. Problems are left for `connect` to report."""
    try:
        configuration = load_configuration(directory, profile)
        location = find_location(configuration, directory, on)
        return bool(location and location.host) or "://" in (target or configuration.get("target"))
    except InvalidSettingsError:
        return False


def _create_session(
    configuration: Configuration, directory: Path | None, target: str | None, slots: int | None, *, read_only: bool
) -> LocalServerSession:
    # Hundreds of slots that are meant for a cluster must not apply to this machine.
    is_local = (target or configuration.get("target") or LOCAL_TYPE) == LOCAL_TYPE
    slots = slots if is_local else None
    return LocalServerSession(configuration, directory, creates_state=True, read_only=read_only, slots=slots)


def apply_target_flags(
    settings: Settings, target: str | None, batch_options: str | None = None, pilots: PilotsFlag = None
) -> Settings:
    """Return the settings with `--target`, `--batch-options` and `--pilots`, or raise `InvalidSettingsError`."""
    if not (target or batch_options) and pilots is None:
        return settings
    from warrener.config.pilots import merge_pilots, parse_pilots

    values = settings.dump_target_settings()
    if target and target not in (settings.target, settings.target_name):
        if not settings.target_address.is_local:  # These describe the configured target.
            values = {name: value for name, value in values.items() if name not in ("target_name", "account", "slots")}
        values["target"] = target
    if batch_options:
        values["batch_options"] = f"{settings.batch_options} {batch_options}".strip()
    wants_pilots = False
    if pilots is not None:
        try:
            values["pilots"] = merge_pilots(settings.pilots, pilots)
            wants_pilots = bool(parse_pilots(values["pilots"]))
        except ValueError as error:
            raise InvalidSettingsError(f"--pilots: {error}") from None
    try:
        settings = settings.replace_target_settings(values)
    except InvalidSettingsError as error:
        message = str(error).replace("WARRENER_TARGET:", "--target:")
        raise InvalidSettingsError(message.replace("WARRENER_BATCH_OPTIONS:", "--batch-options:")) from error
    if wants_pilots and not settings.target_address.batch_system:
        raise InvalidSettingsError(
            "--pilots needs a batch system; use it with --target slurm, sge or htcondor, or with slurm+ssh://HOST"
        )
    return settings


def resolve_target_settings(settings: Settings) -> Settings:
    """Apply `TargetProvider.resolve_settings`. Raise `InvalidSettingsError` if the target cannot be used."""
    if not settings.target_config:  # Importing a plug-in would slow down the commands for other targets.
        return settings
    from warrener.core.errors import UnavailableError
    from warrener.plugins import PluginError
    from warrener.targets.provider import TARGET_PROVIDERS

    try:
        return TARGET_PROVIDERS.load(settings.target_address.type).resolve_settings(settings)
    except (PluginError, UnavailableError) as error:
        raise InvalidSettingsError(f"cannot use the target {settings.target}: {error}") from error


def _choose_shared_target(
    configuration: Configuration, target: str | None, batch_options: str | None, pilots: PilotsFlag
) -> str | None:
    """Return the name of the target to request from a shared server, whose workers only its administrators set up."""
    # Outside a profile, the setting is meant for the workers or the embedded server on this host.
    if not target and (value := configuration.values.get("target")) and value.profile:
        target = value.text
    if pilots is not None:
        raise InvalidSettingsError(
            "this command uses a shared server, which does not accept --pilots. Ask an administrator to set "
            "WARRENER_PILOTS for the target's worker, or remove the setting `gateway` to use your own cluster"
        )
    if batch_options or ":" in (target or ""):
        raise InvalidSettingsError(
            "this command uses a shared server, which accepts neither a target's address nor --batch-options. Give "
            "--target a name from `warrener admin get targets`, or remove the setting `gateway` to use your own cluster"
        )
    return target or None


def _choose_own_target(
    session: LocalServerSession, settings: Settings, slots: int | None, *, is_chosen: bool, read_only: bool
) -> str | None:
    """Make the target available on the user's own server, and return its name, or `None` for the server's default."""
    if not settings.target_address.is_local:
        values = resolve_target_settings(settings).dump_target_settings()
        return session.add_target(values, 0 if read_only else min(slots or 1, _MAX_SLOTS))
    # `warrener up` got its target on purpose. An embedded server has that of whichever command came first.
    if session.settings["target"] != LOCAL_TYPE and not (is_chosen or session.is_embedded):
        return None
    wanted = slots or (settings.slots if "slots" in settings.model_fields_set else 0)
    if not read_only and session.record is not None and wanted > (actual := session.settings["slots"]):
        remedy = "wait until its runs have finished" if session.is_embedded else "restart it with the new value"
        warnings.warn(
            f"{session.record.description} is already running on {session.state_dir} with {actual} slots, "
            f"so {wanted} jobs cannot run at once; for more, {remedy}",
            stacklevel=4,
        )
    return LOCAL_TYPE
