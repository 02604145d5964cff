"""Triggers and sources for people: their state, their decisions, and their dead letters."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from itertools import islice

from warrener.api.data import (
    ConsumerSort,
    ConsumerView,
    DeadLettersAsked,
    SourcesApplied,
    SourcesAsked,
    Steering,
    UptakeView,
)
from warrener.core.errors import Conflict, NotFound
from warrener.core.field_types import MANY, storable
from warrener.core.json_utils import Json
from warrener.core.validation import sentences
from warrener.db.base import Transaction
from warrener.db.rows.events import ConsumerRow, DispatchRows, Uptake
from warrener.db.rows.schedules import schedule_name
from warrener.events.consumer import dead_letters
from warrener.events.graph import link_source
from warrener.events.journal import Journal
from warrener.events.topics import name_in, source_topic, topic
from warrener.workflow.spec.params import read_params
from warrener.workflow.spec.schedule import misfit_params
from warrener.workflow.spec.triggers import MOST_SOURCES
from warrener.workflow.targets_config import changes
from warrener_services.gateway.deployments import definition_in

_MOST_DEAD = 10_000
_SHOWN = 300


def consumer_name(sort: ConsumerSort, project: str, name: str) -> str:
    """Return the name by which the store knows a consumer."""
    return source_topic(name) if sort == "source" else topic("trigger", project, name)


def known(rows: DispatchRows, name: str) -> ConsumerRow:
    """Return a consumer; raises NotFound."""
    if (row := rows.consumers.one(name)) is not None:
        return row
    sort = name.partition(":")[0]
    how = "`warrener sources apply FILE` makes one" if sort == "source" else "a deployed workflow with on: has one"
    raise NotFound(f"there is no {sort} {name_in(name)}; {how}, and `warrener {sort}s` lists them")


def consumer_view(rows: DispatchRows, row: ConsumerRow) -> ConsumerView:
    """Return a consumer for clients."""
    links = rows.links.among("name", [row.name], role="consumes")
    behind = sum(rows.entries.count(MANY, after=max(row.offset, one.since), topic=one.topic) for one in links)
    counts = {
        one: rows.uptakes.count(MANY, consumer=row.name, outcome=one)
        for one in (Uptake.HELD, Uptake.DEAD, Uptake.REPLAYED)
    }
    counts = {name: number for name, number in {**json.loads(row.counts), **counts}.items() if number}
    return ConsumerView(
        **{**row._asdict(), "name": name_in(row.name), "rule": json.loads(row.rule), "counts": counts, "behind": behind}
    )


def history(rows: DispatchRows, name: str, outcome: str | None, before: int | None, limit: int) -> list[UptakeView]:
    """Return the latest decisions of a consumer; raises NotFound."""
    which = {"consumer": known(rows, name).name} | ({} if outcome is None else {"outcome": outcome})
    found = []
    for one in rows.uptakes.find(limit, after=before, backwards=True, **which):
        entry = rows.entries.one(one.offset)
        body: Json = {"raw": ""} if entry is None else json.loads(entry.body)
        text = (
            body["raw"]
            if "raw" in body
            else "{dataset}/{partition} v{version}".format(**body["value"]).replace("/ ", " ")
        )
        found.append(UptakeView(**one._asdict(), event=storable(text if limit == 1 else text[:_SHOWN])))
    return found


def steer(journal: Journal, name: str, what: Steering, asked: DeadLettersAsked) -> int:
    """Do what a person wants of a consumer; return how much has changed. Raises NotFound."""
    rows, old = journal.rows, known(journal.rows, name)
    row = old._replace(paused_at={"pause": old.paused_at or journal.now, "resume": None}.get(what, old.paused_at))
    rows.consumers.put(row._replace(due_at=None if row.paused_at else journal.now))
    if what in ("pause", "resume"):
        return int(row != old)
    which = {"consumer": name, "outcome": Uptake.DEAD}
    dead = (
        rows.uptakes.among("offset", asked.offsets, **which)
        if asked.offsets
        else rows.uptakes.find(_MOST_DEAD, after=0, backwards=False, **which)
    )
    if others := {*asked.offsets} - {one.offset for one in dead}:
        raise NotFound(f"{min(others)} is no dead letter of {name_in(name)}; nothing was done")
    outcome = Uptake.REPLAYED if what == "replay" else Uptake.DROPPED
    rows.uptakes.put(*(one._replace(outcome=outcome, detail=f"{what}ed by {asked.by}: {one.detail}") for one in dead))
    if dead and not rows.uptakes.count(1, after=0, **which):
        journal.alert(dead_letters(row, "has no dead letters any more.", over=True))
    return len(dead)


def apply(journal: Journal, rules: Mapping[str, Json], asked: SourcesAsked) -> SourcesApplied:
    """Let sources hold; raises Conflict if there would be too many."""
    old = {name_in(one.name): json.loads(one.rule) for one in journal.rows.consumers.find(MOST_SOURCES, sort="source")}
    if len({*old, *rules}) > MOST_SOURCES:
        raise Conflict(f"a deployment has at most {MOST_SOURCES} sources; remove some")
    lines, warnings = list[str](), []
    for name, rule in rules.items():
        lines += changes({name: old[name]}, {name: rule}) if name in old else [f"+ {name}"]
        if rule != old.get(name) and not asked.dry_run:
            link_source(journal, name, rule, asked.by)
        warnings += [
            f"{name}: {says}; until that is mended, events become dead letters" for says in _misfits(journal.tx, rule)
        ]
    return SourcesApplied(changes=lines, warnings=warnings)


def _misfits(tx: Transaction, rule: Json) -> Sequence[str]:
    """Return why a source cannot run its workflow."""
    if (run := rule["map"].get("run")) is None:
        return []
    for row in tx.schedules.load([schedule_name(rule["project"], run)]).values():
        if (definition := definition_in(tx, row.deployed)) is not None:
            specs = read_params(definition.get("params") or {}, [])
            return sentences([*islice(misfit_params(rule["map"]["params"], specs, ("map", "params")), 2)])
    return [f"no workflow {run} is deployed"]


def remove(journal: Journal, source: str) -> None:
    """Remove a source; raises NotFound, and Conflict if events would be lost."""
    view = consumer_view(journal.rows, known(journal.rows, source_topic(source)))
    if left := view.behind + sum(view.counts.get(one, 0) for one in (Uptake.HELD, Uptake.DEAD, Uptake.REPLAYED)):
        raise Conflict(
            f"{source} has {left:,} events that wait or are dead; let it work them off, or discard the dead ones"
        )
    link_source(journal, source, {}, "")
