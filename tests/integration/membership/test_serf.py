"""`SerfClient`, `SerfMembership` and `MembershipPublisher` with real Serf agents that join, die and restart."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from datetime import timedelta
from random import Random

import pytest

from tests.support.membership import get_alive_names
from tests.support.servers.process import find_free_port, run_server
from tests.support.servers.serf import SerfAgent
from tests.support.waiting import wait_until
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import CONTROL_EXCHANGE, get_control_queue
from warrener.core.errors import MembershipUnavailableError
from warrener.membership.base import GossipMember, MembershipChange, MemberStatus
from warrener.membership.factory import open_membership
from warrener.membership.membership_events import (
    MembershipEvent,
    MembershipEventType,
    MembershipSnapshot,
    apply_membership_change,
)
from warrener.membership.serf.membership import SerfMembership
from warrener.membership.serf.rpc.client import SerfClient
from warrener.membership.serf.rpc.parsers import parse_payload
from warrener.membership.serf.rpc.protocol import SerfCommandRejectedError
from warrener.messages.base import decode, encode
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.heartbeats import HeartbeatRequest
from warrener_services.gossip.membership_publisher import MembershipPublisher

pytestmark = pytest.mark.serf

FAILURE_KNOWN_WITHIN_S = 15.0


async def client_of(agent: SerfAgent, **more: object) -> SerfClient:
    return await SerfClient.connect("127.0.0.1", agent.rpc_port, auth_key=agent.rpc_auth, **more)


@pytest.fixture
async def serf(serf_agent: SerfAgent) -> AsyncIterator[SerfClient]:
    async with await client_of(serf_agent) as client:
        yield client


# ── SerfClient ───────────────────────────────────────────────────────────────────────────────────────────────────


async def test_members_are_listed_with_their_tags(serf, serf_agent):
    await serf.request("tags", {"Tags": {"role": "job"}})
    (own,) = await serf.list_members()
    assert (own.name, own.status, own.tags) == ("warren-1", "alive", {"role": "job"})
    assert own.address == serf_agent.address
    await serf.request("tags", {"DeleteTags": ["role"]})


async def test_stats_contain_agent_name(serf):
    assert (await serf.get_stats())["agent"]["name"] == "warren-1"


async def test_concurrent_requests_each_get_their_own_response(serf):
    calls = [serf.list_members() if n % 2 else serf.get_stats() for n in range(60)]
    for n, answer in enumerate(await asyncio.gather(*calls)):
        assert isinstance(answer, tuple if n % 2 else dict)


async def test_subscribed_events_arrive_unchanged_between_responses(serf):
    await serf.subscribe("user:deploy")
    for name, payload in (("other", b"no"), ("deploy", b"\xff\x00payload"), ("deploy", b"next")):
        await serf.request("event", {"Name": name, "Payload": payload})
    async with asyncio.timeout(10):
        assert [parse_payload(await serf.read_record()) for _ in range(2)] == [b"\xff\x00payload", b"next"]


async def test_query_is_received_answered_and_completed(serf_agent, serf):
    async with asyncio.timeout(20), await client_of(serf_agent) as other:
        await other.subscribe("query:where")
        await other.get_stats()  # The agent activates a stream only after it has confirmed it.
        answers = asyncio.create_task(serf.query("where", timedelta(seconds=2)))
        query = await other.read_record()
        await other.respond(query, b"invalid \xff bytes")
        with pytest.raises(SerfCommandRejectedError):
            await other.respond(query, b"twice")
        assert await answers == [("warren-1", b"invalid \xff bytes")]


async def test_query_can_end_without_responses(serf):
    async with asyncio.timeout(20):
        assert await serf.query("where", timedelta(milliseconds=300)) == []


async def test_cancelled_wait_for_event_loses_no_event(serf):
    await serf.subscribe("user")
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await serf.read_record()
    await serf.request("event", {"Name": "deploy", "Payload": b"late"})
    async with asyncio.timeout(10):
        assert parse_payload(await serf.read_record()) == b"late"


async def test_rejection_includes_agent_error_and_connection_stays_usable(serf):
    with pytest.raises(SerfCommandRejectedError, match="refused tags: Encoded length of tags exceeds limit of 512"):
        await serf.request("tags", {"Tags": {"role": "x" * 600}})
    with pytest.raises(SerfCommandRejectedError, match=r"refused join: .*connection refused$"):
        await serf.join([f"127.0.0.1:{find_free_port()}"])
    assert len(await serf.list_members()) == 1


async def test_unknown_command_raises_error_instead_of_hanging(serf):
    with pytest.raises(SerfCommandRejectedError, match="Unsupported command"):
        await serf.request("dig")
    with pytest.raises(MembershipUnavailableError):
        await serf.request("dig")


@pytest.mark.parametrize("key", ["wrong", "", None])
async def test_wrong_key_is_rejected_and_not_shown(serf_agent, key):
    with pytest.raises(MembershipUnavailableError, match="rejected the key") as caught:
        async with await SerfClient.connect("127.0.0.1", serf_agent.rpc_port, auth_key=key) as client:
            await client.list_members()
    assert "wrong" not in str(caught.value)


async def test_key_appears_in_no_log_or_repr(serf_agent, caplog):
    caplog.set_level(logging.DEBUG)
    membership = open_membership(serf_agent.rpc_url)
    async with await client_of(serf_agent) as client:
        await membership.list_members()
        displayed = repr(client) + repr(vars(client)) + repr(membership) + repr(vars(membership)) + caplog.text
    await membership.close()
    assert serf_agent.rpc_auth not in displayed


async def test_close_fails_pending_reads_and_later_requests(serf_agent):
    client = await client_of(serf_agent)
    await client.subscribe("user")
    waiting = asyncio.create_task(client.read_record())
    await asyncio.sleep(0)
    await client.close()
    with pytest.raises(MembershipUnavailableError, match="was closed"):
        await waiting
    with pytest.raises(MembershipUnavailableError, match="was closed"):
        await client.list_members()
    await client.close()


async def test_agent_death_fails_requests_and_streams(tmp_path):
    async with run_server(SerfAgent(tmp_path, "mortal")) as agent, await client_of(agent) as client:
        await client.subscribe("user")
        agent.kill()
        async with asyncio.timeout(10):
            with pytest.raises(MembershipUnavailableError, match=rf"127\.0\.0\.1:{agent.rpc_port} "):
                await client.read_record()
        with pytest.raises(MembershipUnavailableError):
            await client.list_members()
        assert client.is_closed


async def test_frozen_agent_causes_timeout_error(tmp_path):
    async with run_server(SerfAgent(tmp_path, "frozen")) as agent:
        timeouts = timedelta(milliseconds=200)
        async with await client_of(agent, response_timeout=timeouts) as client:
            agent.pause()
            with pytest.raises(MembershipUnavailableError, match=r"did not answer members within 0\.2 s"):
                await client.list_members()
            with pytest.raises(MembershipUnavailableError):
                await client_of(agent, response_timeout=timeouts)
            agent.unpause()


async def test_late_response_is_dropped():
    async with run_fake_agent(late_answers) as port, await SerfClient.connect("127.0.0.1", port) as client:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.list_members(), 0.1)
        assert await client.get_stats() == {"agent": {"name": "odd"}}


async def test_non_serf_server_raises_error_instead_of_hanging():
    async with run_fake_agent(speaks_http) as port:
        with pytest.raises(MembershipUnavailableError):
            await SerfClient.connect("127.0.0.1", port)


async def test_refused_connection_raises_error():
    with pytest.raises(MembershipUnavailableError, match="cannot be reached"):
        await SerfClient.connect("127.0.0.1", find_free_port())


# ── SerfMembership ───────────────────────────────────────────────────────────────────────────────────────────────


class MembershipObserver:
    """Watches membership changes as the gossip service does, and lets a test wait for events."""

    def __init__(self, membership: SerfMembership) -> None:
        self.snapshot = MembershipSnapshot()
        self.notices: list[MembershipEvent] = []
        self.snapshot_count = 0
        self.outage_count = 0
        self._gossip = membership
        self._changed = asyncio.Condition()

    async def listen(self) -> None:
        while True:
            with suppress(MembershipUnavailableError):
                async for change in self._gossip.watch_changes():
                    await self._take(change)
            self.outage_count += 1
            await asyncio.sleep(0.1)

    async def _take(self, change: MembershipChange) -> None:
        async with self._changed:
            self.snapshot, notices = apply_membership_change(self.snapshot, change)
            self.notices += notices
            self.snapshot_count += change.is_snapshot
            self._changed.notify_all()

    async def until(self, condition: Callable[[MembershipObserver], bool], *, within_s: float = 60.0) -> None:
        async with asyncio.timeout(within_s), self._changed:
            await self._changed.wait_for(lambda: condition(self))

    async def wait_for_event(self, name: str, updates: MembershipEventType, *, within_s: float = 60.0) -> GossipMember:
        await self.until(lambda listener: (name, updates) in listener.seen_events, within_s=within_s)
        return self.snapshot.members[name]

    @property
    def seen_events(self) -> set[tuple[str, MembershipEventType]]:
        return {(notice.member.name, notice.type) for notice in self.notices}


@asynccontextmanager
async def observe_membership(url: str) -> AsyncIterator[MembershipObserver]:
    membership = open_membership(url)
    assert isinstance(membership, SerfMembership)
    listener = MembershipObserver(membership)
    listening = asyncio.create_task(listener.listen())
    try:
        yield listener
    finally:
        listening.cancel()
        await asyncio.wait([listening])
        await membership.close()


@pytest.mark.slow
async def test_joins_tag_changes_failures_and_leaves_are_observed(tmp_path):
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(run_server(SerfAgent(tmp_path, "first")))
        listener = await stack.enter_async_context(observe_membership(first.rpc_url))
        await listener.wait_for_event("first", MembershipEventType.JOINED)

        second = SerfAgent(tmp_path, "second", join=first.address, tags={"role": "job"})
        third = SerfAgent(tmp_path, "third")
        for agent in (second, third):
            stack.push_async_callback(asyncio.to_thread, agent.stop)
            await asyncio.to_thread(agent.start)
        beside_third = await stack.enter_async_context(await client_of(third))
        await beside_third.join([first.address])
        joined = await listener.wait_for_event("second", MembershipEventType.JOINED)
        await listener.wait_for_event("third", MembershipEventType.JOINED)
        assert joined == GossipMember("second", MemberStatus.ALIVE, second.address, {"role": "job"})

        beside_second = open_membership(second.rpc_url)
        await beside_second.set_tags({"free": "3", "role": None})
        await listener.until(lambda listener: listener.snapshot.members["second"].tags == {"free": "3"}, within_s=10)
        await beside_second.close()

        second.kill()
        failed = await listener.wait_for_event("second", MembershipEventType.FAILED, within_s=FAILURE_KNOWN_WITHIN_S)
        assert failed.status is MemberStatus.FAILED

        await beside_third.leave()
        left = await listener.wait_for_event("third", MembershipEventType.LEFT, within_s=15)
        assert left.status is MemberStatus.LEFT
        assert ("third", MembershipEventType.FAILED) not in listener.seen_events

        async with await client_of(first) as beside_first:
            await beside_first.request("force-leave", {"Node": "second"})
        await listener.wait_for_event("second", MembershipEventType.LEFT, within_s=15)

        await asyncio.to_thread(second.start)
        back = await listener.wait_for_event("second", MembershipEventType.RECOVERED)
        assert back.status is MemberStatus.ALIVE


async def test_agent_down_at_startup_is_used_once_it_starts(tmp_path):
    agent = SerfAgent(tmp_path, "late")
    async with observe_membership(agent.rpc_url) as listener:
        membership = open_membership(agent.rpc_url)
        with pytest.raises(MembershipUnavailableError, match="cannot be reached"):
            await membership.get_local_name()
        try:
            await asyncio.to_thread(agent.start)
            await listener.wait_for_event("late", MembershipEventType.JOINED)
            assert await membership.get_local_name() == "late"
        finally:
            await membership.close()
            await asyncio.to_thread(agent.stop)


async def test_restarted_agent_sends_new_snapshot(tmp_path):
    async with run_server(SerfAgent(tmp_path, "again")) as agent, observe_membership(agent.rpc_url) as listener:
        beside = open_membership(agent.rpc_url)
        await beside.set_tags({"free": "3"})
        await listener.until(lambda listener: "again" in get_alive_names(listener.snapshot))
        absences, snapshots = listener.outage_count, listener.snapshot_count
        agent.kill()
        with pytest.raises(MembershipUnavailableError):
            await beside.set_tags({"free": "2"})
        await asyncio.to_thread(agent.start)
        await listener.until(lambda listener: listener.outage_count > absences and listener.snapshot_count > snapshots)
        await beside.set_tags({"free": "2"})
        await listener.until(lambda listener: listener.snapshot.members["again"].tags == {"free": "2"}, within_s=10)
        await beside.close()


async def test_frozen_agent_fails_watch_at_next_snapshot(tmp_path):
    async with run_server(SerfAgent(tmp_path, "frozen")) as agent:
        soon = timedelta(milliseconds=200)
        membership = SerfMembership(
            "127.0.0.1", agent.rpc_port, auth_key=agent.rpc_auth, snapshot_interval=soon, response_timeout=soon
        )
        async with asyncio.timeout(10), aclosing(membership.watch_changes()) as changes:
            await anext(changes)
            agent.pause()
            with pytest.raises(MembershipUnavailableError, match="did not answer members"):
                async for _ in changes:
                    pass
            agent.unpause()
            await wait_until(lambda: has_members(membership))
        await membership.close()


async def test_wrong_key_error_names_setting(serf_agent):
    membership = SerfMembership("127.0.0.1", serf_agent.rpc_port, auth_key="wrong")
    for requester in (membership.list_members(), membership.set_tags({"a": "b"}), anext(membership.watch_changes())):
        with pytest.raises(MembershipUnavailableError, match=r"rejected the key: .*WARRENER_GOSSIP") as caught:
            await requester
        assert "wrong" not in str(caught.value)
    await membership.close()


async def has_members(membership: SerfMembership) -> bool:
    try:
        return bool(await membership.list_members())
    except MembershipUnavailableError:
        return False


# ── MembershipPublisher ──────────────────────────────────────────────────────────────────────────────────────────


async def test_publisher_continues_across_agent_restart(tmp_path):
    agent = SerfAgent(tmp_path, "lonely")
    membership, broker = open_membership(agent.rpc_url), MemoryBroker()
    listener = await broker.subscribe([get_control_queue("scheduler-1", "member")], prefetch=1000)
    service = MembershipPublisher(
        membership=membership, broker=broker, process_id="gossip-1", rng=Random(1), initial_backoff_s=0.05
    )

    async def received(status: str, **tags: str) -> None:
        expected = GossipMemberInfo(name="lonely", status=status, address=agent.address, tags=tags)
        while True:
            (delivery,) = await listener.receive(1)
            if expected in decode(delivery.kind, delivery.body, MembershipUpdate).members:
                return

    running = asyncio.create_task(service.run())
    try:
        async with asyncio.timeout(60):
            await asyncio.to_thread(agent.start)
            await received("alive")
            await membership.set_tags({"free": "3"})
            await received("alive", free="3")
            body = encode(HeartbeatRequest())
            await broker.publish(
                Message(CONTROL_EXCHANGE, "heartbeat-request", HeartbeatRequest.KIND, body, "m1", mandatory=False)
            )
            await received("alive", free="3")
            await asyncio.to_thread(agent.kill)
            await asyncio.to_thread(agent.start)
            await received("alive")
        assert not running.done()
    finally:
        running.cancel()
        await asyncio.wait([running])
        await broker.close()
        await membership.close()
        await asyncio.to_thread(agent.stop)


# ── misbehaving agents ───────────────────────────────────────────────────────────────────────────────────────────


@asynccontextmanager
async def run_fake_agent(talk) -> AsyncIterator[int]:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await talk(reader, writer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        yield server.sockets[0].getsockname()[1]


async def speaks_http(reader, writer) -> None:
    await reader.read(1)
    writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    await writer.drain()


async def late_answers(reader, writer) -> None:
    """Answer the handshake, then delay the `members` response until the `stats` request arrives."""
    await reader.read(1000)
    writer.write(packed({"Seq": 1, "Error": ""}))
    await reader.read(1000)
    await reader.read(1000)
    writer.write(packed({"Seq": 2, "Error": ""}, {"Members": []}))
    writer.write(packed({"Seq": 3, "Error": ""}, {"agent": {"name": "odd"}}))
    await writer.drain()
    await reader.read(1000)


def packed(*items: object) -> bytes:
    import msgpack

    return b"".join(msgpack.packb(item, use_bin_type=False) for item in items)
