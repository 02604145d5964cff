"""Wakeups: the dispatcher has ended the wait of a task. One with an old ticket has no effect.

The beginning and the end of a tick: it reads the dispatcher's circuits and subscriptions, and tells it the news.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from warrener.core.errors import Cause
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, compact, in_letters
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.core.task_states import IN_FLIGHT, Move, State
from warrener.core.timezones import SECOND
from warrener.db.rows.events import ANY, DISPATCH_SHARD, About, WakeReason, Wakeup
from warrener.db.rows.tasks import TaskRow
from warrener.events.conditions.run_windows import time_key
from warrener.events.journal import MOST_SUBSCRIPTIONS, filter_of
from warrener.events.topics import ANSWER, AWAITS, CACHE, task_name, topic
from warrener.messages.control import Wake
from warrener_services.scheduler.handlers.reports import fail
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_damaged
from warrener_services.scheduler.lifecycle.datasets import promise, succeed
from warrener_services.scheduler.lifecycle.successors import stand_in_line
from warrener_services.scheduler.lifecycle.task_updates import keep_ages
from warrener_services.scheduler.lifecycle.waits import as_approved, note_passed, packed_of
from warrener_services.scheduler.state.ready_queues import ROOM, blocked_on
from warrener_services.scheduler.tick.outbox import whose
from warrener_services.scheduler.tick.tick import Tick

_AT_ONCE = 200


def heed_wakeups(tick: Tick) -> None:
    """Let the tasks go on whose waits are over, if there may be any."""
    book = tick.book
    if not book.dispatch.is_woken or not book.epochs:
        return
    limit = _AT_ONCE + len(book.aside)
    page = tick.tx.dispatch.wakeups_of(book.epochs, limit)
    found = {one.id: one for one in page}
    for exclusion in tick.cpu.exclusions("wakeups") if len(page) == limit else ():
        found |= {one.id: one for one in tick.tx.dispatch.wakeups_of(book.epochs, limit, exclusion)}
    wakeups = [found[key] for key in sorted(found)]
    rows = tick.tx.tasks.load([TaskRef(one.run, one.n) for one in wakeups])
    is_postponed = False
    tick.cpu.next_phase()
    for one in wakeups:
        tick.doing = ref = TaskRef(one.run, one.n)
        if book.is_aside(ref, tick.now) or ref in tick.tx.tasks.unreadable or not tick.owns(one.shard):
            continue
        row = tick.row(rows[ref]) if ref in rows else None
        if row is not None and not tick.cpu.allows(row):
            is_postponed = True
            continue
        tick.changes.woken.append(one.id)
        if row is not None and one.reason == WakeReason.HAND_OVER:
            with tick.cpu.step(row):
                _hand_over(tick, row, one.ticket)
        elif row is not None and row.state is State.DEFERRED and not fail_damaged(tick, row):
            with tick.cpu.step(row):
                _wake(tick, row, one)
    tick.doing = None
    book.dispatch.is_woken = is_postponed or len(page) == limit
    if book.dispatch.is_woken and not is_postponed:
        book.look_by(tick.now)


def _wake(tick: Tick, row: TaskRow, wakeup: Wakeup) -> None:
    packed, reason, value = packed_of(row), WakeReason(wakeup.reason), json.loads(wakeup.value)
    if packed["passed"].get("ticket") != wakeup.ticket:
        return
    if row.cause in (ANSWER, Cause.CANCELLED):
        _answer(tick, row, wakeup)
    elif reason is WakeReason.HIT and not packed["passed"].get("outputs"):
        succeed(tick, row, Move.DECIDE, output=value[0]["output"], cause=None, message=wakeup.says)
    elif reason is WakeReason.HIT:
        errand = {"fetch": packed["passed"]["outputs"], **value[0]["made_by"]}
        _go_on(tick, row, packed, errand=errand, hit={**value[0], "says": wakeup.says})
    elif reason is WakeReason.LEAD:
        _go_on(tick, row, packed, leads=wakeup.ticket)
        if value[0]["has_followed"]:  # otherwise each handover would send the work to the end of the queue
            asked_at = datetime.fromisoformat(packed["passed"]["asked_at"])
            keep_ages(tick, [(row, asked_at, asked_at)])
    elif reason is WakeReason.MET:
        waited = {**packed.get("waited", {}), "met": True}
        _go_on(tick, row, {**packed, "awaited": value, "waited": waited}, met=True)
    elif reason is WakeReason.UPSTREAM_FAILED:
        tick.move(row, Move.UNDEFER)
        tick.move(row, Move.UPSTREAM_FAIL, cause=AWAITS, message=wakeup.says)
    else:
        tick.move(row, Move.FAIL, cause=Cause(reason), message=wakeup.says)


def _go_on(tick: Tick, row: TaskRow, packed: dict[str, Any], **passed: Json) -> None:
    note_passed(tick, row, packed, ticket=None, **passed)
    has_asked = row.cause == CACHE or ("repeat" in packed and packed["item"]["iteration"] > 1)
    tick.move(row, Move.UNDEFER, cause=as_approved(row) if has_asked else None, message=None)
    stand_in_line(tick, row)


def _hand_over(tick: Tick, row: TaskRow, ticket: str) -> None:
    """Release the cache key of a leader that cannot work. The task then asks the cache again, as a follower."""
    if not _cannot_work(tick, row) or fail_damaged(tick, row):
        return
    packed = packed_of(row)
    if packed["passed"].get("leads") != ticket:
        return
    note_passed(tick, row, packed, leads=None, released=ticket, handovers=packed["passed"].get("handovers", 0) + 1)
    tick.memo(About.RELEASED, task_name(row.ref))
    if row.state is State.READY:
        tick.move(row, Move.HOLD, due_at=None)
    if row.due_at is None:  # after a failed attempt it first waits for its retry delay
        stand_in_line(tick, row)


def _cannot_work(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task is held back by anything other than busy workers."""
    if row.state is not State.READY:
        return row.state is State.WAITING and not row.unmet and (row.due_at is None or row.due_at > tick.now)
    line = tick.book.lines.get(row.line)
    is_blocked = line is not None and blocked_on(line) not in ("", ROOM)
    return is_blocked or not tick.book.fleet.of_lane(row.lane, tick.now)


def _answer(tick: Tick, row: TaskRow, wakeup: Wakeup) -> None:
    """End the attempt of a task that has deferred."""
    output = in_letters(json.loads(wakeup.value)[0]) if wakeup.reason == WakeReason.MET else None
    if output is not None and len(output.encode()) <= MAX_OUTPUT_BYTES:
        succeed(tick, row, Move.DECIDE, output=output, cause=None, message=None)
    elif row.cause == Cause.CANCELLED:
        tick.move(row, Move.CANCEL, message=wakeup.says)
    elif output is not None:
        fail(tick, row, Cause.ERROR, f"its answer has more than the {MAX_OUTPUT_BYTES:,} bytes that are kept")
    else:
        fail(tick, row, Cause.ERROR if wakeup.reason == WakeReason.FAILED else Cause(wakeup.reason), wakeup.says)


_MOST_CIRCUITS = 10_000
_PATIENT = (About.RUNS, About.EVENTS)
"""Nearly every tick has these memos; the dispatcher finds them by itself."""


def hear_dispatcher(tick: Tick) -> None:
    """Read circuits and subscriptions if they are older than a second, before anything happens."""
    news, rows = tick.book.dispatch, tick.tx.dispatch
    if news.read_at is None or not news.read_at <= tick.now < news.read_at + SECOND:
        news.read_at, news.is_woken, subscriptions = tick.now, True, []
        # By their names, those of hosts stand in between; sensors may make any number of them.
        frameworks = rows.circuits.find(_MOST_CIRCUITS, after="h", backwards=True)
        news.circuits = {one.name: one for one in (*frameworks, *rows.circuits.find(_MOST_CIRCUITS, after="t"))}
        for one in rows.subscriptions.find(MOST_SUBSCRIPTIONS):
            with suppress(ValueError, TypeError, AttributeError):  # a damaged one must not stop the scheduler
                subscriptions.append((one.name, one.project, filter_of(one.rule)))
        news.subscriptions = subscriptions
        for ref in [*news.knocking]:
            if (row := tick.book.in_flight.get(ref.task)) is None or row.attempt != ref.attempt:
                del news.knocking[ref]
    if news.subscriptions:
        tick.out.happened = []


def tell_dispatcher(tick: Tick) -> bool:
    """Write the last memos of a tick; return whether the dispatcher should be woken."""
    tick.cpu.next_phase()
    for row in tick.made:
        if row.templated:
            promise(tick, row)
    fires = [(*fire.schedule.partition("/")[::2], fire.logical_time) for fire in tick.changes.fires]
    if news := {(topic("runs", project, name), time_key(time)) for project, name, time in (*tick.out.moved, *fires)}:
        tick.memo(About.RUNS, "", compact(sorted(news)))
    if ended := [one.deployed for one in tick.changes.backfills if one.finished_at]:
        tick.memo(About.RUNS, "", compact([(topic("runs", one.project, one.workflow), ANY) for one in ended]))
    if keys := {*_keys_of_stopped_leaders(tick)}:
        tick.memo(About.RUNS, "", compact([(CACHE, key) for key in sorted(keys)]))
    if tick.out.happened:
        _keep_events(tick, tick.out.happened)
    is_urgent = any(memo.about not in _PATIENT for memo in tick.changes.memos)
    if is_urgent and not tick.book.owns(DISPATCH_SHARD):
        tick.out.hint("wake", Wake(shards=[DISPATCH_SHARD], dispatch=True))
    is_called, tick.book.dispatch.is_called = tick.book.dispatch.is_called, False
    return is_urgent or is_called


def _keys_of_stopped_leaders(tick: Tick) -> Iterator[str]:
    """Yield the cache keys whose leaders were held back or lost their attempt, so that followers can take over."""
    for change in tick.changed:
        row = change.row
        if row.templated and (row.state is State.WAITING or (row.state is State.READY and change.was in IN_FLIGHT)):
            with suppress(ValueError, KeyError, TypeError):  # a damaged row is dealt with when it is used
                if '"leads"' in row.section and "leads" in (passed := packed_of(row)["passed"]):
                    yield passed["key"]


def _keep_events(tick: Tick, events: Sequence[tuple[str, RunId, str, str]]) -> None:
    runs = tick.runs.named({run for _, run, _, _ in events})
    for name, project, wanted in tick.book.dispatch.subscriptions:
        heads = {
            run.id: f'{whose(run.id, run)}"workflow":{json.dumps(run.workflow)},'
            for run in runs.values()
            if run.project == project and wanted.takes(workflows=run.workflow, owners=run.owner)
        }
        sorts = {
            (about, state) for about, state in {one[::2] for one in events} if wanted.takes(about=about, states=state)
        }
        if lines := [
            f'{heads[run]}"about":"{about}",{rest}'
            for about, run, state, rest in events
            if run in heads and (about, state) in sorts
        ]:
            tick.memo(About.EVENTS, name, "\n".join(lines))
