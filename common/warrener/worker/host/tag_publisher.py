"""Publishes a worker's capabilities and its host's load as tags of the Serf agent on that host.

`warrener.membership.tags` defines the format.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import structlog

from warrener.core.errors import InvalidRequestError, MembershipUnavailableError
from warrener.membership.base import ClusterMembership
from warrener.membership.tags import LOAD_TAG, MAX_TAG_BYTES, WorkerGossipTag, format_worker_tag, get_worker_tag_key
from warrener.model.ids import WorkerName

PUBLISH_INTERVAL_S = 10.0
"""The time between two updates. Every change is gossiped to the whole pool."""

log = structlog.get_logger("warrener.worker")


class GossipTagPublisher:
    """Keeps one worker's tags up to date while the worker runs, and removes them at shutdown.

    Args:
        membership: The agent on the worker's host.
        worker: The name of the worker.
        get_tag: Returns the worker's current capabilities.
        get_load: Returns the host's load per core.
        on_member_name: Called with the agent's member name each time that name is read.
    """

    def __init__(
        self,
        membership: ClusterMembership,
        worker: WorkerName,
        get_tag: Callable[[], WorkerGossipTag],
        get_load: Callable[[], float],
        on_member_name: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._membership = membership
        self._worker = worker
        self._get_tag = get_tag
        self._get_load = get_load
        self._on_member_name = on_member_name
        self._key = get_worker_tag_key(worker)
        self._last_warning = ""

    async def run(self) -> None:
        """Publish the tags until cancelled. Return immediately if gossip is disabled."""
        try:
            while await self._update():  # noqa: ASYNC110 - the load has to be sampled
                await asyncio.sleep(PUBLISH_INTERVAL_S)
        finally:
            with suppress(MembershipUnavailableError, InvalidRequestError):
                await self._membership.set_tags({self._key: None})

    async def _update(self) -> bool:
        """Publish the tags that have changed, and return whether gossip is enabled."""
        try:
            member = await self._membership.get_local_name()
            self._on_member_name(member)
            if member is None:
                return False
            await self._publish_changes()
        except MembershipUnavailableError as error:
            self._warn("cannot publish this worker's gossip tags", error)
        except InvalidRequestError as error:
            self._warn(
                f"cannot publish this worker's gossip tags because the agent's tags would exceed {MAX_TAG_BYTES} "
                "bytes; the worker still gets tasks; delete some labels, or use fewer workers per agent",
                error,
            )
        else:
            self._last_warning = ""
        return True

    async def _publish_changes(self) -> None:
        # The tags are read back, because a restarted agent has lost them.
        published = dict(await self._membership.get_local_tags())
        # The load comes first and on its own, because placement uses it, and the other tag may not fit.
        wanted = {LOAD_TAG: f"{self._get_load():.1f}", self._key: format_worker_tag(self._get_tag())}
        for name, value in wanted.items():
            if published.get(name) != value:
                await self._membership.set_tags({name: value})

    def _warn(self, message: str, error: Exception) -> None:
        if message != self._last_warning:
            log.warning(message, worker=self._worker, reason=str(error))
        self._last_warning = message
