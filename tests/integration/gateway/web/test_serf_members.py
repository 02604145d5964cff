"""The page of Serf members, with real agents and the gossip service between them and the gateway."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from pathlib import Path

import pytest
from bs4 import BeautifulSoup

from tests.support.page_scenarios import get_link, get_text, list_texts
from tests.support.servers.serf import SerfAgent
from tests.support.waiting import wait_until
from tests.support.web_ui import UiServer, start_ui_server
from warrener_services.gossip.__main__ import run as run_gossip

pytestmark = [pytest.mark.serf, pytest.mark.slow]


async def wait_for_members(server: UiServer, *expected: str) -> BeautifulSoup:
    """Wait until the page lists these statuses and names, in this order."""
    return await wait_until(
        lambda: server.fetch("/workers?view=members"),
        lambda page: list_texts(page, "#worker-view :is(.state, strong)") == [*expected],
        timeout_s=120,
    )


async def test_page_follows_members_that_join_fail_return_and_leave(tmp_path: Path) -> None:
    head = SerfAgent(tmp_path, "head", profile="local")
    node = SerfAgent(tmp_path, "node", profile="local", join=head.address)
    with ExitStack() as stack:
        for agent in (head, node):
            stack.callback(agent.kill)
            await asyncio.to_thread(agent.start)
        # The workers use the agent that fails, and the gossip service the other one.
        async with start_ui_server(tmp_path / "state", gossip=node.rpc_url) as server, asyncio.TaskGroup() as tasks:
            gossip = tasks.create_task(run_gossip(server.settings.model_copy(update={"gossip": head.rpc_url})))
            await wait_until(
                server.client.list_workers,
                lambda found: [worker.gossip for worker in found] == ["alive"] * 3,
                timeout_s=120,
            )
            await wait_until(
                lambda: server.client.get("members"), lambda found: sum(len(member.workers) for member in found) == 3
            )
            page = await wait_for_members(server, "Alive", "head", "Alive", "node")
            assert get_text(page, "#member-node code") == node.address
            worker_path = get_link(page, "#member-node a")

            node.kill()
            page = await wait_for_members(server, "Failed", "node", "Alive", "head")
            assert "Serf: 1 alive, 1 failed" in get_text(page, "#totals")
            assert get_link(page, "#member-node a") == worker_path
            assert get_text(await server.fetch(worker_path), "#worker-facts .state") == "Failed"

            await asyncio.to_thread(node.start)
            await wait_for_members(server, "Alive", "head", "Alive", "node")
            await asyncio.to_thread(node.stop)
            page = await wait_for_members(server, "Alive", "head", "Left", "node")
            assert "failed" not in get_text(page, "#totals .stat:-soup-contains(Serf)")
            gossip.cancel()
