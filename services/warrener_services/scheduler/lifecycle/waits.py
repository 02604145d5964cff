"""Defers tasks until the event processor wakes them: for `awaits` conditions, the result cache, or `defer`.

While a task waits, its `cause` column holds the type of the wait. Its wait state is stored under `passed` in its
unresolved spec, with these keys:

- `ticket`: the ID of the current wait.
- `met`: whether the `awaits` conditions were met.
- `inputs`, `key`: the digest of the input files, and the cache key.
- `asked_at`: when the task first queried the cache.
- `leads`, `released`: the ticket under which the task is the leader that computes the cached result, or under which it
  gave up that role.
- `handovers`: how often it gave up that role.
- `errand`: its next cache attempt (see `deferral.py`).
- `tokens`: the `defer` tokens of its tries.

A second entry, `waited`, survives a revision of the task. It holds a digest of the conditions (`asked`), the start of
the wait (`since`), and whether the conditions were `met`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId, TaskRef, new_token
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import TaskState, Transition
from warrener.db.rows.events import InboxItemType
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.rendering import compute_cache_key, describe_conditions, render_conditions
from warrener.events.topics import AWAITS_WAIT, CACHE_WAIT, compute_short_digest, format_task_key
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, parse_limit_uses
from warrener.scheduling.task_policy import APPROVED_CAUSE
from warrener.workflow.planning.unresolved_spec import TaskResults, build_context, resolve_spec
from warrener.workflow.templates.filters import RenderBudget
from warrener_services.scheduler.tick.tick import Tick

_MAX_DEFER_TOKENS = 20


def is_blocked(row: TaskRow) -> bool:
    """Return whether an unstarted task is waiting for its `awaits` conditions or for the cache."""
    return row.state is TaskState.DEFERRED and row.cause in (AWAITS_WAIT, CACHE_WAIT)


def is_unstarted(row: TaskRow) -> bool:
    """Return whether a task is unstarted, with conditions or a cache key that an upstream rerun would invalidate."""
    is_queued = row.state is TaskState.READY and row.policy.uses_events
    return row.state is TaskState.WAITING or is_blocked(row) or is_queued


def parse_unresolved_spec(row: TaskRow) -> dict[str, Any]:
    """Return the unresolved spec of a task that awaits, produces, defers or is cached, and an empty one otherwise."""
    unresolved_spec = json.loads(row.spec) if row.templated and row.policy.uses_events else {}
    return {"data": {}, "passed": {}, **unresolved_spec}


def update_wait_state(tick: Tick, row: TaskRow, unresolved_spec: dict[str, Any], **fields: Json) -> None:
    """Update fields of a task's wait state. A value of None removes the field."""
    unresolved_spec["passed"] = {
        name: value for name, value in {**unresolved_spec.get("passed", {}), **fields}.items() if value is not None
    }
    tick.replace_spec(row, dump_json(unresolved_spec), templated=True)


def clear_wait_state(tick: Tick, row: TaskRow) -> None:
    """Clear a task's wait state, which cancels its waits and gives up its role as cache leader."""
    if (unresolved_spec := parse_unresolved_spec(row))["passed"]:
        update_wait_state(tick, row, unresolved_spec, **dict.fromkeys(unresolved_spec["passed"]))
        tick.add_inbox_item(InboxItemType.TASK_ENDED, format_task_key(row.ref))


def reset_wait_clock(tick: Tick, row: TaskRow) -> None:
    """Forget a task's previous wait, so that the next one has its own start time and its own events."""
    if (unresolved_spec := parse_unresolved_spec(row)).pop("waited", None):
        update_wait_state(tick, row, unresolved_spec)


def carry_over_wait(row: TaskRow, spec: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return a task's new spec with its wait history copied in, so that a map's items can use the awaited values."""
    old = parse_unresolved_spec(row) if "awaits" in spec.get("data", ()) else {}
    return {**spec, **{name: old[name] for name in ("waited", "awaited") if name in old}}


def list_run_ancestry(tick: Tick, run: RunId) -> list[RunRow]:
    """Return a run followed by its ancestors, ending with the top-level run."""
    found = [tick.runs.read_many({run})[run]]
    while (parent := found[-1].parent) is not None and (row := tick.runs.read_many({parent}).get(parent)) is not None:
        found.append(row)
    return found


def start_wait(
    tick: Tick,
    row: TaskRow,
    unresolved_spec: dict[str, Any],
    wait_type: str,
    conditions: Sequence[Json],
    *,
    ticket: str | None = None,
) -> None:
    """Defer a task, and send its conditions to the event processor. Pass `ticket` to resume an earlier wait."""
    ticket = ticket or new_token(tick.config.rng)
    priority, deadline_at, path_s = row.own_urgency
    fields = {
        "run": row.run,
        "n": row.n,
        "root": list_run_ancestry(tick, row.run)[-1].id,
        "project": row.project,
        "ticket": ticket,
        "conditions": conditions,
        "priority": priority,
        "deadline_at": deadline_at.isoformat(),
        "path_s": path_s,
        "owner": row.owner,
    }
    if wait_type == AWAITS_WAIT:
        fields["at"] = unresolved_spec["waited"]["since"]
    update_wait_state(tick, row, unresolved_spec, ticket=ticket)
    tick.transition(
        row, Transition.DEFER, cause=wait_type, message=describe_conditions(conditions), due_at=None, instance_id=None
    )
    tick.add_inbox_item(InboxItemType.WAIT, f"{format_task_key(row.ref)}/{wait_type}", dump_json(fields))


def check_awaits(tick: Tick, row: TaskRow, unresolved_spec: dict[str, Any], results: TaskResults) -> bool:
    """Return whether a task's `awaits` conditions are met, and defer the task if they are not.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a condition cannot be rendered.
    """
    if "awaits" not in unresolved_spec.get("data", ()) or "met" in unresolved_spec.get("passed", ()):
        return True
    root, awaits = list_run_ancestry(tick, row.run)[-1], unresolved_spec["data"]["awaits"]
    if root.id != row.run and any(condition.keys() & {"runs", "days", "times"} for condition in awaits):
        zone = _get_run_zone(tick, root)
        awaits = [{"zone": zone, **condition} for condition in awaits]
    conditions = render_conditions(awaits, build_context(unresolved_spec, results), root, tick.new_evaluation_budget())
    if unresolved_spec.get("waited", {}).get("asked") != (digest := compute_short_digest(dump_json(conditions))):
        unresolved_spec["waited"] = {"asked": digest, "since": tick.now.isoformat()}
    if "met" in unresolved_spec["waited"]:
        update_wait_state(tick, row, unresolved_spec, met=True)
        return True
    start_wait(tick, row, unresolved_spec, AWAITS_WAIT, conditions)
    if row.parent is not None:  # A waiting item occupies no slot, and the conditions of later items may already be met.
        tick.state.maps.mark_pending(TaskRef(row.run, row.parent))
        tick.state.schedule_poll(tick.now)
    return False


def _get_run_zone(tick: Tick, run: RunRow) -> Json:
    text = tick.runs.get_definition(run.digest) or "{}"
    tick.evaluation_cost += len(text)
    schedule = json.loads(text).get("schedule")
    return (isinstance(schedule, dict) and schedule.get("zone")) or "UTC"


def assign_defer_token(tick: Tick, row: TaskRow) -> None:
    """Give each try of a `defer` task its own token. An attempt that replaces a lost one reuses the token."""
    unresolved_spec = parse_unresolved_spec(row) if '"defer"' in row.spec else None
    if (
        unresolved_spec is not None
        and "defer" in unresolved_spec["data"]
        and unresolved_spec["passed"].get("tries") != row.tries
    ):
        token = f"{row.run}.{row.n}.{tick.config.rng.getrandbits(128):032x}"
        update_wait_state(
            tick,
            row,
            unresolved_spec,
            tries=row.tries,
            tokens=[*unresolved_spec["passed"].get("tokens", ()), token][-_MAX_DEFER_TOKENS:],
        )


def check_cache(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task should get an attempt now.

    If not, the task is waiting for a cache lookup, or has failed because its cache key cannot be computed.
    """
    unresolved_spec = parse_unresolved_spec(row)
    cache, wait_state = unresolved_spec["data"].get("cache"), unresolved_spec["passed"]
    if cache is None or "leads" in wait_state or "errand" in wait_state:
        return True
    try:
        body, key = _compute_cache_key(tick, row, unresolved_spec)
        if body.get("inputs") and cache["key"] == "auto" and "inputs" not in wait_state:
            update_wait_state(
                tick, row, unresolved_spec, errand={"digest": body["inputs"], "fast": cache["inputs"] == "fast"}
            )
            return True
    except TaskFailedError as error:
        tick.transition(row, Transition.FAIL, cause=FailureCause.TEMPLATE, message=str(error))
        return False
    stale_hit = (
        {"gone": wait_state["hit"]["ticket"], "counted": wait_state["hit"]["counted"]} if "hit" in wait_state else {}
    )
    requested_at = wait_state.get("asked_at", tick.now.isoformat())
    update_wait_state(
        tick, row, unresolved_spec, hit=None, released=None, key=key, outputs=body.get("outputs"), asked_at=requested_at
    )
    condition = {
        "sort": CACHE_WAIT,
        "key": key,
        "ttl": cache["ttl"],
        "workflow": row.workflow,
        "task": row.name,
        **stale_hit,
    }
    condition["queue"] = _compute_queue_digest(tick, row, body)
    if "released" in wait_state:
        condition |= {"counted": "waited", "handovers": wait_state["handovers"]}
    start_wait(tick, row, unresolved_spec, CACHE_WAIT, [condition], ticket=wait_state.get("released"))
    return False


def _compute_queue_digest(tick: Tick, row: TaskRow, body: Mapping[str, Json]) -> str:
    """Return a digest of everything that can block a ready task. Tasks with equal digests are blocked equally."""
    if any(use.keep != KEEP_FOR_ATTEMPT for use in parse_limit_uses(row.limits)):
        # The task may already hold the limit that others are waiting for, so it is unlike any other.
        return format_task_key(row.ref)
    run, policy = list_run_ancestry(tick, row.run)[0], row.policy
    placement = policy.model_dump_json(include={"task_class", "requires", "spread", "together"})
    constraints = [
        row.task_queue,
        row.limits,
        row.site,
        row.slots,
        body.get("resources"),
        body.get("options"),
        placement,
    ]
    return compute_short_digest(dump_json([*constraints, row.workflow, run.owner, run.site]))


def _compute_cache_key(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any]) -> tuple[dict[str, Json], str]:
    """Return the rendered spec of a cached task, and its cache key.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a template cannot be rendered.
    """
    results, root = tick.get_upstream_results(row.run, unresolved_spec), list_run_ancestry(tick, row.run)[-1]
    # Use an empty `defer` token, because the token must not affect the cache key.
    body = resolve_spec(
        {**unresolved_spec, "passed": {"tokens": [""]}}, results, eval_budget=tick.new_evaluation_budget()
    )
    callers = _list_callers(tick, row.run) if unresolved_spec["data"]["cache"]["scope"] == "task" else []
    budget = RenderBudget(eval_budget=tick.new_evaluation_budget())
    return body, compute_cache_key(
        unresolved_spec, body, build_context(unresolved_spec, results), root, callers=callers, budget=budget
    )


def _list_callers(tick: Tick, run: RunId) -> list[Json]:
    """Identify the chain of parent tasks of a run, using values that are the same in every top-level run."""
    found: list[Json] = []
    for inner in list_run_ancestry(tick, run):
        if (ref := inner.parent_task) is not None:
            caller = tick.get_changed(ref) or tick.tx.tasks.load([ref])[ref]
            found.append([caller.name.partition("[")[0], inner.workflow, _get_item_value(tick, caller)])
    return found


def _get_item_value(tick: Tick, row: TaskRow) -> Json:
    """Return the value of a map item or the iteration of a `repeat` task, or None for any other task.

    An item's position cannot identify it, because the next run may have a different list.
    """
    unresolved_spec = json.loads(row.spec) if row.templated else {}
    if "repeat" in unresolved_spec:
        return unresolved_spec["item"]["iteration"]
    if "item" in unresolved_spec:
        return next(iter(unresolved_spec["item"].values()))
    if row.parent is None:
        return None
    ref = TaskRef(row.run, row.parent)
    position = row.n - (tick.get_changed_map(ref) or tick.tx.maps.load([ref])[ref]).first
    if position < 0:
        # The item's list was replaced, so return a unique value that matches no other task.
        return format_task_key(row.ref)
    first, values = tick.get_item_chunk(ref, position)
    return values[position - first]


def is_cache_key_unchanged(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any]) -> bool:
    """Return whether a cache leader's key is still the one that it looked up.

    With `join: any`, another dependency may have finished since the lookup and changed the key.
    """
    try:
        return not unresolved_spec["task_numbers"] or _compute_cache_key(tick, row, unresolved_spec)[
            1
        ] == unresolved_spec["passed"].get("key")
    except TaskFailedError:
        return False


def get_approval_cause(row: TaskRow) -> str | None:
    """Return the `cause` that keeps an approved task from needing approval again when it is queued again."""
    return None if row.policy.approve is None else APPROVED_CAUSE


def repeat_attempt(
    tick: Tick, row: TaskRow, cause: FailureCause | None, message: str, delay: timedelta = timedelta()
) -> None:
    """End an attempt without counting it as a try, and schedule another one."""
    tick.record_attempt(row, Transition.REPEAT, cause, message)
    tick.transition(
        row,
        Transition.REPEAT,
        due_at=tick.now + delay,
        worker=None,
        instance_id=None,
        dispatched_at=None,
        started_at=None,
        cause=get_approval_cause(row),
        message=None,
        exit_code=None,
    )
