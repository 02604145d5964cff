"""What a scheduler keeps in memory about the runs in its shards.

Operations on large runs span many ticks. A large run is written in chunks when it is created, and the
chunks wait here until a tick writes them. Cancelling, pausing or resuming a large run uses a cursor. No index covers
the unfinished tasks of a run, so a query from the start would scan all tasks that were already processed. The cursor is
only a hint: a final query over all tasks decides whether the operation is complete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from cachetools import FIFOCache

from warrener.formats.json_utils import Json
from warrener.messages.submissions import SubmissionResult
from warrener.model.ids import RunId, TaskRef
from warrener.model.site_location import SiteLocation
from warrener.scheduling.placement.costs import AttributeValue
from warrener.scheduling.wait_state import CacheHit, ExaminedInputs
from warrener_services.control_plane.cache.cache_keys import WorkKey
from warrener_services.control_plane.configuration.quotas import RunQuotaTracker
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.retention import DIGEST_CACHE_TTL
from warrener_services.control_plane.db.rows.run_graphs import TaskGroupingRow
from warrener_services.control_plane.db.rows.runs import RunRow, UploadRow
from warrener_services.control_plane.db.rows.tasks import DependencyEdge, TaskRow
from warrener_services.control_plane.rules.run_throttle import RunThrottle
from warrener_services.control_plane.runs.layers import DependencyGraph

_MAX_WORK_KEYS = 5_000
MAX_CACHED_RUNS = 2_000
"""The maximum number of run rows cached in memory."""


MAX_CACHED_DIGESTS = 10_000
"""The maximum number of definitions that the scheduler remembers as already stored."""
_RECHECK_INTERVAL = timedelta(seconds=1)


@dataclass(frozen=True, slots=True)
class RunPlanChunk:
    """One chunk of a new large run: tasks, the edges to their successors, and map items.

    `total` is the number of tasks in the whole run. Only the first chunk has the run's `grouping`.
    """

    total: int
    tasks: Sequence[TaskRow]
    needs: Sequence[DependencyEdge]
    items: Sequence[MapItemChunkRow]
    is_last: bool
    grouping: TaskGroupingRow | None = None


class PlanningAbortedError(Exception):
    """Planning stopped before all chunks were produced."""


@dataclass(frozen=True, slots=True)
class RejectedRunPlan:
    """The reason why a large run cannot be planned. Background planning returns it instead of the first chunk."""

    reason: str


ExpansionChunk = RunPlanChunk | RejectedRunPlan


@dataclass(slots=True, eq=False)
class ChunkedRunExpansion:
    """The buffered chunks of a run that is being written in chunks."""

    chunks: deque[ExpansionChunk] = field(default_factory=deque)
    error: PlanningAbortedError | None = None
    """Why no further chunks will come, if planning has failed."""


class EarlierRun(NamedTuple):
    """A run from which a linked run can take over work, and the numbers of its tasks by name or call signature."""

    run: RunRow
    numbers: Mapping[str, int]
    kept: frozenset[int] = frozenset()
    """If a user has chosen to keep the finished work, the cached tasks that must not be repeated for that reason."""


@dataclass(frozen=True, slots=True)
class TemporaryFileGraph:
    """Which tasks of a run read the temporary outputs of which others, by task name.

    Attributes:
        source: The digest of the definition and the parameters from which this was derived.
        writers: The `TaskPlan.temporary_needs` of each task that has any.
        readers: The same edges from the other side, for each task with temporary outputs.
        numbers: The numbers of these tasks.
        item_readers: For the first item of a map and one of its writers, the items that need each item of that writer.
    """

    source: tuple[str, str]
    writers: Mapping[str, Mapping[str, bool]]
    readers: Mapping[str, Mapping[str, bool]]
    numbers: Mapping[str, int]
    item_readers: dict[tuple[int, str], dict[int, list[int]]]


class FutureItem(NamedTuple):
    """An item of a map that is not a task of its run yet. All of its dependencies have succeeded."""

    row: TaskRow
    spec: Mapping[str, Json]
    edges: Sequence[DependencyEdge]


@dataclass(slots=True)
class Precheck:
    """A question about a job's inputs that is kept only in memory. If it is lost, the job asks again.

    Attributes:
        trace_id: The job's trace ID at that time. The answer is of no use to a job that has another one.
        result: The result that the job is expected to reuse. That may be invalidated meanwhile.
        is_traced: Whether the question is only whether the trace of that result holds.
        inputs: The answer, once it has come.
        sharers: The prechecks of other jobs with an equal trace, which get the same answer.
        item: The job, if it is an item that `reuse_items` may add.
        inherited: What that item takes over from its predecessor in a linked run. It stands for the same result.
    """

    trace_id: str
    result: ResultCacheEntryRow
    is_traced: bool
    inputs: ExaminedInputs | None = None
    sharers: list[Precheck] = field(default_factory=list)
    item: FutureItem | None = None
    inherited: CacheHit | None = None

    @property
    def holds(self) -> bool:
        """Whether the answer has come, and has a digest."""
        return self.inputs is not None and bool(self.inputs.digest)


class LargeRunOperationCursors:
    """Remembers, for each large run, at which task a cancel or a pause continues in the next tick."""

    def __init__(self) -> None:
        self._numbers: dict[RunId, int] = {}

    def read_next(
        self, run: RunId, limit: int, read: Callable[[range | None], Sequence[TaskRow]]
    ) -> tuple[Sequence[TaskRow], bool]:
        """Return a run's next batch of tasks, and whether it is the last batch.

        `read` must return at most `limit` tasks, from the given range of task numbers or, for None, from the whole run.
        """
        first = self._numbers.pop(run, None)
        if first is not None and (rows := read(range(first, first + limit))):
            self._numbers[run] = first + limit
            return rows, False
        rows = read(None)
        if len(rows) >= limit:
            self._numbers[run] = max(row.n for row in rows) + 1
        return rows, len(rows) < limit

    def clear(self, run: RunId) -> None:
        """Delete the cursor of a finished run."""
        self._numbers.pop(run, None)


@dataclass(slots=True)
class UnfinishedRuns:
    """The unfinished runs of a scheduler's shards.

    `sites` and `paused` are complete, so that dispatching needs no run rows. The other fields are filled on demand.
    """

    sites: dict[RunId, SiteLocation] = field(default_factory=dict)
    """The location to which each run is pinned."""
    pinned_projects: dict[RunId, str] = field(default_factory=dict)
    """The project of each run in `sites`."""
    paused: set[RunId] = field(default_factory=set)
    cached: dict[RunId, RunRow] = field(default_factory=dict)
    """The most recently changed runs. Caching is safe because no other service changes these rows."""
    throttles: dict[RunId, RunThrottle] = field(default_factory=dict)
    affinity_anchors: dict[RunId, dict[Hashable, AttributeValue]] = field(default_factory=dict)
    """The attribute values that `together` has bound each run's tasks to."""
    cursors: LargeRunOperationCursors = field(default_factory=LargeRunOperationCursors)
    expansions: dict[RunId, ChunkedRunExpansion] = field(default_factory=dict)
    """The runs that are being written in chunks because they are too large for one tick."""
    quotas: RunQuotaTracker = field(default_factory=RunQuotaTracker)
    partial_submissions: dict[bytes, Sequence[SubmissionResult]] = field(default_factory=dict)
    """The results so far of submissions that span several ticks, keyed by message body."""
    item_needs: dict[RunId, dict[int, Sequence[Sequence[int]]]] = field(default_factory=dict)
    """The `MapItem.needs` that have been loaded, by task number."""
    dependency_graphs: dict[RunId, DependencyGraph] = field(default_factory=dict)
    earlier_runs: dict[RunId, list[EarlierRun]] = field(default_factory=dict)
    """For each linked run, the earlier runs of its chain, newest first."""
    temporary_graphs: dict[RunId, TemporaryFileGraph] = field(default_factory=dict)
    uploads: dict[RunId, dict[str, UploadRow]] = field(default_factory=dict)
    """The manifests of the uploads that each run's tasks have used, by digest."""
    prechecks: dict[RunId, dict[int, Precheck]] = field(default_factory=dict)
    """The prechecks that no task has used yet, by task number."""
    work_keys: FIFOCache[tuple[TaskRef, int], WorkKey] = field(default_factory=lambda: FIFOCache(_MAX_WORK_KEYS))
    """The recent keys that depend on no other task, by the task and the hash of its spec."""
    succeeded_items: dict[TaskRef, TaskRow] = field(default_factory=dict)
    """Some recent items of the maps that others follow. Only the scheduler changes the row of a finished task."""
    followers: dict[str, set[TaskRef]] = field(default_factory=dict)
    """The tasks that wait for a lease which a task of this scheduler holds, by its work key."""
    overdue_drivers: set[RunId] = field(default_factory=set)
    """The runs whose driver is in the grace period after its lease."""
    _stored_digests: set[str] = field(default_factory=set)
    _digests_cached_at: datetime | None = None
    _recheck_after: str | None = ""
    """The run ID after which the next admission recheck starts, or None if no run needs one."""
    _rechecked_at: datetime | None = None

    def load(self, tx: Transaction, shards: Collection[int]) -> None:
        """Load the pinned and the paused runs of these shards."""
        self.sites = {}
        self.pinned_projects = {}
        self.paused = set(tx.runs.list_paused(shards))
        for run, (project, location) in tx.runs.get_sites(shards).items():
            self.pin(run, project, location)

    def pin(self, run: RunId, project: str, location: SiteLocation) -> None:
        """Record that a run is pinned to a location."""
        self.sites[run] = location
        self.pinned_projects[run] = project

    def unpin(self, run: RunId) -> None:
        """Record that a run is not pinned to any location."""
        self.sites.pop(run, None)
        self.pinned_projects.pop(run, None)

    def cache(self, runs: Iterable[RunRow], shards: Collection[int]) -> None:
        """Cache the runs that are unfinished and in these shards, and evict the oldest entries if the cache is full."""
        for run in runs:
            self.cached.pop(run.id, None)
            if run.finished_at is None and run.shard in shards:
                self.cached[run.id] = run
        while len(self.cached) > MAX_CACHED_RUNS:
            del self.cached[next(iter(self.cached))]

    def forget(self, run: RunId) -> None:
        """Drop the state of a run that has finished."""
        self.paused.discard(run)
        self.unpin(run)
        self.throttles.pop(run, None)
        self.affinity_anchors.pop(run, None)
        self.temporary_graphs.pop(run, None)
        self.prechecks.pop(run, None)
        self.uploads.pop(run, None)
        self.dependency_graphs.pop(run, None)
        self.item_needs.pop(run, None)
        for earlier in self.earlier_runs.pop(run, ()):
            self.dependency_graphs.pop(earlier.run.id, None)
            self.item_needs.pop(earlier.run.id, None)
        self.overdue_drivers.discard(run)
        self.cursors.clear(run)

    def mark_stored(self, digest: str, now: datetime) -> bool:
        """Record that a definition is being stored, and return False if it is known to be stored already."""
        if (
            len(self._stored_digests) >= MAX_CACHED_DIGESTS
            or self._digests_cached_at is None
            or not timedelta() <= now - self._digests_cached_at < DIGEST_CACHE_TTL
        ):
            self._stored_digests.clear()  # Definitions are then saved again, which is harmless.
            self._digests_cached_at = now
        is_new = digest not in self._stored_digests
        self._stored_digests.add(digest)
        return is_new

    def request_recheck(self) -> None:
        """Make sure that the runs that wait for admission are checked periodically."""
        self._recheck_after = self._recheck_after or ""

    def read_next_waiting(
        self, tx: Transaction, shards: Collection[int], limit: int, now: datetime
    ) -> Sequence[RunRow]:
        """Return the next page of the runs that wait for admission, at most once a second.

        The pages start over after the last one, until a whole pass finds no run.
        """
        if self._recheck_after is None or (self._rechecked_at and abs(now - self._rechecked_at) < _RECHECK_INTERVAL):
            return ()
        page = tx.runs.list_queued(shards, self._recheck_after, limit)
        self._rechecked_at = now
        if len(page) == limit:
            self._recheck_after = page[-1].id
        else:
            self._recheck_after = "" if page or self._recheck_after else None
        return page
