"""The client methods for datasets, events, the result cache, circuit breakers and subscriptions."""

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
    """The methods of `Client` for datasets and events."""

    @abstractmethod
    def _send(self, request: HttpRequest) -> Json: ...

    def announce(self, dataset: str, *, project: str | None = None, **extra: Any) -> PartitionView:
        """Announce a new version of a dataset partition.

        Args:
            dataset: The dataset and its partition, such as `sst/2026-03-01`.
            project: The dataset's project, if it is not the default project.
            **extra: Further fields of `AnnouncementRequest`: `digest`, `uri`, `checks` and `key`.
        """
        return parse_view(PartitionView, (self._send(_build_announce(project, [{"dataset": dataset, **extra}])))[0])

    def announce_many(
        self, announcements: Iterable[Mapping[str, Json]], *, project: str | None = None
    ) -> list[PartitionView]:
        """Announce up to 1,000 versions in one transaction. Each mapping has the fields of `AnnouncementRequest`."""
        return [parse_view(PartitionView, item) for item in self._send(_build_announce(project, announcements))]

    def retract(
        self, dataset: str, *, version: int | None = None, reason: str = "", project: str | None = None
    ) -> PartitionView:
        """Retract a version of a dataset partition, by default the newest, so that it is no longer used.

        Raises:
            NotFoundError: If there is no such version.
        """
        return parse_view(
            PartitionView,
            self._send(_build_post_with_actor(project, "retractions", dataset=dataset, version=version, reason=reason)),
        )

    def check_dataset(
        self, dataset: str, checks: Mapping[str, str], *, version: int | None = None, project: str | None = None
    ) -> PartitionView:
        """Record the results of checks on a version of a dataset partition.

        Args:
            dataset: The dataset and its partition.
            checks: The result of each check by name: `passed`, `warned` or `failed`. A failure blocks the version.
            version: The version that was checked. The default is the newest.
            project: The dataset's project, if it is not the default project.

        Raises:
            NotFoundError: If there is no such version.
        """
        return parse_view(
            PartitionView,
            self._send(
                _build_post_with_actor(project, "checks", dataset=dataset, version=version, checks=dict(checks))
            ),
        )

    def list_datasets(self, *, project: str | None = None, after: str = "") -> list[DatasetView]:
        """List up to 1,000 datasets, starting after the name `after`."""
        return [parse_view(DatasetView, item) for item in self._send(_build_get(project, "datasets", after=after))]

    def get_dataset(self, path: str, *, project: str | None = None, **extra: Any) -> DatasetDetailView:
        """Return a dataset or one of its partitions, with its newest versions.

        Args:
            path: The name of the dataset, optionally followed by a partition.
            project: The dataset's project, if it is not the default project.
            **extra: The query parameters `version`, `lineage`, `before` and `limit`.

        Raises:
            NotFoundError: If there is no such dataset or partition.
        """
        return parse_view(DatasetDetailView, self._send(_build_get(project, "dataset", path=path, **extra)))

    def get_provenance(self, run: str, output_format: Literal["ro-crate", "prov-json"] = "ro-crate") -> dict[str, Json]:
        """Return the provenance of a run as an RO-Crate or PROV-JSON document.

        Raises:
            NotFoundError: If there is no such run.
            ConflictError: If none of the run's tasks has started yet.
        """
        return dict(self._send(_build_get(None, "runs", run, "provenance", format=output_format)))

    def signal(
        self, name: str, event: Json = None, *, key: str | None = None, project: str | None = None
    ) -> StoredEventsResponse:
        """Send a signal to the tasks that await its name, now or later within their look-back period."""
        return parse_view(
            StoredEventsResponse,
            self._send(replace(_build_post(project, "signals", name=name, key=key, event=event), idempotent=False)),
        )

    def ingest(self, source: str, bodies: Iterable[str]) -> StoredEventsResponse:
        """Store up to 1,000 events for an event source.

        Args:
            source: The name of the source.
            bodies: The events, each as JSON text.

        Raises:
            NotFoundError: If there is no such source.
            OverloadedError: If the source cannot accept more events at the moment.
        """
        return parse_view(StoredEventsResponse, self._send(_build_ingest(source, bodies)))

    def complete(self, token: str, output: Json = None, *, error: str | None = None) -> CallbackResponse:
        """Complete the deferred task that has this callback token, with an output or with an error message.

        Raises:
            NotFoundError: If the token is unknown.
        """
        return parse_view(
            CallbackResponse, self._send(_build_post(None, "callbacks", token, output=output, error=error))
        )

    def apply_sources(self, file: Mapping[str, Json], *, dry_run: bool = False) -> ApplySourcesResponse:
        """Create or update the event sources that a file defines. With `dry_run`, only report the changes.

        Raises:
            InvalidWorkflowError: If the file is invalid.
        """
        return parse_view(
            ApplySourcesResponse, self._send(_build_post_with_actor(None, "sources", file=dict(file), dry_run=dry_run))
        )

    def remove_source(self, source: str) -> AffectedCountResponse:
        """Remove an event source.

        Raises:
            NotFoundError: If there is no such source.
            ConflictError: If the source still has unprocessed events.
        """
        return parse_view(AffectedCountResponse, self._send(_build_post(None, "sources", source, "remove")))

    def list_consumers(
        self, consumer_type: ConsumerType, *, project: str | None = None, after: str = ""
    ) -> list[ConsumerView]:
        """List up to 200 triggers of a project, or up to 200 event sources, starting after the name `after`."""
        return [
            parse_view(ConsumerView, item)
            for item in self._send(_build_get(project, "consumers", consumer_type, after=after))
        ]

    def list_deliveries(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None, **extra: Any
    ) -> list[DeliveryView]:
        """Return the latest deliveries to a trigger or an event source, with their outcomes.

        `extra` may contain the query parameters `outcome`, `before` and `limit`.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        return [
            parse_view(DeliveryView, item)
            for item in self._send(_build_get(project, "consumers", consumer_type, name, "deliveries", **extra))
        ]

    def pause_consumer(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None
    ) -> AffectedCountResponse:
        """Pause a trigger or source. It keeps its offset.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "pause")
        return parse_view(AffectedCountResponse, self._send(request))

    def resume_consumer(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None
    ) -> AffectedCountResponse:
        """Resume a paused trigger or source from its offset.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "resume")
        return parse_view(AffectedCountResponse, self._send(request))

    def replay_deliveries(
        self, consumer_type: ConsumerType, name: str, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> AffectedCountResponse:
        """Process the dead letters of a trigger or source again, with its current rule.

        `offsets` selects the dead letters. Without offsets, the first 10,000 are selected.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "replay", offsets=[*offsets])
        return parse_view(AffectedCountResponse, self._send(request))

    def discard_deliveries(
        self, consumer_type: ConsumerType, name: str, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> AffectedCountResponse:
        """Discard the dead letters of a trigger or source.

        `offsets` selects the dead letters. Without offsets, the first 10,000 are selected.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "discard", offsets=[*offsets])
        return parse_view(AffectedCountResponse, self._send(request))

    def get_cache_stats(self, *, project: str | None = None) -> CacheStatsView:
        """Return the statistics of a project's result cache."""
        return parse_view(CacheStatsView, self._send(_build_get(project, "cache")))

    def list_cache_entries(self, *, project: str | None = None, after: str = "") -> list[CacheEntryView]:
        """List up to 200 entries of the result cache, starting after the key `after`."""
        return [
            parse_view(CacheEntryView, item)
            for item in self._send(_build_get(project, "cache", "entries", after=after))
        ]

    def invalidate_cache(self, *, project: str | None = None, **filters: Any) -> AffectedCountResponse:
        """Delete the cached results that match all `filters`, which are the fields of `InvalidateCacheRequest`."""
        return parse_view(AffectedCountResponse, self._send(_build_post(project, "cache", "invalidations", **filters)))

    def list_circuits(self) -> list[CircuitView]:
        """List the circuit breakers that are open or have recorded failures."""
        return [parse_view(CircuitView, item) for item in self._send(_build_get(None, "circuits"))]

    def open_circuit(self, name: str, *, reason: str = "") -> AffectedCountResponse:
        """Open a circuit breaker, whose name is `target:NAME`, `external:NAME` or `host:NAME`."""
        request = _build_post_with_actor(None, "circuits", name, "open", reason=reason)
        return parse_view(AffectedCountResponse, self._send(request))

    def close_circuit(self, name: str) -> AffectedCountResponse:
        """Close a circuit breaker."""
        return parse_view(AffectedCountResponse, self._send(_build_post_with_actor(None, "circuits", name, "close")))

    def subscribe(self, name: str, *, project: str | None = None, **rule: Any) -> SubscriptionView:
        """Create a subscription, which records matching events from now on and keeps each for one day.

        `rule` holds the fields of `SubscriptionRequest`, which filter the events and say where to push them.
        """
        return parse_view(SubscriptionView, self._send(_build_post(project, "subscriptions", name, **rule)))

    def unsubscribe(self, name: str, *, project: str | None = None) -> AffectedCountResponse:
        """Delete a subscription.

        Raises:
            NotFoundError: If there is no such subscription.
        """
        return parse_view(AffectedCountResponse, self._send(_build_post(project, "subscriptions", name, "remove")))

    def list_subscriptions(self, *, project: str | None = None) -> list[SubscriptionView]:
        """List a project's subscriptions."""
        return [parse_view(SubscriptionView, item) for item in self._send(_build_get(project, "subscriptions"))]

    def poll_events(
        self, subscription: str, *, after: int | None = None, wait_s: float = 0, project: str | None = None
    ) -> EventPage:
        """Return the next events of a subscription.

        Args:
            subscription: The name of the subscription.
            after: The `offset` of the previous page.
            wait_s: How many seconds to wait if there are no events yet, up to 20.
            project: The subscription's project, if it is not the default project.

        Raises:
            NotFoundError: If there is no such subscription.
            ConflictError: If some of the requested events have already been deleted.
        """
        return parse_view(
            EventPage,
            self._send(_build_get(project, "subscriptions", subscription, "events", after=after, wait_s=wait_s)),
        )


class AsyncDataApi(ABC):
    """The methods of `AsyncClient` for datasets and events."""

    @abstractmethod
    async def _send(self, request: HttpRequest) -> Json: ...

    async def announce(self, dataset: str, *, project: str | None = None, **extra: Any) -> PartitionView:
        """Announce a new version of a dataset partition.

        Args:
            dataset: The dataset and its partition, such as `sst/2026-03-01`.
            project: The dataset's project, if it is not the default project.
            **extra: Further fields of `AnnouncementRequest`: `digest`, `uri`, `checks` and `key`.
        """
        return parse_view(
            PartitionView, (await self._send(_build_announce(project, [{"dataset": dataset, **extra}])))[0]
        )

    async def announce_many(
        self, announcements: Iterable[Mapping[str, Json]], *, project: str | None = None
    ) -> list[PartitionView]:
        """Announce up to 1,000 versions in one transaction. Each mapping has the fields of `AnnouncementRequest`."""
        return [parse_view(PartitionView, item) for item in await self._send(_build_announce(project, announcements))]

    async def retract(
        self, dataset: str, *, version: int | None = None, reason: str = "", project: str | None = None
    ) -> PartitionView:
        """Retract a version of a dataset partition, by default the newest, so that it is no longer used.

        Raises:
            NotFoundError: If there is no such version.
        """
        return parse_view(
            PartitionView,
            await self._send(
                _build_post_with_actor(project, "retractions", dataset=dataset, version=version, reason=reason)
            ),
        )

    async def check_dataset(
        self, dataset: str, checks: Mapping[str, str], *, version: int | None = None, project: str | None = None
    ) -> PartitionView:
        """Record the results of checks on a version of a dataset partition.

        Args:
            dataset: The dataset and its partition.
            checks: The result of each check by name: `passed`, `warned` or `failed`. A failure blocks the version.
            version: The version that was checked. The default is the newest.
            project: The dataset's project, if it is not the default project.

        Raises:
            NotFoundError: If there is no such version.
        """
        return parse_view(
            PartitionView,
            await self._send(
                _build_post_with_actor(project, "checks", dataset=dataset, version=version, checks=dict(checks))
            ),
        )

    async def list_datasets(self, *, project: str | None = None, after: str = "") -> list[DatasetView]:
        """List up to 1,000 datasets, starting after the name `after`."""
        return [
            parse_view(DatasetView, item) for item in await self._send(_build_get(project, "datasets", after=after))
        ]

    async def get_dataset(self, path: str, *, project: str | None = None, **extra: Any) -> DatasetDetailView:
        """Return a dataset or one of its partitions, with its newest versions.

        Args:
            path: The name of the dataset, optionally followed by a partition.
            project: The dataset's project, if it is not the default project.
            **extra: The query parameters `version`, `lineage`, `before` and `limit`.

        Raises:
            NotFoundError: If there is no such dataset or partition.
        """
        return parse_view(DatasetDetailView, await self._send(_build_get(project, "dataset", path=path, **extra)))

    async def get_provenance(
        self, run: str, output_format: Literal["ro-crate", "prov-json"] = "ro-crate"
    ) -> dict[str, Json]:
        """Return the provenance of a run as an RO-Crate or PROV-JSON document.

        Raises:
            NotFoundError: If there is no such run.
            ConflictError: If none of the run's tasks has started yet.
        """
        return dict(await self._send(_build_get(None, "runs", run, "provenance", format=output_format)))

    async def signal(
        self, name: str, event: Json = None, *, key: str | None = None, project: str | None = None
    ) -> StoredEventsResponse:
        """Send a signal to the tasks that await its name, now or later within their look-back period."""
        return parse_view(
            StoredEventsResponse,
            await self._send(
                replace(_build_post(project, "signals", name=name, key=key, event=event), idempotent=False)
            ),
        )

    async def ingest(self, source: str, bodies: Iterable[str]) -> StoredEventsResponse:
        """Store up to 1,000 events for an event source.

        Args:
            source: The name of the source.
            bodies: The events, each as JSON text.

        Raises:
            NotFoundError: If there is no such source.
            OverloadedError: If the source cannot accept more events at the moment.
        """
        return parse_view(StoredEventsResponse, await self._send(_build_ingest(source, bodies)))

    async def complete(self, token: str, output: Json = None, *, error: str | None = None) -> CallbackResponse:
        """Complete the deferred task that has this callback token, with an output or with an error message.

        Raises:
            NotFoundError: If the token is unknown.
        """
        return parse_view(
            CallbackResponse, await self._send(_build_post(None, "callbacks", token, output=output, error=error))
        )

    async def apply_sources(self, file: Mapping[str, Json], *, dry_run: bool = False) -> ApplySourcesResponse:
        """Create or update the event sources that a file defines. With `dry_run`, only report the changes.

        Raises:
            InvalidWorkflowError: If the file is invalid.
        """
        return parse_view(
            ApplySourcesResponse,
            await self._send(_build_post_with_actor(None, "sources", file=dict(file), dry_run=dry_run)),
        )

    async def remove_source(self, source: str) -> AffectedCountResponse:
        """Remove an event source.

        Raises:
            NotFoundError: If there is no such source.
            ConflictError: If the source still has unprocessed events.
        """
        return parse_view(AffectedCountResponse, await self._send(_build_post(None, "sources", source, "remove")))

    async def list_consumers(
        self, consumer_type: ConsumerType, *, project: str | None = None, after: str = ""
    ) -> list[ConsumerView]:
        """List up to 200 triggers of a project, or up to 200 event sources, starting after the name `after`."""
        return [
            parse_view(ConsumerView, item)
            for item in await self._send(_build_get(project, "consumers", consumer_type, after=after))
        ]

    async def list_deliveries(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None, **extra: Any
    ) -> list[DeliveryView]:
        """Return the latest deliveries to a trigger or an event source, with their outcomes.

        `extra` may contain the query parameters `outcome`, `before` and `limit`.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        return [
            parse_view(DeliveryView, item)
            for item in await self._send(_build_get(project, "consumers", consumer_type, name, "deliveries", **extra))
        ]

    async def pause_consumer(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None
    ) -> AffectedCountResponse:
        """Pause a trigger or source. It keeps its offset.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "pause")
        return parse_view(AffectedCountResponse, await self._send(request))

    async def resume_consumer(
        self, consumer_type: ConsumerType, name: str, *, project: str | None = None
    ) -> AffectedCountResponse:
        """Resume a paused trigger or source from its offset.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "resume")
        return parse_view(AffectedCountResponse, await self._send(request))

    async def replay_deliveries(
        self, consumer_type: ConsumerType, name: str, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> AffectedCountResponse:
        """Process the dead letters of a trigger or source again, with its current rule.

        `offsets` selects the dead letters. Without offsets, the first 10,000 are selected.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "replay", offsets=[*offsets])
        return parse_view(AffectedCountResponse, await self._send(request))

    async def discard_deliveries(
        self, consumer_type: ConsumerType, name: str, *, offsets: Iterable[int] = (), project: str | None = None
    ) -> AffectedCountResponse:
        """Discard the dead letters of a trigger or source.

        `offsets` selects the dead letters. Without offsets, the first 10,000 are selected.

        Raises:
            NotFoundError: If there is no such trigger or source.
        """
        request = _build_post_with_actor(project, "consumers", consumer_type, name, "discard", offsets=[*offsets])
        return parse_view(AffectedCountResponse, await self._send(request))

    async def get_cache_stats(self, *, project: str | None = None) -> CacheStatsView:
        """Return the statistics of a project's result cache."""
        return parse_view(CacheStatsView, await self._send(_build_get(project, "cache")))

    async def list_cache_entries(self, *, project: str | None = None, after: str = "") -> list[CacheEntryView]:
        """List up to 200 entries of the result cache, starting after the key `after`."""
        return [
            parse_view(CacheEntryView, item)
            for item in await self._send(_build_get(project, "cache", "entries", after=after))
        ]

    async def invalidate_cache(self, *, project: str | None = None, **filters: Any) -> AffectedCountResponse:
        """Delete the cached results that match all `filters`, which are the fields of `InvalidateCacheRequest`."""
        return parse_view(
            AffectedCountResponse, await self._send(_build_post(project, "cache", "invalidations", **filters))
        )

    async def list_circuits(self) -> list[CircuitView]:
        """List the circuit breakers that are open or have recorded failures."""
        return [parse_view(CircuitView, item) for item in await self._send(_build_get(None, "circuits"))]

    async def open_circuit(self, name: str, *, reason: str = "") -> AffectedCountResponse:
        """Open a circuit breaker, whose name is `target:NAME`, `external:NAME` or `host:NAME`."""
        request = _build_post_with_actor(None, "circuits", name, "open", reason=reason)
        return parse_view(AffectedCountResponse, await self._send(request))

    async def close_circuit(self, name: str) -> AffectedCountResponse:
        """Close a circuit breaker."""
        return parse_view(
            AffectedCountResponse, await self._send(_build_post_with_actor(None, "circuits", name, "close"))
        )

    async def subscribe(self, name: str, *, project: str | None = None, **rule: Any) -> SubscriptionView:
        """Create a subscription, which records matching events from now on and keeps each for one day.

        `rule` holds the fields of `SubscriptionRequest`, which filter the events and say where to push them.
        """
        return parse_view(SubscriptionView, await self._send(_build_post(project, "subscriptions", name, **rule)))

    async def unsubscribe(self, name: str, *, project: str | None = None) -> AffectedCountResponse:
        """Delete a subscription.

        Raises:
            NotFoundError: If there is no such subscription.
        """
        return parse_view(
            AffectedCountResponse, await self._send(_build_post(project, "subscriptions", name, "remove"))
        )

    async def list_subscriptions(self, *, project: str | None = None) -> list[SubscriptionView]:
        """List a project's subscriptions."""
        return [parse_view(SubscriptionView, item) for item in await self._send(_build_get(project, "subscriptions"))]

    async def poll_events(
        self, subscription: str, *, after: int | None = None, wait_s: float = 0, project: str | None = None
    ) -> EventPage:
        """Return the next events of a subscription.

        Args:
            subscription: The name of the subscription.
            after: The `offset` of the previous page.
            wait_s: How many seconds to wait if there are no events yet, up to 20.
            project: The subscription's project, if it is not the default project.

        Raises:
            NotFoundError: If there is no such subscription.
            ConflictError: If some of the requested events have already been deleted.
        """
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
    """Build the request for announcements. Each gets a key, like the ID of an ingested event, so retries are safe."""
    return _build_post_with_actor(
        project,
        "announcements",
        announcements=[{**item, "key": item.get("key") or token_hex(10)} for item in announcements],
    )


def _build_ingest(source: str, bodies: Iterable[str]) -> HttpRequest:
    return _build_post(
        None, "sources", source, "batches", events=[{"body": item, "id": token_hex(10)} for item in bodies]
    )
