"""The brokers: one module each, behind `warrener.broker.base`; `open_broker` chooses by URL."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from warrener.broker.base import Broker
from warrener.core.errors import InvalidSettingsError


def open_broker(url: str, *, name: str) -> Broker:
    """Return a connection to the broker of this URL, without waiting for it; a loop must be running.

    `name` is shown to the broker's administrators: the program and its host. All `memory://` connections of a process
    share one broker. Raises InvalidSettings.
    """
    scheme = url.partition(":")[0]
    if scheme == "memory":
        from warrener.broker.memory import MemoryBroker

        return MemoryBroker.connect(url)
    if scheme in ("amqp", "amqps"):
        from warrener.broker.rabbitmq.broker import RabbitMQBroker

        return RabbitMQBroker.connect(url, name=name)
    raise InvalidSettingsError(
        "WARRENER_BROKER: no broker has a URL like this; give amqp://user:password@host:port/vhost, amqps://… or"
        " memory://"
    )


@asynccontextmanager
async def use_or_open_broker(existing: Broker | None, url: str, *, name: str) -> AsyncIterator[Broker]:
    """Lend the given broker, or one of our own until the context ends. Raises InvalidSettings."""
    if existing is not None:
        yield existing
        return
    async with open_broker(url, name=name) as opened:
        yield opened
