"""The gateway: whether it answers, has this version, and can reach the parts behind it."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.metadata import version

from warrener.client.on_asyncio import AsyncClient
from warrener.client.views.fleet import Health
from warrener.errors import WarrenerError
from warrener.rules.alerts import redacted
from warrener.settings import Settings
from warrener.workflows.scheduling_file.scheduling import read_scheduling
from warrener_services.cli.options import COURTESY

from .findings import Finding, fault, unused, warning, well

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
