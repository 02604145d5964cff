"""Loans: the tasks of a run that others wait for are as urgent as these, until they go."""

from __future__ import annotations

import json
from collections.abc import Iterable

from warrener.core.ids import TaskRef
from warrener.core.json_utils import compact
from warrener.core.task_states import FINAL, State
from warrener.db.rows.commands import Intent, Wish
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import task_name
from warrener.scheduling.ordering import Urgency, aged_level, greatest, with_loan
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.lifecycle.waits import runs_around
from warrener_services.scheduler.state.validation import sound
from warrener_services.scheduler.tick.scheduling_keys import first_profile
from warrener_services.scheduler.tick.tick import Tick

_AT_ONCE = 1_000


def lend(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Give some tasks of a run the urgency that the store has for them, and leave the others to a further intent."""
    detail = json.loads(intent.detail or "{}")
    first = detail.get("first", 0)
    numbers = [detail["only"]] if "only" in detail else range(first, first + min(_AT_ONCE, max(run.tasks, 50)))
    stored = [
        row
        for row in tick.tx.tasks.load([TaskRef(run.id, n) for n in numbers]).values()
        if row.state is not State.SUCCEEDED
    ]
    around = [one.id for one in runs_around(tick, run.id)]
    loans = tick.tx.dispatch.loans.get([*around, *(task_name(row.ref) for row in stored)])
    for row in map(tick.row, sound(tick.book, stored, tick.now)):
        its = [Urgency(*loans[name][1:]) for name in (*around, task_name(row.ref)) if name in loans]
        borrow(tick, row, greatest(its) if its and row.state not in FINAL else None)
    tick.book.maps.read_anew(run.id)
    if not detail:
        tick.changes.wanted += [Wish(child, "lend", tick.now) for child in tick.tx.runs.children_of(run.id)]
    if "only" not in detail and numbers[-1] < tick.tx.maps.last_number(run.id):
        tick.changes.wanted.append(Wish(run.id, "lend", tick.now, detail=compact({"first": numbers[-1] + 1})))
    return True


def lend_again(tick: Tick, run: RunRow, rows: Iterable[TaskRow]) -> None:
    """Have the loans of a run brought up to date, if it has or had any: its tasks begin anew, or have changed."""
    names = [one.id for one in runs_around(tick, run.id)]
    if any(
        is_said(row.policy, "own") or is_said(row.policy, "dispatched") for row in rows
    ) or tick.tx.dispatch.loans.get(names):
        tick.changes.wanted.append(Wish(run.id, "lend", tick.now))
        tick.book.look_by(tick.now)


def borrow(tick: Tick, row: TaskRow, loan: Urgency | None) -> None:
    """Give a task its own urgency, or that of a loan where this is greater."""
    policy, now = policy_of(row.policy), Urgency(row.priority, row.deadline_at, -row.minus_path_s)
    own = policy.own or now
    wanted = own if loan is None else with_loan(own, loan)
    if wanted == now:
        return
    tick.amend(
        row, priority=wanted.priority, deadline_at=wanted.deadline_at, minus_path_s=-wanted.path_s,
        level=aged_level(wanted.priority, tick.now - (row.ready_at or tick.now)),
        policy=policy.model_copy(update={"own": None if wanted == own else own}).model_dump_json(exclude_defaults=True),
    )  # fmt: skip
    if row.state is State.READY:
        tick.amend(row, profile=first_profile(tick.book, row))
    tick.rewrite(row, row.section, templated=row.templated)
