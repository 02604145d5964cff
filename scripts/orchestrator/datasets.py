"""The data set campaign: a schedule and incoming events announce partitions, each of which triggers two chained runs.

    schedule → `clock` ┐
                       ├→ raw/KEY → `refine` → fine/KEY → `publish`
    AMQP → source ─────┘

The campaign is set up through the REST API. Events enter through the exchange `warrener.in`, and the results are
counted from the events of a subscription.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

from scripts.orchestrator.generator import LoadMix
from scripts.orchestrator.waiting import wait_until
from warrener.broker.base import Broker, Message
from warrener.broker.topology import INGEST_EXCHANGE
from warrener.client.async_client import AsyncClient
from warrener.core.errors import ConflictError, GatewayUnavailableError
from warrener.formats.timezones import format_timestamp
from warrener.model.run_states import FINAL_RUN_STATES

_MAX_OCCURRENCES = 500
_QUIET_S = 1.0
"""How long to keep listening for duplicates once everything has arrived."""

Facts = Counter[tuple[str, str, str]]
"""Counts of (kind, subject, state) tuples, such as ("run", "refine", "failed")."""


class DataCampaign:
    """Predicts every occurrence, event, announcement and run, and compares them with what actually happens."""

    def __init__(self, broker: Broker, client: AsyncClient, rng: Random, shares: LoadMix) -> None:
        self._broker, self._client, self._rng, self._shares = broker, client, rng, shares
        self._name = f"mock-{Random().randrange(10**9):09d}"
        """The name of the campaign's project, source and subscription."""
        self._expected: Facts = Counter()
        self._observed: Facts = Counter()

    async def run(self, events: int, *, rate: float, timeout_s: float) -> tuple[dict[str, float], list[str]]:
        """Run the campaign, and return the totals and a message for each fact that is lost or duplicated."""
        await wait_until(
            self._client.get_health, lambda health: health.store, ignore=GatewayUnavailableError, timeout_s=timeout_s
        )
        async with AsyncExitStack() as undo:
            await self._set_up(undo, occurrences=min(_MAX_OCCURRENCES, 2 + int(events / rate)))
            started_s = time.monotonic()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._send(events, rate)
                    await self._listen()
            found = self._observed + await self._fetch_histories()
        wrong = {"lost": self._expected - found, "duplicated": found - self._expected}
        sorts = Counter(sort for sort, _, _ in found.elements())
        ends = Counter(state for sort, _, state in found.elements() if sort == "run")
        sums = {
            **{f"{sort}s": sorts[sort] for sort in ("occurrence", "event", "announcement")},
            "accepted": sorts["run"],
            **{str(end): ends[end] for end in sorted(FINAL_RUN_STATES)},
            **{how: some.total() for how, some in wrong.items()},
            "seconds": round(time.monotonic() - started_s, 2),
        }
        return sums, [f"{how}: {n} of {' '.join(fact)}" for how, some in wrong.items() for fact, n in some.items()]

    async def _set_up(self, undo: AsyncExitStack, occurrences: int) -> None:
        client, name = self._client, self._name
        await client.apply({"subscriptions": {name: {"topics": ["runs", "data"]}}}, project=name)
        undo.push_async_callback(client.delete, f"subscription/{name}", project=name)
        rule = {"filter": "event.size > 0", "key": "event.id"}
        await client.apply({"sources": {name: {**rule, "map": {"announce": "raw/{{ event.id }}"}}}}, project=name)
        undo.push_async_callback(self._remove_source)

        async def deploy(workflow: str, makes: str, key: str, **top: Any) -> None:
            task = {"argv": ["sh", "-c", '[ "${0%-*}" != bad ]', key], "produces": [f"{makes}/{key}"]}
            await client.deploy({"workflow": workflow, "tasks": {"work": task}, **top}, project=name)
            undo.push_async_callback(client.undeploy, workflow, project=name)

        for workflow, takes, makes in (("refine", "raw", "fine"), ("publish", "fine", "public")):
            on = {"datasets": [f"{takes}/*"], "params": {"key": "{{ partition }}"}}
            await deploy(workflow, makes, "{{ params.key }}", on=on, params={"key": ""})
        first = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=3)
        *times, end = (first + timedelta(seconds=n) for n in range(occurrences + 1))
        schedule = {
            "every": 1,
            "from": format_timestamp(first),
            "until": format_timestamp(end),
            "misfire": "all",
            "overlap": "allow",
        }
        await deploy("clock", "raw", "at-{{ run.logical_time | date('%H%M%S') }}", schedule=schedule)
        for instant in times:
            self._expected.update(
                [("occurrence", format_timestamp(instant), "succeeded"), ("run", "clock", "succeeded")]
            )
            self._expect_chain(f"at-{instant:%H%M%S}")

    async def _remove_source(self) -> None:
        await self._client.discard(f"source/{self._name}", project=self._name)
        with suppress(ConflictError):  # The source's unprocessed events will count as lost.
            await self._client.delete(f"source/{self._name}", project=self._name)

    def _expect_chain(self, key: str) -> None:
        fails = key.startswith("bad")
        made = ["raw"] if fails else ["raw", "fine", "public"]
        self._expected.update(("announcement", f"{dataset}/{key}", "announced") for dataset in made)
        runs = {"refine": "failed"} if fails else {"refine": "succeeded", "publish": "succeeded"}
        self._expected.update(("run", *run) for run in runs.items())

    async def _send(self, events: int, rate: float) -> None:
        await self._publish("junk", "no JSON", "dead")
        await self._publish("empty", '{"id": "empty", "size": 0}', "filtered")
        for n in range(events):
            key = f"{'bad' if self._rng.random() < self._shares.fail else 'good'}-{n}"
            body = json.dumps({"id": key, "size": 1})
            self._expect_chain(key)
            await self._publish(key, body, "accepted")
            if self._rng.random() < self._shares.twice:
                await self._publish(key, body, None)  # A repeated message with the same ID is not even stored.
                await self._publish(f"{key}-again", body, "duplicate")
            await asyncio.sleep(1 / rate)

    async def _publish(self, message_id: str, body: str, outcome: str | None) -> None:
        if outcome:
            self._expected["event", self._name, outcome] += 1
        await self._broker.publish(
            Message(INGEST_EXCHANGE, f"{self._name}.{self._name}", "", body.encode(), message_id)
        )

    async def _listen(self) -> None:
        """Count announcements and finished runs, until all have arrived and no more follow."""
        offset = None
        while True:
            is_open = any(sort in ("run", "announcement") for sort, _, _ in self._expected - self._observed)
            try:
                page = await self._client.poll_events(self._name, after=offset, wait_s=_QUIET_S, project=self._name)
            except GatewayUnavailableError:
                await asyncio.sleep(_QUIET_S)
                continue
            if not (is_open or page.events):
                return
            offset = page.offset
            for event in page.events:
                if event["topic"] == "data":
                    self._observed["announcement", f"{event['dataset']}/{event['partition']}", event["state"]] += 1
                elif event["state"] in FINAL_RUN_STATES:
                    self._observed["run", event["workflow"], event["state"]] += 1

    async def _fetch_histories(self) -> Facts:
        """Fetch the schedule's occurrences and the events' outcomes, which subscriptions do not report."""
        client, name = self._client, self._name
        page = await client.list_occurrences("clock", project=name, limit=2 * _MAX_OCCURRENCES)
        (source,) = await client.get("sources", project=name)
        occurrences = Counter(
            ("occurrence", format_timestamp(occurrence.logical_time), occurrence.run_state or occurrence.state)
            for occurrence in page.occurrences
        )
        return occurrences + Counter({("event", name, outcome): n for outcome, n in source.counts.items()})
