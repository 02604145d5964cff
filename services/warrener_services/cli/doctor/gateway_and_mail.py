"""Check the gateway, the public address of its web UI, and the email servers.

The gateway must respond, run the same version as this CLI, and reach its database and broker. Each email server must
have a valid certificate, accept the password, and be willing to accept alerts.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib.metadata import version
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import httpx

from warrener.api.admin import GatewayHealthView
from warrener.client.async_client import AsyncClient
from warrener.client.gateway_address import build_gateway_address
from warrener.config.http_clients import create_http_client
from warrener.config.settings import Settings
from warrener.config.state_directory import STATE_DIR_NAME, read_record
from warrener.config.transport_security import create_https_context
from warrener.core.doctor_findings import DoctorFinding, fault, ok, skipped, warning
from warrener.core.errors import ConflictError, InvalidSettingsError, WarrenerError, describe_error
from warrener.formats.redaction import redact_secrets

if TYPE_CHECKING:
    from warrener_services.alerts.routing import AlertRouter
    from warrener_services.alerts.smtp import NotificationSendResult


_GATEWAY_SUBJECT = "gateway"


async def check_gateway(settings: Settings) -> list[DoctorFinding]:
    """Check the configured gateway."""
    if not settings.gateway and (record := read_record(settings.state)) is not None and record.mode == "embedded":
        return [skipped(_GATEWAY_SUBJECT, "commands start this project's server and its workers on demand")]
    try:
        address = build_gateway_address(settings)
        workers = None
        async with AsyncClient(address) as client:
            health = await client.get_health()
            if health.store and (address.token or address.socket):  # A worker's host has no token.
                listed = await client.list_workers()
                workers = sum(worker.state not in ("disconnected", "silent", "gone") for worker in listed)
    except WarrenerError as error:
        if settings.gateway or settings.listen:
            return [
                fault(
                    _GATEWAY_SUBJECT,
                    str(error),
                    "start it, or correct WARRENER_GATEWAY (or _LISTEN) and WARRENER_TOKEN",
                )
            ]
        if settings.state.name == STATE_DIR_NAME:
            return [skipped(_GATEWAY_SUBJECT, "no server is running in this project; commands start one on demand")]
        if settings.join or not settings.has_memory_broker:
            return [skipped(_GATEWAY_SUBJECT, str(error))]
        return [
            fault(
                _GATEWAY_SUBJECT,
                f"Warrener is not running: no gateway responds at {redact_secrets(settings.gateway_url)}",
                "start `warrener up`; set WARRENER_STATE if it uses another directory, or WARRENER_BROKER for a fleet",
            )
        ]
    return [
        *evaluate_gateway(health, workers, where=redact_secrets(settings.gateway_url), own_version=version("warrener"))
    ]


def evaluate_gateway(
    health: GatewayHealthView, workers: int | None, *, where: str, own_version: str
) -> Iterator[DoctorFinding]:
    """Yield the findings for a gateway that responded. `workers` is `None` if they could not be counted."""
    if not health.store:
        yield fault(
            _GATEWAY_SUBJECT,
            f"the gateway at {where} cannot reach its database",
            "check the gateway's log for database errors",
        )
    if not health.broker:
        yield fault(
            _GATEWAY_SUBJECT,
            f"the gateway at {where} cannot use its broker: {health.broker_error or 'it is unavailable'}",
            "accepted runs are safe, and will start when the broker recovers",
        )
    if health.version and health.version != own_version:
        yield warning(
            _GATEWAY_SUBJECT,
            f"the gateway is version {health.version}, but this CLI is version {own_version}",
            "upgrade the older one",
        )
    if health.store and health.broker and workers is None:
        yield ok(_GATEWAY_SUBJECT, f"responding at {where}; no token is set, which clients need but workers do not")
    elif health.store and health.broker:
        worker_summary = f"{workers} worker{'' if workers == 1 else 's'} known"
        yield (
            ok(_GATEWAY_SUBJECT, f"responding at {where}; {worker_summary}")
            if workers
            else warning(
                _GATEWAY_SUBJECT,
                f"responding at {where}, but no worker has sent a heartbeat",
                "start a worker: `warrener serve job_submission`",
            )
        )


async def check_pool_workers(settings: Settings) -> list[DoctorFinding]:
    """Check that each pool that lists projects has workers."""
    if not settings.gateway and not settings.listen:
        return []
    try:
        async with AsyncClient(build_gateway_address(settings)) as client:
            pools = await client.get("pools")
    except WarrenerError:
        return []  # The caller is no administrator, or the check of the gateway reports this.
    remedy = "on its hosts, apply the join file if you have not yet, and read the workers' log"
    return [
        warning("pools", f"the pool {pool.name} of {', '.join(pool.projects)} has no running worker", remedy)
        for pool in pools
        if pool.projects and not pool.workers and pool.revoked_at is None
    ]


_UI_SUBJECT = "web UI"
_UI_TIMEOUT_S = 10.0
_UI_REMEDY = "set WARRENER_PUBLIC_URL on the gateway to the address that you open in a browser, or correct the proxy"


async def check_public_url(settings: Settings) -> list[DoctorFinding]:
    """Check that the address in login links and emails leads to the login page, and that single sign-on starts."""
    if not settings.public_url and (settings.gateway or settings.listen_url).startswith("unix:"):
        return []
    try:
        async with AsyncClient(build_gateway_address(settings)) as client:
            base_url = (await client.create_login_url()).base_url
    except ConflictError as error:
        return [skipped(_UI_SUBJECT, str(error))]
    except WarrenerError:
        return []  # The check of the gateway reports this.
    if settings.public_url and settings.public_url != base_url:
        return [
            warning(
                _UI_SUBJECT,
                f"WARRENER_PUBLIC_URL is {settings.public_url} here, but the gateway uses {base_url}",
                "give the gateways and the gossip service the same value, and restart them",
            )
        ]
    is_own_address = not settings.public_url and base_url == settings.gateway_url.rstrip("/")
    # At the gateway's own address, the check of the gateway covers everything except single sign-on.
    return [finding for finding in await _check_login(base_url) if not is_own_address or finding.subject != _UI_SUBJECT]


async def _check_login(base_url: str) -> list[DoctorFinding]:
    """Start to log in as a browser would. No credentials are sent, because the address may be a stranger's."""
    url = f"{base_url}/login"
    headers = {"Accept": "text/html", "Sec-Fetch-Mode": "navigate"}
    async with create_http_client(create_https_context(), _UI_TIMEOUT_S) as client:
        client.headers.update(headers)
        try:
            response = await client.get(url)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            # A firewall may admit browsers, but not this host.
            problem = f"{url} cannot be reached from this host: {describe_error(error)}"
            return [warning(_UI_SUBJECT, problem, _UI_REMEDY)]
        findings = [_evaluate_login_page(base_url, response)]
        if "/login/oidc?" in response.text:
            findings.append(await _check_single_sign_on(client, f"{url}/oidc"))
        return findings


async def _check_single_sign_on(client: httpx.AsyncClient, url: str) -> DoctorFinding:
    """Check that the gateway redirects to its identity provider, which it does only after contacting it."""
    subject = "single sign-on"
    remedy = f"open {url} in a browser, or read the gateway's log, to see the reason"
    try:
        response = await client.get(url)
    except httpx.HTTPError as error:
        return fault(subject, f"the gateway does not start a login: {describe_error(error)}", remedy)
    if response.next_request is None:
        return fault(subject, f"the gateway cannot use its identity provider (status {response.status_code})", remedy)
    host = response.next_request.url.host
    return ok(subject, f"the gateway reaches the identity provider {host}; only a login tests the client ID and secret")


def _evaluate_login_page(base_url: str, response: httpx.Response) -> DoctorFinding:
    url = f"{base_url}/login"
    if response.is_success and "Warrener" in response.text and f'"{urlsplit(base_url).path}/static/' in response.text:
        return ok(_UI_SUBJECT, f"the login page is at {url}")
    if response.is_redirect or response.status_code == httpx.codes.UNAUTHORIZED:
        return warning(
            _UI_SUBJECT,
            f"{url} responds with status {response.status_code} instead of the login page",
            f"this is expected if the proxy has a login of its own. Otherwise, {_UI_REMEDY}",
        )
    return fault(_UI_SUBJECT, f"{url} is not this gateway's login page (status {response.status_code})", _UI_REMEDY)


_MAIL_SUBJECT = "mail"


async def check_mail(settings: Settings) -> list[DoctorFinding]:
    """Check each configured email server as far as is possible without sending an email."""
    from warrener_services.alerts.routing import load_alert_router
    from warrener_services.alerts.smtp import SmtpSender

    if not (settings.mail_servers or settings.mail_to or settings.alert_routes or settings.webhook):
        return [
            skipped(
                _MAIL_SUBJECT,
                "WARRENER_MAIL_TO is not set, so alerts are not emailed; "
                "set it for `warrener up` or the gossip service",
            )
        ]
    try:
        routes = load_alert_router(settings)
        results = await SmtpSender(settings).check_servers()
    except InvalidSettingsError as error:
        return [fault(_MAIL_SUBJECT, str(error), "correct it; the gossip service cannot start until then")]
    return [
        *evaluate_mail_servers(results),
        *_evaluate_alert_routes(routes, has_mail_server=bool(settings.mail_servers)),
    ]


def evaluate_mail_servers(results: Sequence[NotificationSendResult]) -> Iterator[DoctorFinding]:
    """Yield a finding for each email server. A failing server is only a warning if another server works."""
    was_sent = any(result.status == "sent" for result in results)
    for result in results:
        if result.status == "sent":
            yield ok(_MAIL_SUBJECT, result.detail)
        elif was_sent:
            yield warning(_MAIL_SUBJECT, result.detail, "another server is used until this one recovers")
        else:
            yield fault(_MAIL_SUBJECT, result.detail, "correct it; alerts wait in the database until then")


def _evaluate_alert_routes(routes: AlertRouter, *, has_mail_server: bool) -> Iterator[DoctorFinding]:
    mails = [destination for destination in routes.destinations if destination.startswith("mail:")]
    if has_mail_server and not mails:
        yield warning(
            _MAIL_SUBJECT,
            "alerts have no address: WARRENER_MAIL_TO is not set",
            "set it, then `warrener admin alerts test`",
        )
    if mails and not has_mail_server:
        yield fault(
            _MAIL_SUBJECT,
            "alerts have an address but no mail server: WARRENER_MAIL_SERVERS is not set",
            "set it to smtp://host:587",
        )
    for name in routes.webhooks:
        yield ok(
            _MAIL_SUBJECT,
            f"alerts go to the webhook {name}, which was not checked; test it with `warrener admin alerts test`",
        )
