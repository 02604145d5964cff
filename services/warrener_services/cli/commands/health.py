"""`warrener health`: the state of this host's programs, for people and for supervisors that restart them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from rich.text import Text

    from warrener.runtime.health import HealthReport

_TIMEOUT_S = 5.0

_EPILOG = """\
[bold]Examples[/bold]
  warrener health                            # every program below WARRENER_STATE, or that of WARRENER_HEALTH
  warrener health unix:/run/warrener/scheduler.sock
  warrener health http://127.0.0.1:9411 --live

The exit code is 0 when all are well, 1 when one is not, or does not answer.
"""


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(epilog=_EPILOG, rich_help_panel="Programs")(health)


def health(
    where: Annotated[
        str | None, typer.Argument(metavar="[WHERE]", help="Where a program tells: unix:/path or http://host:port.")
    ] = None,
    *,
    live: Annotated[bool, typer.Option("--live", help="Ask only whether it answers.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Show the state of this host's programs; exit with 1 if one is unwell."""
    from warrener_services.cli.formatting.terminal import print_json

    results = [(endpoint, _fetch_health(endpoint, live=live)) for endpoint in _list_endpoints(where)]
    if not results:
        from warrener.config.settings import Settings
        from warrener.core.errors import UnavailableError

        raise UnavailableError(
            f"no program tells of its health below {Settings.read().health_dir}; start one, or say where it listens"
        )
    if as_json:
        print_json([_to_json(endpoint, found) for endpoint, found in results])
    else:
        _print_health(results)
    if not all(_is_healthy(found) for _, found in results):
        raise typer.Exit(1)


def _list_endpoints(where: str | None) -> list[str]:
    """Return the addresses to ask: the given ones, that of the settings, or every usual socket."""
    from warrener.config.settings import Settings
    from warrener.core.errors import InvalidRequestError

    settings = Settings.read()
    configured = where or settings.health
    if configured == "off":
        raise InvalidRequestError("WARRENER_HEALTH is off: programs do not tell of their health")
    if configured:
        if not configured.startswith(("unix:", "http://", "https://")):
            raise InvalidRequestError(f"{configured!r} is no place to ask; give unix:/path or http://host:port")
        return [configured]
    return [f"unix:{path}" for path in sorted(settings.health_dir.absolute().glob("*.sock"))]


def _fetch_health(endpoint: str, *, live: bool) -> HealthReport | str:
    """Return the answer of the program, or the reason why there is none (with `live`: empty if it answers)."""
    import httpx
    from pydantic import ValidationError

    from warrener.runtime.health import HealthReport

    socket = endpoint.removeprefix("unix:") if endpoint.startswith("unix:") else None
    base = "http://warrener" if socket else endpoint.rstrip("/")
    try:
        transport = httpx.HTTPTransport(verify=base.startswith("https://"), uds=socket)
        with httpx.Client(transport=transport, timeout=_TIMEOUT_S) as client:
            response = client.get(base + ("/live" if live else "/health"))
        if live and response.status_code == httpx.codes.OK:
            return ""
        return HealthReport.model_validate_json(response.content)
    except (httpx.ConnectError, FileNotFoundError):
        return "no program listens there: it was stopped or killed"
    except httpx.TimeoutException:
        return f"no answer within {_TIMEOUT_S:g} s"
    except (httpx.HTTPError, OSError) as error:
        return f"it cannot be asked: {error}"
    except ValidationError:
        return "another program than Warrener's answers there"


def _to_json(endpoint: str, found: HealthReport | str) -> HealthReport | dict[str, object]:
    return {"where": endpoint, "well": not found, "trouble": found} if isinstance(found, str) else found


def _is_healthy(found: HealthReport | str) -> bool:
    return not found if isinstance(found, str) else found.well


def _print_health(results: Sequence[tuple[str, HealthReport | str]]) -> None:
    from warrener_services.cli.formatting.terminal import print_table, render_state

    rows: list[tuple[str | Text, ...]] = []
    for endpoint, found in results:
        if isinstance(found, str):
            name = Path(endpoint.removeprefix("unix:")).stem if endpoint.startswith("unix:") else endpoint
            rows.append((name, "", render_state("silent" if found else "up"), "", "", found))
        else:
            rows.append(_format_health_row(found))
    print_table(("NAME", "PROGRAM", "STATE", "UP", "PROBE", "WHAT IS WRONG"), rows, right=("UP", "PROBE"))


def _format_health_row(report: HealthReport) -> tuple[str | Text, ...]:
    from warrener_services.cli.formatting.terminal import format_duration, now, render_state

    errors = "; ".join(
        f"{name}: {dependency.trouble}" for name, dependency in report.parts.items() if dependency.trouble
    )
    state = render_state("well" if report.well else "unwell")
    probe = "" if report.probe_age_s is None else format_duration(report.probe_age_s)
    up = format_duration((now() - report.up_since).total_seconds())
    return report.name, report.program, state, up, probe, errors
