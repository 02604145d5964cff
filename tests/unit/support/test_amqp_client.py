"""A client by AMQP has its runs accepted, whatever the broker loses."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from tests.support.load import amqp_client
from tests.support.load.amqp_client import Orchestrator
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.core.ids import RunId
from warrener.messages.base import encode
from warrener.messages.signing import SubmitKey
from warrener.messages.submissions import Acceptance, Accepted, RunRequest
from warrener.messages.topology import SUBMISSIONS

RUN = RunId("0123456789abcdef")


async def test_a_submission_that_the_broker_loses_is_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(amqp_client, "REPLY_S", 0.01)
    broker = MemoryBroker()
    async with Orchestrator(broker, SubmitKey(b"submit"), "me", Random(1)) as client, asyncio.TaskGroup() as tasks:
        submitted = await broker.subscribe([SUBMISSIONS], prefetch=10)
        answers = tasks.create_task(client.submit({}, [RunRequest(key="a")]))
        await submitted.settle(await submitted.take(1))  # nobody ever hears of it
        (again, *_) = await submitted.take(1)
        body = encode(Accepted(results=[Acceptance(key="a", run=RUN)]))
        await broker.publish(Message("", again.reply_to or "", Accepted.KIND, body, "answer"))
        assert [answer.run for answer in await answers] == [RUN]
