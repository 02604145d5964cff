"""Send email through the first configured SMTP server that accepts it. TLS is required except on the local host.

Every failure is reported in plain language with the server's name. After an `unconfirmed` failure, the server may have
accepted the email anyway, so only an identical email may be sent again.
"""

from __future__ import annotations

import asyncio
import os
import re
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from email.message import EmailMessage
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Literal
from urllib.parse import unquote, urlsplit

from warrener.config.secret_files import is_readable_by_others
from warrener.config.settings import AlertSettings
from warrener.core.errors import InvalidSettingsError
from warrener.core.tls import create_system_tls_context
from warrener.formats.field_types import validate_email_address
from warrener.formats.redaction import redact_secrets
from warrener.model.alerts import to_single_line
from warrener_services.alerts.smtp_oauth import MailTokenError, MailTokenSource

if TYPE_CHECKING:
    import aiosmtplib

_STEP_TIMEOUT_S = 15.0
_SEND_TIMEOUT_S = 45.0
_CHECK_TIMEOUT_S = 20.0  # Shorter, because a user is waiting for the check.
_QUIT_TIMEOUT_S = 2.0
_PORTS = {"smtp": 587, "smtps": 465, "plain": 25}
_LOOPBACK = ("127.0.0.1", "::1", "localhost")
_MAX_ERROR_CHARS = 200
_OAUTH_ADVICE = "log in with OAuth: set WARRENER_MAIL_OAUTH_URL and WARRENER_MAIL_OAUTH_CLIENT_ID"
_PASSWORDS_DISABLED_PATTERN = re.compile(
    r"\b5\.7\.30\b|basic authentication is (disabled|not supported)", re.IGNORECASE
)
"""How Microsoft 365 says that it takes no passwords."""
SendStatus = Literal["sent", "skipped", "retry", "unconfirmed", "rejected"]


@dataclass(frozen=True, slots=True)
class SmtpServer:
    """An SMTP server. `scheme` selects STARTTLS (`smtp`), implicit TLS (`smtps`) or no TLS (`plain`, local only)."""

    scheme: Literal["smtp", "smtps", "plain"]
    host: str
    port: int
    user: str = ""

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class NotificationSendResult:
    """The result of trying to send a notification.

    `status` is `sent`, `skipped` (nothing was left to report), `retry` (no server accepted it), `unconfirmed` (a server
    may have accepted it) or `rejected` (it was rejected permanently).
    """

    status: SendStatus
    detail: str


def parse_server_url(text: str) -> SmtpServer:
    """Parse the URL of an SMTP server.

    Raises:
        InvalidSettingsError: If the URL is invalid. The error omits the URL, which may contain a password.
    """
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError:
        raise _build_invalid_server_error() from None  # The original error may contain a password.
    if parts.scheme not in _PORTS or not parts.hostname or parts.path.strip("/") or parts.query or parts.fragment:
        raise _build_invalid_server_error()
    if parts.password is not None:
        raise InvalidSettingsError(
            "WARRENER_MAIL_SERVERS: a URL must not contain a password; "
            "put the password in a file with mode 0600, and set WARRENER_MAIL_SECRET to that file's path"
        )
    if parts.scheme == "plain" and parts.hostname not in _LOOPBACK:
        raise InvalidSettingsError(
            f"WARRENER_MAIL_SERVERS: {parts.hostname}: "
            "email without TLS is allowed only to this host (plain://127.0.0.1:25); use smtp:// or smtps://"
        )
    scheme: Literal["smtp", "smtps", "plain"] = parts.scheme  # type: ignore[assignment]
    return SmtpServer(scheme, parts.hostname, port or _PORTS[scheme], unquote(parts.username or ""))


def _build_invalid_server_error() -> InvalidSettingsError:
    return InvalidSettingsError(
        "WARRENER_MAIL_SERVERS: one entry is not a valid mail server URL; "
        "write smtp://user@host:587 (STARTTLS), smtps://user@host:465, or plain://127.0.0.1:25"
    )


def read_secret_file(path: Path, variable: str) -> str:
    """Read a secret from a file that only its owner can read.

    Raises:
        InvalidSettingsError: If the file is unreadable, empty or readable by others. The error omits the secret.
    """
    try:
        if is_readable_by_others(path):
            raise InvalidSettingsError(f"{variable}: {path} can be read by others; run: chmod 600 {path}")
        secret = path.read_text().removesuffix("\n")
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not a text file"
        raise InvalidSettingsError(f"{variable}: {path} cannot be read: {reason}") from error
    if not secret:
        raise InvalidSettingsError(f"{variable}: {path} is empty")
    return secret


def create_tls_context(ca: Path | None) -> ssl.SSLContext:
    """Create a TLS context that verifies certificates against the given CA file, or else the system's CAs."""
    try:
        return create_system_tls_context() if ca is None else ssl.create_default_context(cafile=ca)
    except (OSError, ssl.SSLError) as error:
        raise InvalidSettingsError(f"WARRENER_MAIL_CA: {ca} cannot be read as PEM certificates: {error}") from error


def prepare_tls_context(ca: Path | None) -> Callable[[], ssl.SSLContext]:
    """Return a function that returns the TLS context. A CA file is checked now; the system's CAs are loaded later."""
    get_context = cache(partial(create_tls_context, ca))
    if ca is not None:
        get_context()
    return get_context


class SmtpSender:
    """Sends email through the configured SMTP servers, trying the next one if a server fails.

    If an earlier try to send the same email was not confirmed, that try's server comes first. Otherwise, the server
    that accepted the previous email does.
    """

    def __init__(self, settings: AlertSettings) -> None:
        """Read the SMTP settings. Raise `InvalidSettingsError` if they are invalid."""
        self._servers = [parse_server_url(text) for text in settings.mail_servers]
        self._unconfirmed: dict[str, SmtpServer] = {}
        self._secret = settings.mail_secret
        self._get_tls = prepare_tls_context(settings.mail_ca)
        uses_oauth = settings.mail_oauth_url or settings.mail_oauth_client_id
        self._tokens = MailTokenSource(settings, self._get_tls) if uses_oauth else None
        self.sender = settings.mail_from or f"warrener@{settings.host}"
        try:
            validate_email_address(self.sender)
        except ValueError as error:
            raise InvalidSettingsError(f"WARRENER_MAIL_FROM: {error}") from error
        if self._secret is not None:
            read_secret_file(self._secret, "WARRENER_MAIL_SECRET")
        elif users := [str(server) for server in self._servers if server.user]:
            raise InvalidSettingsError(
                f"WARRENER_MAIL_SERVERS: {users[0]} has a user but no password; "
                "put the password in a file with mode 0600, and set WARRENER_MAIL_SECRET to that file's path"
            )

    async def send(self, mail: EmailMessage, recipient: str) -> NotificationSendResult:
        """Send an email, trying the servers in turn."""
        if not self._servers:
            return NotificationSendResult("retry", "no mail server is set: WARRENER_MAIL_SERVERS")
        raw = mail.as_bytes()
        name = str(mail["Message-ID"])
        # First try the server that may already have accepted this email, because only that server knows its Message-ID.
        preferred = self._unconfirmed.get(name)
        details: list[str] = []
        statuses: list[SendStatus] = []
        for server in sorted(self._servers, key=lambda result: result != preferred):
            self._unconfirmed[name] = server
            result = await self._try_server(server, raw, recipient, timeout_s=_SEND_TIMEOUT_S)
            details.append(result.detail)
            statuses.append(result.status)
            if result.status == "unconfirmed":
                break  # Trying another server could deliver the email twice.
            del self._unconfirmed[name]
            if result.status == "sent":
                self._servers.sort(key=lambda other: other != server)
                break
        return NotificationSendResult(_combine_statuses(statuses), "; ".join(details))

    async def check_servers(self) -> list[NotificationSendResult]:
        """Test each server as far as is possible without sending an email."""
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._try_server(server, None, "", timeout_s=_CHECK_TIMEOUT_S))
                for server in self._servers
            ]
        return [task.result() for task in tasks]

    async def _try_server(
        self, server: SmtpServer, raw: bytes | None, recipient: str, *, timeout_s: float
    ) -> NotificationSendResult:
        import aiosmtplib

        progress = _SmtpSessionState()
        client = aiosmtplib.SMTP(
            hostname=server.host, port=server.port, timeout=_STEP_TIMEOUT_S, use_tls=server.scheme == "smtps",
            start_tls=False, tls_context=self._get_tls() if server.scheme == "smtps" else None,
        )  # fmt: skip
        try:
            async with asyncio.timeout(timeout_s):
                await self._open_session(client, server, progress)
                detail = await self._send_data(client, raw, recipient, progress)
            with suppress(aiosmtplib.SMTPException, OSError):
                # The server has accepted the email, so a failed QUIT does not matter.
                await client.quit(timeout=_QUIT_TIMEOUT_S)
            return NotificationSendResult("sent", f"{server}: {detail}")
        except (aiosmtplib.SMTPException, OSError, ValueError, InvalidSettingsError, MailTokenError) as error:
            if progress.status == "rejected" and not _is_permanent(error):
                progress.status = "retry"
            reason = _describe_error(error, server, progress)
            return NotificationSendResult(progress.status, f"{server}: {reason}")
        finally:
            client.close()

    async def _open_session(self, client: aiosmtplib.SMTP, server: SmtpServer, progress: _SmtpSessionState) -> None:
        await client.connect()
        if server.scheme == "smtp":
            progress.step = "STARTTLS"
            await client.starttls(tls_context=self._get_tls(), server_hostname=server.host)
        if server.user:
            await self._log_in(client, server, progress)
        progress.step = "sender"
        await client.mail(self.sender)

    async def _log_in(self, client: aiosmtplib.SMTP, server: SmtpServer, progress: _SmtpSessionState) -> None:
        import aiosmtplib

        progress.step = "login"
        assert self._secret is not None
        secret = await asyncio.to_thread(read_secret_file, self._secret, "WARRENER_MAIL_SECRET")
        if self._tokens is None:
            await client.ehlo()
            progress.offers_only_oauth = "xoauth2" in client.server_auth_methods and not client.supported_auth_methods
            await client.login(server.user, secret)
            return
        progress.step = "token"
        token = await self._tokens.get_token(secret)
        progress.step = "login"
        progress.uses_token = True
        try:
            await client.auth_xoauth2(server.user, token)
        except aiosmtplib.SMTPAuthenticationError:
            self._tokens.discard_token()
            raise

    async def _send_data(
        self, client: aiosmtplib.SMTP, raw: bytes | None, recipient: str, progress: _SmtpSessionState
    ) -> str:
        """Send the email, unless `raw` is `None`, and return a description of the server's response."""
        import aiosmtplib

        if raw is None:
            return f"accepts email from {self.sender}"
        progress.step = "recipient"
        progress.status = "rejected"
        await client.rcpt(recipient)
        progress.step = "mail"
        progress.status = "unconfirmed"
        try:
            response = await client.data(raw)
        except aiosmtplib.SMTPDataError as error:
            # The server responded with an error, so it has not accepted the email.
            progress.status = "rejected" if _is_permanent(error) else "retry"
            raise
        return f"accepted ({to_single_line(response.message, 80)})"


@dataclass(slots=True)
class _SmtpSessionState:
    """The current step of an SMTP session, and the status to report if the session fails at this step."""

    step: str = "connection"
    status: SendStatus = "retry"
    uses_token: bool = False
    offers_only_oauth: bool = False


def _combine_statuses(statuses: Sequence[SendStatus]) -> SendStatus:
    if statuses[-1] in ("sent", "unconfirmed"):
        return statuses[-1]
    return "rejected" if all(status == "rejected" for status in statuses) else "retry"


def _is_permanent(error: BaseException) -> bool:
    import aiosmtplib

    return isinstance(error, aiosmtplib.SMTPResponseException) and error.code >= 500  # noqa: PLR2004 - RFC 5321, 4.2.1


# one message for each kind of error
def _describe_error(error: BaseException, server: SmtpServer, progress: _SmtpSessionState) -> str:  # noqa: PLR0911
    import aiosmtplib

    for cause in _iter_causes(error):
        if isinstance(cause, ssl.SSLCertVerificationError):
            reason = to_single_line(cause.verify_message or str(cause), _MAX_ERROR_CHARS)
            return (
                f"its certificate is not valid: {reason}; "
                "nothing was sent (set WARRENER_MAIL_CA to trust other certificate authorities)"
            )
        if isinstance(cause, ssl.SSLError):
            return (
                f"the TLS handshake failed ({cause.reason or to_single_line(str(cause), _MAX_ERROR_CHARS)}); "
                f"is {server.scheme}:// the right scheme for this server?"
            )
    if isinstance(error, MailTokenError):
        return str(error)
    if isinstance(error, aiosmtplib.SMTPAuthenticationError) or progress.offers_only_oauth:
        advice = _get_login_advice(str(error), progress)
        return f"it refused the login of {server.user}: {_format_server_reply(error)}; {advice}"
    if progress.step == "STARTTLS":
        return f"it does not support STARTTLS, and email is never sent without TLS: {_format_server_reply(error)}"
    if progress.step in ("sender", "recipient", "mail") and isinstance(error, aiosmtplib.SMTPResponseException):
        later = "rejected" if _is_permanent(error) else "temporarily rejected"
        return f"it {later} the {progress.step}: {_format_server_reply(error)}"
    if isinstance(error, (TimeoutError, aiosmtplib.SMTPTimeoutError)):
        return f"it did not respond in time (at the {progress.step} step)"
    if progress.step == "connection":
        codes = [cause.errno for cause in _iter_causes(error) if isinstance(cause, OSError) and cause.errno]
        return (
            f"cannot be reached: {os.strerror(codes[-1]) if codes and codes[-1] > 0 else _format_server_reply(error)}"
        )
    return f"the SMTP session failed at the {progress.step} step: {_format_server_reply(error)}"


def _get_login_advice(reply: str, progress: _SmtpSessionState) -> str:
    if "SmtpClientAuthentication is disabled" in reply:
        return "an administrator of Microsoft 365 must enable Authenticated SMTP for this mailbox, also for OAuth"
    if progress.uses_token:
        return "check that the application may send as this user; Microsoft 365 calls that permission SMTP.SendAsApp"
    if progress.offers_only_oauth or _PASSWORDS_DISABLED_PATTERN.search(reply):
        return f"it does not accept passwords, so {_OAUTH_ADVICE}"
    if "5.7.139" in reply:  # Microsoft 365 has refused a password because of a policy.
        return f"if the password is right, {_OAUTH_ADVICE}"
    return "check the user, and the password in the file WARRENER_MAIL_SECRET"


def _format_server_reply(error: BaseException) -> str:
    import aiosmtplib

    if isinstance(error, aiosmtplib.SMTPResponseException):
        return redact_secrets(to_single_line(f"{error.code} {error.message}", _MAX_ERROR_CHARS))
    return redact_secrets(to_single_line(str(error) or type(error).__name__, _MAX_ERROR_CHARS))


def _iter_causes(error: BaseException) -> Iterator[BaseException]:
    found: BaseException | None = error
    while found is not None:
        yield found
        found = found.__cause__ or found.__context__
