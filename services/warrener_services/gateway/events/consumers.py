"""Inspect and manage event consumers (triggers and sources), their deliveries and their dead letters."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Literal

from warrener.api.datasets_and_events import (
    EventConsumerActionRequest,
    EventConsumerView,
    EventDeliveryView,
)
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.field_types import MAX_RESPONSE_ITEMS, sanitize_for_storage
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import format_problems
from warrener.model.event_outcomes import EventDeliveryOutcome
from warrener.workflows.spec.params import parse_workflow_params
from warrener.workflows.spec.schedule import validate_templated_params
from warrener.workflows.spec.triggers import MAX_SOURCES
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.queries.events import EventQueries
from warrener_services.control_plane.db.rows.events import EventConsumerRow
from warrener_services.control_plane.db.rows.schedules import build_schedule_name
from warrener_services.control_plane.events.journal import PENDING_OUTCOMES, EventJournal, build_dead_letter_alert
from warrener_services.control_plane.events.topics import format_topic, get_display_name
from warrener_services.control_plane.events.workflow_links import link_source
from warrener_services.gateway.workflows.deployments import load_deployed_definition
from warrener_services.gateway.workflows.statuses import build_consumer_status

_MAX_DEAD_LETTERS = 10_000
_PREVIEW_CHARS = 300


def get_consumer(rows: EventQueries, name: str) -> EventConsumerRow:
    """Return the row of an event source or data trigger. Raise `NotFoundError` if it does not exist."""
    if (row := rows.consumers.get_one(name)) is not None:
        return row
    consumer_type = name.partition(":")[0]
    hint = (
        "`warrener admin apply FILE` creates one"
        if consumer_type == "source"
        else "deploying a workflow with `on:` creates one"
    )
    raise NotFoundError(
        f"there is no {consumer_type} {get_display_name(name)}; {hint}, "
        f"and `warrener admin get {consumer_type}s` lists them"
    )


def build_consumer_view(tx: Transaction, row: EventConsumerRow) -> EventConsumerView:
    """Build the API view of an event source or data trigger, with its counts of unread and processed events."""
    rows = tx.events
    links = rows.links.list_where_in("name", [row.name], role="consumes")
    lag = sum(
        rows.entries.count(MAX_RESPONSE_ITEMS, after=max(row.offset, item.since), topic=item.topic) for item in links
    )
    counts = {
        item: rows.deliveries.count(MAX_RESPONSE_ITEMS, consumer=row.name, outcome=item) for item in PENDING_OUTCOMES
    }
    counts = {name: number for name, number in {**json.loads(row.counts), **counts}.items() if number}
    return EventConsumerView.from_row(
        row,
        name=get_display_name(row.name),
        rule=json.loads(row.rule),
        counts=counts,
        lag=lag,
        status=build_consumer_status(tx, row),
    )


def list_deliveries(
    rows: EventQueries, name: str, outcome: str | None, before: int | None, limit: int
) -> list[EventDeliveryView]:
    """Return the latest events of an event source or data trigger, each with the outcome of processing it.

    Raise `NotFoundError` if the source or trigger does not exist.
    """
    filters = {"consumer": get_consumer(rows, name).name} | ({} if outcome is None else {"outcome": outcome})
    found = []
    for item in rows.deliveries.find(limit, after=before, backwards=True, **filters):
        entry = rows.entries.get_one(item.offset)
        body: Json = {"raw": ""} if entry is None else json.loads(entry.body)
        text = (
            body["raw"]
            if "raw" in body
            else "{dataset}/{partition} v{version}".format(**body["value"]).replace("/ ", " ")
        )
        event = sanitize_for_storage(text if limit == 1 else text[:_PREVIEW_CHARS])
        found.append(EventDeliveryView.from_row(item, event=event))
    return found


def set_paused(journal: EventJournal, name: str, *, is_paused: bool) -> None:
    """Pause or resume an event source or trigger. Raise `NotFoundError` if it does not exist."""
    row = get_consumer(journal.rows, name)
    paused_at = (row.paused_at or journal.now) if is_paused else None
    journal.rows.consumers.put(row._replace(paused_at=paused_at, due_at=None if is_paused else journal.now))


def resolve_dead_letters(
    journal: EventJournal, name: str, action: Literal["replay", "discard"], request: EventConsumerActionRequest
) -> int:
    """Replay or discard the dead letters of an event source or trigger, and return their number.

    Raises:
        NotFoundError: If the consumer or one of the requested dead letters does not exist.
    """
    rows = journal.rows
    row = get_consumer(journal.rows, name)
    rows.consumers.put(row._replace(due_at=None if row.paused_at else journal.now))
    filters = {"consumer": name, "outcome": EventDeliveryOutcome.DEAD}
    dead = (
        rows.deliveries.list_where_in("offset", request.offsets, **filters)
        if request.offsets
        else rows.deliveries.find(_MAX_DEAD_LETTERS, after=0, backwards=False, **filters)
    )
    if others := {*request.offsets} - {item.offset for item in dead}:
        raise NotFoundError(
            f"event {min(others)} is not a dead letter of {get_display_name(name)}; nothing was changed"
        )
    outcome = EventDeliveryOutcome.REPLAYED if action == "replay" else EventDeliveryOutcome.DROPPED
    rows.deliveries.put(
        *(item._replace(outcome=outcome, detail=f"{action}ed by {request.by}: {item.detail}") for item in dead)
    )
    if dead and not rows.deliveries.count(1, after=0, **filters):
        journal.add_alert(build_dead_letter_alert(row, "no longer has any dead letters.", resolved=True))
    return len(dead)


def apply_sources(
    journal: EventJournal, project: str, rules: Mapping[str, Json], by: str
) -> dict[str, EventConsumerRow]:
    """Create or update event sources, and return the project's earlier sources by name.

    Raises:
        ConflictError: If the project would have more than the maximum number of sources.
    """
    rows = journal.rows.consumers.find(MAX_SOURCES, type="source", project=project)
    old = {get_display_name(row.name): row for row in rows}
    if len({*old, *rules}) > MAX_SOURCES:
        raise ConflictError(f"a project can have at most {MAX_SOURCES} sources; remove some first")
    for name, rule in rules.items():
        if name not in old or rule != json.loads(old[name].rule):
            link_source(journal, project, name, rule, by)
        else:  # This user now answers for the parameters that the source gives to its runs.
            journal.rows.consumers.put(old[name]._replace(owner=by))
    return old


def check_source_workflow(tx: Transaction, project: str, rule: Json) -> Sequence[str]:
    """Return the problems that would prevent a source from starting its workflow."""
    if (run := rule["map"].get("run")) is None:
        return []
    for row in tx.schedules.load([build_schedule_name(project, run)]).values():
        if (definition := load_deployed_definition(tx, row.deployed)) is not None:
            specs = parse_workflow_params(definition, [])
            return format_problems(
                [*islice(validate_templated_params(rule["map"]["params"], specs, ("map", "params")), 2)]
            )
    return [f"no workflow {run} is deployed"]


def remove_source(journal: EventJournal, project: str, source: str) -> None:
    """Remove an event source.

    Raises:
        NotFoundError: If the source does not exist.
        ConflictError: If it still has unprocessed events or dead letters, which would be lost.
    """
    view = build_consumer_view(journal.tx, get_consumer(journal.rows, format_topic("source", project, source)))
    if remaining := view.lag + sum(view.counts.get(item, 0) for item in PENDING_OUTCOMES):
        raise ConflictError(
            f"{source} still has {remaining:,} pending or dead-lettered events; wait until they are processed, "
            "or discard the dead letters"
        )
    link_source(journal, project, source, {}, "")
