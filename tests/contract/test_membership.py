"""Contract tests that every `ClusterMembership` implementation must pass."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass
from datetime import timedelta

import pytest

from tests.support.membership import FakeMembership
from tests.support.servers.serf import SerfAgent
from warrener.core.errors import InvalidRequestError, InvalidSettingsError, MembershipUnavailableError
from warrener.membership.base import ClusterMembership, GossipMember, MembershipChange, MemberStatus
from warrener.membership.factory import open_membership
from warrener.membership.serf.membership import SerfMembership

SOON = timedelta(milliseconds=300)


@dataclass(frozen=True)
class Pool:
    """A `ClusterMembership` whose cluster contains at least the local member, named `own`."""

    membership: ClusterMembership
    local_name: str


@pytest.fixture(params=["fake", pytest.param("serf", marks=pytest.mark.serf)])
async def pool(request: pytest.FixtureRequest) -> AsyncIterator[Pool]:
    if request.param == "fake":
        member = GossipMember("warren-1", MemberStatus.ALIVE, "127.0.0.1:7946")
        membership: ClusterMembership = FakeMembership([member], local_name=member.name, snapshot_interval=SOON)
        yield Pool(membership, member.name)
        await membership.close()
        return
    agent: SerfAgent = request.getfixturevalue("serf_agent")
    membership = SerfMembership("127.0.0.1", agent.rpc_port, auth_key=agent.rpc_auth, snapshot_interval=SOON)
    yield Pool(membership, agent.name)
    cleanup_client = SerfMembership("127.0.0.1", agent.rpc_port, auth_key=agent.rpc_auth)
    await cleanup_client.set_tags({"role": None, "free": None})
    await cleanup_client.close()
    await membership.close()


async def test_members_are_listed_with_status_and_address(pool):
    (member,) = [m for m in await pool.membership.list_members() if m.name == pool.local_name]
    assert member.status is MemberStatus.ALIVE
    assert member.address.startswith("127.0.0.1:")


async def test_local_name_is_member_name(pool):
    assert await pool.membership.get_local_name() == pool.local_name


async def test_local_tags_can_be_read_back(pool):
    await pool.membership.set_tags({"free": "3"})
    assert dict(await pool.membership.get_local_tags()) == {"free": "3"}
    await pool.membership.set_tags({"free": None})
    assert dict(await pool.membership.get_local_tags()) == {}


async def test_watch_starts_with_snapshot_and_repeats_it(pool):
    async with aclosing(pool.membership.watch_changes()) as changes, asyncio.timeout(10):
        first = await anext(changes)
        assert first.is_snapshot
        assert pool.local_name in {member.name for member in first.members}
        async for change in changes:
            if change.is_snapshot:
                break


async def test_tags_can_be_set_and_removed(pool):
    await pool.membership.set_tags({"role": "job", "free": "3"})
    assert await own_tags(pool) == {"role": "job", "free": "3"}
    await pool.membership.set_tags({"role": None, "free": "2"})
    assert await own_tags(pool) == {"free": "2"}


async def test_removing_unknown_tag_does_nothing(pool):
    await pool.membership.set_tags({"never": None})
    assert await own_tags(pool) == {}


async def test_tag_update_is_reported_as_change(pool):
    async with aclosing(pool.membership.watch_changes()) as changes, asyncio.timeout(10):
        await anext(changes)
        await pool.membership.set_tags({"role": "stage"})
        async for change in changes:
            if not change.is_snapshot:
                break
    (member,) = change.members
    assert member.tags == {"role": "stage"}


async def test_oversized_tags_are_rejected_and_change_nothing(pool):
    await pool.membership.set_tags({"free": "1"})
    with pytest.raises(InvalidRequestError, match="512"):
        await pool.membership.set_tags({"role": "x" * 600})
    assert await own_tags(pool) == {"free": "1"}


async def test_tag_size_limit_is_exact(pool):
    await pool.membership.set_tags({"role": "w", "free": "x" * 495})
    with pytest.raises(InvalidRequestError):
        await pool.membership.set_tags({"role": "w", "free": "x" * 496})


async def test_concurrent_watchers_receive_same_snapshot(pool):
    async with (
        aclosing(pool.membership.watch_changes()) as one,
        aclosing(pool.membership.watch_changes()) as other,
        asyncio.timeout(10),
    ):
        assert await anext(one) == await anext(other)


async def test_close_fails_watchers_and_requests_with_unavailable_error(pool):
    seen = asyncio.Event()

    async def watch() -> None:
        async for _ in pool.membership.watch_changes():
            seen.set()

    async with asyncio.timeout(10):
        watching = asyncio.create_task(watch())
        await seen.wait()
        await pool.membership.close()
        with pytest.raises(MembershipUnavailableError):
            await watching
        with pytest.raises(MembershipUnavailableError):
            await pool.membership.list_members()
        await pool.membership.close()


async def own_tags(pool: Pool) -> dict[str, str]:
    (member,) = [member for member in await pool.membership.list_members() if member.name == pool.local_name]
    return dict(member.tags)


async def test_empty_static_membership_has_no_name_and_ignores_tags():
    membership = open_membership("static://")
    assert await membership.get_local_name() is None
    await membership.set_tags({"role": "job"})
    assert await membership.list_members() == ()
    assert await anext(membership.watch_changes()) == MembershipChange((), is_snapshot=True)


async def test_open_does_not_connect_and_repr_hides_key():
    membership = open_membership("serf://s3cr%40t@127.0.0.1:1")
    assert "s3cr" not in repr(membership) + repr(vars(membership))
    with pytest.raises(MembershipUnavailableError, match=r"127\.0\.0\.1:1 cannot be reached"):
        await membership.list_members()
    await membership.close()


@pytest.mark.parametrize(
    "url",
    [
        "",
        "serf://s3cr@host",
        "serf://s3cr@:7373",
        "serf://s3cr@host:many",
        "serf://s3cr/t@host:7373",
        "serf://s3cr@host:7373/more",
        "serf://s3cr@[host:7373",
        "consul://s3cr@host:8500",
        "static://s3cr",
        "memory://",
    ],
)
def test_invalid_url_error_names_setting_and_hides_key(url):
    with pytest.raises(InvalidSettingsError, match=r"WARRENER_GOSSIP: .*serf://\[key@\]host:port") as caught:
        open_membership(url)
    assert "s3cr" not in str(caught.value)
    assert caught.value.__cause__ is None
