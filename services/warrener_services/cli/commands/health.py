"""`warrener admin health`: report the health of this host's services, for users and process supervisors."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener.core.errors import PROXY_ERROR_MARKER, InvalidRequestError, UnavailableError
from warrener.formats.durations import format_duration
from warrener_services.cli.command_groups import command
from warrener_services.cli.formatting.terminal import now, print_json, print_table, render_state
from warrener_services.cli.local_settings import read_settings
from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from rich.text import Text

    from warrener.runtime.health import HealthReport

_TIMEOUT_S = 5.0

_EPILOG = """
[bold]Examples[/bold]
  warrener admin health
  warrener admin health unix:/run/warrener/scheduler.sock
  warrener admin health http://127.0.0.1:9411 --live

By default, this checks the endpoint in WARRENER_HEALTH, or else all services that use this WARRENER_STATE directory. \
The exit code is 1 if a service is unhealthy or does not respond.
"""


@command(_EPILOG)
def health(
    address: Annotated[
        str | None, typer.Argument(metavar="ENDPOINT", help="A health endpoint: unix:/path or http://host:port.")
    ] = None,
    *,
    live: Annotated[bool, typer.Option("--live", help="Check only that the service responds.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Show the health of the services on this host."""
    import asyncio

    results = [(endpoint, asyncio.run(_fetch_health(endpoint, live=live))) for endpoint in _list_endpoints(address)]
    if not results:
        from warrener.config.settings import Settings

        raise UnavailableError(
            f"no health socket found in {read_settings(Settings).health_dir}; start a service, or specify its endpoint"
        )
    if as_json:
        print_json([_to_json(endpoint, found) for endpoint, found in results])
    else:
        _print_health(results)
    if not all(_is_healthy(found) for _, found in results):
        raise typer.Exit(1)


def _list_endpoints(address: str | None) -> list[str]:
    """Return the health endpoints to query: `address`, or else `WARRENER_HEALTH`, or else all local health sockets."""
    from warrener.config.settings import Settings

    settings = read_settings(Settings)
    configured = address or settings.health
    if configured == "off":
        raise InvalidRequestError("health endpoints are disabled, because WARRENER_HEALTH is off")
    if configured:
        if not configured.startswith(("unix:", "http://", "https://")):
            raise InvalidRequestError(f"{configured!r} is not a health endpoint; use unix:/path or http://host:port")
        return [configured]
    return [f"unix:{path}" for path in sorted(settings.health_dir.absolute().glob("*.sock"))]


async def _fetch_health(endpoint: str, *, live: bool) -> HealthReport | str:
    """Return a service's health report, or an error message if the request fails.

    With `live`, only check that the service responds, and return an empty string if it does.
    """
    import httpx
    from pydantic import ValidationError

    from warrener.config.http_clients import create_http_client
    from warrener.config.transport_security import create_https_context
    from warrener.runtime.health import HealthReport

    socket = endpoint.removeprefix("unix:") if endpoint.startswith("unix:") else None
    base = "http://warrener" if socket else endpoint.rstrip("/")
    tls = create_https_context() if base.startswith("https://") else None
    try:
        async with create_http_client(tls, _TIMEOUT_S, socket=socket) as client:
            response = await client.get(base + ("/live" if live else "/health"))
        if live and response.status_code == httpx.codes.OK:
            return ""
        return HealthReport.model_validate_json(response.content)
    except httpx.ConnectError as error:
        return (
            str(error)
            if PROXY_ERROR_MARKER in str(error)
            else "nothing is listening: the service was stopped or killed"
        )
    except httpx.TimeoutException:
        return f"no response within {_TIMEOUT_S:g} s"
    except (httpx.HTTPError, OSError) as error:
        return f"the request failed: {error}"
    except ValidationError:
        return "the response is not from a Warrener service"


def _to_json(endpoint: str, found: HealthReport | str) -> HealthReport | dict[str, object]:
    return {"endpoint": endpoint, "healthy": not found, "error": found} if isinstance(found, str) else found


def _is_healthy(found: HealthReport | str) -> bool:
    return not found if isinstance(found, str) else found.healthy


def _print_health(results: Sequence[tuple[str, HealthReport | str]]) -> None:
    rows: list[tuple[str | Text, ...]] = []
    for endpoint, found in results:
        if isinstance(found, str):
            name = Path(endpoint.removeprefix("unix:")).stem if endpoint.startswith("unix:") else endpoint
            rows.append((name, "", render_state("silent" if found else "up"), "", "", found))
        else:
            rows.append(_format_health_row(found))
    print_table(("NAME", "SERVICE", "STATE", "UP", "PROBE", "ERRORS"), rows, right=("UP", "PROBE"))


def _format_health_row(report: HealthReport) -> tuple[str | Text, ...]:
    errors = "; ".join(
        f"{name}: {dependency.error}" for name, dependency in report.dependencies.items() if dependency.error
    )
    state = render_state("healthy" if report.healthy else "unhealthy")
    probe = "" if report.probe_age_s is None else format_duration(report.probe_age_s)
    up = format_duration((now() - report.up_since).total_seconds())
    return report.name, report.service, state, up, probe, errors
