"""The simulation's triggers and event sources, and the external producers that feed them.

By the end, the producers have sent everything that tasks await without a timeout.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

from tests.simulation.store import START_TIME
from warrener.api.admin import PauseRequest
from warrener.api.datasets_and_events import (
    DatasetAnnouncementBatchRequest,
    InvalidateCacheRequest,
    SubscriptionRequest,
    TaskCallbackRequest,
)
from warrener.core.errors import UnavailableError
from warrener.formats.json_utils import dump_json
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.triggers import parse_sources
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.schedules import WorkflowDeploymentRow, get_schedule_shard
from warrener_services.control_plane.events.journal import open_write_log
from warrener_services.control_plane.events.workflow_links import link_workflow
from warrener_services.control_plane.runs.run_admission import build_definition_row
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.events import consumers, deferred_task_callbacks, ingestion, subscriptions
from warrener_services.gateway.kinds import events
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.routes import cache
from warrener_services.gateway.routes import events as event_routes

SUBSCRIPTION_TOPIC = "subscription:default/all"
_CALL = {"call": {"function": "app.f"}}
_DEFERS = {"call": {"function": "app.f", "args": {"token": "{{ defer_token }}"}}, "defer": {"timeout": "1d"}}
_TRIGGERS: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "each": ({"datasets": ["raw/*"]}, {**_CALL, "produces": ["made/0"]}),
    "both": ({"datasets": ["raw/*", "drafts/*"]}, _CALL),
    "latest": ({"datasets": ["made/0"], "consume": "latest"}, _CALL),
    "defers": ({"datasets": ["drafts/*"]}, _DEFERS),
}
_SOURCES = {
    "feed": {"filter": "event.n >= 0", "key": "event.n", "map": {"announce": "raw/{{ event.n }}"}},
    "bells": {"map": {"signal": "bell", "key": "{{ event.n }}"}},
}
EVENTS = {"feed": [0, 1, 1, -1, None], "bells": [0, 1]}
"""The field `n` of each event, by source. `None` stands for an event that is not valid JSON."""
OUTCOMES = {"feed": ["accepted", "accepted", "dead", "duplicate", "filtered"], "bells": ["accepted", "accepted"]}
RAW = ["0", "1", "2"]


def set_up(tx: Transaction, shards: int) -> None:
    """Deploy the triggered workflows, create the event sources, and subscribe to all events."""
    with open_write_log(tx, START_TIME) as journal:
        for name, (on, task) in _TRIGGERS.items():
            one = WorkflowDefinition.parse({"workflow": name, "on": on, "tasks": {"t0": task}})
            version = WorkflowDeploymentRow(
                f"default/{name}", 1, one.digest, None, START_TIME, "tester", "tester", START_TIME
            )
            tx.write(ChangeSet(runs=RunChanges(definitions=[build_definition_row(one)])))
            tx.schedules.deploy(version, get_schedule_shard(version.schedule, shards))
            link_workflow(journal, version, one.definition)
        consumers.apply_sources(journal, "default", parse_sources({"sources": _SOURCES}), "tester")
        subscriptions.subscribe(journal, "default", SUBSCRIPTION_TOPIC, SubscriptionRequest())


async def send_events(gateway: GatewayContext, rng: Random) -> None:
    """Send events, announce data sets, pause and resume a trigger, and invalidate the cache."""

    async def in_turn(*requests: Callable[[], Awaitable[object]]) -> None:
        for request in requests:
            await asyncio.sleep(rng.uniform(0, 50))
            await _retry_until_available(request)

    def announce(path: str) -> Callable[[], Awaitable[object]]:
        announcements = DatasetAnnouncementBatchRequest(announcements=[{"dataset": path, "key": path}], by="tester")
        return partial(event_routes.announce, announcements, "default", gateway)

    trigger = KindRequest(gateway, rng.choice([*_TRIGGERS]), "trigger", "default")
    trigger_args = (trigger, PauseRequest(by="tester"))
    await asyncio.gather(
        *(
            in_turn(
                *[partial(ingestion.store_events, gateway, "default", source, [_make_event(place, n)])]
                * rng.choice((1, 2))
            )
            for source, numbers in EVENTS.items()
            for place, n in enumerate(numbers)
        ),
        *(in_turn(announce(path)) for path in ("raw/2", "drafts/0", "drafts/1", "drafts/2")),
        in_turn(partial(events.pause_consumer, *trigger_args), partial(events.resume_consumer, *trigger_args)),
        in_turn(
            *[partial(cache.invalidate_cache, InvalidateCacheRequest(older_than_s=0), "default", gateway)]
            * rng.randrange(3)
        ),
    )


async def complete_deferred_task(gateway: GatewayContext, token: str) -> None:
    """Complete a deferred task twice by callback. Only the first callback may count."""
    for output in (token, "a second answer"):
        await _retry_until_available(
            partial(deferred_task_callbacks.handle_callback, gateway, token, TaskCallbackRequest(output=output))
        )


async def _retry_until_available(request: Callable[[], Awaitable[object]]) -> None:
    """Repeat a request until it no longer fails with `UnavailableError`."""
    while True:
        with suppress(UnavailableError):
            await request()
            return
        await asyncio.sleep(1)


def _make_event(index: int, n: int | None) -> ingestion.IncomingEvent:
    return ingestion.IncomingEvent(b"no JSON" if n is None else dump_json({"n": n}).encode(), str(index), {})
