"""The RabbitMQ configuration of the Docker Compose stack, tested on a local node."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos.compose.credentials import BROKER_CONF
from tests.support.servers.rabbitmq import PASSWORD, RABBITMQ_4, RabbitMQNode
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import DEAD_LETTER_QUEUE


@pytest.mark.rabbitmq4
@pytest.mark.slow
async def test_dead_letter_queue_has_size_limit(tmp_path: Path) -> None:
    node = RabbitMQNode(tmp_path, RABBITMQ_4, extra_config=BROKER_CONF.format(password=PASSWORD))
    node.start()
    try:
        async with RabbitMQBroker.connect(f"{node.url}warrener", name="test") as broker:
            await broker.declare([DEAD_LETTER_QUEUE])
            bounds = node.ctl("list_queues", "-p", "warrener", "name", "effective_policy_definition")
        assert "max-length-bytes" in bounds
        assert "67108864" in bounds
    finally:
        node.stop()
