"""The RabbitMQ configuration of the Docker Compose stack, tested on a local node."""

from __future__ import annotations

from pathlib import Path

import pytest

from deploy.compose.init_secrets import BROKER_CONF, write_secrets
from tests.support.servers.process import HOST, run_server
from tests.support.servers.rabbitmq import RABBITMQ_4, RabbitMQNode
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import DEAD_LETTER_QUEUE
from warrener.core.errors import BrokerUnavailableError


@pytest.mark.rabbitmq4
@pytest.mark.slow
async def test_users_are_restricted_and_dead_letter_queue_has_size_limit(tmp_path: Path) -> None:
    write_secrets(tmp_path / "secrets", {})
    node = RabbitMQNode(
        tmp_path, RABBITMQ_4, extra_config=BROKER_CONF.replace("/run/secrets", f"{tmp_path}/secrets/broker")
    )

    async def declare_as(service: str) -> None:
        url = (
            (tmp_path / f"secrets/{service}/broker-{service}")
            .read_text()
            .strip()
            .replace("broker:5672", f"{HOST}:{node.port}")
        )
        async with RabbitMQBroker.connect(url, name="test") as broker:
            await broker.declare([DEAD_LETTER_QUEUE])

    async with run_server(node):
        await declare_as("scheduler")
        for service in ("gateway", "gossip", "worker", "orchestrator"):
            with pytest.raises(BrokerUnavailableError, match="ACCESS_REFUSED"):
                await declare_as(service)
        bounds = node.ctl("list_queues", "-p", "warrener", "name", "effective_policy_definition")
    assert "max-length-bytes" in bounds
    assert "67108864" in bounds
