"""The graph of deployed workflows, event sources and data sets. It is known before any run, and has no cycles.

This module also validates the run windows of a new run, as far as that is possible before the run is accepted.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime

from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import MAX_DATETIME, SUPPORTED_YEARS, format_timestamp, get_timezone
from warrener.formats.validation_messages import format_location, suggest_name
from warrener.model.event_outcomes import EventDeliveryOutcome
from warrener.model.run_states import RunState
from warrener.scheduling.timetables.relative_windows import parse_window
from warrener.scheduling.timetables.schedule import EPSILON
from warrener.workflows.planning.graph import format_cycle
from warrener.workflows.spec.data_fields import SELF_WORKFLOW
from warrener.workflows.spec.schedule import load_schedule
from warrener.workflows.spec.triggers import AwaitsOrProducesEntry, find_data_references, parse_trigger
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.queries.events import EventQueries
from warrener_services.control_plane.db.rows.events import ANY_KEY, EventConsumerRow, WorkflowTopicLinkRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import WorkflowDeploymentRow, build_schedule_name
from warrener_services.control_plane.events.journal import EventJournal, build_dead_letter_alert
from warrener_services.control_plane.events.topics import format_topic, get_display_name, split_data_path

TopicLinks = Collection[tuple[str, str]]
"""The topics that a workflow or event source uses, as (role, topic) pairs. A role is, for example, `produces`."""
_MAX_VISITED_NODES = _REPLAY_BATCH_SIZE = 2_000
_MAX_COMPARED_DATASETS = 10
_MAX_SUGGESTION_CANDIDATES = 100


def get_workflow_links(project: str, definition: Mapping[str, Json]) -> TopicLinks:
    """Return the topics that a workflow consumes, produces or awaits, as (role, topic) pairs."""
    found = {
        ("consumes", split_data_path(project, item)[0]) for item in parse_trigger(definition, []).get("datasets", ())
    }
    for role in ("produces", "awaits"):
        for item in find_data_references(definition, role):
            if item.dataset:
                found.add((role, format_topic("data", project, item.dataset)))
            elif item.fields.get("workflow") not in (None, SELF_WORKFLOW, definition["workflow"]):
                found.update(filter(None, [get_window_link(project, item.fields)]))
    return sorted(found)


def get_window_link(project: str, condition: Mapping[str, Json]) -> tuple[str, str] | None:
    """Return the `awaits` link to the workflow that a condition waits for, or None if the wait cannot form a cycle.

    Only a condition that requires that workflow's runs of the current period, not just past ones, can form a cycle.
    """
    window = parse_window(condition["runs"])
    needs_present = window.last >= 0 and not window.counts_runs and "at_least" not in condition
    return ("awaits", format_topic("trigger", project, condition["workflow"])) if needs_present else None


def find_shortest_cycle(start: str, get_successors: Callable[[str], Iterable[str]]) -> Sequence[str]:
    """Return the shortest cycle through `start`. The result is empty if there is none or the graph is very large."""
    paths = [[start]]
    seen = set[str]()
    for path in paths:
        for node in sorted({*get_successors(path[-1])} - seen) if len(seen) < _MAX_VISITED_NODES else ():
            if node == start:
                return [*path, node]
            seen.add(node)
            paths.append([*path, node])
    return ()


def find_loops(rows: EventQueries, project: str, workflow: str, links: TopicLinks) -> Iterator[str]:
    """Yield an error if a workflow would form a cycle with deployed ones, by triggering or by awaiting each other."""
    own_node = format_topic("trigger", project, workflow)

    def list_topics(node: str, role: str) -> list[str]:
        if node == own_node:
            return [name for link_role, name in links if link_role == role]
        return [link.topic for link in rows.links.list_where_in("name", [node], role=role)]

    def list_triggered(node: str) -> list[str]:
        others = [
            link.name for link in rows.links.list_where_in("topic", [node], role="consumes") if link.name != own_node
        ]
        return [*list_topics(node, "produces"), *others, *[own_node] * (("consumes", node) in links)]

    if path := find_shortest_cycle(own_node, list_triggered):
        yield (
            "on: the workflows would trigger each other in a loop: "
            f"{format_cycle([*map(get_display_name, path)])}; remove one of these links"
        )
    if path := find_shortest_cycle(own_node, lambda node: list_topics(node, "awaits")):
        chain = format_cycle([*map(get_display_name, path)])
        yield f"awaits: the workflows would wait for each other in a cycle: {chain}; make one window end earlier"


def find_misspelled_datasets(rows: EventQueries, project: str, links: TopicLinks) -> Iterator[str]:
    """Yield a warning for each data set that has no versions and no producer, and resembles another data set."""
    referenced = [name for role, name in links if role in ("consumes", "awaits") and name.startswith("data:")][
        :_MAX_COMPARED_DATASETS
    ]
    for name in referenced:
        if (
            ("produces", name) not in links
            and not rows.datasets.get_one(name)
            and not rows.links.count(1, topic=name, role="produces")
        ):
            others = [row.topic for row in rows.datasets.find(_MAX_SUGGESTION_CANDIDATES, project=project)]
            others += [
                row.topic
                for row in rows.links.find(_MAX_SUGGESTION_CANDIDATES, role="produces")
                if row.topic.startswith(format_topic("data", project, ""))
            ]
            if suggestion := suggest_name(get_display_name(name), map(get_display_name, others)):
                yield f"nothing has announced {get_display_name(name)} so far{suggestion}"


def link_workflow(
    journal: EventJournal, deployed: WorkflowDeploymentRow, definition: Mapping[str, Json] | None
) -> None:
    """Register the trigger and the topic links of a newly deployed workflow version.

    If `definition` is None, they are removed instead.
    """
    project = deployed.project
    name = format_topic("trigger", deployed.project, deployed.workflow)
    rule = {} if definition is None else parse_trigger(definition, [])
    _replace_links(journal, name, () if definition is None else get_workflow_links(project, definition))
    rule = rule and {
        **rule,
        "map": {
            "run": deployed.workflow,
            **{field_name: rule[field_name] for field_name in ("params", "logical_time") if field_name in rule},
        },
    }
    _upsert_consumer(
        journal, EventConsumerRow(name, "trigger", project, deployed.owner, dump_json(rule), journal.offset)
    )
    journal.changed_keys.add((format_topic("runs", project, deployed.workflow), ANY_KEY))


def link_source(journal: EventJournal, project: str, source: str, rule: Mapping[str, Json], actor: str) -> None:
    """Register an event source with the rule that says how to handle its events. An empty rule removes the source."""
    name = format_topic("source", project, source)
    links = [("consumes", name)] if rule else []
    if product := rule.get("map", {}).get("announce"):
        links.append(("produces", split_data_path(project, product["dataset"])[0]))
    _replace_links(journal, name, links)
    _upsert_consumer(journal, EventConsumerRow(name, "source", project, actor, dump_json(rule), journal.offset))


def _replace_links(journal: EventJournal, name: str, links: TopicLinks) -> None:
    """Replace the topic links of a workflow or event source.

    A newly linked topic is consumed from the journal's current offset on.
    """
    old = journal.rows.links.list_where_in("name", [name])
    journal.rows.links.delete(row[:3] for row in old if (row.role, row.topic) not in links)
    journal.rows.links.put(*(WorkflowTopicLinkRow(name, *link, journal.offset) for link in links), keep_existing=True)


def _upsert_consumer(journal: EventJournal, new: EventConsumerRow) -> None:
    """Create or update a consumer, keeping its offset and paused state. An empty rule deletes the consumer."""
    old = journal.rows.consumers.get_one(new.name)
    if new.rule != "{}":
        if old is not None and _get_batching_fields(old) != _get_batching_fields(new):
            _replay_held_entries(journal.rows, new.name)
        row = (old or new)._replace(project=new.project, owner=new.owner, rule=new.rule)
        journal.rows.consumers.put(row._replace(due_at=None if row.paused_at else journal.now))
    elif old is not None:
        journal.rows.consumers.delete([new.name])
        journal.rows.pending_batches.delete_where(consumer=new.name)
        journal.rows.deliveries.delete_where(consumer=new.name, outcome=EventDeliveryOutcome.HELD)
        if journal.rows.deliveries.count(1, after=0, consumer=new.name, outcome=EventDeliveryOutcome.DEAD):
            journal.add_alert(build_dead_letter_alert(old, "was removed.", resolved=True))


def _get_batching_fields(row: EventConsumerRow) -> list[Json]:
    """Return the fields of an event consumer's rule that determine which events are batched together, and when."""
    return [*map(json.loads(row.rule).get, ("datasets", "when", "key", "wait", "consume"))]


def _replay_held_entries(rows: EventQueries, consumer: str) -> None:
    """Discard a consumer's pending batches, and mark the events that were waiting in them to be processed again.

    Their deduplication keys are cleared, or each event would count as a duplicate of itself.
    """
    rows.pending_batches.delete_where(consumer=consumer)
    while held := rows.deliveries.find(
        _REPLAY_BATCH_SIZE, after=0, consumer=consumer, outcome=EventDeliveryOutcome.HELD
    ):
        rows.deliveries.put(*(delivery._replace(outcome=EventDeliveryOutcome.REPLAYED, key=None) for delivery in held))


_MAX_VALIDATED_WINDOWS = 20


def list_run_windows(definition: Mapping[str, Json]) -> list[AwaitsOrProducesEntry]:
    """Return the first few distinct `awaits` conditions on runs of other workflows, each with its time zone."""
    schedule = definition.get("schedule")
    self_names = (None, SELF_WORKFLOW, definition["workflow"])
    zone = schedule.get("zone", "UTC") if isinstance(schedule, dict) else "UTC"
    found = {
        repr(window_ref.fields): window_ref
        for window_ref in find_data_references(definition, "awaits")
        if window_ref.fields.get("workflow") not in self_names
    }
    return [
        AwaitsOrProducesEntry(window_ref.path, {**window_ref.fields, "zone": window_ref.fields.get("zone") or zone})
        for window_ref in found.values()
    ][:_MAX_VALIDATED_WINDOWS]


def validate_run_windows(tx: Transaction, run: RunRow, windows: Sequence[AwaitsOrProducesEntry]) -> Iterator[str]:
    """Yield an error for each wait for other workflows' runs that could never end.

    That is the case if the wait forms a cycle, names an unknown workflow, or covers none of that workflow's scheduled
    times.
    """
    links = {link for window_ref in windows if (link := get_window_link(run.project, window_ref.fields))}
    yield from find_loops(tx.events, run.project, run.workflow, links)
    for window_ref in windows:
        if message := _get_window_error(
            tx,
            build_schedule_name(run.project, window_ref.fields["workflow"]),
            window_ref.fields,
            run.nominal_time,
        ):
            yield f"{format_location(window_ref.path)}: {message}"


def _get_window_error(tx: Transaction, name: str, condition: Mapping[str, Json], time: datetime) -> str | None:
    row = tx.schedules.load([name]).get(name)
    window = parse_window(condition["runs"])
    if (
        row is None
        and condition.get("before_first") != "wait"
        and not tx.events.list_latest_runs(name, MAX_DATETIME, {*RunState}, 1)
    ):
        return (
            f"the workflow {condition['workflow']} is not deployed and has never run; deploy it first, "
            "or set before_first: wait"
        )
    if row is None or row.deployed.rule is None or window.counts_runs or time.year not in SUPPORTED_YEARS:
        return None
    timetable = load_schedule(row.deployed.rule).timetable
    start, end = window.get_interval(time, get_timezone(condition["zone"]))
    if timetable.with_bounds(start, min(end, timetable.ends_at)).seek(start - EPSILON) or tx.occurrences.list_between(
        name, start, end, 1
    ):
        return None
    return (
        f"{condition['runs']} can never be met: "
        f"{condition['workflow']} has no occurrence from {format_timestamp(start)} to {format_timestamp(end)}"
    )
