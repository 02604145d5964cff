"""Explanations for tasks that the course of their run holds up: needs, bounds, times, people, items.

`around_of` reads the rows; the sentences are pure.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.errors import Cause
from warrener.core.ids import TaskRef
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.task_states import FINAL, Move, State
from warrener.db.base import Transaction
from warrener.db.rows.events import WaitRow
from warrener.db.rows.maps import MapRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import AttemptRow, TaskRow
from warrener.events.topics import ANSWER, AWAITS, CACHE, WAIT_SORTS, task_name
from warrener.scheduling.circuits import Circuit, circuit_of
from warrener.scheduling.joins import Join
from warrener.workflow.planning.unresolved_spec import asked_of
from warrener.workflow.run_throttle import Throttle, is_going
from warrener.workflow.spec.policy import MAP_GROUP_SUFFIX, is_said, policy_of
from warrener_services.gateway.explain.formatting import clock, listed, short, since, span

_MOST_BEGUN = 10_000
"""How many tasks are read to tell which group is full."""


@dataclass(frozen=True, slots=True)
class Around:
    """The state of a run around some of its tasks: its full groups, each with the tasks that fill it, and maps."""

    full: Mapping[str, Sequence[TaskRow]] = field(default_factory=dict)
    maps: Mapping[TaskRef, MapRow] = field(default_factory=dict)
    waits: Mapping[str, WaitRow] = field(default_factory=dict)
    circuits: Mapping[str | None, Circuit] = field(default_factory=dict)

    def blockage(self, task: TaskRow) -> str | None:
        """Say that the circuit of a task is open."""
        circuit = self.circuits.get(circuit_of(task.lane))
        return circuit.blockage() if circuit is not None and circuit.opened_at else None

    def wait_of(self, task: TaskRow, sort: str | None) -> WaitRow | None:
        return self.waits.get(f"{task_name(task.ref)}/{sort}")

    def waited(self, task: TaskRow) -> str:
        """Say how the waits of a task have ended, if it has gone on."""
        met, asked = (self.wait_of(task, sort) for sort in (AWAITS, CACHE))
        if not task.attempt or (task.state is State.DEFERRED and task.cause != ANSWER):
            return ""
        return (f" It has awaited {met.says}." if met else "") + (
            f" It is {asked.says}." if asked and asked.says != task.message else ""
        )


def around_of(tx: Transaction, run: RunRow, tasks: Sequence[TaskRow]) -> Around:
    """Read the rows that explain these tasks. Groups are counted by the scheduler's own throttle."""
    going = [*filter(is_going, tx.tasks.begun_of_run(run.id, _MOST_BEGUN))] if run.groups else []
    full: dict[str, list[TaskRow]] = {group: [] for group in Throttle.of(_bounds(run), going).full}
    for row in going:
        for group in full.keys() & policy_of(row.policy).groups:
            full[group].append(row)
    maps = tx.maps.load([task.ref for task in tasks if task.state is State.DEFERRED])
    waits = tx.dispatch.waits.get(
        f"{task_name(one.ref)}/{sort}" for one in tasks if is_said(one.policy, "dispatched") for sort in WAIT_SORTS
    )
    circuits = tx.dispatch.circuits.get(
        filter(None, (circuit_of(one.lane) for one in tasks if one.state is State.READY))
    )
    return Around(full, maps, waits, circuits)


def map_before(tx: Transaction, run: RunRow, name: str) -> str | None:
    """Return the name of the map that may yet make an item of this name; None if there is no such map."""
    of, bracket, _ = name.partition("[")
    numbers = tx.tasks.numbers_by_name(run.id, [name, of]) if bracket and name.endswith("]") else {}
    if name in numbers or of not in numbers:
        return None
    ref = TaskRef(run.id, numbers[of])
    task, items = tx.tasks.load([ref]).get(ref), tx.maps.load([ref]).get(ref)
    if task is None or task.state in FINAL or not _for_each(task):
        return None
    return None if items is not None and items.is_open and items.made >= items.size > 0 else of


# ── waiting ─────────────────────────────────────────────────────────────────────────────────────────────────────


def why_waiting(  # noqa: PLR0917 - those of `why`
    task: TaskRow, run: RunRow, upstream: Sequence[TaskRow], attempts: Sequence[AttemptRow], around: Around,
    now: datetime,
) -> str:  # fmt: skip
    """Explain a waiting task by the first check that stops it."""
    if run.reopens:
        return f"Its run is about to go on; see `warrener why {run.id}`."
    if task.unmet:
        says = _closing(task, run) or _needing(task, upstream)
    else:
        says = _paused(run, now) or _timed(task, attempts, now) or _held(task, run, around)
    return says or "Everything that it needs has ended; its scheduler makes it ready as soon as it looks."


def _closing(task: TaskRow, run: RunRow) -> str:
    if run.closing is None or not is_said(task.policy, "closes"):
        return ""
    left = run.unfinished - run.closing
    others = f"waits for the end of the run's work: {left:,} {'task is' if left == 1 else 'tasks are'} not finished"
    return f"It belongs to `finally`, and {others}."


def _needing(task: TaskRow, upstream: Sequence[TaskRow]) -> str:
    followed = _for_each(task).get("of")
    unfinished = [row for row in upstream if row.state not in FINAL]
    missing = [row for row in unfinished if row.n != followed]
    if not missing:
        return f"It follows {_standing(unfinished)} item by item, and waits for the first item." if unfinished else ""
    policy = policy_of(task.policy)
    if policy.cleans:
        return f"It cleans up after another task, and waits for {_standing(missing)} to end."
    if policy.join is Join.ANY and len(missing) > 1:
        return f"It waits for one of {_standing(missing)} to end as it needs (`join: any`)."
    return f"It waits for {_standing(missing)} to end."


def _paused(run: RunRow, now: datetime) -> str:
    if run.paused_at is None:
        return ""
    return f"Its run is paused since {since(run.paused_at, now)}; `warrener resume {run.id}` lets it go on."


def _timed(task: TaskRow, attempts: Sequence[AttemptRow], now: datetime) -> str:
    if task.due_at is None:
        return ""
    policy, until = policy_of(task.policy), f"It waits until {clock(task.due_at, now)}"
    if attempts and attempts[-1].ended in (Move.REPEAT, Move.PLACE_ANEW):
        return f"{until} {_again(task, attempts[-1])}."
    if task.tries:
        return f"{until} for try {task.tries + 1} of {policy.retry.count + 1}{_because(task, attempts)}."
    if policy.delay_s and task.ready_at is not None and not task.attempt:
        return f"{until}, the end of its delay of {span(timedelta(seconds=policy.delay_s))}."
    return f"{until}." if task.due_at > now else ""


def _again(task: TaskRow, last: AttemptRow) -> str:
    policy = policy_of(task.policy)
    if policy.continue_exit and last.exit_code == policy.continue_exit:
        return "to go on from the state that it has saved"
    if not policy.repeats or last.cause is not None:
        return f"for another attempt, which costs no retry: {short(last.message or '')}"
    packed = json.loads(task.section)
    return f"for iteration {packed['item']['iteration']:,} of at most {packed['repeat']['max']:,}"


def _because(task: TaskRow, attempts: Sequence[AttemptRow]) -> str:
    failed = next((one for one in reversed(attempts) if one.cause is not None), None)
    cause = failed.cause if failed else task.cause
    code = failed.exit_code if failed else task.exit_code
    message = (failed.message if failed else task.message) or ""
    if code is not None and code != 0:
        return f", because the last one ended with exit code {code}"
    if message:
        return f", because the last one failed: {short(message)}"
    return f", because the last one failed ({cause})" if cause else ""


def _held(task: TaskRow, run: RunRow, around: Around) -> str:
    if task.due_at is not None or not is_said(task.policy, "groups"):
        return ""
    full = _full(task, run, around) or "its run or its group bounds how many tasks go on at once"
    return f"It waits for room: {full}."


def _full(task: TaskRow, run: RunRow, around: Around) -> str:
    """Name a bound of a task that is reached, that of its group first, with the tasks that have to make room."""
    group = max((one for one in policy_of(task.policy).groups if around.full.get(one)), default=None)
    if group is None:
        return ""
    most = _bounds(run)[group]
    bound = f"its group {short(group)} has `max: {most}`" if group else f"its run has `max_parallel: {most}`"
    if group.endswith(MAP_GROUP_SUFFIX):
        bound = f"its `for_each` has `max_parallel: {most}`"
    return f"{bound}, taken by {_standing(around.full[group])}"


# ── deferred ────────────────────────────────────────────────────────────────────────────────────────────────────


def why_blocked(task: TaskRow, around: Around, now: datetime) -> str | None:
    """Explain a deferred task that waits for the dispatcher; None for any other."""
    wait = around.wait_of(task, ANSWER if task.cause == Cause.CANCELLED else task.cause)
    if wait is None or not wait.is_open or not wait.says:
        return (
            "The dispatcher is about to look at its wait; if that lasts, see `warrener doctor`."
            if task.cause in WAIT_SORTS
            else None
        )
    pairs = zip(json.loads(wait.conditions), json.loads(wait.progress), strict=False)
    timeout_s = min((asked["timeout"] for asked, its in pairs if "timeout" in asked and "met" not in its), default=None)
    until = "" if timeout_s is None else f"; it times out at {clock(wait.at + timedelta(seconds=timeout_s), now)}"
    return f"It waits since {since(wait.at, now)}, without a slot, for {wait.says}{until}."


def why_deferred(task: TaskRow, run: RunRow, around: Around, now: datetime) -> str:
    """Explain a task that waits for its items, for a run of its own, or for a person."""
    policy, message = policy_of(task.policy), task.message or ""
    if task.cause == Cause.CANCELLED and _for_each(task):
        return "It is wanted gone and waits for its items to stop."
    if task.kind == Kind.WORKFLOW and message.startswith("run "):
        child = message.removeprefix("run ")
        return f"Run {child} works for it; see `warrener why {child}`."
    command = f"warrener approve {task.run}/{task.name}"
    if task.kind == Kind.APPROVE:
        asked = "".join(f" -a {name}=…" for name in asked_of(task.section))
        return f"It waits until a person answers it: `{command}{asked}`{_unanswered(task, now)}."
    if policy.approve is not None and message:
        return f"It waits until a person approves it: `{command}`{_unanswered(task, now)}."
    return _of_map(task, run, around, now)


def _of_map(task: TaskRow, run: RunRow, around: Around, now: datetime) -> str:
    items = around.maps.get(task.ref)
    if items is None:
        return "Its items work for it; it ends with the last of them."
    if not items.size:
        reader = f"See `warrener why '{task.run}/{task.name}[]'`."
        return f"It waits until a worker of staging has read the file of its items. {_paused(run, now) or reader}"
    counts = f"Its items work for it: {items.made:,} of {items.size:,} are made, and {items.ended:,} ended."
    return f"{counts} {_paused(run, now) or _next_item(task, run, items, around)}"


def _unanswered(task: TaskRow, now: datetime) -> str:
    approve = policy_of(task.policy).approve
    if approve is None or task.due_at is None:
        return ""
    then = "counts as approved" if approve.default == "approve" else "fails"
    return f"; without an answer it {then} at {clock(task.due_at, now)}"


def _next_item(task: TaskRow, run: RunRow, items: MapRow, around: Around) -> str:
    fields = _for_each(task)
    if items.made >= items.size:
        return "It ends with the last of them."
    if "of" in fields:
        return f"The next one is made with the next item of {fields['task']}."
    if (most := fields.get("max_parallel")) and items.made - items.ended >= most:
        return f"The next one waits for room: its `for_each` has `max_parallel: {most}`."
    if full := _full(task, run, around):
        return f"The next one waits for room: {full}."
    return "The next ones are made as workers take the earlier ones."


def _for_each(task: TaskRow) -> Mapping[str, Json]:
    """Return the `for_each` of a map; nothing for other tasks, and for a damaged section."""
    fields: Mapping[str, Json] = {}
    if task.templated and '"for_each"' in task.section:
        with suppress(ValueError):
            fields = json.loads(task.section).get("for_each", {})
    return fields


def _bounds(run: RunRow) -> Mapping[str, int]:
    bounds: Mapping[str, int] = json.loads(run.groups or "{}")
    return bounds


def _standing(rows: Sequence[TaskRow]) -> str:
    return listed([f"{row.name} ({row.state})" for row in rows])
