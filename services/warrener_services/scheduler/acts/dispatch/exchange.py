"""The beginning and the end of a tick: it reads the dispatcher's circuits and subscriptions, and tells it the news."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress

from warrener.dispatch.conditions.windows import time_key
from warrener.dispatch.subscriptions import MOST_SUBSCRIPTIONS, filter_of
from warrener.dispatch.topics import CACHE, topic
from warrener.ids import RunId
from warrener.messages.hints import Wake
from warrener.states import IN_FLIGHT, State
from warrener.store.dispatch import ANY, DISPATCH_SHARD, About
from warrener.values.json_text import compact
from warrener.values.zones import SECOND
from warrener_services.scheduler.tick.outgoing import whose
from warrener_services.scheduler.tick.tick import Tick

from .products import promise
from .waiting import packed_of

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
