"""The methods of both clients that are about data sets, events, the cache, circuits and subscriptions."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import replace
from secrets import token_hex
from typing import Any, Literal

from warrener.api.data import (
    AffectedCountResponse,
    ApplySourcesResponse,
    CacheEntryView,
    CacheStatsView,
    CallbackResponse,
    CircuitView,
    ConsumerAction,
    ConsumerType,
    ConsumerView,
    DatasetDetailView,
    DatasetView,
    DeliveryView,
    EventPage,
    PartitionView,
    StoredEventsResponse,
    SubscriptionView,
)
from warrener.client.address import get_default_owner
from warrener.client.requests import HttpRequest, build_path, encode_json_body
from warrener.client.responses import parse_view
from warrener.core.json_utils import Json


class DataApi(ABC):
    """The questions of `Client` about data and events."""

    @abstractmethod
    def _send(self, request: HttpRequest) -> Json: ...

    def announce(self, dataset: str, *, project: str | None = None, **extra: Any) -> PartitionView:
        """Announce a new version of a partition; `more`: as `AnnouncementRequest` has it."""
        return parse_view(PartitionView, (self._send(_build_announce(project, [{"dataset": dataset, **extra}])))[0])

    def announce_many(
        self, announcements: Iterable[Mapping[str, Json]], *, project: str | None = None
    ) -> list[PartitionView]:
        """Announce up to 1,000 versions, all or none."""
        return [parse_view(PartitionView, item) for item in self._send(_build_announce(project, announcements))]

    def retract(
        self, dataset: str, *, version: int | None = None, reason: str = "", project: str | None = None
    ) -> PartitionView:
        """Take a version back, by default the newest. Raises NotFound."""
        return parse_view(
            PartitionView,
            self._send(_build_post_with_actor(project, "retractions", dataset=dataset, version=version, reason=reason)),
        )

    def check_dataset(
        self, dataset: str, checks: Mapping[str, str], *, version: int | None = None, project: str | None = None
    ) -> PartitionView:
        """Add results of checks to a version: `passed`, `warned`, or `failed`, which blocks it. Raises NotFound."""
        return parse_view(
            PartitionView,
            self._send(
                _build_post_with_actor(project, "checks", dataset=dataset, version=version, checks=dict(checks))
            ),
        )

    def list_datasets(self, *, project: str | None = None, after: str = "") -> list[DatasetView]:
        """List up to 1,000 data sets, behind the name `after`."""
        return [parse_view(DatasetView, item) for item in self._send(_build_get(project, "datasets", after=after))]

    def get_dataset(self, path: str, *, project: str | None = None, **extra: Any) -> DatasetDetailView:
        """Return a data set or a partition; `more`: `version`, `lineage`, `before`, `limit`. Raises NotFound."""
        return parse_view(DatasetDetailView, self._send(_build_get(project, "dataset", path=path, **extra)))

    def get_provenance(self, run: str, output_format: Literal["ro-crate", "prov-json"] = "ro-crate") -> dict[str, Json]:
        """Return the provenance of a run as a document. Raises NotFound, and Conflict before any task has begun."""
        return dict(self._send(_build_get(None, "runs", run, "provenance", format=output_format)))

    def signal(
        self, name: str, event: Json = None, *, key: str | None = None, project: str | None = None
    ) -> StoredEventsResponse:
        """Give an event to the tasks that await its name, now or within their look-back."""
        return parse_view(
            StoredEventsResponse,
            self._send(replace(_build_post(project, "signals", name=name, key=key, event=event), idempotent=False)),
        )

    def ingest(self, source: str, bodies: Iterable[str]) -> StoredEventsResponse:
        """Store up to 1,000 events of a source, each a text of JSON. Raises NotFound, and Overloaded."""
        return parse_view(StoredEventsResponse, self._send(_build_ingest(source, bodies)))

    def complete(self, token: str, output: Json = None, *, error: str | None = None) -> CallbackResponse:
        """End a deferred task with an output, or an error. Raises NotFound."""
        return parse_view(
            CallbackResponse, self._send(_build_post(None, "callbacks", token, output=output, error=error))
        )

    def apply_sources(self, file: Mapping[str, Json], *, dry_run: bool = False) -> ApplySourcesResponse:
        """Let the sources of a file hold. Raises InvalidWorkflow."""
        return parse_view(
            ApplySourcesResponse, self._send(_build_post_with_actor(None, "sources", file=dict(file), dry_run=dry_run))
        )

    def remove_source(self, source: str) -> AffectedCountResponse:
        """Remove a source. Raises NotFound, and Conflict while it has events to decide on."""
        return parse_view(AffectedCountResponse, self._send(_build_post(None, "sources", source, "remove")))

    def list_consumers(
        self, consumer_type: ConsumerType, *, project: str | None = None, after: str = ""
    ) -> list[ConsumerView]:
        """List up to 200 triggers of a project, or the sources."""
        return [
            parse_view(ConsumerView, item)
            for item in self._send(_build_get(project, "consumers", consumer_type, after=after))
        ]

    def list_deliveries(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None, **extra: Any
    ) -> list[DeliveryView]:
        """Return the latest decisions of a consumer; `more`: `outcome`, `before`, `limit`. Raises NotFound."""
        return [
            parse_view(DeliveryView, item)
            for item in self._send(_build_get(project, "consumers", consumer_type, name, "uptakes", **extra))
        ]

    def control_consumer(
        self,
        consumer_type: ConsumerType,
        name: str,
        action: ConsumerAction,
        *,
        offsets: Iterable[int] = (),
        project: str | None = None,
    ) -> AffectedCountResponse:
        """Pause or resume a consumer, or replay or discard its dead letters. Raises NotFound."""
        return parse_view(
            AffectedCountResponse,
            self._send(_build_post_with_actor(project, "consumers", consumer_type, name, action, offsets=[*offsets])),
        )

    def get_cache_stats(self, *, project: str | None = None) -> CacheStatsView:
        """Return the accounting of the cache."""
        return parse_view(CacheStatsView, self._send(_build_get(project, "cache")))

    def list_cache_entries(self, *, project: str | None = None, after: str = "") -> list[CacheEntryView]:
        """List up to 200 keys of the cache, behind the key `after`."""
        return [
            parse_view(CacheEntryView, item)
            for item in self._send(_build_get(project, "cache", "results", after=after))
        ]

    def invalidate_cache(self, *, project: str | None = None, **filters: Any) -> AffectedCountResponse:
        """Drop results from the cache; `which`: as `InvalidateCacheRequest` has it."""
        return parse_view(AffectedCountResponse, self._send(_build_post(project, "cache", "invalidations", **filters)))

    def list_circuits(self) -> list[CircuitView]:
        """List the circuits that are open, or have had faults."""
        return [parse_view(CircuitView, item) for item in self._send(_build_get(None, "circuits"))]

    def control_circuit(
        self, name: str, action: Literal["open", "close"], *, reason: str = ""
    ) -> AffectedCountResponse:
        """Open or close a circuit: `target:NAME`, `framework:NAME` or `host:NAME`."""
        return parse_view(
            AffectedCountResponse, self._send(_build_post_with_actor(None, "circuits", name, action, reason=reason))
        )

    def subscribe(self, name: str, *, project: str | None = None, **rule: Any) -> SubscriptionView:
        """Keep events from now on, for a day each; `rule`: as `SubscriptionRequest` has it."""
        return parse_view(SubscriptionView, self._send(_build_post(project, "subscriptions", name, **rule)))

    def unsubscribe(self, name: str, *, project: str | None = None) -> AffectedCountResponse:
        """End a subscription. Raises NotFound."""
        return parse_view(AffectedCountResponse, self._send(_build_post(project, "subscriptions", name, "remove")))

    def list_subscriptions(self, *, project: str | None = None) -> list[SubscriptionView]:
        """List the subscriptions."""
        return [parse_view(SubscriptionView, item) for item in self._send(_build_get(project, "subscriptions"))]

    def poll_events(
        self, subscription: str, *, after: int | None = None, wait_s: float = 0, project: str | None = None
    ) -> EventPage:
        """Return the next events; waits up to 20 s for some. Raises NotFound, and Conflict if some are gone."""
        return parse_view(
            EventPage,
            self._send(_build_get(project, "subscriptions", subscription, "events", after=after, wait_s=wait_s)),
        )


class AsyncDataApi(ABC):
    """The questions of `AsyncClient` about data and events."""

    @abstractmethod
    async def _send(self, request: HttpRequest) -> Json: ...

    async def announce(self, dataset: str, *, project: str | None = None, **extra: Any) -> PartitionView:
        """Announce a new version of a partition; `more`: as `AnnouncementRequest` has it."""
        return parse_view(
            PartitionView, (await self._send(_build_announce(project, [{"dataset": dataset, **extra}])))[0]
        )

    async def announce_many(
        self, announcements: Iterable[Mapping[str, Json]], *, project: str | None = None
    ) -> list[PartitionView]:
        """Announce up to 1,000 versions, all or none."""
        return [parse_view(PartitionView, item) for item in await self._send(_build_announce(project, announcements))]

    async def retract(
        self, dataset: str, *, version: int | None = None, reason: str = "", project: str | None = None
    ) -> PartitionView:
        """Take a version back, by default the newest. Raises NotFound."""
        return parse_view(
            PartitionView,
            await self._send(
                _build_post_with_actor(project, "retractions", dataset=dataset, version=version, reason=reason)
            ),
        )

    async def check_dataset(
        self, dataset: str, checks: Mapping[str, str], *, version: int | None = None, project: str | None = None
    ) -> PartitionView:
        """Add results of checks to a version: `passed`, `warned`, or `failed`, which blocks it. Raises NotFound."""
        return parse_view(
            PartitionView,
            await self._send(
                _build_post_with_actor(project, "checks", dataset=dataset, version=version, checks=dict(checks))
            ),
        )

    async def list_datasets(self, *, project: str | None = None, after: str = "") -> list[DatasetView]:
        """List up to 1,000 data sets, behind the name `after`."""
        return [
            parse_view(DatasetView, item) for item in await self._send(_build_get(project, "datasets", after=after))
        ]

    async def get_dataset(self, path: str, *, project: str | None = None, **extra: Any) -> DatasetDetailView:
        """Return a data set or a partition; `more`: `version`, `lineage`, `before`, `limit`. Raises NotFound."""
        return parse_view(DatasetDetailView, await self._send(_build_get(project, "dataset", path=path, **extra)))

    async def get_provenance(
        self, run: str, output_format: Literal["ro-crate", "prov-json"] = "ro-crate"
    ) -> dict[str, Json]:
        """Return the provenance of a run as a document. Raises NotFound, and Conflict before any task has begun."""
        return dict(await self._send(_build_get(None, "runs", run, "provenance", format=output_format)))

    async def signal(
        self, name: str, event: Json = None, *, key: str | None = None, project: str | None = None
    ) -> StoredEventsResponse:
        """Give an event to the tasks that await its name, now or within their look-back."""
        return parse_view(
            StoredEventsResponse,
            await self._send(
                replace(_build_post(project, "signals", name=name, key=key, event=event), idempotent=False)
            ),
        )

    async def ingest(self, source: str, bodies: Iterable[str]) -> StoredEventsResponse:
        """Store up to 1,000 events of a source, each a text of JSON. Raises NotFound, and Overloaded."""
        return parse_view(StoredEventsResponse, await self._send(_build_ingest(source, bodies)))

    async def complete(self, token: str, output: Json = None, *, error: str | None = None) -> CallbackResponse:
        """End a deferred task with an output, or an error. Raises NotFound."""
        return parse_view(
            CallbackResponse, await self._send(_build_post(None, "callbacks", token, output=output, error=error))
        )

    async def apply_sources(self, file: Mapping[str, Json], *, dry_run: bool = False) -> ApplySourcesResponse:
        """Let the sources of a file hold. Raises InvalidWorkflow."""
        return parse_view(
            ApplySourcesResponse,
            await self._send(_build_post_with_actor(None, "sources", file=dict(file), dry_run=dry_run)),
        )

    async def remove_source(self, source: str) -> AffectedCountResponse:
        """Remove a source. Raises NotFound, and Conflict while it has events to decide on."""
        return parse_view(AffectedCountResponse, await self._send(_build_post(None, "sources", source, "remove")))

    async def list_consumers(
        self, consumer_type: ConsumerType, *, project: str | None = None, after: str = ""
    ) -> list[ConsumerView]:
        """List up to 200 triggers of a project, or the sources."""
        return [
            parse_view(ConsumerView, item)
            for item in await self._send(_build_get(project, "consumers", consumer_type, after=after))
        ]

    async def list_deliveries(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None, **extra: Any
    ) -> list[DeliveryView]:
        """Return the latest decisions of a consumer; `more`: `outcome`, `before`, `limit`. Raises NotFound."""
        return [
            parse_view(DeliveryView, item)
            for item in await self._send(_build_get(project, "consumers", consumer_type, name, "uptakes", **extra))
        ]

    async def control_consumer(
        self,
        consumer_type: ConsumerType,
        name: str,
        action: ConsumerAction,
        *,
        offsets: Iterable[int] = (),
        project: str | None = None,
    ) -> AffectedCountResponse:
        """Pause or resume a consumer, or replay or discard its dead letters. Raises NotFound."""
        return parse_view(
            AffectedCountResponse,
            await self._send(
                _build_post_with_actor(project, "consumers", consumer_type, name, action, offsets=[*offsets])
            ),
        )

    async def get_cache_stats(self, *, project: str | None = None) -> CacheStatsView:
        """Return the accounting of the cache."""
        return parse_view(CacheStatsView, await self._send(_build_get(project, "cache")))

    async def list_cache_entries(self, *, project: str | None = None, after: str = "") -> list[CacheEntryView]:
        """List up to 200 keys of the cache, behind the key `after`."""
        return [
            parse_view(CacheEntryView, item)
            for item in await self._send(_build_get(project, "cache", "results", after=after))
        ]

    async def invalidate_cache(self, *, project: str | None = None, **filters: Any) -> AffectedCountResponse:
        """Drop results from the cache; `which`: as `InvalidateCacheRequest` has it."""
        return parse_view(
            AffectedCountResponse, await self._send(_build_post(project, "cache", "invalidations", **filters))
        )

    async def list_circuits(self) -> list[CircuitView]:
        """List the circuits that are open, or have had faults."""
        return [parse_view(CircuitView, item) for item in await self._send(_build_get(None, "circuits"))]

    async def control_circuit(
        self, name: str, action: Literal["open", "close"], *, reason: str = ""
    ) -> AffectedCountResponse:
        """Open or close a circuit: `target:NAME`, `framework:NAME` or `host:NAME`."""
        return parse_view(
            AffectedCountResponse,
            await self._send(_build_post_with_actor(None, "circuits", name, action, reason=reason)),
        )

    async def subscribe(self, name: str, *, project: str | None = None, **rule: Any) -> SubscriptionView:
        """Keep events from now on, for a day each; `rule`: as `SubscriptionRequest` has it."""
        return parse_view(SubscriptionView, await self._send(_build_post(project, "subscriptions", name, **rule)))

    async def unsubscribe(self, name: str, *, project: str | None = None) -> AffectedCountResponse:
        """End a subscription. Raises NotFound."""
        return parse_view(
            AffectedCountResponse, await self._send(_build_post(project, "subscriptions", name, "remove"))
        )

    async def list_subscriptions(self, *, project: str | None = None) -> list[SubscriptionView]:
        """List the subscriptions."""
        return [parse_view(SubscriptionView, item) for item in await self._send(_build_get(project, "subscriptions"))]

    async def poll_events(
        self, subscription: str, *, after: int | None = None, wait_s: float = 0, project: str | None = None
    ) -> EventPage:
        """Return the next events; waits up to 20 s for some. Raises NotFound, and Conflict if some are gone."""
        return parse_view(
            EventPage,
            await self._send(_build_get(project, "subscriptions", subscription, "events", after=after, wait_s=wait_s)),
        )


def _build_get(project: str | None, /, *segments: str, **query: Json) -> HttpRequest:
    return HttpRequest(
        "GET",
        build_path(*segments),
        {name: item for name, item in {"project": project, **query}.items() if item is not None},
    )


def _build_post(project: str | None, /, *segments: str, **body: Json) -> HttpRequest:
    return replace(_build_get(project, *segments), method="POST", body=encode_json_body(body))


def _build_post_with_actor(project: str | None, /, *segments: str, **body: Json) -> HttpRequest:
    return _build_post(project, *segments, by=get_default_owner(), **body)


def _build_announce(project: str | None, announcements: Iterable[Mapping[str, Json]]) -> HttpRequest:
    """Each announcement gets a key now, and below each event an id, so that repeating the request is safe."""
    return _build_post_with_actor(
        project,
        "announcements",
        announcements=[{**item, "key": item.get("key") or token_hex(10)} for item in announcements],
    )


def _build_ingest(source: str, bodies: Iterable[str]) -> HttpRequest:
    return _build_post(
        None, "sources", source, "batches", events=[{"body": item, "id": token_hex(10)} for item in bodies]
    )
