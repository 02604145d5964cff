"""Deliver notifications by email or webhook. Requests to the administrators' webhooks can be signed."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from collections.abc import Mapping
from contextlib import aclosing
from datetime import timedelta
from itertools import product
from pathlib import Path
from typing import Any, get_args

import structlog

from warrener.config.settings import Settings
from warrener.config.target_address import find_local_slurm_options
from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.files.transfers.address_checks import Resolver, resolve_host
from warrener.files.transfers.http import parse_url, send_checked
from warrener.formats.json_utils import dump_json
from warrener.formats.redaction import redact_secrets
from warrener.model.alerts import Severity, to_single_line
from warrener.runtime.metrics import Sample
from warrener.workflows.spec.notify import describe_webhook
from warrener_services.alerts.metrics import NOTIFICATIONS
from warrener_services.alerts.rendering import (
    NotificationWithAlerts,
    build_email,
    build_webhook_payload,
    format_headline,
)
from warrener_services.alerts.slurm_mail import send_through_slurm
from warrener_services.alerts.smtp import (
    NotificationSendResult,
    SendStatus,
    SmtpSender,
    prepare_tls_context,
    read_secret_file,
)
from warrener_services.control_plane.events.recipients import PRIVATE_HOST_MESSAGE, resolve_webhook

SIGNATURE_HEADER = "X-Warrener-Signature"
_TIMEOUT_S = 15.0
_RETRYABLE_STATUSES = frozenset({408, 425, 429})


def classify_http_status(status: int) -> SendStatus:
    """Classify a webhook's HTTP status as `sent`, `retry` or `rejected`.

    A redirect counts as `rejected`, because notifications go only to the configured URL.
    """
    if 200 <= status < 300:  # noqa: PLR2004 - HTTP
        return "sent"
    return "retry" if status >= 500 or status in _RETRYABLE_STATUSES else "rejected"  # noqa: PLR2004 - HTTP


class WebhookSender:
    """Posts notifications to the configured webhooks, which are identified by names, and to those of workflows."""

    def __init__(self, settings: Settings, urls: Mapping[str, str], resolver: Resolver = resolve_host) -> None:
        """Load the TLS settings and check the secret. Raise `InvalidSettingsError` if either is unusable."""
        self._urls = dict(urls)
        self._settings = settings
        self._resolver = resolver
        self._secret: Path | None = settings.webhook_secret
        self._get_tls = prepare_tls_context(settings.mail_ca)
        if self._secret is not None:
            read_secret_file(self._secret, "WARRENER_WEBHOOK_SECRET")

    async def post(self, name: str, body: Mapping[str, Any]) -> NotificationSendResult:
        """Post a notification to the webhook called `name`, and return the result.

        If the response is lost, the notification is posted again. Its `id` lets the receiver detect the duplicate.
        """
        import httpx

        from warrener.config.http_clients import create_http_client

        url = self._urls.get(name)
        if url is None:
            return NotificationSendResult("rejected", f"{name}: this webhook is no longer configured")
        raw = dump_json(body).encode()
        try:
            headers = {"Content-Type": "application/json", **self._build_signature_headers(raw)}
            async with create_http_client(self._get_tls(), _TIMEOUT_S) as client:
                response = await client.post(url, content=raw, headers=headers)
        except (httpx.HTTPError, httpx.InvalidURL, InvalidSettingsError) as error:
            reason = redact_secrets(to_single_line(str(error).replace(url, name) or type(error).__name__, 200))
            never_sent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, InvalidSettingsError))
            return NotificationSendResult("retry" if never_sent else "unconfirmed", f"{name}: {reason}")
        return _build_result(name, response.status_code)

    async def post_for_workflow(self, recipient: str, project: str, body: Mapping[str, Any]) -> NotificationSendResult:
        """Post a notification to a webhook from a workflow's `notify`, given as a URL or a secret reference.

        On a shared server, the host is resolved once and must be public or allowed. Redirects are never followed. The
        request is not signed, because its receiver could pass it on to the administrators' webhooks as a genuine alert.
        """
        import httpx

        from warrener.config.http_clients import create_http_client

        name = describe_webhook(recipient)
        try:
            url = parse_url(await asyncio.to_thread(resolve_webhook, recipient, self._settings.secrets_dir, project))
        except (ValueError, TaskFailedError) as error:  # Only the second can contain the URL.
            return NotificationSendResult(
                "rejected", str(error) if isinstance(error, ValueError) else f"{name}: invalid URL"
            )
        own_host = f"[{url.host}]" if ":" in url.host else url.host
        allowed = frozenset(map(str.lower, [own_host] if self._settings.is_single_user else self._settings.stage_hosts))
        try:
            async with (
                asyncio.timeout(_TIMEOUT_S),
                create_http_client(self._get_tls(), _TIMEOUT_S) as client,
            ):
                headers = {"Content-Type": "application/json"}
                raw = dump_json(body).encode()
                sending = send_checked(client, "POST", url, allowed, self._resolver, body=raw, headers=headers)
                async with aclosing(await sending) as response:
                    return _build_result(name, response.status_code)
        except TaskFailedError as error:
            if error.cause is FailureCause.REJECTED:
                return NotificationSendResult("rejected", f"{name}: {PRIVATE_HOST_MESSAGE}")
            return NotificationSendResult("retry", f"{name}: the host cannot be found")
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            return NotificationSendResult("retry", f"{name}: cannot connect: {to_single_line(str(error), 200)}")
        except (httpx.HTTPError, TimeoutError) as error:  # The message could quote a server that echoes the path.
            return NotificationSendResult("unconfirmed", f"{name}: no valid response ({type(error).__name__})")

    def _build_signature_headers(self, raw: bytes) -> dict[str, str]:
        if self._secret is None:
            return {}
        key = read_secret_file(self._secret, "WARRENER_WEBHOOK_SECRET").encode()
        return {SIGNATURE_HEADER: f"sha256={hmac.new(key, raw, hashlib.sha256).hexdigest()}"}


def _build_result(name: str, http_status: int) -> NotificationSendResult:
    status = classify_http_status(http_status)
    template = "accepted ({})" if status == "sent" else "returned status {}"
    return NotificationSendResult(status, f"{name}: {template.format(http_status)}")


log = structlog.get_logger(__name__)


def get_retry_delay(tries: int) -> timedelta:
    """Return the delay after this many send attempts. It starts at 5 s and doubles up to one minute."""
    return min(timedelta(seconds=5 << min(tries - 1, 9)), timedelta(minutes=1))


class NotificationChannels:
    """Sends each notification by email or by webhook, depending on its destination.

    Args:
        servers: Sends the emails.
        webhooks: Calls the webhooks.
        personal_state: The state directory of a personal server for which no mail server is set. If that server uses
            its host's Slurm, then Slurm sends the emails that the host's own mail server does not take.
    """

    def __init__(self, servers: SmtpSender, webhooks: WebhookSender, personal_state: Path | None = None) -> None:
        self._servers = servers
        self._personal_state = personal_state
        self._webhooks = webhooks
        self._send_counts = dict.fromkeys(product(("email", "webhook"), get_args(SendStatus)), 0)

    async def collect_metrics(self) -> list[Sample]:
        """Return the number of tries by channel and result."""
        return [NOTIFICATIONS.sample(number, *labels) for labels, number in self._send_counts.items()]

    async def send(self, notification: NotificationWithAlerts) -> NotificationSendResult:
        """Try once to send a notification. Errors are returned as the result, so that they do not delay others."""
        row = notification.row
        channel = "webhook" if row.webhook is not None or row.destination.startswith("webhook:") else "email"
        status: SendStatus = "unconfirmed"  # This remains if the caller's timeout expires.
        try:
            result = await self._send(notification)
        except Exception as error:
            log.exception("cannot send notification", notification=notification.row.token)
            return NotificationSendResult("unconfirmed", f"internal error in Warrener: {error}")
        else:
            status = result.status
            return result
        finally:
            self._send_counts[channel, status] += 1

    async def _send(self, notification: NotificationWithAlerts) -> NotificationSendResult:
        if notification.content.is_empty:
            return NotificationSendResult("skipped", "its warnings were resolved before it was due")
        channel, _, to = notification.row.destination.partition(":")
        if notification.row.webhook is not None:
            return await self._webhooks.post_for_workflow(
                notification.row.webhook, notification.row.project, build_webhook_payload(notification)
            )
        if channel == "webhook":
            return await self._webhooks.post(to, build_webhook_payload(notification))
        return await self._send_email(notification, to)

    async def _send_email(self, notification: NotificationWithAlerts, recipient: str) -> NotificationSendResult:
        email = build_email(notification, sender=self._servers.sender, recipient=recipient)
        result = await self._servers.send(email, recipient)
        if result.status not in ("retry", "rejected") or self._personal_state is None:
            return result
        options = await asyncio.to_thread(find_local_slurm_options, self._personal_state)
        if options is None:
            return result
        is_failure = notification.severity in (Severity.ERROR, Severity.CRITICAL)
        only = notification.single_alert
        headline = format_headline(notification) if only is None else only.alert.text
        return await send_through_slurm(headline, recipient, options, is_failure=is_failure)
