"""Run all checks of `warrener admin doctor` concurrently, and print their findings in a fixed order.

Each check has its own daemon thread and event loop. An unresponsive file system can block a thread forever, and that
must not hold up the other checks or prevent the command from exiting.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from concurrent.futures import Future
from dataclasses import asdict
from functools import partial
from threading import Thread
from typing import Any, TypeVar

from rich.table import Table
from rich.text import Text

from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorCheckStatus, DoctorFinding, fault, skipped
from warrener.core.errors import WarrenerError
from warrener.formats.control_characters import shorten_reason, strip_control_characters
from warrener.formats.redaction import redact_secrets
from warrener.targets.provider import HOST_SUBJECT
from warrener_services.cli.doctor import broker_and_database, gateway_and_mail, host, membership, pool_units, targets
from warrener_services.cli.doctor.host import DoctorCheck
from warrener_services.cli.formatting.terminal import print_line, print_rendered_table
from warrener_services.cli.installation.host import is_worker_host, list_pool_units
from warrener_services.cli.local_settings import is_server_selected, may_set_up_host, read_settings

_CHECK_TIMEOUT_S = 30.0
_SUBJECT_WIDTH = 17
_TIMEOUT_REMEDY = "it seems to hang; check its log and load, or the server from which its file system is mounted"
_STATUS_SYMBOLS = {
    DoctorCheckStatus.OK: ("✓", "green"),
    DoctorCheckStatus.WARNING: ("!", "yellow"),
    DoctorCheckStatus.FAULT: ("✗", "bold red"),
    DoctorCheckStatus.SKIPPED: ("–", "dim"),
}

T = TypeVar("T")

_CHECKS: Sequence[tuple[str, DoctorCheck]] = (
    *host.HOST_CHECKS,  # Prerequisites come before the things that depend on them.
    (HOST_SUBJECT, targets.check_target_host),
    ("accounts", targets.check_accounts),
    ("site usage", host.check_site_usage),
    ("encryption", broker_and_database.check_encryption),
    ("broker", broker_and_database.check_broker),
    ("store", broker_and_database.check_store),
    ("gossip", membership.check_membership),
    ("mail", gateway_and_mail.check_mail),
    ("gateway", gateway_and_mail.check_gateway),
    ("pools", gateway_and_mail.check_pool_workers),
    ("web UI", gateway_and_mail.check_public_url),
)
_WORKER_CHECKS = ("site directory", "workflow files", "sandbox", "site usage")
"""The checks that need a worker's settings. On a host that `apply` has set up, each pool has its own."""


def run_doctor(*, as_json: bool) -> bool:
    """Run all checks and print the findings. Return whether any of them is a fault.

    Raises:
        InvalidSettingsError: If the settings cannot be read.
    """
    return report_findings(_run_checks(read_settings(Settings)), as_json=as_json)


def report_findings(found: AsyncIterator[DoctorFinding], *, as_json: bool) -> bool:
    """Print findings as they arrive. Return whether any of them is a fault."""
    findings = asyncio.run(_collect_findings(found, _print_json if as_json else _print_text))
    if not as_json:
        _print_summary(findings)
    return any(finding.status is DoctorCheckStatus.FAULT for finding in findings)


async def _collect_findings(
    found: AsyncIterator[DoctorFinding], show: Callable[[DoctorFinding], None]
) -> list[DoctorFinding]:
    findings = []
    async for finding in found:
        show(finding)
        findings.append(finding)
    return findings


async def _run_checks(settings: Settings) -> AsyncIterator[DoctorFinding]:
    """Run all checks concurrently, and yield their findings in order as soon as they are available."""
    if is_worker_host() and may_set_up_host():
        checks = _list_pool_checks()
        yield skipped("server", "run this command on the server too, to check that these workers reach it")
    else:
        checks = [*_CHECKS]
        if is_server_selected():
            checks = [(name, check) for name, check in checks if name not in _WORKER_CHECKS] + _list_pool_checks()
        settings, discovery_findings = await _resolve_settings(settings)
        for finding in discovery_findings:
            yield finding
    async with asyncio.TaskGroup() as group:
        pending = [group.create_task(_run_check(name, check, settings)) for name, check in checks]
        for task in pending:
            for finding in await task:
                yield finding


def _list_pool_checks() -> list[tuple[str, DoctorCheck]]:
    return [(unit, partial(pool_units.check_pool_unit, unit)) for unit in list_pool_units()]


async def _resolve_settings(settings: Settings) -> tuple[Settings, list[DoctorFinding]]:
    """Return the settings for the checks, including discovered addresses, and the findings about discovery."""
    try:
        return await _run_with_timeout(membership.check_discovery, settings)
    except Exception as error:  # noqa: BLE001 - the explicit settings can still be checked
        return settings, [_build_error_finding("installation", error)]


async def _run_check(name: str, check: DoctorCheck, settings: Settings) -> list[DoctorFinding]:
    try:
        return await _run_with_timeout(check, settings)
    except Exception as error:  # noqa: BLE001 - one failing check must not stop the others
        return [_build_error_finding(name, error)]


async def _run_with_timeout(check: Callable[[Settings], Coroutine[Any, Any, T]], settings: Settings) -> T:
    done: Future[T] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            done.set_result(asyncio.run(check(settings)))
        except BaseException as error:  # noqa: BLE001 - the future passes it to the caller
            done.set_exception(error)

    Thread(target=run, daemon=True).start()
    async with asyncio.timeout(_CHECK_TIMEOUT_S):
        return await asyncio.wrap_future(done)


def _build_error_finding(name: str, error: Exception) -> DoctorFinding:
    match error:
        case TimeoutError():
            return fault(name, f"no response within {_CHECK_TIMEOUT_S:g} s", _TIMEOUT_REMEDY)
        case WarrenerError() | OSError():
            return fault(name, str(error), "fix this, then run `warrener admin doctor` again")
    message = shorten_reason(redact_secrets(f"{type(error).__name__}: {error}"))
    return fault(
        name,
        f"this check failed unexpectedly: {message}",
        "please report this as a bug; the other findings are still valid",
    )


def _print_json(finding: DoctorFinding) -> None:
    print_line(json.dumps(asdict(finding)))


def _print_text(finding: DoctorFinding) -> None:
    sign, style = _STATUS_SYMBOLS[finding.status]
    row = Table.grid(padding=(0, 2, 0, 0))
    row.add_column(width=_SUBJECT_WIDTH + 2)
    row.add_column(overflow="fold")
    subject = Text.assemble((sign, style), " ", (finding.subject, "bold"))
    row.add_row(
        subject,
        Text(
            strip_control_characters(finding.message),
            style="dim" if finding.status is DoctorCheckStatus.SKIPPED else "",
        ),
    )
    if finding.remedy:
        row.add_row("", Text(f"→ {strip_control_characters(finding.remedy)}", style=style))
    print_rendered_table(row)


def _print_summary(findings: Sequence[DoctorFinding]) -> None:
    faults = sum(finding.status is DoctorCheckStatus.FAULT for finding in findings)
    warnings = sum(finding.status is DoctorCheckStatus.WARNING for finding in findings)
    print_line()
    if not faults and not warnings:
        print_line("No problems found.")
    else:
        print_line(f"{faults} error{'s' * (faults != 1)}, {warnings} warning{'s' * (warnings != 1)}.")
