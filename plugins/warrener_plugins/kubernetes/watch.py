"""Keeps a local copy of a worker's Jobs or Pods up to date, with one watch for all attempts."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import suppress
from random import SystemRandom
from typing import Final

import structlog

from warrener.core.backoff import Backoff
from warrener_plugins.kubernetes.api import KubernetesApi
from warrener_plugins.kubernetes.errors import KubernetesError
from warrener_plugins.kubernetes.manifests import JOB_LABEL, Manifest

log = structlog.get_logger(__name__)

_EVENTS_MAX_AGE_S: Final = 5.0
_WATCH_DURATION_S: Final = (240, 300)
_SILENCE_TIMEOUT_S: Final = 90.0
"""The API server usually sends a bookmark every minute, so a connection that is silent for longer may be dead."""


class ObjectWatch:
    """The objects of one kind that match a label selector.

    A watch is never resumed. However it ends (a timeout, 410 Gone, a restart of the API server or an expired token),
    the objects are listed again and compared with the copy, because a new watch does not say what has been deleted.

    Args:
        api: The client.
        kind: `jobs` or `pods`.
        selector: The label selector.
        on_change: Receives each object that is new or has changed, and the last known state of a deleted one.

    Attributes:
        error: Why the objects cannot be listed, or an empty string.
        has_listed: Set once the first list has succeeded.
    """

    def __init__(self, api: KubernetesApi, kind: str, selector: str, on_change: Callable[[Manifest], None]) -> None:
        self._api = api
        self._kind = kind
        self._selector = selector
        self._on_change = on_change
        self._objects: dict[str, dict[str, Manifest]] = {}
        self.error = ""
        self.has_listed = asyncio.Event()

    def get(self, job_name: str) -> list[Manifest]:
        """Return the objects that belong to the Jobs with this name. The copy may be behind the cluster."""
        return list(self._objects.get(job_name, {}).values())

    async def run(self) -> None:
        """Keep the copy up to date until cancelled."""
        backoff = Backoff()
        while True:
            try:
                version = await self._list()
            except KubernetesError as error:
                if not self.error:
                    log.warning("cannot list Kubernetes objects, retrying", kind=self._kind, reason=str(error))
                self.error = str(error)
            else:
                self.error = ""
                self.has_listed.set()
                try:
                    await self._watch(version)
                except KubernetesError as error:
                    log.debug("watch has ended", kind=self._kind, reason=str(error))
            await backoff.wait()

    async def _list(self) -> str:
        items, version = await self._api.list_objects(self._kind, labelSelector=self._selector)
        old = {uid: item for group in self._objects.values() for uid, item in group.items()}
        for item in items:
            old.pop(item["metadata"]["uid"], None)
            self._apply(item, is_deleted=False)
        for item in old.values():
            self._apply(item, is_deleted=True)
        return version

    async def _watch(self, version: str) -> None:
        params = {
            "watch": True, "labelSelector": self._selector, "resourceVersion": version, "allowWatchBookmarks": True,
            "timeoutSeconds": SystemRandom().randint(*_WATCH_DURATION_S),
        }  # fmt: skip
        async with self._api.stream(self._kind, params=params, read_timeout_s=_SILENCE_TIMEOUT_S) as response:
            rest = b""
            async for data in response.aiter_bytes():
                *lines, rest = (rest + data).split(b"\n")
                for event in map(json.loads, lines):
                    if event["type"] == "ERROR":
                        raise KubernetesError(event["object"].get("message", ""), event["object"].get("code", 0))
                    if event["type"] != "BOOKMARK":
                        self._apply(event["object"], is_deleted=event["type"] == "DELETED")

    def _apply(self, item: Manifest, *, is_deleted: bool) -> None:
        metadata = item["metadata"]
        metadata.pop("managedFields", None)  # They are often larger than the rest.
        name = metadata["labels"].get(JOB_LABEL, "")
        group = self._objects.setdefault(name, {})
        group[metadata["uid"]] = item
        if is_deleted:
            del group[metadata["uid"]]
        if not group:
            del self._objects[name]
        self._on_change(item)


class WarningEvents:
    """The namespace's warning events. All waiting jobs share one request every few seconds."""

    def __init__(self, api: KubernetesApi) -> None:
        self._api = api
        self._lock = asyncio.Lock()
        self._expires_s = 0.0
        self._events: dict[str, list[Manifest]] = {}

    async def get(self, uid: str) -> list[Manifest]:
        """Return the warnings about an object, from oldest to newest. They are out of date during an outage."""
        if not self._lock.locked() and time.monotonic() >= self._expires_s:
            async with self._lock:
                with suppress(KubernetesError):
                    events, _ = await self._api.list_objects("events", fieldSelector="type=Warning")
                    self._events = {}
                    for event in sorted(events, key=lambda event: event.get("lastTimestamp") or ""):
                        self._events.setdefault(event["involvedObject"].get("uid", ""), []).append(event)
                self._expires_s = time.monotonic() + _EVENTS_MAX_AGE_S
        return self._events.get(uid, [])
