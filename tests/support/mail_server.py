"""An aiosmtpd mail server that runs in the test's event loop, and a temporary certificate authority for it."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from email import message_from_bytes
from email.message import EmailMessage
from email.policy import default
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, Session
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

USER, PASSWORD = "warrener", "correct horse"


class CertificateAuthority:
    """A certificate authority that exists for the duration of one test."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _make_name("A throw-away authority")
        self.file = directory / "ca.pem"
        certificate = self._sign(self._name, self._key, x509.BasicConstraints(ca=True, path_length=None), [])
        self.file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))

    def make_server_context(self, *names: str, days: int = 1) -> ssl.SSLContext:
        """Return a server TLS context with a certificate for these names that expires in `days` days."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.issue_certificate(*names, days=days))
        return context

    def issue_certificate(self, *names: str, days: int = 1) -> Path:
        """Issue a certificate for these names, and return the file that holds it and its private key."""
        key = ec.generate_private_key(ec.SECP256R1())
        basic = x509.BasicConstraints(ca=False, path_length=None)
        certificate = self._sign(
            _make_name(names[0]), key, basic, [_make_general_name(name) for name in names], days=days
        )
        file = self._directory / f"{names[0]}-{days}.pem"
        file.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
            + certificate.public_bytes(serialization.Encoding.PEM)
        )
        return file

    def _sign(self, subject: x509.Name, key: Any, basic: Any, names: list[Any], *, days: int = 1) -> x509.Certificate:
        now = datetime.now(UTC)
        begin = min(now, now + timedelta(days=days)) - timedelta(days=1)
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(begin)
            .not_valid_after(now + timedelta(days=days))
            .add_extension(basic, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )
        if basic.ca:  # Python 3.13 rejects an authority without this extension.
            usage = x509.KeyUsage(
                digital_signature=False, content_commitment=False, key_encipherment=False, data_encipherment=False,
                key_agreement=False, key_cert_sign=True, crl_sign=True, encipher_only=False, decipher_only=False,
            )  # fmt: skip
            builder = builder.add_extension(usage, critical=True)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return builder.sign(self._key, hashes.SHA256())


def _make_name(common: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common)])


def _make_general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)


@dataclass
class MailServer:
    """An SMTP handler that records the emails that it accepts.

    To make it reject an email, put an SMTP reply in `answers`, under a recipient's address or under `data` for the
    whole message.
    """

    port: int = 0
    mails: list[EmailMessage] = field(default_factory=list)
    recipients: list[str] = field(default_factory=list)
    answers: dict[str, str] = field(default_factory=dict)
    accepts: bool = True
    changed: asyncio.Condition = field(default_factory=asyncio.Condition)
    tries: int = 0

    async def handle_RCPT(  # noqa: N802 - aiosmtpd requires this name.
        self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        self.tries += 1
        async with self.changed:
            self.changed.notify_all()
        if address in self.answers:
            return self.answers[address]
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:  # noqa: N802
        if "data" in self.answers:
            return self.answers["data"]
        assert isinstance(envelope.content, bytes)
        mail = message_from_bytes(envelope.content, policy=default)
        assert isinstance(mail, EmailMessage)
        async with self.changed:
            self.mails.append(mail)
            self.recipients += envelope.rcpt_tos
            self.changed.notify_all()
        return "250 taken"

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(60), self.changed:
            await self.changed.wait_for(condition)

    async def wait_for_mails(self, number: int) -> list[EmailMessage]:
        await self.wait_until(lambda: len(self.mails) >= number)
        return self.mails


@asynccontextmanager
async def run_mail_server(
    *, tls: ssl.SSLContext | None = None, implicit: bool = False, auth: bool = False, port: int = 0
) -> AsyncIterator[MailServer]:
    """Run a mail server. It uses STARTTLS if `tls` is given, implicit TLS if `implicit` is also set, else no TLS."""
    handler = MailServer()

    def check(server: SMTP, session: Session, envelope: Envelope, mechanism: str, data: Any) -> AuthResult:
        right = (data.login.decode(), data.password.decode()) == (USER, PASSWORD)
        return AuthResult(success=right, handled=False)

    def protocol() -> SMTP:
        return SMTP(
            handler, hostname="mail.test", tls_context=None if implicit else tls,
            require_starttls=tls is not None and not implicit, auth_required=auth,
            auth_require_tls=tls is not None and not implicit, authenticator=check if auth else None,
            loop=asyncio.get_running_loop(),
        )  # fmt: skip

    loop = asyncio.get_running_loop()
    server = await loop.create_server(protocol, "127.0.0.1", port, ssl=tls if implicit else None)
    handler.port = server.sockets[0].getsockname()[1]
    try:
        yield handler
    finally:
        server.close()
        await server.wait_closed()


@contextmanager
def private_file(path: Path, text: str, mode: int = 0o600) -> Iterator[Path]:
    """Write a secret to a file with the given permissions, and yield the path."""
    path.write_text(f"{text}\n")
    path.chmod(mode)
    yield path
