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

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import RunId, TaskRef, new_token
from warrener.core.json_utils import Json, compact
from warrener.core.task_states import Move, State
from warrener.db.rows.events import About
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.rendering import cache_key, conditions_of, waits_for
from warrener.events.topics import AWAITS, CACHE, short_digest, task_name
from warrener.scheduling.limits import ATTEMPT, uses_of
from warrener.workflow.planning.unresolved_spec import Ends, context_of, rendered
from warrener.workflow.spec.policy import APPROVED, is_said, policy_of
from warrener.workflow.templates.filters import Budget
from warrener_services.scheduler.tick.tick import Tick

_TOKENS = 20


def is_blocked(row: TaskRow) -> bool:
    """Tell whether a task waits for its conditions or for the cache; it has not begun."""
    return row.state is State.DEFERRED and row.cause in (AWAITS, CACHE)


def is_unbegun(row: TaskRow) -> bool:
    """Tell whether a task waits, with conditions or a key that would be stale if one of its needs ran again."""
    is_in_line = row.state is State.READY and is_said(row.policy, "dispatched")
    return row.state is State.WAITING or is_blocked(row) or is_in_line


def packed_of(row: TaskRow) -> dict[str, Any]:
    """Return the packed section of a task with data; for any other one without."""
    packed = json.loads(row.section) if row.templated and is_said(row.policy, "dispatched") else {}
    return {"data": {}, "passed": {}, **packed}


def note_passed(tick: Tick, row: TaskRow, packed: dict[str, Any], **fields: Json) -> None:
    """Note how far a task has come; None takes a field away."""
    packed["passed"] = {
        name: value for name, value in {**packed.get("passed", {}), **fields}.items() if value is not None
    }
    tick.rewrite(row, compact(packed), templated=True)


def forget_passed(tick: Tick, row: TaskRow) -> None:
    """Let a task begin anew: it leaves its waits, and gives up its lead."""
    if (packed := packed_of(row))["passed"]:
        note_passed(tick, row, packed, **dict.fromkeys(packed["passed"]))
        tick.memo(About.LEFT, task_name(row.ref))


def forget_wait(tick: Tick, row: TaskRow) -> None:
    """Let the next wait of a task have a clock and events of its own."""
    if (packed := packed_of(row)).pop("waited", None):
        note_passed(tick, row, packed)


def with_wait_of(row: TaskRow, section: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return the new section of a task with its wait so far; the items of a map may go on with the awaited values."""
    old = packed_of(row) if "awaits" in section.get("data", ()) else {}
    return {**section, **{name: old[name] for name in ("waited", "awaited") if name in old}}


def runs_around(tick: Tick, run: RunId) -> list[RunRow]:
    """Return a run, and those that it works for; the outermost is last."""
    found = [tick.runs.named({run})[run]]
    while (parent := found[-1].parent) is not None and (row := tick.runs.named({parent}).get(parent)) is not None:
        found.append(row)
    return found


def begin_wait(
    tick: Tick,
    row: TaskRow,
    packed: dict[str, Any],
    sort: str,
    conditions: Sequence[Json],
    *,
    ticket: str | None = None,
) -> None:
    """Defer a task, and have the dispatcher look at its conditions. A `ticket` resumes an earlier wait."""
    ticket, own = ticket or new_token(tick.terms.rng), policy_of(row.policy).own
    priority, deadline_at, path_s = own or (row.priority, row.deadline_at, -row.minus_path_s)
    fields = {
        "run": row.run, "n": row.n, "root": runs_around(tick, row.run)[-1].id, "project": row.project, "ticket": ticket,
        "conditions": conditions, "priority": priority, "deadline_at": deadline_at.isoformat(), "path_s": path_s,
        "owner": row.owner,
    }  # fmt: skip
    if sort == AWAITS:
        fields["at"] = packed["waited"]["since"]
    note_passed(tick, row, packed, ticket=ticket)
    tick.move(row, Move.DEFER, cause=sort, message=waits_for(conditions), due_at=None, boot=None)
    tick.memo(About.WAIT, f"{task_name(row.ref)}/{sort}", compact(fields))


def has_awaited(tick: Tick, row: TaskRow, packed: dict[str, Any], ends: Ends) -> bool:
    """Tell whether the conditions of a task are met; if not, let it wait. Raises TaskFailed(TEMPLATE)."""
    if "awaits" not in packed.get("data", ()) or "met" in packed.get("passed", ()):
        return True
    root, awaits = runs_around(tick, row.run)[-1], packed["data"]["awaits"]
    if root.id != row.run and any(one.keys() & {"runs", "days", "times"} for one in awaits):
        zone = _zone_of(tick, root)
        awaits = [{"zone": zone, **one} for one in awaits]
    conditions = conditions_of(awaits, context_of(packed, ends), root, tick.effort())
    if packed.get("waited", {}).get("asked") != (asked := short_digest(compact(conditions))):
        packed["waited"] = {"asked": asked, "since": tick.now.isoformat()}
    if "met" in packed["waited"]:
        note_passed(tick, row, packed, met=True)
        return True
    begin_wait(tick, row, packed, AWAITS, conditions)
    if row.parent is not None:  # it takes no place, and the conditions of later items may be met
        tick.book.maps.look_at(TaskRef(row.run, row.parent))
        tick.book.look_by(tick.now)
    return False


def _zone_of(tick: Tick, run: RunRow) -> Json:
    text = tick.runs.definition(run.digest) or "{}"
    tick.deciding += len(text)
    schedule = json.loads(text).get("schedule")
    return (isinstance(schedule, dict) and schedule.get("zone")) or "UTC"


def give_token(tick: Tick, row: TaskRow) -> None:
    """Give each try of a task with `defer` a token. An attempt that follows a lost one has the same."""
    packed = packed_of(row) if '"defer"' in row.section else None
    if packed is not None and "defer" in packed["data"] and packed["passed"].get("tries") != row.tries:
        token = f"{row.run}.{row.n}.{tick.terms.rng.getrandbits(128):032x}"
        note_passed(tick, row, packed, tries=row.tries, tokens=[*packed["passed"].get("tokens", ()), token][-_TOKENS:])


def may_work(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a task gets an attempt; if not, it asks the cache, or has failed by its key."""
    packed = packed_of(row)
    cache, passed = packed["data"].get("cache"), packed["passed"]
    if cache is None or "leads" in passed or "errand" in passed:
        return True
    try:
        body, key = _work_of(tick, row, packed)
        if body.get("inputs") and cache["key"] == "auto" and "inputs" not in passed:
            note_passed(tick, row, packed, errand={"digest": body["inputs"], "fast": cache["inputs"] == "fast"})
            return True
    except TaskFailed as error:
        tick.move(row, Move.FAIL, cause=Cause.TEMPLATE, message=str(error))
        return False
    gone = {"gone": passed["hit"]["ticket"], "counted": passed["hit"]["counted"]} if "hit" in passed else {}
    asked_at = passed.get("asked_at", tick.now.isoformat())
    note_passed(tick, row, packed, hit=None, released=None, key=key, outputs=body.get("outputs"), asked_at=asked_at)
    asked = {"sort": CACHE, "key": key, "ttl": cache["ttl"], "workflow": row.workflow, "task": row.name, **gone}
    asked["queue"] = _queue_of(tick, row, body)
    if "released" in passed:
        asked |= {"counted": "waited", "handovers": passed["handovers"]}
    begin_wait(tick, row, packed, CACHE, [asked], ticket=passed.get("released"))
    return False


def _queue_of(tick: Tick, row: TaskRow, body: Mapping[str, Json]) -> str:
    """Return a digest of what can block a ready task. Of two tasks with the same digest, both can start or neither."""
    if any(use.keep != ATTEMPT for use in uses_of(row.limits)):
        return task_name(row.ref)  # it may already hold the limit that others wait for
    run, policy = runs_around(tick, row.run)[0], policy_of(row.policy)
    placement = policy.model_dump_json(include={"task_class", "requires", "spread", "together"})
    wanted = [row.lane, row.limits, row.site, row.weight, body.get("resources"), body.get("options"), placement]
    return short_digest(compact([*wanted, row.workflow, run.owner, run.site]))


def _work_of(tick: Tick, row: TaskRow, packed: Mapping[str, Any]) -> tuple[dict[str, Json], str]:
    """Return the body of a cached task, and its key. Raises TaskFailed(TEMPLATE)."""
    ends, root = tick.ends_of(row.run, packed), runs_around(tick, row.run)[-1]
    body = rendered({**packed, "passed": {"tokens": [""]}}, ends, work=tick.effort())  # a token is no part of the work
    callers = _callers(tick, row.run) if packed["data"]["cache"]["scope"] == "task" else []
    budget = Budget(work=tick.effort())
    return body, cache_key(packed, body, context_of(packed, ends), root, callers=callers, budget=budget)


def _callers(tick: Tick, run: RunId) -> list[Json]:
    """Identify the workflow tasks that a run works for, by values that are the same in every outer run."""
    found: list[Json] = []
    for inner in runs_around(tick, run):
        if (ref := inner.works_for) is not None:
            caller = tick.recent(ref) or tick.tx.tasks.load([ref])[ref]
            found.append([caller.name.partition("[")[0], inner.workflow, _item_of(tick, caller)])
    return found


def _item_of(tick: Tick, row: TaskRow) -> Json:
    """Return the value of a map item, or the iteration of a repeated task; None for any other task.

    The position of an item would not do, because the next run may have another list.
    """
    packed = json.loads(row.section) if row.templated else {}
    if "repeat" in packed:
        return packed["item"]["iteration"]
    if "item" in packed:
        return next(iter(packed["item"].values()))
    if row.parent is None:
        return None
    ref = TaskRef(row.run, row.parent)
    position = row.n - (tick.recent_map(ref) or tick.tx.maps.load([ref])[ref]).first
    if position < 0:
        return task_name(row.ref)  # its list was replaced, so it shares with nothing
    first, values = tick.items_around(ref, position)
    return values[position - first]


def has_kept_key(tick: Tick, row: TaskRow, packed: Mapping[str, Any]) -> bool:
    """Tell whether a leader has done the work of its key: with `join: any`, a need may have ended since it asked."""
    try:
        return not packed["ends"] or _work_of(tick, row, packed)[1] == packed["passed"].get("key")
    except TaskFailed:
        return False


def as_approved(row: TaskRow) -> str | None:
    """Return the cause of a task that goes back to its line, and must not ask a person again."""
    return None if policy_of(row.policy).approve is None else APPROVED


def attempt_again(tick: Tick, row: TaskRow, cause: Cause | None, says: str, after: timedelta = timedelta()) -> None:
    """End an attempt that was no try, and let another follow."""
    tick.end_attempt(row, Move.REPEAT, cause, says)
    tick.move(
        row, Move.REPEAT, due_at=tick.now + after, worker=None, boot=None, ordered_at=None, started_at=None,
        cause=as_approved(row), message=None, exit_code=None,
    )  # fmt: skip
