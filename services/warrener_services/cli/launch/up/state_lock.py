"""Takes over a state directory from its previous server.

If the previous `warrener up` did not shut down cleanly, the attempts that it interrupted are listed at startup.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from warrener.config import state_directory as states
from warrener.config.state_directory import ServerClaim
from warrener.core.errors import InvalidSettingsError
from warrener.fs.locks import close_on_fork
from warrener.fs.site_layout import SiteLayout

_MAX_LISTED_ATTEMPTS = 5


@contextmanager
def lock_state_dir(state: Path, condition: states.StopCondition = "idle") -> Iterator[ServerClaim]:
    """Become the server of a state directory. An embedded server makes way if it meets the `condition`.

    Raises:
        InvalidSettingsError: If the directory is not writable, or another server is using it.
    """
    states.create_state_dir(state)
    with states.hold_start_lock(state):
        while (found := states.connect_to_server(state)) is not None:
            record, connection = found
            if record.mode == "up":
                raise InvalidSettingsError(
                    f"another {record.description} is already running in {state}; use it, "
                    "stop it with Ctrl-C, or choose another directory with --state"
                )
            if not states.stop_server(record, connection, condition):
                raise InvalidSettingsError(
                    f"{record.description} is running in {state}; wait until its runs have finished, "
                    "stop it with `warrener down`, or choose another directory with --state"
                )
        claim = states.claim_server(state, "up")
    with close_on_fork(claim.lock_fd), claim.listener:
        try:
            yield claim
        finally:
            claim.release()


def describe_unclean_shutdown(site: SiteLayout) -> list[str]:
    """Return the lines that report that the previous `warrener up` was killed, possibly by one of its own tasks."""
    tasks = _list_interrupted_attempts(site)
    if not tasks:
        return ["The previous `warrener up` did not shut down cleanly. No tasks were running."]
    more = f" and {len(tasks) - _MAX_LISTED_ATTEMPTS} more" if len(tasks) > _MAX_LISTED_ATTEMPTS else ""
    return [
        (
            "The previous `warrener up` did not shut down cleanly. Interrupted tasks: "
            f"{', '.join(tasks[:_MAX_LISTED_ATTEMPTS])}{more}."
        ),
        "Jobs that are still running continue, and the other tasks are run again.",
        "A task that crashes this process three times fails with the cause `poison`.",
    ]


def _list_interrupted_attempts(site: SiteLayout) -> list[str]:
    """Return the names of the tasks that the latest instance of each worker left unfinished.

    A worker's records may also contain attempts from earlier crashes, which are ignored.
    """
    from warrener.worker.persistence.running_attempts import read_interrupted_attempts

    names: dict[str, None] = {}
    for directory in sorted((site.root / "spool").glob("*/")):
        found = read_interrupted_attempts(directory)
        last = max((record.instance.instance_id for record in found), default=None)
        names.update(
            (f"{record.instance.run}/{record.task_name}", None)
            for record in found
            if record.instance.instance_id == last
        )
    return list(names)
