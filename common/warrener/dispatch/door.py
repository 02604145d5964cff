"""The windows of a new run, as far as they can be judged before it is accepted."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from warrener.dispatch.links import loops, window_link
from warrener.rules.time.rhythms import JUST
from warrener.rules.time.windows import read_window
from warrener.runs import RunState
from warrener.store import Transaction
from warrener.store.runs import RunRow
from warrener.store.schedules import schedule_name
from warrener.values.instants import LATEST
from warrener.values.json_text import Json
from warrener.values.problems import dotted
from warrener.values.zones import YEARS, stamp, zone_of
from warrener.workflows.data.awaits import SELF
from warrener.workflows.data.links import Mention, mentions
from warrener.workflows.time.reading import schedule_of

_MOST = 20


def windows_of(definition: Mapping[str, Json]) -> list[Mention]:
    """Return the first different windows of a definition over other workflows, each with its zone."""
    schedule, own = definition.get("schedule"), (None, SELF, definition["workflow"])
    zone = schedule.get("zone", "UTC") if isinstance(schedule, dict) else "UTC"
    found = {repr(one.fields): one for one in mentions(definition, "awaits") if one.fields.get("workflow") not in own}
    return [Mention(one.path, {**one.fields, "zone": one.fields.get("zone") or zone}) for one in found.values()][:_MOST]


def unmeetable(tx: Transaction, run: RunRow, windows: Sequence[Mention]) -> Iterator[str]:
    """Yield the problems of windows that close a circle, name nothing, or have no fire."""
    links = {link for one in windows if (link := window_link(run.project, one.fields))}
    yield from loops(tx.dispatch, run.project, run.workflow, links)
    for one in windows:
        if says := _fault(
            tx, schedule_name(run.project, one.fields["workflow"]), one.fields, run.logical_time or run.accepted_at
        ):
            yield f"{dotted(one.path)}: {says}"


def _fault(tx: Transaction, name: str, asked: Mapping[str, Json], time: datetime) -> str | None:
    row, window = tx.schedules.load([name]).get(name), read_window(asked["runs"])
    if row is None and asked.get("before_first") != "wait" and not tx.dispatch.last_runs(name, LATEST, {*RunState}, 1):
        return f"no workflow {asked['workflow']} is deployed, or has run; deploy it first, or write before_first: wait"
    if row is None or row.deployed.rule is None or window.counts_runs or time.year not in YEARS:
        return None
    timetable, (begins, ends) = schedule_of(row.deployed.rule).timetable, window.interval(time, zone_of(asked["zone"]))
    if timetable.within(begins, min(ends, timetable.ends_at)).seek(begins - JUST) or tx.fires.between(
        name, begins, ends, 1
    ):
        return None
    return f"{asked['runs']} can never be met: {asked['workflow']} has no fire from {stamp(begins)} to {stamp(ends)}"
