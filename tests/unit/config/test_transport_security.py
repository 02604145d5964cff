"""Connections to other hosts need verified TLS, unless the network is trusted."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest

from tests.support.mail_server import CertificateAuthority
from warrener.client.gateway_address import resolve_gateway_address
from warrener.config.settings import Settings
from warrener.config.transport_security import TransportSecurity, create_https_context, get_transport_security
from warrener.core.errors import InvalidSettingsError
from warrener.membership.discovery import InstallationAddresses, apply_discovered_addresses
from warrener_services.cli.doctor.broker_and_database import check_encryption

LOCAL_HOSTS = ["localhost", "LOCALHOST:1", "127.0.0.1", "127.8.9.1:5672", "[::1]:1", "0.0.0.0:1", "localhost,[::1]"]
REMOTE_HOSTS = [
    "server", "10.0.0.1:1", "[fd00::1]", "127.0.0.1.example.org", "localhost.example.org", "a.localhost",
    "localhost,server", "server, 127.0.0.1", "[::ffff:10.0.0.1]",
]  # fmt: skip
LOGINS = ["", "ada:sesame@", "localhost:sesame@", "ada:sesame,127.0.0.1@"]
INSECURE_URLS = [
    ("broker", "amqp://{}/v"),
    ("broker", "amqp://{}?cafile=/ca"),
    ("broker", "amqps://{}/v?no_verify_ssl=1"),
    ("broker", "amqps://{}/v?no_verify_ssl="),
    ("broker", "amqps://{}/v?no%5Fverify_ssl=false&no_verify_ssl=0"),
    ("store", "postgresql://{}/d"),
    ("store", "postgres://{}/d?sslmode=require"),
    ("store", "postgresql+asyncpg://{}/d?sslmode=verify-ca"),
    ("store", "postgresql://{}/d?sslmode=verify-full&sslmode=disable"),
    ("gateway", "http://{}"),
    ("gateway", "http://{}/?a=@localhost"),
]
VERIFIED_URLS = [
    ("broker", "amqps://{}/v?queues=quorum"),
    ("store", "postgresql://{}/d?sslrootcert=/ca&sslmode=verify-full"),
    ("gateway", "https://{}/warrener"),
]


@pytest.mark.parametrize(("setting", "template"), INSECURE_URLS + VERIFIED_URLS)
def test_only_insecure_connections_to_other_hosts_are_refused(setting: str, template: str) -> None:
    defaults = Settings()
    for login, host, is_trusted in product(LOGINS, LOCAL_HOSTS + REMOTE_HOSTS, (False, True)):
        url = template.format(login + host)
        settings = defaults.model_copy(update={setting: url, "trust_network": is_trusted})
        if is_trusted or host in LOCAL_HOSTS or (setting, template) in VERIFIED_URLS:
            assert getattr(settings, f"{setting}_url") == url
        else:
            with pytest.raises(InvalidSettingsError, match=f"^WARRENER_{setting.upper()}: .*TRUST_NETWORK") as raised:
                getattr(settings, f"{setting}_url")
            assert "sesame" not in str(raised.value)


def test_database_url_is_read_as_the_driver_reads_it(monkeypatch: pytest.MonkeyPatch) -> None:
    assert get_transport_security("postgresql://ada:?sslmode=verify-full&@server/d") is TransportSecurity.INSECURE
    assert get_transport_security("postgresql:///d?host=server") is TransportSecurity.INSECURE
    for host, expected in (("/run/postgresql", TransportSecurity.LOCAL), ("server", TransportSecurity.INSECURE)):
        monkeypatch.setenv("PGHOST", host)
        assert get_transport_security("postgresql://ada@/d") is expected


def test_discovered_address_is_checked() -> None:
    settings = apply_discovered_addresses(Settings(broker_login="a:b"), InstallationAddresses(broker="amqp://server/v"))
    with pytest.raises(InvalidSettingsError, match="amqps://"):
        _ = settings.broker_url


def test_client_checks_an_explicit_address(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(InvalidSettingsError, match="https://"):
        resolve_gateway_address("http://server", "token")
    monkeypatch.setenv("WARRENER_TRUST_NETWORK", "1")
    assert resolve_gateway_address("http://server", "token").base_url == "http://server"


def test_certificate_file_replaces_the_default_authorities(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with pytest.raises(InvalidSettingsError, match=r"SSL_CERT_FILE: .*ca\.pem: No such file"):
        create_https_context()
    CertificateAuthority(tmp_path)
    assert len(create_https_context().get_ca_certs()) == 1


def test_authority_of_the_system_is_trusted_by_any_python(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    monkeypatch.setattr("warrener.core.tls._SYSTEM_BUNDLES", [str(tmp_path / "ca.pem")])
    before = len(create_https_context().get_ca_certs())
    CertificateAuthority(tmp_path)
    assert len(create_https_context().get_ca_certs()) == before + 1


async def test_doctor_lists_the_connections_that_rely_on_a_trusted_network() -> None:
    assert await check_encryption(Settings()) == []
    findings = await check_encryption(Settings(broker="amqps://b", store="postgresql://db/d", trust_network=True))
    assert [(finding.status.name, finding.message.split()[0]) for finding in findings] == [
        ("OK", "WARRENER_BROKER"),
        ("WARNING", "WARRENER_STORE"),
    ]
