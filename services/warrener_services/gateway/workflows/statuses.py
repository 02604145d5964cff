"""Decide whether workflows and their triggers can start runs, and which of them a change would stop.

Whether an owner may have runs is decided by `get_owner_rejection`, with which the schedulers skip occurrences and
reject events.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import cache
from typing import NamedTuple

from warrener.api.schedules import ScheduleView
from warrener.api.status import StatusLevel, StatusView
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.users import OWNER_SEPARATOR, MemberKind
from warrener.workflows.spec.triggers import MAX_SOURCES
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.events import EventConsumerRow
from warrener_services.control_plane.db.rows.schedules import ScheduleRow, build_schedule_name
from warrener_services.control_plane.db.rows.suspensions import ActiveSuspensions
from warrener_services.control_plane.db.rows.users import ProjectMemberRow
from warrener_services.control_plane.events.topics import format_topic, get_display_name
from warrener_services.control_plane.runs.run_admission import get_owner_rejection
from warrener_services.gateway.explanation_formatting import format_time
from warrener_services.gateway.queries.statuses import Obstacle, build_status, iter_pause_obstacles

MAX_WORKFLOWS = 10_000
"""The maximum number of workflows with runs, and of deployed workflows, that can be listed."""
_LABELS: dict[str, tuple[str, StatusLevel]] = {
    "active": ("Scheduled", "ok"),
    "ended": ("Schedule ended", "neutral"),
    "unscheduled": ("Deployed", "neutral"),
}
_NOT_DEPLOYED: tuple[str, StatusLevel] = ("Not deployed", "neutral")


class Deployment(NamedTuple):
    """A deployed workflow with everything outside of its row that can keep it from running."""

    row: ScheduleRow
    trigger: EventConsumerRow | None
    rejection: str | None
    suspensions: ActiveSuspensions


def load_deployments(tx: Transaction, rows: Sequence[ScheduleRow], now: datetime) -> list[Deployment]:
    """Read the triggers, the owners' roles and the pauses of deployed workflows."""
    topics = [_get_trigger_topic(row) for row in rows]
    triggers = {row.name: row for row in tx.events.consumers.list_where_in("name", topics)}
    suspensions = tx.suspensions.load(now)
    get_rejection = cache(lambda owner, project: get_owner_rejection(tx, owner, project))
    return [
        Deployment(row, triggers.get(topic), get_rejection(row.deployed.owner, row.deployed.project), suspensions)
        for row, topic in zip(rows, topics, strict=True)
    ]


def _get_trigger_topic(row: ScheduleRow) -> str:
    return format_topic("trigger", row.deployed.project, row.deployed.workflow)


def build_undeployed_status(suspensions: ActiveSuspensions, project: str, name: str, now: datetime) -> StatusView:
    """Return the status of a workflow that is known only from its runs."""
    return build_status(_iter_pauses(suspensions, project, name, now), *_NOT_DEPLOYED)


def build_deployed_status(
    deployment: Deployment, view: ScheduleView, now: datetime, *, has_scheduler: bool
) -> StatusView:
    """Return the status of a workflow that is or was deployed. `view` has the state of its schedule."""
    suspensions = deployment.suspensions
    if view.state == "removed":
        return build_undeployed_status(suspensions, view.project, view.workflow, now)
    obstacles = []
    if view.rejection and (view.state in ("active", "paused") or deployment.trigger):
        obstacles.append(_describe_rejection(view.rejection))
    obstacles += _iter_pauses(suspensions, view.project, view.workflow, now)
    obstacles += iter_pause_obstacles(suspensions, ("owner", view.owner), "Owner paused", now)
    obstacles += _iter_schedule_obstacles(view, now, has_scheduler=has_scheduler)
    if deployment.trigger:
        obstacles += _iter_consumer_obstacles(deployment.trigger)
    return build_status(obstacles, *_LABELS.get(view.state, _NOT_DEPLOYED))


def build_consumer_status(tx: Transaction, consumer: EventConsumerRow) -> StatusView:
    """Return the status of a trigger or an event source."""
    obstacles = [*_iter_consumer_obstacles(consumer)]
    name = build_schedule_name(consumer.project, _get_started_workflow(consumer))
    for row in tx.schedules.load([name]).values():
        if row.deployed.digest and (rejection := get_owner_rejection(tx, row.deployed.owner, consumer.project)):
            obstacles.insert(0, _describe_rejection(rejection))
    return build_status(obstacles, "Active")


def _get_started_workflow(consumer: EventConsumerRow) -> str:
    """Return the workflow that a trigger or source starts, or an empty string if it does something else."""
    return json.loads(consumer.rule).get("map", {}).get("run") or ""


def _describe_rejection(rejection: str) -> Obstacle:
    return Obstacle(f"No schedule or event starts a run, because {rejection}.", "Cannot run", "error")


def _iter_pauses(suspensions: ActiveSuspensions, project: str, name: str, now: datetime) -> Iterator[Obstacle]:
    yield from iter_pause_obstacles(suspensions, ("workflow", name), "Workflow paused", now)
    yield from iter_pause_obstacles(suspensions, ("project", project), "Project paused", now)


def _iter_schedule_obstacles(view: ScheduleView, now: datetime, *, has_scheduler: bool) -> Iterator[Obstacle]:
    if view.state == "damaged":
        reason = "The stored schedule cannot be read, so it starts no runs. Deploy the workflow again."
        yield Obstacle(reason, "Damaged", "error")
    elif view.paused_at is not None:
        origin = view.pause_reason.removesuffix(".")
        yield Obstacle(f"The schedule was paused at {format_time(view.paused_at, now)} by {origin}.", "Paused")
    elif view.state == "active" and not has_scheduler:
        reason = "No scheduler is running, so the schedule starts no runs. `warrener up` starts one."
        yield Obstacle(reason, "Schedule inactive", "neutral")
    elif view.overdue_since is not None:
        due = format_time(view.overdue_since, now)
        yield Obstacle(f"A run became due at {due}, but no scheduler has started it.", "Overdue")
    if view.waiting:
        runs = "1 due run is" if view.waiting == 1 else f"{view.waiting:,} due runs are"
        yield Obstacle(f"{runs} waiting for an earlier run, a quota or the end of a pause.")
    if view.held_back_since is not None:
        yield Obstacle(f"The runs that are due since {format_time(view.held_back_since, now)} exceed `max_waiting`.")


def _iter_consumer_obstacles(consumer: EventConsumerRow) -> Iterator[Obstacle]:
    kind = consumer.type
    if consumer.paused_at is not None:
        command = f"warrener resume {kind}/{get_display_name(consumer.name)}"
        command += "" if consumer.project == DEFAULT_PROJECT else f" --project {consumer.project}"
        reason = f"The {kind} is paused, and its events are queued; resume it with `{command}`."
        yield Obstacle(reason, f"{kind.capitalize()} paused")
    elif consumer.blocked:
        yield Obstacle(
            f"The {kind} is waiting: {consumer.blocked}", f"{kind.capitalize()} blocked" if consumer.is_stalled else ""
        )


def list_stopped_by_removal(tx: Transaction, project: str) -> dict[tuple[str, str], list[str]]:
    """Return the schedules, triggers and sources that would start no more runs if a member left a project.

    Returns:
        For the kind and the name of each member, phrases such as `the schedule of nightly`.
    """
    starters = defaultdict[str, list[str]](list)
    rows = tx.schedules.list_by_project(project, "", MAX_WORKFLOWS)
    owners = {row.deployed.workflow: row.deployed.owner for row in rows}
    for row in rows:
        if row.deployed.rule is not None:
            starters[row.deployed.owner].append(f"the schedule of {row.deployed.workflow}")
    for consumer in tx.events.consumers.find(MAX_WORKFLOWS + MAX_SOURCES, project=project):
        if owner := owners.get(_get_started_workflow(consumer)):
            noun = "the trigger of" if consumer.type == "trigger" else "the source"
            starters[owner].append(f"{noun} {get_display_name(consumer.name)}")
    accepted = [owner for owner in starters if get_owner_rejection(tx, owner, project) is None]

    def is_stopped(owner: str, member: ProjectMemberRow) -> bool:
        may_depend = member.kind == MemberKind.GROUP or member.name == owner.partition(OWNER_SEPARATOR)[0]
        return may_depend and get_owner_rejection(tx, owner, project, without=member) is not None

    return {
        (member.kind, member.name): [
            text for owner in accepted if is_stopped(owner, member) for text in starters[owner]
        ]
        for member in tx.projects.list_members(project)
    }


def list_dependents(tx: Transaction, project: str, name: str) -> list[str]:
    """Return the deployed workflows that a workflow's data sets trigger, or that await those or its runs."""
    own = format_topic("trigger", project, name)
    links = tx.events.links
    topics = [own, *(link.topic for link in links.list_where_in("name", [own], role="produces"))]
    others = {link.name for link in links.list_where_in("topic", topics) if link.role != "produces"}
    return sorted(map(get_display_name, others - {own}))
