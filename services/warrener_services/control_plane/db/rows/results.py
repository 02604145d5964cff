"""Row types for the result cache. `warrener_services.control_plane.cache.resolve` explains its keys and leases."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from warrener.formats.timezones import MIN_DATETIME
from warrener.model.ids import RunId


class ResultCacheEntryRow(NamedTuple):
    """A result and the task that has computed it, or the lease of a task that is computing one.

    A result is valid until `due_at`. An entry without `due_at` is deleted together with its holder's run.
    """

    key: str
    project: str
    workflow: str
    task: str
    run: RunId
    n: int
    ticket: str
    """A random ID of the execution that has produced the result."""
    at: datetime
    output: str | None = None
    due_at: datetime | None = None
    is_invalidated: bool = False
    """Whether a lease was invalidated, so that its result must not be stored."""
    attempt: int = 0
    """The attempt that computed the result."""
    task_id: str = ""
    """The `WorkKey.task_id` of the task that last computed or used the result, which was at `used_at`."""
    used_at: datetime = MIN_DATETIME
    parts: str = "{}"
    """The `WorkKey.parts` and the digests of the input files, as JSON."""
    holder_run: RunId | None = None
    """The run that last computed or used the result."""
    files: str | None = None
    """The `TaskFiles` of the result, as JSON."""
    owner: str | None = None
    pool: str | None = None
    """The `PickleScope` of the run that has computed the result. Version 0.2 did not record it."""
    work_key: str = ""
    """The `WorkKey.digest`."""
    trace_id: str | None = None
    """The result of `compute_trace_id` for the job that last computed or used the result."""
    trace: str | None = None
    """The `InputDigests.trace` of that job."""

    @property
    def is_lease(self) -> bool:
        """Whether the result is still being computed."""
        return self.output is None


class ResultUse(NamedTuple):
    """A cache hit. The first two fields select the result, and the others replace those of its row."""

    key: str
    ticket: str
    task_id: str
    used_at: datetime
    holder_run: RunId
    trace_id: str | None
    trace: str | None
