"""Tasks that are deferred until the dispatcher wakes them. Their cause is the sort of their wait.

The packed section of such a task keeps in `passed` how far it has come: the `ticket` of its wait, whether its
conditions were `met`, the digest of its `inputs`, its `key`, when it first asked the cache
(`asked_at`), the ticket with which it `leads` or which it has `released`, its number of `handovers`, its next
`errand`, and the `tokens` of its tries.

`waited` outlasts a change of the task: a digest of the conditions that it has `asked` for, `since` when,
and whether they were `met`.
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
from warrener.workflow.planning.unresolved_spec import TaskResults, build_context, resolve_spec
from warrener.workflow.spec.policy import APPROVED_CAUSE, has_flag, parse_policy
from warrener.workflow.templates.filters import RenderBudget
from warrener_services.scheduler.tick.tick import Tick

_MAX_DEFER_TOKENS = 20


def is_blocked(row: TaskRow) -> bool:
    """Tell whether a task waits for its conditions or for the cache; it has not begun."""
    return row.state is TaskState.DEFERRED and row.cause in (AWAITS_WAIT, CACHE_WAIT)


def is_unstarted(row: TaskRow) -> bool:
    """Tell whether a task waits, with conditions or a key that would be stale if one of its needs ran again."""
    is_queued = row.state is TaskState.READY and has_flag(row.policy, "dispatched")
    return row.state is TaskState.WAITING or is_blocked(row) or is_queued


def parse_unresolved_spec(row: TaskRow) -> dict[str, Any]:
    """Return the packed section of a task with data; for any other one without."""
    unresolved_spec = json.loads(row.section) if row.templated and has_flag(row.policy, "dispatched") else {}
    return {"data": {}, "passed": {}, **unresolved_spec}


def update_wait_state(tick: Tick, row: TaskRow, unresolved_spec: dict[str, Any], **fields: Json) -> None:
    """Note how far a task has come; None takes a field away."""
    unresolved_spec["passed"] = {
        name: value for name, value in {**unresolved_spec.get("passed", {}), **fields}.items() if value is not None
    }
    tick.replace_spec(row, dump_json(unresolved_spec), templated=True)


def clear_wait_state(tick: Tick, row: TaskRow) -> None:
    """Let a task begin anew: it leaves its waits, and gives up its lead."""
    if (unresolved_spec := parse_unresolved_spec(row))["passed"]:
        update_wait_state(tick, row, unresolved_spec, **dict.fromkeys(unresolved_spec["passed"]))
        tick.add_inbox_item(InboxItemType.TASK_ENDED, format_task_key(row.ref))


def reset_wait_clock(tick: Tick, row: TaskRow) -> None:
    """Let the next wait of a task have a clock and events of its own."""
    if (unresolved_spec := parse_unresolved_spec(row)).pop("waited", None):
        update_wait_state(tick, row, unresolved_spec)


def carry_over_wait(row: TaskRow, spec: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return the new section of a task with its wait so far; the items of a map may go on with the awaited values."""
    old = parse_unresolved_spec(row) if "awaits" in spec.get("data", ()) else {}
    return {**spec, **{name: old[name] for name in ("waited", "awaited") if name in old}}


def list_run_ancestry(tick: Tick, run: RunId) -> list[RunRow]:
    """Return a run, and those that it works for; the outermost is last."""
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
    """Defer a task, and have the dispatcher look at its conditions. A `ticket` resumes an earlier wait."""
    ticket, own = ticket or new_token(tick.config.rng), parse_policy(row.policy).own
    priority, deadline_at, path_s = own or (row.priority, row.deadline_at, -row.minus_path_s)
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
        row, Transition.DEFER, cause=wait_type, message=describe_conditions(conditions), due_at=None, boot=None
    )
    tick.add_inbox_item(InboxItemType.WAIT, f"{format_task_key(row.ref)}/{wait_type}", dump_json(fields))


def check_awaits(tick: Tick, row: TaskRow, unresolved_spec: dict[str, Any], results: TaskResults) -> bool:
    """Tell whether the conditions of a task are met; if not, let it wait. Raises TaskFailed(TEMPLATE)."""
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
    if row.parent is not None:  # it takes no place, and the conditions of later items may be met
        tick.state.maps.mark_pending(TaskRef(row.run, row.parent))
        tick.state.schedule_poll(tick.now)
    return False


def _get_run_zone(tick: Tick, run: RunRow) -> Json:
    text = tick.runs.get_definition(run.digest) or "{}"
    tick.evaluation_cost += len(text)
    schedule = json.loads(text).get("schedule")
    return (isinstance(schedule, dict) and schedule.get("zone")) or "UTC"


def assign_defer_token(tick: Tick, row: TaskRow) -> None:
    """Give each try of a task with `defer` a token. An attempt that follows a lost one has the same."""
    unresolved_spec = parse_unresolved_spec(row) if '"defer"' in row.section else None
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
    """Tell whether a task gets an attempt; if not, it asks the cache, or has failed by its key."""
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
    """Return a digest of what can block a ready task. Of two tasks with the same digest, both can start or neither."""
    if any(use.keep != KEEP_FOR_ATTEMPT for use in parse_limit_uses(row.limits)):
        return format_task_key(row.ref)  # it may already hold the limit that others wait for
    run, policy = list_run_ancestry(tick, row.run)[0], parse_policy(row.policy)
    placement = policy.model_dump_json(include={"task_class", "requires", "spread", "together"})
    constraints = [row.lane, row.limits, row.site, row.weight, body.get("resources"), body.get("options"), placement]
    return compute_short_digest(dump_json([*constraints, row.workflow, run.owner, run.site]))


def _compute_cache_key(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any]) -> tuple[dict[str, Json], str]:
    """Return the body of a cached task, and its key. Raises TaskFailed(TEMPLATE)."""
    results, root = tick.get_upstream_results(row.run, unresolved_spec), list_run_ancestry(tick, row.run)[-1]
    body = resolve_spec(
        {**unresolved_spec, "passed": {"tokens": [""]}}, results, eval_budget=tick.new_evaluation_budget()
    )  # a token is no part of the work
    callers = _list_callers(tick, row.run) if unresolved_spec["data"]["cache"]["scope"] == "task" else []
    budget = RenderBudget(eval_budget=tick.new_evaluation_budget())
    return body, compute_cache_key(
        unresolved_spec, body, build_context(unresolved_spec, results), root, callers=callers, budget=budget
    )


def _list_callers(tick: Tick, run: RunId) -> list[Json]:
    """Identify the workflow tasks that a run works for, by values that are the same in every outer run."""
    found: list[Json] = []
    for inner in list_run_ancestry(tick, run):
        if (ref := inner.parent_task) is not None:
            caller = tick.get_changed(ref) or tick.tx.tasks.load([ref])[ref]
            found.append([caller.name.partition("[")[0], inner.workflow, _get_item_value(tick, caller)])
    return found


def _get_item_value(tick: Tick, row: TaskRow) -> Json:
    """Return the value of a map item, or the iteration of a repeated task; None for any other task.

    The position of an item would not do, because the next run may have another list.
    """
    unresolved_spec = json.loads(row.section) if row.templated else {}
    if "repeat" in unresolved_spec:
        return unresolved_spec["item"]["iteration"]
    if "item" in unresolved_spec:
        return next(iter(unresolved_spec["item"].values()))
    if row.parent is None:
        return None
    ref = TaskRef(row.run, row.parent)
    position = row.n - (tick.get_changed_map(ref) or tick.tx.maps.load([ref])[ref]).first
    if position < 0:
        return format_task_key(row.ref)  # its list was replaced, so it shares with nothing
    first, values = tick.get_item_chunk(ref, position)
    return values[position - first]


def is_cache_key_unchanged(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any]) -> bool:
    """Tell whether a leader has done the work of its key: with `join: any`, a need may have ended since it asked."""
    try:
        return not unresolved_spec["ends"] or _compute_cache_key(tick, row, unresolved_spec)[1] == unresolved_spec[
            "passed"
        ].get("key")
    except TaskFailedError:
        return False


def get_approval_cause(row: TaskRow) -> str | None:
    """Return the cause of a task that goes back to its line, and must not ask a person again."""
    return None if parse_policy(row.policy).approve is None else APPROVED_CAUSE


def repeat_attempt(
    tick: Tick, row: TaskRow, cause: FailureCause | None, message: str, delay: timedelta = timedelta()
) -> None:
    """End an attempt that was no try, and let another follow."""
    tick.record_attempt(row, Transition.REPEAT, cause, message)
    tick.transition(
        row, Transition.REPEAT, due_at=tick.now + delay, worker=None, boot=None, ordered_at=None, started_at=None,
        cause=get_approval_cause(row), message=None, exit_code=None,
    )  # fmt: skip
