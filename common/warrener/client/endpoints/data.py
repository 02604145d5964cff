"""The methods of both clients that are about data sets, events, the cache, circuits and subscriptions."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import replace
from secrets import token_hex
from typing import Any, Literal

from warrener.api.data import (
    Affected,
    CachedView,
    CacheStats,
    CallbackView,
    CircuitView,
    ConsumerSort,
    ConsumerView,
    DatasetDetail,
    DatasetView,
    PartitionView,
    SourcesApplied,
    Steering,
    StoredEvents,
    SubscriptionView,
    UptakeView,
    WatchedPage,
)
from warrener.client.address import default_owner
from warrener.client.requests import Ask, json_body, path_of
from warrener.client.responses import read
from warrener.core.json_utils import Json


class DataQuestions(ABC):
    """The questions of `Client` about data and events."""

    @abstractmethod
    def _ask(self, ask: Ask) -> Json: ...

    def announce(self, dataset: str, *, project: str | None = None, **more: Any) -> PartitionView:
        """Announce a new version of a partition; `more`: as `AnnouncementAsked` has it."""
        return read(PartitionView, (self._ask(_announcing(project, [{"dataset": dataset, **more}])))[0])

    def announce_many(
        self, announcements: Iterable[Mapping[str, Json]], *, project: str | None = None
    ) -> list[PartitionView]:
        """Announce up to 1,000 versions, all or none."""
        return [read(PartitionView, one) for one in self._ask(_announcing(project, announcements))]

    def retract(
        self, dataset: str, *, version: int | None = None, reason: str = "", project: str | None = None
    ) -> PartitionView:
        """Take a version back, by default the newest. Raises NotFound."""
        return read(
            PartitionView, self._ask(_signed(project, "retractions", dataset=dataset, version=version, reason=reason))
        )

    def check_dataset(
        self, dataset: str, checks: Mapping[str, str], *, version: int | None = None, project: str | None = None
    ) -> PartitionView:
        """Add results of checks to a version: `passed`, `warned`, or `failed`, which blocks it. Raises NotFound."""
        return read(
            PartitionView, self._ask(_signed(project, "checks", dataset=dataset, version=version, checks=dict(checks)))
        )

    def datasets(self, *, project: str | None = None, after: str = "") -> list[DatasetView]:
        """List up to 1,000 data sets, behind the name `after`."""
        return [read(DatasetView, one) for one in self._ask(_get(project, "datasets", after=after))]

    def dataset(self, path: str, *, project: str | None = None, **more: Any) -> DatasetDetail:
        """Return a data set or a partition; `more`: `version`, `lineage`, `before`, `limit`. Raises NotFound."""
        return read(DatasetDetail, self._ask(_get(project, "dataset", path=path, **more)))

    def provenance(self, run: str, form: Literal["ro-crate", "prov-json"] = "ro-crate") -> dict[str, Json]:
        """Return the provenance of a run as a document. Raises NotFound, and Conflict before any task has begun."""
        return dict(self._ask(_get(None, "runs", run, "provenance", format=form)))

    def signal(
        self, name: str, event: Json = None, *, key: str | None = None, project: str | None = None
    ) -> StoredEvents:
        """Give an event to the tasks that await its name, now or within their look-back."""
        return read(
            StoredEvents, self._ask(replace(_post(project, "signals", name=name, key=key, event=event), safe=False))
        )

    def ingest(self, source: str, bodies: Iterable[str]) -> StoredEvents:
        """Store up to 1,000 events of a source, each a text of JSON. Raises NotFound, and Overloaded."""
        return read(StoredEvents, self._ask(_ingesting(source, bodies)))

    def complete(self, token: str, output: Json = None, *, error: str | None = None) -> CallbackView:
        """End a deferred task with an output, or an error. Raises NotFound."""
        return read(CallbackView, self._ask(_post(None, "callbacks", token, output=output, error=error)))

    def apply_sources(self, file: Mapping[str, Json], *, dry_run: bool = False) -> SourcesApplied:
        """Let the sources of a file hold. Raises InvalidWorkflow."""
        return read(SourcesApplied, self._ask(_signed(None, "sources", file=dict(file), dry_run=dry_run)))

    def remove_source(self, source: str) -> Affected:
        """Remove a source. Raises NotFound, and Conflict while it has events to decide on."""
        return read(Affected, self._ask(_post(None, "sources", source, "remove")))

    def consumers(self, sort: ConsumerSort, *, project: str | None = None, after: str = "") -> list[ConsumerView]:
        """List up to 200 triggers of a project, or the sources."""
        return [read(ConsumerView, one) for one in self._ask(_get(project, "consumers", sort, after=after))]

    def uptakes(self, sort: ConsumerSort, name: str, *, project: str | None = None, **more: Any) -> list[UptakeView]:
        """Return the latest decisions of a consumer; `more`: `outcome`, `before`, `limit`. Raises NotFound."""
        return [read(UptakeView, one) for one in self._ask(_get(project, "consumers", sort, name, "uptakes", **more))]

    def steer_consumer(
        self, sort: ConsumerSort, name: str, what: Steering, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> Affected:
        """Pause or resume a consumer, or replay or discard its dead letters. Raises NotFound."""
        return read(Affected, self._ask(_signed(project, "consumers", sort, name, what, offsets=[*offsets])))

    def cache_stats(self, *, project: str | None = None) -> CacheStats:
        """Return the accounting of the cache."""
        return read(CacheStats, self._ask(_get(project, "cache")))

    def cached(self, *, project: str | None = None, after: str = "") -> list[CachedView]:
        """List up to 200 keys of the cache, behind the key `after`."""
        return [read(CachedView, one) for one in self._ask(_get(project, "cache", "results", after=after))]

    def invalidate(self, *, project: str | None = None, **which: Any) -> Affected:
        """Drop results from the cache; `which`: as `InvalidationAsked` has it."""
        return read(Affected, self._ask(_post(project, "cache", "invalidations", **which)))

    def circuits(self) -> list[CircuitView]:
        """List the circuits that are open, or have had faults."""
        return [read(CircuitView, one) for one in self._ask(_get(None, "circuits"))]

    def steer_circuit(self, name: str, what: Literal["open", "close"], *, reason: str = "") -> Affected:
        """Open or close a circuit: `target:NAME`, `framework:NAME` or `host:NAME`."""
        return read(Affected, self._ask(_signed(None, "circuits", name, what, reason=reason)))

    def subscribe(self, name: str, *, project: str | None = None, **rule: Any) -> SubscriptionView:
        """Keep events from now on, for a day each; `rule`: as `SubscriptionAsked` has it."""
        return read(SubscriptionView, self._ask(_post(project, "subscriptions", name, **rule)))

    def unsubscribe(self, name: str, *, project: str | None = None) -> Affected:
        """End a subscription. Raises NotFound."""
        return read(Affected, self._ask(_post(project, "subscriptions", name, "remove")))

    def subscriptions(self, *, project: str | None = None) -> list[SubscriptionView]:
        """List the subscriptions."""
        return [read(SubscriptionView, one) for one in self._ask(_get(project, "subscriptions"))]

    def events(
        self, subscription: str, *, after: int | None = None, wait_s: float = 0, project: str | None = None
    ) -> WatchedPage:
        """Return the next events; waits up to 20 s for some. Raises NotFound, and Conflict if some are gone."""
        return read(
            WatchedPage, self._ask(_get(project, "subscriptions", subscription, "events", after=after, wait_s=wait_s))
        )


class AsyncDataQuestions(ABC):
    """The questions of `AsyncClient` about data and events."""

    @abstractmethod
    async def _ask(self, ask: Ask) -> Json: ...

    async def announce(self, dataset: str, *, project: str | None = None, **more: Any) -> PartitionView:
        """Announce a new version of a partition; `more`: as `AnnouncementAsked` has it."""
        return read(PartitionView, (await self._ask(_announcing(project, [{"dataset": dataset, **more}])))[0])

    async def announce_many(
        self, announcements: Iterable[Mapping[str, Json]], *, project: str | None = None
    ) -> list[PartitionView]:
        """Announce up to 1,000 versions, all or none."""
        return [read(PartitionView, one) for one in await self._ask(_announcing(project, announcements))]

    async def retract(
        self, dataset: str, *, version: int | None = None, reason: str = "", project: str | None = None
    ) -> PartitionView:
        """Take a version back, by default the newest. Raises NotFound."""
        return read(
            PartitionView,
            await self._ask(_signed(project, "retractions", dataset=dataset, version=version, reason=reason)),
        )

    async def check_dataset(
        self, dataset: str, checks: Mapping[str, str], *, version: int | None = None, project: str | None = None
    ) -> PartitionView:
        """Add results of checks to a version: `passed`, `warned`, or `failed`, which blocks it. Raises NotFound."""
        return read(
            PartitionView,
            await self._ask(_signed(project, "checks", dataset=dataset, version=version, checks=dict(checks))),
        )

    async def datasets(self, *, project: str | None = None, after: str = "") -> list[DatasetView]:
        """List up to 1,000 data sets, behind the name `after`."""
        return [read(DatasetView, one) for one in await self._ask(_get(project, "datasets", after=after))]

    async def dataset(self, path: str, *, project: str | None = None, **more: Any) -> DatasetDetail:
        """Return a data set or a partition; `more`: `version`, `lineage`, `before`, `limit`. Raises NotFound."""
        return read(DatasetDetail, await self._ask(_get(project, "dataset", path=path, **more)))

    async def provenance(self, run: str, form: Literal["ro-crate", "prov-json"] = "ro-crate") -> dict[str, Json]:
        """Return the provenance of a run as a document. Raises NotFound, and Conflict before any task has begun."""
        return dict(await self._ask(_get(None, "runs", run, "provenance", format=form)))

    async def signal(
        self, name: str, event: Json = None, *, key: str | None = None, project: str | None = None
    ) -> StoredEvents:
        """Give an event to the tasks that await its name, now or within their look-back."""
        return read(
            StoredEvents,
            await self._ask(replace(_post(project, "signals", name=name, key=key, event=event), safe=False)),
        )

    async def ingest(self, source: str, bodies: Iterable[str]) -> StoredEvents:
        """Store up to 1,000 events of a source, each a text of JSON. Raises NotFound, and Overloaded."""
        return read(StoredEvents, await self._ask(_ingesting(source, bodies)))

    async def complete(self, token: str, output: Json = None, *, error: str | None = None) -> CallbackView:
        """End a deferred task with an output, or an error. Raises NotFound."""
        return read(CallbackView, await self._ask(_post(None, "callbacks", token, output=output, error=error)))

    async def apply_sources(self, file: Mapping[str, Json], *, dry_run: bool = False) -> SourcesApplied:
        """Let the sources of a file hold. Raises InvalidWorkflow."""
        return read(SourcesApplied, await self._ask(_signed(None, "sources", file=dict(file), dry_run=dry_run)))

    async def remove_source(self, source: str) -> Affected:
        """Remove a source. Raises NotFound, and Conflict while it has events to decide on."""
        return read(Affected, await self._ask(_post(None, "sources", source, "remove")))

    async def consumers(self, sort: ConsumerSort, *, project: str | None = None, after: str = "") -> list[ConsumerView]:
        """List up to 200 triggers of a project, or the sources."""
        return [read(ConsumerView, one) for one in await self._ask(_get(project, "consumers", sort, after=after))]

    async def uptakes(
        self, sort: ConsumerSort, name: str, *, project: str | None = None, **more: Any
    ) -> list[UptakeView]:
        """Return the latest decisions of a consumer; `more`: `outcome`, `before`, `limit`. Raises NotFound."""
        return [
            read(UptakeView, one) for one in await self._ask(_get(project, "consumers", sort, name, "uptakes", **more))
        ]

    async def steer_consumer(
        self, sort: ConsumerSort, name: str, what: Steering, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> Affected:
        """Pause or resume a consumer, or replay or discard its dead letters. Raises NotFound."""
        return read(Affected, await self._ask(_signed(project, "consumers", sort, name, what, offsets=[*offsets])))

    async def cache_stats(self, *, project: str | None = None) -> CacheStats:
        """Return the accounting of the cache."""
        return read(CacheStats, await self._ask(_get(project, "cache")))

    async def cached(self, *, project: str | None = None, after: str = "") -> list[CachedView]:
        """List up to 200 keys of the cache, behind the key `after`."""
        return [read(CachedView, one) for one in await self._ask(_get(project, "cache", "results", after=after))]

    async def invalidate(self, *, project: str | None = None, **which: Any) -> Affected:
        """Drop results from the cache; `which`: as `InvalidationAsked` has it."""
        return read(Affected, await self._ask(_post(project, "cache", "invalidations", **which)))

    async def circuits(self) -> list[CircuitView]:
        """List the circuits that are open, or have had faults."""
        return [read(CircuitView, one) for one in await self._ask(_get(None, "circuits"))]

    async def steer_circuit(self, name: str, what: Literal["open", "close"], *, reason: str = "") -> Affected:
        """Open or close a circuit: `target:NAME`, `framework:NAME` or `host:NAME`."""
        return read(Affected, await self._ask(_signed(None, "circuits", name, what, reason=reason)))

    async def subscribe(self, name: str, *, project: str | None = None, **rule: Any) -> SubscriptionView:
        """Keep events from now on, for a day each; `rule`: as `SubscriptionAsked` has it."""
        return read(SubscriptionView, await self._ask(_post(project, "subscriptions", name, **rule)))

    async def unsubscribe(self, name: str, *, project: str | None = None) -> Affected:
        """End a subscription. Raises NotFound."""
        return read(Affected, await self._ask(_post(project, "subscriptions", name, "remove")))

    async def subscriptions(self, *, project: str | None = None) -> list[SubscriptionView]:
        """List the subscriptions."""
        return [read(SubscriptionView, one) for one in await self._ask(_get(project, "subscriptions"))]

    async def events(
        self, subscription: str, *, after: int | None = None, wait_s: float = 0, project: str | None = None
    ) -> WatchedPage:
        """Return the next events; waits up to 20 s for some. Raises NotFound, and Conflict if some are gone."""
        return read(
            WatchedPage,
            await self._ask(_get(project, "subscriptions", subscription, "events", after=after, wait_s=wait_s)),
        )


def _get(project: str | None, /, *steps: str, **query: Json) -> Ask:
    return Ask(
        "GET", path_of(*steps), {name: one for name, one in {"project": project, **query}.items() if one is not None}
    )


def _post(project: str | None, /, *steps: str, **body: Json) -> Ask:
    return replace(_get(project, *steps), method="POST", body=json_body(body))


def _signed(project: str | None, /, *steps: str, **body: Json) -> Ask:
    return _post(project, *steps, by=default_owner(), **body)


def _announcing(project: str | None, announcements: Iterable[Mapping[str, Json]]) -> Ask:
    """Each announcement gets a key now, and below each event an id, so that repeating the request is safe."""
    return _signed(
        project,
        "announcements",
        announcements=[{**one, "key": one.get("key") or token_hex(10)} for one in announcements],
    )


def _ingesting(source: str, bodies: Iterable[str]) -> Ask:
    return _post(None, "sources", source, "batches", events=[{"body": one, "id": token_hex(10)} for one in bodies])
