"""The graph of deployed workflows, sources and data sets, known before any run. It has no loops.

The windows of a new run, as far as they can be judged before it is accepted.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from warrener.core.field_types import LATEST
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import RunState
from warrener.core.timezones import YEARS, stamp, zone_of
from warrener.core.validation import dotted, meant
from warrener.db.base import Transaction
from warrener.db.rows.events import ANY, ConsumerRow, DatasetRow, DispatchRows, LinkRow, Uptake
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import DeployedRow, schedule_name
from warrener.events.consumer import dead_letters
from warrener.events.datasets import refreshed
from warrener.events.journal import Journal
from warrener.events.topics import name_in, place_of, source_topic, topic
from warrener.scheduling.retries import read_duration
from warrener.scheduling.timetables.schedule import JUST
from warrener.scheduling.timetables.windows import read_window
from warrener.workflow.planning.graph import shown_circle
from warrener.workflow.spec.data import SELF
from warrener.workflow.spec.schedule import schedule_of
from warrener.workflow.spec.triggers import Mention, mentions, read_trigger

Links = Collection[tuple[str, str]]
"""Roles, each with a topic."""
_MOST_VISITED = _AT_ONCE = 2_000
_COMPARED, _NEAR = 10, 100


def links_of(project: str, definition: Mapping[str, Json]) -> Links:
    """Return the links of a checked definition."""
    found = {("consumes", place_of(project, one)[0]) for one in read_trigger(definition, []).get("datasets", ())}
    found |= {("fresh", topic("data", project, name)) for name in definition.get("datasets") or ()}
    for role in ("produces", "awaits"):
        for one in mentions(definition, role):
            if one.dataset:
                found.add((role, topic("data", project, one.dataset)))
            elif one.fields.get("workflow") not in (None, SELF, definition["workflow"]):
                found.update(filter(None, [window_link(project, one.fields)]))
    return sorted(found)


def window_link(project: str, asked: Mapping[str, Json]) -> tuple[str, str] | None:
    """Return the link of a window that needs the present; one over the past cannot close a circle."""
    window = read_window(asked["runs"])
    needs_present = window.last >= 0 and not window.counts_runs and "at_least" not in asked
    return ("awaits", topic("trigger", project, asked["workflow"])) if needs_present else None


def way_back(start: str, following: Callable[[str], Iterable[str]]) -> Sequence[str]:
    """Return the shortest way from a node back to itself; none without one, or if the graph is very large."""
    ways, seen = [[start]], set[str]()
    for way in ways:
        for node in sorted({*following(way[-1])} - seen) if len(seen) < _MOST_VISITED else ():
            if node == start:
                return [*way, node]
            seen.add(node)
            ways.append([*way, node])
    return ()


def loops(rows: DispatchRows, project: str, workflow: str, links: Links) -> Iterator[str]:
    """Yield the loops that a workflow with these links would close among the deployed ones."""
    own = topic("trigger", project, workflow)

    def topics(node: str, role: str) -> list[str]:
        if node == own:
            return [name for its, name in links if its == role]
        return [one.topic for one in rows.links.among("name", [node], role=role)]

    def started(node: str) -> list[str]:
        others = [one.name for one in rows.links.among("topic", [node], role="consumes") if one.name != own]
        return [*topics(node, "produces"), *others, *[own] * (("consumes", node) in links)]

    if way := way_back(own, started):
        yield f"on: runs would start one another in a loop: {shown_circle([*map(name_in, way)])}; take one link out"
    if way := way_back(own, lambda node: topics(node, "awaits")):
        chain = shown_circle([*map(name_in, way)])
        yield f"awaits: workflows would wait for one another in a circle: {chain}; let one window end earlier"


def misspelt(rows: DispatchRows, project: str, links: Links) -> Iterator[str]:
    """Yield a warning for each data set that nothing has made or produces, and that resembles another one."""
    wanted = [name for role, name in links if role in ("consumes", "awaits") and name.startswith("data:")][:_COMPARED]
    for name in wanted:
        if (
            ("produces", name) not in links
            and not rows.datasets.one(name)
            and not rows.links.count(1, topic=name, role="produces")
        ):
            others = [one.topic for one in rows.datasets.find(_NEAR, project=project)]
            others += [
                one.topic
                for one in rows.links.find(_NEAR, role="produces")
                if one.topic.startswith(topic("data", project, ""))
            ]
            if near := meant(name_in(name), map(name_in, others)):
                yield f"nothing has announced {name_in(name)} so far{near}"


def link_workflow(journal: Journal, deployed: DeployedRow, definition: Mapping[str, Json] | None) -> None:
    """Let the trigger and the links of a new version hold; without a definition, remove them."""
    project, name = deployed.project, topic("trigger", deployed.project, deployed.workflow)
    rule = {} if definition is None else read_trigger(definition, [])
    old = _relink(journal, name, () if definition is None else links_of(project, definition))
    rule = rule and {
        **rule,
        "map": {"run": deployed.workflow, **{at: rule[at] for at in ("params", "logical_time") if at in rule}},
    }
    _let_consume(journal, ConsumerRow(name, "trigger", project, deployed.owner, compact(rule), journal.offset))
    fresh: dict[str, timedelta | None] = {one.topic: None for one in old if one.role == "fresh"}
    for link in journal.rows.links.among("topic", fresh, role="fresh"):
        fresh.pop(link.topic, None)
    for dataset, fields in ((definition or {}).get("datasets") or {}).items():
        fresh[topic("data", project, dataset)] = read_duration(fields["fresh"])
    for its, length in fresh.items():
        row = journal.rows.datasets.one(its) or DatasetRow(its, project)
        journal.rows.datasets.put(
            refreshed(journal, row, row._replace(fresh_s=length.total_seconds() if length else None))
        )
    journal.news.add((topic("runs", project, deployed.workflow), ANY))


def link_source(journal: Journal, source: str, rule: Mapping[str, Json], by: str) -> None:
    """Let the rule of a source hold; an empty one removes the source."""
    name, project = source_topic(source), rule.get("project", "")
    links = [("consumes", name)] if rule else []
    if product := rule.get("map", {}).get("announce"):
        links.append(("produces", place_of(project, product["dataset"])[0]))
    _relink(journal, name, links)
    _let_consume(journal, ConsumerRow(name, "source", project, by, compact(rule), journal.offset))


def _relink(journal: Journal, name: str, links: Links) -> Sequence[LinkRow]:
    """Replace links, and return the old ones. A new topic is consumed from now on."""
    old = journal.rows.links.among("name", [name])
    journal.rows.links.drop(one[:3] for one in old if (one.role, one.topic) not in links)
    journal.rows.links.put(*(LinkRow(name, *link, journal.offset) for link in links), keep=True)
    return old


def _let_consume(journal: Journal, new: ConsumerRow) -> None:
    """Keep a consumer, with the offset and the pause that it has."""
    old = journal.rows.consumers.one(new.name)
    if new.rule != "{}":
        if old is not None and _gathering(old) != _gathering(new):
            _take_again(journal.rows, new.name)
        row = (old or new)._replace(project=new.project, owner=new.owner, rule=new.rule)
        journal.rows.consumers.put(row._replace(due_at=None if row.paused_at else journal.now))
    elif old is not None:
        journal.rows.consumers.drop([new.name])
        journal.rows.gatherings.drop_all(consumer=new.name)
        journal.rows.uptakes.drop_all(consumer=new.name, outcome=Uptake.HELD)
        if journal.rows.uptakes.count(1, after=0, consumer=new.name, outcome=Uptake.DEAD):
            journal.alert(dead_letters(old, "was removed.", over=True))


def _gathering(row: ConsumerRow) -> list[Json]:
    """Return the fields of a rule that say which entries go together, and when."""
    return [*map(json.loads(row.rule).get, ("datasets", "when", "key", "wait", "consume", "batch", "debounce"))]


def _take_again(rows: DispatchRows, consumer: str) -> None:
    """Have the held entries of a consumer replayed. They lose their keys, or each would be its own double."""
    rows.gatherings.drop_all(consumer=consumer)
    while held := rows.uptakes.find(_AT_ONCE, after=0, consumer=consumer, outcome=Uptake.HELD):
        rows.uptakes.put(*(one._replace(outcome=Uptake.REPLAYED, key=None) for one in held))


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
