"""Tests for the connection between a client and an agent."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from warrener.client.remote import protocol
from warrener.client.remote.protocol import FrameType, Multiplexer, Stream, open_stream_pair


async def refuse(_service: str) -> Stream:
    raise ConnectionRefusedError


async def test_agent_leaves_a_silent_client_although_the_stream_stays_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol, "_SILENCE_TIMEOUT_S", 0.01)
    client, agent = await open_stream_pair()
    with closing(client[1]), closing(agent[1]):
        await asyncio.wait_for(Multiplexer(*agent, refuse).run(), 30)


async def test_idle_client_sends_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol, "_HEARTBEAT_INTERVAL_S", 0.01)
    client, agent = await open_stream_pair()
    with closing(client[1]):
        running = asyncio.create_task(Multiplexer(*client).run())
        with closing(agent[1]):
            frames = await asyncio.wait_for(agent[0].readexactly(18), 30)
        await running
    assert frames == 2 * bytes([0, 0, 0, 0, FrameType.HEARTBEAT, 0, 0, 0, 0])
