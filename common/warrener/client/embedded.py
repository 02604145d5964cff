"""`connect`, which provides a server for running a workflow, and starts an embedded one if there is no other.

This module imports the client only after it has started the server, so that both load their modules at the same time.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.client.local_server import SHARED_SETTINGS, LocalServerSession, is_gateway_configured, preload_server
from warrener.client.state_directory import SERVER_LOG, STATE_DIR_NAME
from warrener.config.config_file import load_configuration
from warrener.core.errors import InvalidSettingsError, WarrenerError

if TYPE_CHECKING:
    from warrener.client.sync_client import Client
    from warrener.config.settings import Settings


@dataclass(frozen=True, slots=True)
class Connection:
    """A connection to the server that runs a project's workflows.

    Attributes:
        client: The client for the server. If an embedded server dies, the client's next request restarts it.
        is_embedded: Whether the server stops when its last client has left. Unfinished runs are then interrupted.
        state_dir: The state directory of an embedded server or of `warrener up`, or `None` for a configured gateway.
    """

    client: Client
    is_embedded: bool
    state_dir: Path | None
    _session: LocalServerSession | None

    def keep_running(self) -> None:
        """Make an embedded server keep running after this connection is closed, until its runs have finished."""
        if self._session is not None:
            self._session.keep_running()


@contextmanager
def connect(
    directory: Path | None,
    *,
    profile: str | None = None,
    slots: int | None = None,
    keep_running: bool = False,
    read_only: bool = False,
) -> Iterator[Connection]:
    """Connect to a server, and start an embedded one if necessary.

    The first of these is used: the configured gateway, the server that runs on the project's state directory, a
    `warrener up` that runs on the default state directory, and a new embedded server. When the last client of an
    embedded server leaves this context, it waits until the server has stopped.

    Args:
        directory: The directory of the workflow file. The project's state directory is `.warrener` in it, unless the
            setting `state` names another. With `None`, the nearest project in or above the current directory is used.
        profile: The profile of `warrener.toml` to use. The default is `WARRENER_PROFILE`.
        slots: The least number of slots for each kind of task, if a server is started. If one is already running on
            this host with fewer slots, a warning says so.
        keep_running: Whether an embedded server keeps running afterwards, until its runs have finished.
        read_only: Whether the client only reads. A new server then neither resumes runs nor starts scheduled ones.

    Raises:
        InvalidSettingsError: If a setting or the state directory cannot be used, or if the server is already running
            with another batch system or job host.
        WarrenerError: If the embedded server fails to start for another reason.
    """
    configuration = load_configuration(directory, profile)
    session = None
    if not is_gateway_configured(configuration):
        session = LocalServerSession(configuration, directory, creates_state=True, read_only=read_only, slots=slots)
    try:
        if session is not None and not session.connect():
            session = None
        from warrener.client.gateway_address import build_gateway_address
        from warrener.client.sync_client import Client
        from warrener.config.settings import Settings

        settings = configuration.read_settings(Settings, **({} if slots is None else {"slots": slots}))
        with Client(build_gateway_address(settings, session=session)) as client:
            if session is None:
                yield Connection(client, is_embedded=False, state_dir=None, _session=None)
                return
            session.get_gateway()
            if not read_only:
                _check_shared_settings(session, settings)
            if keep_running:
                session.keep_running()
            yield Connection(client, session.is_embedded, session.state_dir, session)
    finally:
        if session is not None:
            session.close(wait=not _is_second_interrupt(sys.exception()))


def _is_second_interrupt(error: BaseException | None) -> bool:
    """Return whether the user pressed Ctrl-C while an earlier Ctrl-C was being handled, and so wants to exit now."""
    return isinstance(error, KeyboardInterrupt) and isinstance(error.__context__, KeyboardInterrupt)


@contextmanager
def start_early(directory: Path, *, profile: str | None = None, slots: int | None = None) -> Iterator[None]:
    """Let a project's embedded server start while the caller prepares to `connect` with the same arguments.

    In a directory without state, the server only imports its modules, so that an invalid workflow leaves nothing
    behind. Problems are left for `connect` to report.
    """
    with ExitStack() as stack:
        with suppress(WarrenerError, OSError):
            configuration = load_configuration(directory, profile)
            state = Path(configuration.get("state") or directory / STATE_DIR_NAME)
            is_local = not is_gateway_configured(configuration)
            if is_local and os.path.lexists(state / SERVER_LOG):
                session = LocalServerSession(configuration, directory, creates_state=True, read_only=False, slots=slots)
                stack.callback(lambda: session.close(wait=not _is_second_interrupt(sys.exception())))
                session.connect()
            elif is_local:
                stack.enter_context(preload_server(configuration, state))
        yield


def _check_shared_settings(session: LocalServerSession, settings: Settings) -> None:
    """Raise `InvalidSettingsError` if a server that was already running would not run jobs as the user has asked."""
    assert session.record is not None
    server = f"{session.record.description} is already running on {session.state_dir}"
    remedy = "wait until its runs have finished" if session.is_embedded else "restart it with the new value"
    for name in SHARED_SETTINGS:
        wanted, actual, is_set = getattr(settings, name), session.settings[name], name in settings.model_fields_set
        if name == "slots":
            if is_set and wanted > actual:
                message = f"{server} with {actual} slots, so {wanted} jobs cannot run at once; for more, {remedy}"
                warnings.warn(message, stacklevel=4)
        # `warrener up` was configured on purpose. An embedded server has the settings of whichever command came first.
        elif wanted != actual and (is_set or session.is_embedded):
            raise InvalidSettingsError(
                f"{server} with {name} = {actual!r}, so {name} = {wanted!r} cannot be used; use the same value, "
                f"or {remedy}"
            )
