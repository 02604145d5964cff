"""Select a broker implementation by URL."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from warrener.broker.base import Broker
from warrener.core.errors import InvalidSettingsError

if TYPE_CHECKING:
    from warrener.broker.permissions import BrokerPermissions


def open_broker(url: str, *, name: str, permissions: BrokerPermissions | None = None) -> Broker:
    """Create a broker connection for the URL, without waiting for the server. This requires a running event loop.

    Args:
        url: An `amqp://`, `amqps://` or `memory://` URL. All `memory://` connections in a process share one broker.
        name: The connection name that the broker's administrators see, made up of the service and its host.
        permissions: The permissions that the URL's user is known to have. By default, they follow from its name.

    Raises:
        InvalidSettingsError: If the URL is invalid.
    """
    scheme = url.partition(":")[0]
    if scheme == "memory":
        from warrener.broker.memory import MemoryBroker

        return MemoryBroker.connect(url)
    if scheme in ("amqp", "amqps"):
        from warrener.broker.rabbitmq.broker import RabbitMQBroker

        return RabbitMQBroker.connect(url, name=name, permissions=permissions)
    raise InvalidSettingsError(
        "WARRENER_BROKER: unsupported broker URL; use amqp://user:password@host:port/vhost, amqps://… or memory://"
    )


@asynccontextmanager
async def use_or_open_broker(existing: Broker | None, url: str, *, name: str) -> AsyncIterator[Broker]:
    """Yield `existing` if it is given. Otherwise, open a broker connection for the duration of the context.

    Raises:
        InvalidSettingsError: If the URL is invalid.
    """
    if existing is not None:
        yield existing
        return
    async with open_broker(url, name=name) as opened:
        yield opened
