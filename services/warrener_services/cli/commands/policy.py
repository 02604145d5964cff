"""`warrener admin policy`: manage the installation's task classes, rules, fair shares and quotas."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    print_json,
    print_line,
    print_result,
    print_stderr,
    print_table,
)
from warrener_services.cli.options import JsonOption, PreviewChangesOption, open_client

if TYPE_CHECKING:
    from warrener.api.admin import SchedulingPolicyView
    from warrener.workflows.scheduling_policy import SchedulingPolicy, TaskClassSpec

_EPILOG = r"""
[bold]A policy file, policy.yaml[/bold]
  classes:
    urgent: {reserve: {job: 2}, allow: \[ops]}
  rules:
    - {when: "workflow like 'reprocess-*'", task_class: batch}
  shares: {by: owner, weights: {ada: 3}}

[bold]Examples[/bold]
  warrener admin policy
  warrener admin policy apply policy.yaml
  warrener admin policy show > policy.yaml
"""
_MAX_LISTED_SHARES = 30

policy_group = create_group("Manage the scheduling policy: classes, fair shares and quotas.", _EPILOG)


@policy_group.command("status")
def overview(*, as_json: JsonOption = False) -> None:
    """Summarize the classes, rules, share usage and active pauses.

    Example: warrener admin policy status
    """
    with open_client() as client:
        found = client.get_scheduling_policy()
    print_json(found) if as_json else _print_policy(found)


@policy_group.command("apply")
def apply(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The policy file (YAML).")],
    *,
    dry_run: PreviewChangesOption = False,
    as_json: JsonOption = False,
) -> None:
    """Validate a policy file and replace the current policy with it.

    Example: warrener admin policy apply policy.yaml --dry-run
    """
    from warrener.workflows.loader import load_config_file
    from warrener.workflows.scheduling_policy import parse_scheduling_policy
    from warrener_services.cli.apply_admin_file import apply_admin_file

    desired = load_config_file(file, parse_scheduling_policy)
    with open_client() as client:
        apply_admin_file(
            desired,
            client.get_scheduling_policy(),
            None if dry_run else client.apply_scheduling_policy,
            as_json=as_json,
        )


@policy_group.command("show")
def show(*, as_json: JsonOption = False) -> None:
    """Print the current policy file.

    Example: warrener admin policy show > policy.yaml
    """
    import yaml

    with open_client() as client:
        file = client.get_scheduling_policy().file
    print_result(file, yaml.safe_dump(file, sort_keys=False).rstrip(), as_json=as_json)


def _print_policy(found: SchedulingPolicyView) -> None:
    from warrener.workflows.scheduling_policy import parse_scheduling_policy
    from warrener_services.cli.commands.workers import format_drain_period

    policy = parse_scheduling_policy(found.file)
    headings = ("CLASS", "PRIORITY", "MAX PRIORITY", "START TIMEOUT", "RETRIES", "RESERVED", "ALLOWED")
    print_table(
        headings,
        [
            (name, *_format_class_cells(fields, policy.get_max_priority(name)))
            for name, fields in policy.classes.items()
        ],
    )
    if lines := [*_format_policy_lines(policy)]:
        print_line("\n".join(["", *lines]))
    if found.shares and policy.shares is not None:
        numbers = ("SLOT-SECONDS", "USED", "SHARE")
        rows = [
            (item.task_queue, item.key, f"{item.slot_s:,.0f}", f"{item.used:.0%}", f"{item.entitled:.0%}")
            for item in found.shares
        ]
        print_line()
        print_table(("QUEUE", policy.shares.by.upper(), *numbers), rows[:_MAX_LISTED_SHARES], right=numbers)
    for task_queue in found.broken_reserves:
        print_line(
            f"The strict reservation on {task_queue} is not met yet: "
            "tasks of other classes occupy some of its slots until they finish."
        )
    for item in found.paused:
        print_line(
            f"{item.scope} {item.name} is paused{format_drain_period(item)} by {item.by}"
            + (f": {item.reason}" if item.reason else "")
        )
    print_stderr(
        f"version {found.version}, by {found.by} {format_age(found.at)}"
        if found.version
        else "No policy file has been applied yet."
    )


def _format_policy_lines(policy: SchedulingPolicy) -> Iterator[str]:
    """Yield one line of text for each rule and quota of the scheduling policy, and one for its fair-share weights."""
    for rule in policy.rules:
        yield f"rule: when {rule.when}: {_format_fields({'class': rule.task_class or None, 'priority': rule.priority})}"
    for owner, quota in policy.quotas.items():
        yield f"quota of {owner}: {_format_fields(dict(quota))}"
    if policy.shares is not None:
        yield f"shares by {policy.shares.by}: {_format_fields(policy.shares.weights) or 'equal weights'}"


def _format_fields(fields: Mapping[str, object]) -> str:
    return ", ".join(f"{name} {value}".removesuffix(".0") for name, value in fields.items() if value is not None)


def _format_class_cells(fields: TaskClassSpec, max_priority: int) -> tuple[str, ...]:
    from warrener.scheduling.retries import format_duration

    reserve, allow = fields.reserve, fields.allow
    slots = [] if reserve is None else [f"{number} {task_queue}" for task_queue, number in reserve.slots.items()]
    return (
        "" if fields.priority is None else str(fields.priority),
        str(max_priority),
        "" if fields.start_timeout is None else format_duration(fields.start_timeout.total_seconds()),
        "" if fields.retries is None else str(fields.retries.count),
        ", ".join([*slots, *(flag for flag in ("strict", "lend") if getattr(reserve, flag, False))]),
        "all" if allow is None else ", ".join(sorted(allow.owners | allow.projects)) or "by rules only",
    )
