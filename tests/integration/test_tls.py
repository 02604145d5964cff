"""Connections to PostgreSQL and RabbitMQ use TLS and verify the server's certificate if the URL requests it."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from tests.support.mail_server import CertificateAuthority
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.waiting import wait_until_sync
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import SUBMISSIONS_QUEUE
from warrener.core.errors import BrokerUnavailableError, InvalidSettingsError, StoreUnavailableError
from warrener.db.store import open_store


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def tls_database_url(postgresql: PostgreSQLServer, authority: CertificateAuthority) -> Iterator[str]:
    """Provide the URL of an empty database on a server that has a certificate for 127.0.0.1."""
    file = postgresql.directory / "data" / "server.pem"
    shutil.copy(authority.issue_certificate("127.0.0.1"), file)
    file.chmod(0o600)
    shutil.chown(file, file.parent.owner())
    for setting in ("ssl_cert_file = 'server.pem'", "ssl_key_file = 'server.pem'", "ssl = on"):
        postgresql.sql(f"ALTER SYSTEM SET {setting}")
    postgresql.sql("SELECT pg_reload_conf()")
    wait_until_sync(lambda: postgresql.sql("SHOW ssl").strip() == "on")
    url = postgresql.create_database()
    yield url
    postgresql.drop_database(url)
    postgresql.sql("ALTER SYSTEM RESET ALL")
    postgresql.sql("SELECT pg_reload_conf()")


async def test_database_connection_uses_tls_and_verifies_certificate(
    tls_database_url: str, authority: CertificateAuthority, tmp_path: Path
) -> None:
    async with open_store(f"{tls_database_url}?sslmode=verify-full&sslrootcert={authority.file}") as store:
        await store.migrate(shards=4)
        encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
        assert await store.read_raw(lambda connection: connection.exec_driver_sql(encrypted).scalar())
    other_authority = _make_other_authority(tmp_path)
    async with open_store(f"{tls_database_url}?sslmode=verify-full&sslrootcert={other_authority.file}") as store:
        with pytest.raises(StoreUnavailableError, match="certificate"):
            await store.now()


def test_unsupported_url_parameter_is_rejected() -> None:
    with pytest.raises(InvalidSettingsError, match="unknown parameter 'ssl'; for an encrypted"):
        open_store("postgresql://hare@db/warrener?ssl=require")


async def test_broker_connection_uses_tls_and_verifies_certificate(
    rabbitmq: RabbitMQNode, amqp_url: str, authority: CertificateAuthority, tmp_path: Path
) -> None:
    async with _run_tls_proxy(rabbitmq.port, authority) as port:
        url = amqp_url.replace("amqp:", "amqps:").replace(f":{rabbitmq.port}", f":{port}")
        async with RabbitMQBroker.connect(f"{url}?cafile={authority.file}", name="test") as broker:
            await broker.declare([SUBMISSIONS_QUEUE])
        other_authority = _make_other_authority(tmp_path)
        async with RabbitMQBroker.connect(f"{url}?cafile={other_authority.file}", name="test", timeout_s=2) as broker:
            with pytest.raises(BrokerUnavailableError, match="certificate"):
                await broker.declare([SUBMISSIONS_QUEUE])


def _make_other_authority(directory: Path) -> CertificateAuthority:
    """Return a certificate authority that did not issue the servers' certificates."""
    (directory / "other-authority").mkdir()
    return CertificateAuthority(directory / "other-authority")


@asynccontextmanager
async def _run_tls_proxy(port: int, authority: CertificateAuthority) -> AsyncIterator[int]:
    """Run a TLS-terminating proxy in front of `port`, and provide the proxy's port."""

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)
                await writer.drain()
        writer.close()

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there, back = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pass_on(reader, back), pass_on(there, writer))

    server = await asyncio.start_server(connect, "127.0.0.1", 0, ssl=authority.make_server_context("127.0.0.1"))
    async with server:
        yield server.sockets[0].getsockname()[1]
