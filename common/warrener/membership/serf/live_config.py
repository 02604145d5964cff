"""Distribute the live configuration, which consists of the settings that can change while services are running.

The gossip service broadcasts the configuration, and every service with a Serf agent subscribes to it. The table in the
database is the source of truth. Its version and values are sent in a Serf user event, which can be lost, so the
broadcasting member also publishes the version in its `cfg` tag. A service that sees a newer version in that tag queries
for the values. Events and replies are signed, and outdated versions are ignored.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Literal

import structlog
from pydantic import Field

from warrener.core.backoff import Backoff
from warrener.core.errors import (
    ForgedMessageError,
    InvalidMessageError,
    MembershipUnavailableError,
)
from warrener.membership.serf.membership import SerfMembership
from warrener.membership.tags import CONFIG_VERSION_TAG
from warrener.messages.base import MessageBody
from warrener.messages.signing import DispatchVerifier, decode_signed

CONFIG_EVENT_NAME = "warrener-config"
"""The name of both the Serf user event and the Serf query."""
POLL_INTERVAL_S = 5.0
"""How often the configuration table and the member tags are polled."""

log = structlog.get_logger("warrener.agent")


class ConfigBroadcast(MessageBody):
    """All values of the live configuration. For a setting that is not listed, each service uses its local value."""

    kind: Literal["configuration/1"] = "configuration/1"
    version: int = Field(ge=0)
    values: dict[str, str] = Field(default={}, max_length=100)


class ConfigSubscriber:
    """Follows the live configuration for one service, calling `on_change` with the values of each newer version."""

    def __init__(
        self, membership: SerfMembership, verifier: DispatchVerifier, on_change: Callable[[Mapping[str, str]], None]
    ) -> None:
        self._membership = membership
        self._verifier = verifier
        self._on_change = on_change
        self.version = 0

    async def run(self) -> None:
        """Receive configuration updates until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._consume_events())
            tasks.create_task(self._poll_version())

    async def _consume_events(self) -> None:
        backoff = Backoff()
        while True:
            try:
                async for payload in self._membership.iter_events(CONFIG_EVENT_NAME):
                    self._apply_if_newer(payload)
            except MembershipUnavailableError as error:
                log.debug("cannot receive configuration updates", reason=str(error))
            await backoff.wait()

    async def _poll_version(self) -> None:
        while True:
            try:
                if await self._get_latest_version() > self.version:
                    for _, payload in await self._membership.query(CONFIG_EVENT_NAME):
                        self._apply_if_newer(payload)
            except MembershipUnavailableError as error:
                log.debug("configuration query failed", reason=str(error))
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _get_latest_version(self) -> int:
        """Return the highest configuration version in the tags of the live members."""
        tags = [
            member.tags.get(CONFIG_VERSION_TAG, "")
            for member in await self._membership.list_members()
            if member.status == "alive"
        ]
        return max((int(tag) for tag in tags if tag.isdecimal()), default=0)

    def _apply_if_newer(self, payload: bytes) -> None:
        try:
            broadcast = decode_signed(payload, self._verifier, ConfigBroadcast)
        except (ForgedMessageError, InvalidMessageError) as error:
            log.warning("ignored an invalid configuration broadcast", reason=str(error))
            return
        if broadcast.version > self.version:
            self.version = broadcast.version
            self._on_change(broadcast.values)
