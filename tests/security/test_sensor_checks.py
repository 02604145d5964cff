"""A program that binds every topic overhears no look; answers are bounded like other outputs."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from random import SystemRandom
from unittest.mock import Mock

from warrener.broker.base import Message
from warrener.broker.factory import open_broker
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.events.conditions.base import WantedLook
from warrener.messages.base import decode, encode
from warrener.messages.sensors import AskLooks, LookAt, Sighting, Sightings
from warrener.messages.topology import CONTROL, control, control_of_worker
from warrener_services.scheduler.loop.event_processing import Dispatching


async def test_only_the_asked_worker_learns_the_token_of_a_look(amqp_url: str) -> None:
    terms, worker = Mock(rng=SystemRandom()), Mock(boot="b")
    terms.name, worker.name, terms.keys.signer = "scheduler", "honest", None
    wanted = {at: WantedLook(LookAt(what="file", at=at), "stage", None, None) for at in ("/small", "/large")}
    seen = Sightings(sightings=[Sighting(state="there", output="x" * size) for size in (1, MAX_OUTPUT_BYTES)])
    async with AsyncExitStack() as held, asyncio.timeout(20):
        broker = open_broker(amqp_url, name="looks")
        held.push_async_callback(broker.close)
        spy = await broker.subscribe([control("spy", "#")], prefetch=9)
        own = await broker.subscribe([control_of_worker("honest", "b")], prefetch=9)
        dispatching = Dispatching(Mock(), Mock(), broker, Mock(), terms)
        dispatching._asked.append(wanted)
        asking = asyncio.create_task(dispatching._ask(worker, wanted))
        (question,) = await own.take(1)
        token = decode(question.kind, question.body, AskLooks).token
        await broker.publish(Message(CONTROL, f"look.honest.{token}", seen.KIND, encode(seen), "m"))
        await asking
        assert [one.kind for one in await spy.take(1)] == [seen.KIND]
    assert [*dispatching._seen] == ["/small"]
