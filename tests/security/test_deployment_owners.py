"""Schedules and events start runs only for an owner who could submit them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.formats.json_utils import dump_json
from warrener.model.users import MemberKind
from warrener.workflows.spec.triggers import parse_sources
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow
from warrener_services.control_plane.db.rows.users import ProjectMemberRow, UserRow
from warrener_services.gateway.events.consumers import apply_sources

WORKFLOW = {"workflow": "w", "params": {"text": ""}, "tasks": {"a": call()}}
SOURCES = {"sources": {"s": {"map": {"run": "w", "params": {"text": "chosen"}}}}}
LOSSES: dict[str, Callable[[Transaction], object]] = {
    "disabled": lambda tx: tx.users.update("ada", is_disabled=True),
    "removed": lambda tx: tx.projects.delete_member("default", MemberKind.GROUP, "lab"),
    "demoted": lambda tx: tx.projects.set_member(ProjectMemberRow("default", MemberKind.GROUP, "lab", "viewer")),
}


@pytest.fixture
def harness() -> EventsHarness:
    """Return an installation with two maintainers, whose logins at the identity provider have expired."""
    created = EventsHarness()

    def write(tx: Transaction) -> None:
        for name in ("ada", "bob"):
            tx.users.add(UserRow(name, created.now, oidc_groups='["lab"]', groups_expire_at=created.now))
        tx.projects.set_member(ProjectMemberRow("default", MemberKind.GROUP, "lab", "maintainer"))

    created.transact(write)
    return created


def apply_sources_as(harness: EventsHarness, user: str) -> None:
    rules = parse_sources(SOURCES)
    asyncio.run(harness.gateway.write_journal(lambda journal: apply_sources(journal, "default", rules, user)))


def send_event(harness: EventsHarness) -> str:
    """Send an event, let a minute pass, and return why the event has started no run."""
    harness.client.ingest("s", ["{}"])
    harness.advance_and_settle(minutes=1)
    harness.finish_attempts()
    return harness.client.list_history("source/s")[0].detail


@pytest.mark.parametrize(("loss", "owner"), [("disabled", "ada--x"), *((loss, "ada") for loss in LOSSES)])
def test_deployment_stops_with_its_owner_until_it_has_another(harness: EventsHarness, loss: str, owner: str) -> None:
    workflow = {**WORKFLOW, "schedule": "* * * * *"}
    harness.client.deploy(workflow, owner=owner)
    harness.client.apply(SOURCES)
    assert not send_event(harness)

    harness.transact(LOSSES[loss])
    assert "the owner ada" in send_event(harness)
    assert "the owner ada" in (harness.list_occurrences()[-1].detail or "")
    assert [run.owner for run in harness.list_runs_of("w")] == [owner] * 2

    harness.client.deploy(workflow, owner="carl")
    harness.client.replay("source/s")
    harness.advance_and_settle(minutes=1)
    assert sorted(run.owner for run in harness.list_runs_of("w")) == [owner, owner, "carl", "carl"]


def test_source_cannot_choose_parameters_for_the_cluster_account_of_another(harness: EventsHarness) -> None:
    apply_sources_as(harness, "bob")
    harness.client.deploy(WORKFLOW, owner="ada")
    assert not send_event(harness)

    targets = dump_json({"targets": {"hpc": {"account": "per owner", "accounts": {"ada": "ada42"}}}})
    harness.transact(lambda tx: tx.targets.add(ConfigFileRow(1, targets, "admin", harness.now)))
    assert "bob may not choose the parameters" in send_event(harness)

    apply_sources_as(harness, "ada")
    assert not send_event(harness)
    assert len(harness.list_runs_of("w")) == 2
