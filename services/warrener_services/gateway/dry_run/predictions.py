"""What a dry run says about one task or item."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from warrener.api.runs import DryRunAction
from warrener.formats.json_utils import Json
from warrener.messages.files import Layer
from warrener.model.task_states import TaskState
from warrener.workflows.planning.map_items import MapItem
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow

ANY_FILE = "*"
"""Stands for the paths of a task that may read or write anything."""
NO_WORKER_REASON = "no job worker responded, and only a worker can read its files; see `warrener workers`"


@dataclass(slots=True, eq=False)
class Prediction:
    """What would happen to one task or map item.

    Attributes:
        state: Its final state, or None if that is not known.
        output: Its output as JSON, or None if only running it can tell.
        entry: The cache entry that it would use.
        writes: The paths and patterns that it would write.
        is_repeatable: Whether it runs every time, but usually with the same result, as a stage task does.
        reads: The paths and patterns that it would read, or nothing if they are not known.
        layer: The manifest of the outputs in `entry`, if it has any. With `is_assumed`, that of its last result.
        task_id: Finds its last result. Only a cacheable task upstream of a table has it.
        unchanged: The tables that it is assumed to write as in its last result; see `assumed_tables.py`.
        same_matches: The patterns for which it is assumed to write files with the same names as in its last result.
        last_found: If the files of its splits are assumed to have the same names, the `found_paths` of that result.
        assumed_tables: The `unchanged` tables and the `same_matches` of its upstream tasks.
        missing: Its temporary outputs, if a cache hit would come without them.
        producers: The tasks and items whose temporary outputs it may read.
        n: The number of its task.
        job: The spec of a job that would start, as far as it can be rendered.
        may_be_cached: Whether it would run or fail only if the new result of `depends_on` differs from the last one.
        stops_run: See `stops.py`.
    """

    name: str
    action: DryRunAction
    reason: str = ""
    depends_on: str | None = None
    state: TaskState | None = TaskState.SUCCEEDED
    output: str | None = None
    entry: ResultCacheEntryRow | None = None
    writes: Sequence[str] = ()
    is_repeatable: bool = False
    reads: Sequence[str] = ()
    layer: Layer | None = None
    missing: Sequence[str] = ()
    producers: Sequence[Prediction] = ()
    task_id: str = ""
    unchanged: Sequence[str] = ()
    same_matches: Sequence[str] = ()
    last_found: Sequence[str] = ()
    assumed_tables: Sequence[str] = ()
    n: int = 0
    job: Mapping[str, Json] = field(default_factory=dict)
    may_be_cached: bool = False
    stops_run: bool = False

    @property
    def is_assumed(self) -> bool:
        """Whether it would run, and its last result stands for the new one."""
        return bool(self.unchanged or self.same_matches)

    @property
    def changed_paths(self) -> Sequence[str]:
        """The paths and patterns that it would write, other than the `unchanged` tables."""
        return [path for path in self.writes if path not in self.unchanged] if self.unchanged else self.writes


@dataclass(slots=True)
class TaskOutcome:
    """The predictions for one task of a plan.

    Attributes:
        predictions: One for each item if `items` is known, and otherwise one for the whole task.
    """

    predictions: list[Prediction]
    items: Sequence[MapItem] | None = None

    @property
    def state(self) -> TaskState | None:
        if self.items is None:
            return self.predictions[0].state
        states = {item.state for item in self.predictions}
        return TaskState.FAILED if states & {TaskState.FAILED, TaskState.UPSTREAM_FAILED} else TaskState.SUCCEEDED


def predict_hit(name: str, result: ResultCacheEntryRow) -> Prediction:
    """Return the prediction for a task that would use a cached result."""
    return Prediction(name, "cached", f"computed by {result.run}/{result.task}", output=result.output, entry=result)


def is_uncertain(prediction: Prediction) -> bool:
    """Return whether a task that is not cached may leave the tasks that depend on it unaffected."""
    return prediction.is_repeatable or prediction.action != "run"


def predict_dependent(name: str, upstream: Prediction) -> Prediction:
    """Return the prediction for a cached task whose key depends on a task that is not cached."""
    if not is_uncertain(upstream):
        verb = "may" if upstream.depends_on else "will"
        return Prediction(name, "run", f"depends on {upstream.name}, which {verb} run", upstream.name)
    return Prediction(name, "unknown", f"depends on {upstream.name}")


def predict_unknown(name: str, reason: str) -> Prediction:
    """Return the prediction for a task that may or may not run."""
    return Prediction(name, "unknown", reason, state=None, writes=[ANY_FILE])


def predict_failure(name: str, error: Exception | str) -> Prediction:
    """Return the prediction for a task that would fail."""
    return Prediction(name, "fail", str(error), state=TaskState.FAILED)
