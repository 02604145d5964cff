"""The examination: all looks run at once, and the findings are shown in order.

Each look has a daemon thread and an event loop of its own. A dead file system never lets go of a thread that touches
it, and must not hold up the other looks or the end of the doctor.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from concurrent.futures import Future
from dataclasses import asdict
from threading import Thread
from typing import Any, TypeVar

from rich.table import Table
from rich.text import Text

from warrener.config.settings import Settings
from warrener.core.errors import WarrenerError
from warrener.scheduling.alerts import clean, one_line, redacted
from warrener_services.cli.doctor import backends, host, membership, services
from warrener_services.cli.doctor.findings import Condition, Finding, Look, fault
from warrener_services.cli.doctor.targets import checks as jobs
from warrener_services.cli.formatting.terminal import say, show

_LIMIT_S = 30.0
_SAID = 300
_ABOUT = len("broker time-outs")
_HANGS = "it is there, and hangs: look at its log and its load, or at where its file system is mounted from"
_SIGNS = {
    Condition.WELL: ("✓", "green"),
    Condition.WARNING: ("!", "yellow"),
    Condition.FAULT: ("✗", "bold red"),
    Condition.UNUSED: ("–", "dim"),
}

T = TypeVar("T")

_LOOKS: Sequence[tuple[str, Look]] = (
    *host.LOOKS,  # things that others rest on come first
    (jobs.ABOUT, jobs.look),
    ("accounts", jobs.look_at_accounts),
    ("site's use", host.look),
    ("broker", backends.look),
    ("store", backends.look_store),
    ("gossip", membership.look),
    ("mail", services.look_mail),
    ("gateway", services.look),
)


def examine(*, as_json: bool) -> bool:
    """Look, and show the findings; return whether there is a fault. Raises InvalidSettings."""
    return report(_found(Settings.read()), as_json=as_json)


def report(found: AsyncIterator[Finding], *, as_json: bool) -> bool:
    """Show findings as they come; return whether there is a fault."""
    findings = asyncio.run(_shown(found, _print_json if as_json else _print_text))
    if not as_json:
        _print_sum(findings)
    return any(finding.health is Condition.FAULT for finding in findings)


async def _shown(found: AsyncIterator[Finding], show: Callable[[Finding], None]) -> list[Finding]:
    findings = []
    async for finding in found:
        show(finding)
        findings.append(finding)
    return findings


async def _found(settings: Settings) -> AsyncIterator[Finding]:
    """Run all looks at once; yield their findings in order, each as soon as it is there."""
    settings, named = await _named(settings)
    for finding in named:
        yield finding
    async with asyncio.TaskGroup() as group:
        looking = [group.create_task(_looked(name, look, settings)) for name, look in _LOOKS]
        for one in looking:
            for finding in await one:
                yield finding


async def _named(settings: Settings) -> tuple[Settings, list[Finding]]:
    """Return the settings for the looks, with addresses from gossip."""
    try:
        return await _within_limit(membership.found, settings)
    except Exception as error:  # noqa: BLE001 - what is set is looked at all the same
        return settings, [_stumbled("deployment", error)]


async def _looked(name: str, look: Look, settings: Settings) -> list[Finding]:
    try:
        return await _within_limit(look, settings)
    except Exception as error:  # noqa: BLE001 - whatever is wrong with one thing, the others are looked at
        return [_stumbled(name, error)]


async def _within_limit(look: Callable[[Settings], Coroutine[Any, Any, T]], settings: Settings) -> T:
    async with asyncio.timeout(_LIMIT_S):
        return await asyncio.wrap_future(_in_thread(look, settings))


def _in_thread(look: Callable[[Settings], Coroutine[Any, Any, T]], settings: Settings) -> Future[T]:
    done: Future[T] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            done.set_result(asyncio.run(look(settings)))
        except BaseException as error:  # noqa: BLE001 - whoever waits for it has it
            done.set_exception(error)

    Thread(target=run, daemon=True).start()
    return done


def _stumbled(name: str, error: Exception) -> Finding:
    match error:
        case TimeoutError():
            return fault(name, f"no answer within {_LIMIT_S:g} s", _HANGS)
        case WarrenerError() | OSError():
            return fault(name, str(error), "mend this, then run the doctor again")
    told = one_line(redacted(f"{type(error).__name__}: {error}"), _SAID)
    return fault(name, f"the doctor stumbled: {told}", "please report it; the other findings hold all the same")


def _print_json(finding: Finding) -> None:
    say(json.dumps(asdict(finding)))


def _print_text(finding: Finding) -> None:
    sign, style = _SIGNS[finding.health]
    row = Table.grid(padding=(0, 2, 0, 0))
    row.add_column(width=_ABOUT + 2)
    row.add_column(overflow="fold")
    about = Text.assemble((sign, style), " ", (finding.about, "bold"))
    row.add_row(about, Text(clean(finding.says), style="dim" if finding.health is Condition.UNUSED else ""))
    if finding.do:
        row.add_row("", Text(f"→ {clean(finding.do)}", style=style))
    show(row)


def _print_sum(findings: Sequence[Finding]) -> None:
    faults = sum(finding.health is Condition.FAULT for finding in findings)
    warnings = sum(finding.health is Condition.WARNING for finding in findings)
    say()
    if not faults and not warnings:
        say("Everything that was looked at is well.")
    else:
        say(f"{faults} at fault, {warnings} to look at.")
