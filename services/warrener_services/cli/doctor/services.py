"""The gateway: whether it answers, has this version, and can reach the parts behind it.

Mail: whether each mail server would take the alerts, with a valid certificate and the right password.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib.metadata import version
from typing import TYPE_CHECKING

from warrener.api.admin import Health
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettings, WarrenerError
from warrener.scheduling.alerts import redacted
from warrener.workflow.scheduling_policy import read_scheduling
from warrener_services.cli.doctor.findings import Finding, fault, unused, warning, well
from warrener_services.cli.options import COURTESY

if TYPE_CHECKING:
    from warrener_services.gossip.alerting.routes import Routes
    from warrener_services.gossip.alerting.smtp import HandedOver


_ABOUT = "gateway"


async def look(settings: Settings) -> list[Finding]:
    """Ask the gateway of the settings."""
    try:
        async with AsyncClient(settings.gateway_url, token=settings.token) as client:
            health = await client.health()
            workers = len(await client.workers()) if health.store else 0
            is_ours = health.store and health.version == version("warrener")
            trusts = is_ours and read_scheduling((await client.scheduling()).file).trusts_owners
    except WarrenerError as error:
        if settings.gateway or settings.listen:
            return [fault(_ABOUT, str(error), "start it, or correct WARRENER_GATEWAY (or _LISTEN) and WARRENER_TOKEN")]
        if settings.join or not settings.broker.startswith("memory:"):
            return [unused(_ABOUT, str(error))]
        return [
            fault(
                _ABOUT,
                f"nothing runs here: nobody answers at {redacted(settings.gateway_url)}",
                "start `warrener up`; set WARRENER_STATE for one in another folder, WARRENER_BROKER for a fleet",
            )
        ]
    found = judge(health, workers, where=redacted(settings.gateway_url), own=version("warrener"))
    return [*found, *([unused("scheduling", COURTESY)] if trusts else [])]


def judge(health: Health, workers: int, *, where: str, own: str) -> Iterator[Finding]:
    """Return the finding about a gateway that answers."""
    if not health.store:
        yield fault(_ABOUT, f"the gateway at {where} cannot reach its database", "look for the store in its log")
    if not health.broker:
        yield fault(
            _ABOUT, f"the gateway at {where} cannot use its broker: {health.broker_trouble or 'it is away'}",
            "accepted runs are safe, and are taken up when the broker is back",
        )  # fmt: skip
    if health.version and health.version != own:
        yield warning(_ABOUT, f"the gateway is version {health.version}, this is {own}", "upgrade the older one")
    if health.store and health.broker:
        heard = f"{workers} worker{'' if workers == 1 else 's'} heard"
        yield (
            well(_ABOUT, f"it answers at {where}; {heard}")
            if workers
            else warning(
                _ABOUT, f"it answers at {where}, and has heard no worker", "start some: `warrener serve job_submission`"
            )
        )


_ABOUT_MAIL = "mail"


async def look_mail(settings: Settings) -> list[Finding]:
    """Try each mail server of the settings as far as that goes without a mail."""
    from warrener_services.gossip.alerting.routes import read_routes
    from warrener_services.gossip.alerting.smtp import MailServers

    if not (settings.mail_servers or settings.mail_to or settings.alert_routes or settings.webhook):
        return [
            unused(
                _ABOUT_MAIL, "WARRENER_MAIL_TO is not set: nobody is mailed alerts; `warrener up` and `gossip` take it"
            )
        ]
    try:
        routes = read_routes(settings)
        seen = await MailServers(settings).look()
    except InvalidSettings as error:
        return [fault(_ABOUT_MAIL, str(error), "correct it; `gossip` does not start before")]
    return [*judge_mail(seen), *_judge_routes(routes, served=bool(settings.mail_servers))]


def judge_mail(seen: Sequence[HandedOver]) -> Iterator[Finding]:
    """Return the finding about the servers; one that takes mails is enough."""
    works = any(one.verdict == "sent" for one in seen)
    for one in seen:
        if one.verdict == "sent":
            yield well(_ABOUT_MAIL, one.outcome)
        elif works:
            yield warning(_ABOUT_MAIL, one.outcome, "another server takes its place meanwhile")
        else:
            yield fault(_ABOUT_MAIL, one.outcome, "correct it; alerts wait in the database until then")


def _judge_routes(routes: Routes, *, served: bool) -> Iterator[Finding]:
    mails = [one for one in routes.destinations if one.startswith("mail:")]
    if served and not mails:
        yield warning(
            _ABOUT_MAIL, "alerts have no address: WARRENER_MAIL_TO is not set", "set it, then `warrener alerts test`"
        )
    if mails and not served:
        yield fault(
            _ABOUT_MAIL,
            "alerts have an address but no mail server: WARRENER_MAIL_SERVERS is not set",
            "set it to smtp://host:587",
        )
    for name in routes.webhooks:
        yield well(_ABOUT_MAIL, f"alerts go to the webhook {name}, which was not tried: `warrener alerts test` does")
