"""Connections to PostgreSQL and RabbitMQ use TLS and verify the server's certificate."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.mail_server import CertificateAuthority
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.process import is_listening
from tests.support.servers.rabbitmq import RabbitMQNode, TlsListener
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until, wait_until_sync
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import SUBMISSIONS_QUEUE
from warrener.core.errors import BrokerUnavailableError, InvalidSettingsError, StoreUnavailableError
from warrener.messages.signing import create_keys
from warrener_services.control_plane.db.store import open_store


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


@pytest.mark.slow
async def test_database_connection_uses_tls_and_verifies_certificate(
    tls_database_url: str, authority: CertificateAuthority, tmp_path: Path
) -> None:
    async with open_store(f"{tls_database_url}?sslmode=verify-full&sslrootcert={authority.file}") as store:
        await store.migrate(shards=4)
        encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
        assert await store.read_raw(lambda connection: connection.exec_driver_sql(encrypted).scalar())
    other_authority = _make_other_authority(tmp_path)
    other_name = tls_database_url.replace("127.0.0.1", "localhost")
    for url, file in ((tls_database_url, other_authority.file), (other_name, authority.file)):
        async with open_store(f"{url}?sslmode=verify-full&sslrootcert={file}") as store:
            with pytest.raises(StoreUnavailableError, match="certificate"):
                await store.now()


def test_unsupported_url_parameter_is_rejected() -> None:
    with pytest.raises(InvalidSettingsError, match="unknown parameter 'ssl'; for an encrypted"):
        open_store("postgresql://hare@db/warrener?ssl=require")


async def test_broker_connection_uses_tls_and_verifies_certificate(
    rabbitmq: RabbitMQNode, rabbitmq_tls: TlsListener, tmp_path: Path
) -> None:
    port = rabbitmq_tls.port
    await wait_until(lambda: is_listening(port))
    address = rabbitmq.create_vhost().replace("amqp:", "amqps:").replace(f":{rabbitmq.port}", f":{port}")
    url = f"{address}?cafile={rabbitmq_tls.authority.file}"
    async with RabbitMQBroker.connect(url, name="test") as broker:
        await broker.declare([SUBMISSIONS_QUEUE])

    async def expect_refusal(url: str, reason: str) -> None:
        async with RabbitMQBroker.connect(url, name="test", timeout_s=3) as broker:
            with pytest.raises(BrokerUnavailableError, match=reason):
                await broker.declare([SUBMISSIONS_QUEUE])

    await asyncio.gather(
        expect_refusal(address, "not trusted: unable to get local issuer"),
        expect_refusal(f"{address}?cafile={_make_other_authority(tmp_path).file}", "not trusted"),
        expect_refusal(url.replace("127.0.0.1", "localhost"), "not trusted: Hostname mismatch"),
        expect_refusal(url.replace(f":{port}", f":{rabbitmq.port}"), "does not use TLS on this port"),
    )
    with pytest.raises(InvalidSettingsError, match="gives as cafile: /absent"):
        RabbitMQBroker.connect(f"{address}?cafile=/absent", name="test")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("command", "variable"),
    [
        ("serve scheduler", "BROKER"),
        ("serve gateway", "STORE"),
        ("serve data_staging", "BROKER"),
        ("serve job_submission", "GATEWAY"),
        ("admin migrate", "STORE"),
        ("workers", "GATEWAY"),
    ],
)
def test_command_refuses_an_unencrypted_connection(command: str, variable: str, tmp_path: Path) -> None:
    create_keys(tmp_path / "state/keys")
    scheme = {"BROKER": "amqp", "STORE": "postgresql", "GATEWAY": "http"}[variable]
    terminal = Terminal.create(tmp_path, WARRENER_BROKER="amqp://127.0.0.1:1/")
    done = terminal.run(*command.split(), **{f"WARRENER_{variable}": f"{scheme}://server.invalid/w"})
    assert done.returncode == 2
    assert f"WARRENER_{variable}: a connection to another host needs TLS" in done.stderr


def _make_other_authority(directory: Path) -> CertificateAuthority:
    """Return a certificate authority that did not issue the servers' certificates."""
    (directory / "other-authority").mkdir()
    return CertificateAuthority(directory / "other-authority")
