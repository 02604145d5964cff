"""Tests for publishing, restoring and removing a worker's Serf tags."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest
from structlog.testing import capture_logs

from tests.support.membership import FakeMembership
from tests.support.waiting import wait_until
from warrener.membership.base import GossipMember, MemberStatus
from warrener.membership.tags import WorkerGossipTag
from warrener.model.ids import WorkerName
from warrener.model.task_kinds import TaskKind
from warrener.worker.host.tag_publisher import GossipTagPublisher

TAG = WorkerGossipTag(TaskKind.JOB, 4, "local")
NAME = WorkerName("job-a")


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.worker.host.tag_publisher.PUBLISH_INTERVAL_S", 0.005)


def pool(**member_tags: str) -> FakeMembership:
    return FakeMembership([GossipMember("hare", MemberStatus.ALIVE, tags=member_tags)], local_name="hare")


async def publish_until(gossip: FakeMembership, condition: Callable[[dict[str, str]], object], **more: object) -> None:
    tag_publisher = asyncio.create_task(GossipTagPublisher(gossip, NAME, lambda: TAG, lambda: 0.52, **more).run())
    try:
        await wait_until(gossip.get_local_tags, lambda member_tags: condition(dict(member_tags)))
    finally:
        tag_publisher.cancel()
        with suppress(asyncio.CancelledError):
            await tag_publisher


async def test_tag_is_published_while_running_and_removed_on_stop() -> None:
    gossip, names = pool(), []
    await publish_until(
        gossip,
        lambda member_tags: member_tags.get("w:job-a") == "job 4 local",
        on_member_name=names.append,
    )
    assert dict(await gossip.get_local_tags()) == {"load": "0.5"}
    assert "hare" in names


async def test_tag_lost_by_agent_is_published_again() -> None:
    gossip, lost = pool(), []

    def lose(member_tags: dict[str, str]) -> bool:
        if not lost and "w:job-a" in member_tags:
            lost.append(True)
            gossip._members["hare"] = GossipMember("hare", MemberStatus.ALIVE)
            return False
        return bool(lost) and "w:job-a" in member_tags

    await publish_until(gossip, lose)


async def test_tag_that_does_not_fit_is_logged_once_and_load_is_still_published() -> None:
    gossip, polls = pool(other="x" * 485), []
    with capture_logs() as logs:
        await publish_until(gossip, lambda _: polls.append(1) or len(polls) > 30)
    text = [line for line in logs if "would exceed 512 bytes" in line["event"]]
    assert len(text) == 1
    assert text[0]["worker"] == NAME
    assert (await gossip.get_local_tags())["load"] == "0.5"
