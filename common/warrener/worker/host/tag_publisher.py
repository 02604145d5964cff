"""Publishes a worker's state as a tag of the gossip agent on its host.

`warrener.membership.tags` defines the format. Schedulers do not depend on tags, because heartbeats contain the same
information and more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog

from warrener.core.errors import InvalidRequestError, MembershipUnavailableError
from warrener.core.ids import WorkerName
from warrener.membership.base import ClusterMembership
from warrener.membership.tags import WorkerGossipTag, format_worker_tag, get_worker_tag_key

PUBLISH_INTERVAL_S = 5.0
"""The minimum interval between tag changes. Every change is gossiped to the whole pool."""

_VERIFY_EVERY_ROUNDS = 6
"""How often, in publishing rounds, the agent's tags are read back. A restarted agent has lost them."""

log = structlog.get_logger("warrener.worker")


class GossipTagPublisher:
    """Keeps one worker's tag up to date while the worker runs, and removes it at shutdown.

    `on_member_name` is called with the local agent's member name each time that name is read.
    """

    def __init__(
        self,
        membership: ClusterMembership,
        worker: WorkerName,
        tag: Callable[[], WorkerGossipTag],
        on_member_name: Callable[[str | None], None] = lambda _: None,
    ) -> None:
        self._membership, self._worker, self._tag, self._on_member_name = membership, worker, tag, on_member_name
        self._key = get_worker_tag_key(worker)
        self._short = False
        self._last_error_type: type[Exception] | None = None

    async def run(self) -> None:
        published: str | None = None
        rounds = 0
        try:
            while True:
                if rounds % _VERIFY_EVERY_ROUNDS == 0:
                    published = await self._read_published_tag()
                rounds += 1
                text = format_worker_tag(self._tag(), short=self._short)
                if text != published:
                    published = await self._publish_with_fallback()
                await asyncio.sleep(PUBLISH_INTERVAL_S)
        finally:
            if published is not None:
                await self._remove_tag()

    async def _read_published_tag(self) -> str | None:
        """Return the tag that the agent currently has for this worker."""
        try:
            self._on_member_name(await self._membership.get_local_name())
            return (await self._membership.get_local_tags()).get(self._key)
        except MembershipUnavailableError as error:
            self._warn(error, "cannot publish this worker's gossip tag")
            return None

    async def _publish_with_fallback(self) -> str | None:
        """Set the tag, using the short form if the full one does not fit. Returns its text, or `None` on failure."""
        for short in (False, True):
            text = format_worker_tag(self._tag(), short=short)
            try:
                await self._membership.set_tags({self._key: text})
            except InvalidRequestError as error:
                if short:
                    self._warn(
                        error,
                        "cannot publish this worker's gossip tag because the agent's tags would exceed 512 "
                        "bytes (heartbeats are not affected); use shorter worker names or fewer workers per agent",
                    )
            except MembershipUnavailableError as error:
                self._warn(error, "cannot publish this worker's gossip tag")
                return None
            else:
                if short and not self._short:
                    log.info(
                        "using a short gossip tag because the agent's tag space is nearly full", worker=self._worker
                    )
                self._short, self._last_error_type = short, None
                return text
        return None

    async def _remove_tag(self) -> None:
        try:
            await self._membership.set_tags({self._key: None})
        except (MembershipUnavailableError, InvalidRequestError) as error:
            self._warn(error, "cannot publish this worker's gossip tag")

    def _warn(self, error: Exception, message: str) -> None:
        if self._last_error_type is not type(error):
            log.warning(message, worker=self._worker, reason=str(error))
        self._last_error_type = type(error)
