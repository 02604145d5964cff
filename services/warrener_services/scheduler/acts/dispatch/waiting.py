"""Tasks that are deferred until the dispatcher wakes them. Their cause is the sort of their wait.

The packed section of such a task keeps in `passed` how far it has come: the `ticket` of its wait, whether its
conditions were `met`, the digest of its `inputs`, whether it `leads`, the `errand` of its next attempt, and the
`tokens` of its tries.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from warrener.dispatch.topics import AWAITS, CACHE, task_name
from warrener.errors import Cause, TaskFailed
from warrener.ids import RunId, new_token
from warrener.states import Move, State
from warrener.store.dispatch import About
from warrener.store.runs import RunRow
from warrener.store.tasks import TaskRow
from warrener.values.json_text import Json, compact
from warrener.workflows.data.filling import cache_key, conditions_of, waits_for
from warrener.workflows.fields.policy import APPROVED, is_said, policy_of
from warrener.workflows.packed import Ends, context_of, rendered
from warrener_services.scheduler.tick.tick import Tick

_TOKENS = 20


def is_blocked(row: TaskRow) -> bool:
    """Tell whether a task waits for its conditions or for the cache; it has not begun."""
    return row.state is State.DEFERRED and row.cause in (AWAITS, CACHE)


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


def runs_around(tick: Tick, run: RunId) -> list[RunRow]:
    """Return a run, and those that it works for; the outermost is last."""
    found = [tick.runs.named({run})[run]]
    while (parent := found[-1].parent) is not None and (row := tick.runs.named({parent}).get(parent)) is not None:
        found.append(row)
    return found


def begin_wait(tick: Tick, row: TaskRow, packed: dict[str, Any], sort: str, conditions: Sequence[Json]) -> None:
    """Defer a task, and have the dispatcher look at its conditions."""
    ticket, own = new_token(tick.terms.rng), policy_of(row.policy).own
    priority, deadline_at, path_s = own or (row.priority, row.deadline_at, -row.minus_path_s)
    fields = {
        "run": row.run, "n": row.n, "root": runs_around(tick, row.run)[-1].id, "project": row.project, "ticket": ticket,
        "conditions": conditions, "priority": priority, "deadline_at": deadline_at.isoformat(), "path_s": path_s,
    }  # fmt: skip
    note_passed(tick, row, packed, ticket=ticket)
    tick.move(row, Move.DEFER, cause=sort, message=waits_for(conditions), due_at=None, boot=None)
    tick.memo(About.WAIT, f"{task_name(row.ref)}/{sort}", compact(fields))


def has_awaited(tick: Tick, row: TaskRow, packed: dict[str, Any], ends: Ends) -> bool:
    """Tell whether the conditions of a task are met; if not, let it wait. Raises TaskFailed(TEMPLATE)."""
    if "awaits" not in packed.get("data", ()) or "met" in packed.get("passed", ()):
        return True
    run = runs_around(tick, row.run)[0]
    begin_wait(
        tick, row, packed, AWAITS, conditions_of(packed["data"]["awaits"], context_of(packed, ends), run, tick.effort())
    )
    return False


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
        ends = tick.ends_of(row.run, packed)
        plain = {**packed, "passed": {"tokens": [""]}}  # a token is no part of the work
        body = rendered(plain, ends, work=tick.effort())
        if body.get("inputs") and cache["key"] == "auto" and "inputs" not in passed:
            note_passed(tick, row, packed, errand={"digest": body["inputs"], "fast": cache["inputs"] == "fast"})
            return True
        key = cache_key(cache, body, context_of(packed, ends), runs_around(tick, row.run)[0], passed.get("inputs"))
    except TaskFailed as error:
        tick.move(row, Move.FAIL, cause=Cause.TEMPLATE, message=str(error))
        return False
    gone = {"gone": passed["hit"]["ticket"], "counted": passed["hit"]["counted"]} if "hit" in passed else {}
    note_passed(tick, row, packed, hit=None, outputs=body.get("outputs"))
    asked = {"sort": CACHE, "key": key, "ttl": cache["ttl"], "workflow": row.workflow, "task": row.name, **gone}
    begin_wait(tick, row, packed, CACHE, [asked])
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
