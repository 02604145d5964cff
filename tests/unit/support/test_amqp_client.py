"""Tests that the AMQP test client gets its runs accepted even if the broker loses messages."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from scripts.orchestrator import amqp_client
from scripts.orchestrator.amqp_client import AmqpClient
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import SUBMISSIONS_QUEUE
from warrener.messages.base import encode
from warrener.messages.signing import SubmissionSigningKey
from warrener.messages.submissions import RunSubmission, SubmissionResult, SubmitReply
from warrener.model.ids import RunId

RUN = RunId("0123456789abcdef")


async def test_lost_submission_is_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(amqp_client, "REPLY_TIMEOUT_S", 0.01)
    broker = MemoryBroker()
    async with (
        AmqpClient(broker, SubmissionSigningKey(b"submit"), "me", Random(1)) as client,
        asyncio.TaskGroup() as tasks,
    ):
        submitted = await broker.subscribe([SUBMISSIONS_QUEUE], prefetch=10)
        answers = tasks.create_task(client.submit({}, [RunSubmission(key="a")]))
        await submitted.ack(await submitted.receive(1))  # Drop the first submission without replying.
        (again, *_) = await submitted.receive(1)
        body = encode(SubmitReply(results=[SubmissionResult(key="a", run=RUN)]))
        await broker.publish(Message("", again.reply_to or "", SubmitReply.KIND, body, "answer"))
        assert [answer.run for answer in await answers] == [RUN]
