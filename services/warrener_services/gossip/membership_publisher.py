"""Forward Serf membership changes to the broker.

Three loops run independently: one watches Serf, one publishes updates, and one consumes requests for a full snapshot.
The first never waits for the broker, and the second never waits for the Serf agent, so either can be unavailable for a
long time. While the broker is slow, updates are merged, because only the latest state of each member matters. A
consumer that misses an update catches up with the next full snapshot, which is published at least every ten seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import partial
from random import Random

import structlog
from pydantic import ValidationError

from warrener.broker.base import Broker, BrokerDelivery, Message
from warrener.broker.topology import CONTROL_EXCHANGE, get_control_queue
from warrener.core.backoff import Backoff
from warrener.core.errors import BrokerUnavailableError, MembershipUnavailableError
from warrener.membership import tags
from warrener.membership.base import ClusterMembership, GossipMember, MembershipChange, MemberStatus
from warrener.membership.health_listener import HealthListener, OutageTracker
from warrener.membership.membership_events import (
    MembershipEvent,
    MembershipEventType,
    MembershipSnapshot,
    apply_membership_change,
)
from warrener.messages.base import MAX_NAMED_ITEMS, encode
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.model.ids import new_token
from warrener.runtime.component_restarts import run_with_restarts
from warrener.runtime.messaging import consume_forever
from warrener.runtime.metrics import Sample
from warrener_services.gossip.metrics import build_member_samples

log = structlog.get_logger(__name__)

MEMBER_ROUTING_KEY = "member"
_MESSAGE_TTL = timedelta(seconds=30)
"""How long the broker keeps an update for a slow consumer. By then, a newer snapshot has replaced it."""


class MembershipUpdateBuffer:
    """The current member list and the changes that are not yet published. One task writes it and one reads it."""

    def __init__(self) -> None:
        self.snapshot = MembershipSnapshot()
        self._changed: dict[str, GossipMember] = {}
        self._snapshot_due = False
        self._is_current = False
        self._due = asyncio.Event()

    @property
    def is_current(self) -> bool:
        """Whether the member list is up to date."""
        return self._is_current

    def apply_change(self, change: MembershipChange) -> tuple[MembershipEvent, ...]:
        """Apply a membership change, and return the resulting events."""
        self.snapshot, events = apply_membership_change(self.snapshot, change)
        self._changed.update({event.member.name: event.member for event in events})
        if change.is_snapshot:
            self._is_current = True
            self._snapshot_due = True
        if self._snapshot_due or self._changed:
            self._due.set()
        return events

    def mark_stale(self) -> None:
        """Withhold the members until Serf is available again, so that an outdated list is not taken for a current one.

        An empty update becomes due instead, because only publishing shows whether the broker works.
        """
        self._is_current = False
        self._changed.clear()
        self._snapshot_due = False
        self._due.set()

    def request_snapshot(self) -> None:
        """Make the next update contain the complete member list. Do nothing while that list is out of date."""
        if self._is_current:
            self._snapshot_due = True
            self._due.set()

    async def wait_for_update(self) -> MembershipChange:
        """Wait until an update is pending, then remove it from the buffer and return it."""
        await self._due.wait()
        self._due.clear()
        is_snapshot, self._snapshot_due = self._snapshot_due, False
        changed, self._changed = self._changed, {}
        return MembershipChange(tuple((self.snapshot.members if is_snapshot else changed).values()), is_snapshot)


def encode_update(update: MembershipChange) -> Iterator[bytes]:
    """Encode a membership update as one or more message bodies.

    An update that is too large for one message is split, and none of its parts is marked as the complete list.
    """
    members = [info for member in update.members if (info := _to_member_info(member)) is not None]
    if (body := _try_encode(members, is_snapshot=update.is_snapshot)) is not None:
        yield body
    else:
        yield from _encode_in_parts(members)


def build_update_message(body: bytes, *, message_id: str) -> Message:
    """Build the message for an encoded update. It is transient, because updates are only hints and may be lost."""
    return Message(
        exchange=CONTROL_EXCHANGE,
        routing_key=MEMBER_ROUTING_KEY,
        kind=MembershipUpdate.KIND,
        body=body,
        message_id=message_id,
        durable=False,
        mandatory=False,
        expires=_MESSAGE_TTL,
    )


def _try_encode(members: Sequence[GossipMemberInfo], *, is_snapshot: bool) -> bytes | None:
    """Encode members as one message body, or return `None` if they do not fit."""
    if len(members) > MAX_NAMED_ITEMS:
        return None
    body = encode(MembershipUpdate(members=list(members), is_snapshot=is_snapshot))
    return body if len(body) <= MembershipUpdate.MAX_BYTES else None


def _encode_in_parts(members: Sequence[GossipMemberInfo]) -> Iterator[bytes]:
    if (body := _try_encode(members, is_snapshot=False)) is not None:
        yield body
        return
    middle = len(members) // 2
    yield from _encode_in_parts(members[:middle])
    yield from _encode_in_parts(members[middle:])


def _to_member_info(member: GossipMember) -> GossipMemberInfo | None:
    """Convert a member to its message form, or return `None` if its name or tags exceed Serf's limits."""
    try:
        return GossipMemberInfo(
            name=member.name, status=member.status.value, address=member.address, tags=dict(member.tags)
        )
    except ValidationError:
        log.warning("omitted a member whose name or tags are too long", member=member.name[:80])
        return None


_REQUEST_PREFETCH = 100
_REQUEST_COALESCE_S = 1.0
"""Requests within this time share one snapshot, so that many schedulers starting together cause only one."""


class MembershipPublisher:
    """Publishes Serf membership changes to the services that consume them from the broker.

    `process_id` must be unique to each process. The caller is responsible for closing `membership` and `broker`.
    """

    def __init__(
        self,
        *,
        membership: ClusterMembership,
        broker: Broker,
        process_id: str,
        rng: Random,
        initial_backoff_s: float = 0.5,
        listener: HealthListener | None = None,
    ) -> None:
        self._membership = membership
        self._broker = broker
        self._rng = rng
        self._initial_backoff_s = initial_backoff_s
        self._request_queue = get_control_queue(process_id, "heartbeat-request")
        self._buffer = MembershipUpdateBuffer()
        self._listener = listener or HealthListener()
        self._membership_outage = OutageTracker("gossip", self._listener, main_caller="watching")
        self._broker_outage = OutageTracker("broker", self._listener, main_caller="publishing")

    async def run(self) -> None:
        """Run until cancelled. Unpublished updates are then lost, which is harmless."""
        async with asyncio.TaskGroup() as group:
            group.create_task(run_with_restarts("membership watcher", self._watch_membership))
            group.create_task(run_with_restarts("membership publisher", self._publish_updates))
            group.create_task(run_with_restarts("snapshot request consumer", self._consume_snapshot_requests))

    async def collect_metrics(self) -> list[Sample]:
        """Return the number of members by status, or nothing while the Serf agent is unavailable."""
        return build_member_samples(self._buffer.snapshot.members.values()) if self._buffer.is_current else []

    def list_alive_addresses(self) -> Sequence[str]:
        """Return the addresses of the live members, any of which can be used to join the pool."""
        members = self._buffer.snapshot.members.values()
        remaining = (member for member in members if tags.QUERY_ONLY_TAG not in member.tags)
        return sorted(member.address for member in remaining if member.status is MemberStatus.ALIVE)

    async def _watch_membership(self) -> None:
        backoff = self._create_backoff()
        while True:
            try:
                async for change in self._membership.watch_changes():
                    self._membership_outage.record_success("watching")
                    self._handle_change(change)
            except MembershipUnavailableError as error:
                self._membership_outage.record_failure("watching", error)
            self._buffer.mark_stale()
            await backoff.wait()

    def _handle_change(self, change: MembershipChange) -> None:
        buffer = self._buffer
        was_stale = not buffer.is_current
        knew_members = bool(buffer.snapshot.members)
        events = buffer.apply_change(change)
        self._listener.on_member_changes(events)
        if was_stale:
            log.info("received the member list from Serf", members=len(buffer.snapshot.members))
        for event in events:
            if knew_members and event.type is not MembershipEventType.UPDATED:
                log.info("a member's state changed", member=event.member.name, change=event.type.value)

    async def _publish_updates(self) -> None:
        backoff = self._create_backoff()
        declared = False
        while True:
            update = await self._buffer.wait_for_update()
            try:
                if not declared:
                    await self._broker.declare(())
                    declared = True
                await self._publish(update)
            except BrokerUnavailableError as error:
                declared = False
                self._broker_outage.record_failure("publishing", error)
                await backoff.wait()
                self._buffer.request_snapshot()  # The snapshot includes the changes that could not be published.
            else:
                self._broker_outage.record_success("publishing")

    async def _publish(self, update: MembershipChange) -> None:
        for body in encode_update(update):
            await self._broker.publish(build_update_message(body, message_id=new_token(self._rng)))

    async def _consume_snapshot_requests(self) -> None:
        async def handle(_: Sequence[BrokerDelivery]) -> None:
            self._buffer.request_snapshot()
            await asyncio.sleep(_REQUEST_COALESCE_S)

        async def on_subscribed() -> None:
            self._broker_outage.record_success("listening")

        await consume_forever(
            self._broker,
            [self._request_queue],
            handle,
            rng=self._rng,
            prefetch=_REQUEST_PREFETCH,
            on_subscribed=on_subscribed,
            on_unavailable=partial(self._broker_outage.record_failure, "listening"),
        )

    def _create_backoff(self) -> Backoff:
        return Backoff(self._rng, initial_s=self._initial_backoff_s)
