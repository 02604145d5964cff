"""The client methods for datasets, events, the result cache, circuit breakers and subscriptions."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from secrets import token_hex
from typing import Any, Literal

from warrener.client import api_models as api
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import build_path
from warrener.formats.json_utils import Json


class DatasetAndEventApi(ClientApiBase):
    """The client methods for datasets and events."""

    async def announce(
        self, /, dataset: str, *, project: str | None = None, **extra: Any
    ) -> api.datasets_and_events.DatasetVersionView:
        """Announce a new version of a dataset partition.

        Args:
            dataset: The dataset and its partition, such as `sst/2026-03-01`.
            project: The dataset's project, if it is not the default project.
            **extra: Further fields of `DatasetAnnouncementRequest`: `digest`, `uri` and `key`.
        """
        (partition,) = await self.announce_many([{"dataset": dataset, **extra}], project=project)
        return partition

    async def announce_many(
        self, announcements: Iterable[Mapping[str, Json]], *, project: str | None = None
    ) -> list[api.datasets_and_events.DatasetVersionView]:
        """Announce up to 1,000 versions in one transaction. Each has the fields of `DatasetAnnouncementRequest`."""
        keyed = [{**item, "key": item.get("key") or token_hex(10)} for item in announcements]  # Keys make retries safe.
        body = {"by": self._owner, "announcements": keyed, "run": os.environ.get("WARRENER_RUN") or None}
        return await self._post(
            list[api.datasets_and_events.DatasetVersionView], "/announcements", body, project=project
        )

    async def get_provenance(
        self, run: str, output_format: Literal["ro-crate", "prov-json"] = "ro-crate"
    ) -> dict[str, Json]:
        """Return the provenance of a run as an RO-Crate or PROV-JSON document.

        Raises:
            NotFoundError: If there is no such run.
            ConflictError: If none of the run's tasks has started yet.
        """
        return await self._get(dict[str, Json], build_path("runs", run, "provenance"), format=output_format)

    async def signal(
        self, name: str, event: Json = None, *, key: str | None = None, project: str | None = None
    ) -> api.datasets_and_events.StoredEventsResponse:
        """Send a named event to the tasks that are waiting for that name.

        A task that starts waiting later also receives it, if the signal is within the task's look-back period.
        """
        body = {"name": name, "key": key, "event": event}
        return await self._post(
            api.datasets_and_events.StoredEventsResponse, "/signals", body, idempotent=False, project=project
        )

    async def ingest(
        self, source: str, bodies: Iterable[str], *, project: str | None = None
    ) -> api.datasets_and_events.StoredEventsResponse:
        """Store up to 1,000 events for an event source.

        Args:
            source: The name of the source.
            bodies: The events, each as JSON text.
            project: The source's project.

        Raises:
            NotFoundError: If there is no such source.
            OverloadedError: If the source cannot accept more events at the moment.
        """
        events = [{"body": body, "id": token_hex(10)} for body in bodies]  # IDs make retries safe.
        request = {"events": events, "run": os.environ.get("WARRENER_RUN") or None}
        return await self._post(
            api.datasets_and_events.StoredEventsResponse,
            build_path("sources", source, "batches"),
            request,
            project=project,
        )

    async def complete(
        self, token: str, output: Json = None, *, error: str | None = None
    ) -> api.datasets_and_events.TaskCallbackResponse:
        """Complete the deferred task that has this callback token, with an output or with an error message.

        Raises:
            NotFoundError: If the token is unknown.
        """
        return await self._post(
            api.datasets_and_events.TaskCallbackResponse,
            build_path("callbacks", token),
            {"output": output, "error": error},
        )

    async def list_cache_entries(
        self, *, project: str | None = None, after: str = ""
    ) -> list[api.datasets_and_events.ResultCacheEntryView]:
        """List up to 200 entries of the result cache, starting after the key `after`."""
        return await self._get(
            list[api.datasets_and_events.ResultCacheEntryView], "/cache/entries", project=project, after=after
        )

    async def invalidate_cache(
        self, /, *, project: str | None = None, **filters: Any
    ) -> api.datasets_and_events.AffectedCountResponse:
        """Delete the cached results that match all `filters`, which are the fields of `InvalidateCacheRequest`."""
        return await self._post(
            api.datasets_and_events.AffectedCountResponse, "/cache/invalidations", filters, project=project
        )

    async def poll_events(
        self, subscription: str, *, after: int | None = None, wait_s: float = 0, project: str | None = None
    ) -> api.datasets_and_events.SubscriptionEventPage:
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
        path = build_path("subscriptions", subscription, "events")
        return await self._get(
            api.datasets_and_events.SubscriptionEventPage, path, project=project, after=after, wait_s=wait_s
        )
