"""RabbitMQ and PostgreSQL servers that the user runs, for machines where the tests cannot install their own.

Each test gets a new virtual host or database with a random name, which is deleted afterwards. Nothing else on the
server is touched.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import asyncpg
import httpx
from yarl import URL

RABBITMQ_URL = "TEST_RABBITMQ_URL"
RABBITMQ_MANAGEMENT_URL = "TEST_RABBITMQ_MANAGEMENT_URL"
POSTGRESQL_URL = "TEST_POSTGRESQL_URL"
_MANAGEMENT_PORT = 15672


@contextmanager
def temporary_vhost(broker_url: str) -> Iterator[str]:
    """Create a virtual host through RabbitMQ's management API, and yield its AMQP URL.

    Args:
        broker_url: An AMQP URL whose user has the `administrator` tag.
    """
    broker = URL(broker_url)
    user, password = broker.user or "guest", broker.password or "guest"
    default_url = URL.build(scheme="http", host=broker.host or "localhost", port=_MANAGEMENT_PORT)
    management_url = os.environ.get(RABBITMQ_MANAGEMENT_URL) or str(default_url)
    name = _random_name()
    with httpx.Client(base_url=management_url, auth=(user, password), timeout=60, trust_env=False) as api:
        api.put(f"/api/vhosts/{name}", json={}).raise_for_status()
        try:
            everything = {"configure": ".*", "write": ".*", "read": ".*"}
            api.put(f"/api/permissions/{name}/{user}", json=everything).raise_for_status()
            yield str(broker.with_path(f"/{name}"))
        finally:
            api.delete(f"/api/vhosts/{name}").raise_for_status()


@contextmanager
def temporary_database(server_url: str) -> Iterator[str]:
    """Create an empty database, and yield its URL.

    Args:
        server_url: The URL of any database on the server, for a user with the `CREATEDB` privilege.
    """
    name = _random_name()
    _execute(server_url, f"CREATE DATABASE {name}")
    try:
        yield str(URL(server_url).with_path(f"/{name}", keep_query=True))
    finally:
        _execute(server_url, f"DROP DATABASE {name} WITH (FORCE)")


def _random_name() -> str:
    return f"warrener_test_{secrets.token_hex(6)}"


def _execute(url: str, statement: str) -> None:
    async def execute() -> None:
        connection = await asyncpg.connect(url)
        try:
            await connection.execute(statement)
        finally:
            await connection.close()

    with ThreadPoolExecutor(1) as thread:  # The calling fixture may already be inside an event loop.
        thread.submit(asyncio.run, execute()).result()
