"""`warrener scheduling`: the classes, rules, shares and quotas of the deployment."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import COURTESY, AsJson

if TYPE_CHECKING:
    from warrener.api.admin import SchedulingView
    from warrener.workflow.scheduling_policy import ClassFields, Scheduling

_EPILOG = r"""
[bold]A scheduling file[/bold]
  classes:
    urgent: {reserve: {job: 2}, allow: \[ops]}
  rules:
    - {when: "workflow like 'reprocess-*'", class: batch}
  shares: {by: owner, weights: {ada: 3}}

[bold]Examples[/bold]
  warrener scheduling                      # classes, shares, and what is paused
  warrener scheduling apply scheduling.yaml
  warrener scheduling show > scheduling.yaml
"""
_SHOWN_SHARES = 30

scheduling = typer.Typer(
    help="Say who goes first: classes, rules, fair shares, quotas.",
    epilog=_EPILOG,
    invoke_without_command=True,
    rich_markup_mode="rich",
)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(scheduling, name="scheduling", rich_help_panel="Programs")


@scheduling.callback()
def overview(context: typer.Context, *, as_json: AsJson = False) -> None:
    """Say who goes first: classes, rules, fair shares, quotas."""
    if context.invoked_subcommand is not None:
        return
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say_json

    with Client() as client:
        found = client.scheduling()
    say_json(found) if as_json else _show(found)


@scheduling.command("apply")
def apply(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The scheduling file (YAML).")],
    *,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")] = False,
    as_json: AsJson = False,
) -> None:
    """Let a scheduling file hold, in place of the present one; names every problem with its line."""
    from warrener.client.sync_client import Client
    from warrener.workflow.loader import read_admin_file
    from warrener.workflow.scheduling_policy import read_scheduling
    from warrener_services.cli.admin_files import apply_file

    wanted = read_admin_file(file, read_scheduling)
    with Client() as client:
        apply_file(wanted, client.scheduling(), None if dry_run else client.apply_scheduling, as_json=as_json)


@scheduling.command("show")
def show(*, as_json: AsJson = False) -> None:
    """Print the scheduling file that holds now."""
    import yaml

    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import say, say_json

    with Client() as client:
        file = client.scheduling().file
    say_json(file) if as_json else say(yaml.safe_dump(file, sort_keys=False).rstrip())


def _show(found: SchedulingView) -> None:
    from warrener.workflow.scheduling_policy import read_scheduling
    from warrener_services.cli.commands.workers import during
    from warrener_services.cli.formatting.terminal import ago, say, say_aside, show_table

    file = read_scheduling(found.file)
    headings = ("CLASS", "PRIORITY", "AT MOST", "GRACE", "RETRIES", "RESERVED", "ALLOWED")
    show_table(headings, [(name, *_cells(fields, file.max_priority(name))) for name, fields in file.classes.items()])
    if lines := [*_settings(file)]:
        say("\n".join(["", *lines]))
    if found.shares and file.shares is not None:
        numbers = ("SLOT-SECONDS", "USED", "SHARE")
        rows = [(one.lane, one.key, f"{one.slot_s:,.0f}", f"{one.used:.0%}", f"{one.due:.0%}") for one in found.shares]
        say()
        show_table(("LANE", file.shares.by.upper(), *numbers), rows[:_SHOWN_SHARES], right=numbers)
    for lane in found.broken_reserves:
        say(f"The strict reserve of {lane} is broken: tasks of other classes fill some of its slots until they end.")
    for one in found.paused:
        say(f"{one.what} {one.name} is paused{during(one)} by {one.by}" + (f": {one.reason}" if one.reason else ""))
    say_aside(
        f"version {found.version}, by {found.by} {ago(found.at)}" if found.version else "No file was applied yet."
    )
    if file.trusts_owners:
        say_aside(COURTESY)


def _settings(file: Scheduling) -> Iterator[str]:
    """Yield a line for each rule and quota, and one for the shares."""
    for rule in file.rules:
        yield f"rule: when {rule.when}: {_given({'class': rule.task_class or None, 'priority': rule.priority})}"
    for owner, quota in file.quotas.items():
        yield f"quota of {owner}: {_given(dict(quota))}"
    if file.shares is not None:
        yield f"shares by {file.shares.by}: {_given(file.shares.weights) or 'all alike'}"


def _given(fields: Mapping[str, object]) -> str:
    return ", ".join(f"{name} {value}".removesuffix(".0") for name, value in fields.items() if value is not None)


def _cells(fields: ClassFields, max_priority: int) -> tuple[str, ...]:
    from warrener.scheduling.retries import duration_text

    reserve, allow = fields.reserve, fields.allow
    slots = [] if reserve is None else [f"{number} {lane}" for lane, number in reserve.slots.items()]
    return (
        "" if fields.priority is None else str(fields.priority),
        str(max_priority),
        "" if fields.grace is None else duration_text(fields.grace.total_seconds()),
        "" if fields.retry is None else str(fields.retry.count),
        ", ".join([*slots, *(word for word in ("strict", "lend") if getattr(reserve, word, False))]),
        "all" if allow is None else ", ".join(sorted(allow.owners | allow.projects)) or "by rules only",
    )
