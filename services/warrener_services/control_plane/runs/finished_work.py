"""What the gateway and the scheduler must know about finished tasks in order to keep or repeat their work."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection

from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import HELPER_ROLES, TaskFlag, TaskRole, TaskState
from warrener.scheduling.critical_paths import find_downstream
from warrener.workflows.planning.default_cache import is_incoming_stage
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow


def is_uncached_work(row: TaskRow) -> bool:
    """Return whether a linked run may reuse a task's result although a new run would execute the task."""
    if row.state is not TaskState.SUCCEEDED or row.for_each or TaskFlag.OVERRIDDEN in row.flags:
        return False
    if row.policy.is_finally or row.policy.is_workflow_function or row.spec.cache is not None:
        return False
    if row.role in (*HELPER_ROLES, TaskRole.READER, TaskRole.PUBLISH):
        return False
    if row.kind == TaskKind.STAGE:  # No cleanup can reach what has been copied into the run.
        return not is_incoming_stage(row.spec.fields)
    return row.kind in (TaskKind.JOB, TaskKind.CALL)


def list_cached_before_work(tx: Transaction, run: RunId, selected: Collection[str] = ()) -> list[TaskRow]:
    """Return the succeeded cached tasks of a run on which uncached work depends. To repeat one repeats that too.

    Work does not count if it is repeated anyway, because it is among the `selected` tasks or follows one.
    """
    rows = tx.tasks.list_by_run(run)
    work = {_get_top_number(row) for row in rows if is_uncached_work(row)}
    cached = [row for row in rows if row.state is TaskState.SUCCEEDED and row.spec.cache is not None]
    if not (work and cached):
        return []
    forced = {row.n for row in rows if row.name in selected or row.policy.group in selected}
    if cached[0].policy.is_dynamic:  # A call may depend on any earlier one.
        first_forced = min(forced, default=math.inf)
        last = max((n for n in work if n < first_forced), default=0)
        return [row for row in cached if row.n < last]
    needs = defaultdict[int, list[int]](list)
    successors = defaultdict[int, list[int]](list)
    for need, n, _ in tx.tasks.list_top_level_needs(run):
        needs[n].append(need)
        successors[need].append(n)
    upstream = find_downstream(work - find_downstream(forced, successors.__getitem__), needs.__getitem__)
    return [row for row in cached if _get_top_number(row) in upstream]


def _get_top_number(row: TaskRow) -> int:
    return row.n if row.parent is None else row.parent


def get_record_flags(producer: RunRow | None) -> dict[str, bool]:
    """Return the fields of a `ComparingQuery` that say what the records of an older release lack."""
    return {name: True for name in ("lacks_script_files", "has_narrow_inputs") if getattr(producer, name, False)}


def load_record_flags(tx: Transaction, row: TaskRow) -> dict[str, bool]:
    """Return `get_record_flags` for a task whose result may have been reused."""
    hit = row.wait_state.cache_hit
    run = row.run if hit is None else RunId(hit.producer["run"])
    return get_record_flags(tx.runs.load([run]).get(run))
