"""Prints the objects of `warrener admin get`. A kind without a function of its own is printed as YAML."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import yaml

from warrener.formats.control_characters import shorten_reason
from warrener_services.cli.formatting.statuses import print_reasons
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    print_line,
    print_stderr,
    print_table,
)

if TYPE_CHECKING:
    from warrener.api.admin import (
        ConfigValueView,
        LimitDetailView,
        LimitTaskView,
        LimitView,
        ProgramView,
        SchedulingPolicyView,
        SecretView,
        SuspensionView,
        TargetsFileView,
    )
    from warrener.api.alerts import DeadLetterDetailView, DeadLetterView
    from warrener.api.datasets_and_events import CircuitBreakerView, EventConsumerView, SubscriptionView
    from warrener.api.kinds import ObjectReference
    from warrener.formats.json_utils import Json
    from warrener.workflows.scheduling_policy import SchedulingPolicy, TaskClassSpec

_MAX_LISTED_SHARES = 30


def print_objects(reference: ObjectReference, found: Any) -> None:
    """Print the result of `Client.get` for a person."""
    if printer := _PRINTERS.get((reference.kind.name, reference.verb)):
        printer(found)
    elif isinstance(found, list):
        print_yaml([item.model_dump(mode="json", exclude_defaults=True) for item in found])
    else:
        print_yaml(found.model_dump(mode="json", exclude_defaults=True))


def print_yaml(value: Json) -> None:
    """Print a value as YAML, with its keys in their own order."""
    print_line(yaml.safe_dump(value, sort_keys=False, allow_unicode=True).rstrip())


def format_drain_period(drain: SuspensionView) -> str:
    """Format a drain's start and end times as a phrase to append to a sentence."""
    times = (("from", drain.begins_at), ("until", drain.ends_at))
    return "".join(f" {label} {at.astimezone():%Y-%m-%d %H:%M %Z}" for label, at in times if at is not None)


def _print_pauses(pauses: Sequence[SuspensionView | None]) -> None:
    for item in filter(None, pauses):
        reason = f": {item.reason}" if item.reason else ""
        print_line(f"{item.scope} {item.name} is paused{format_drain_period(item)} by {item.by}{reason}")


def _print_suspensions(found: Sequence[SuspensionView]) -> None:
    rows = [
        (
            f"{item.scope}/{item.name}",
            format_drain_period(item).strip() or format_age(item.at),
            item.by,
            format_one_line(item.reason),
        )
        for item in found
    ]
    print_table(("OBJECT", "PAUSED", "BY", "REASON"), rows, empty="No group of workers or tasks is paused.")


def _print_programs(found: Sequence[ProgramView]) -> None:
    rows = [(item.name, ", ".join(item.targets)) for item in found]
    empty = "There are no programs. Define them with `warrener admin apply`."
    print_table(("PROGRAM", "TARGETS"), rows, empty=empty)


def _print_consumers(kind: str, hint: str, found: Sequence[EventConsumerView]) -> None:
    rows = [
        (
            item.name,
            f"{item.lag:,}",
            ", ".join(f"{number:,} {outcome}" for outcome, number in item.counts.items()),
            ": ".join(filter(None, (item.status.label.lower(), format_one_line(item.blocked)))),
        )
        for item in found
    ]
    empty = f"There are no {kind}s. {hint}"
    print_table((kind.upper(), "LAG", "EVENTS", "STATE"), rows, right=["LAG"], empty=empty)


def _print_limits(found: Sequence[LimitView]) -> None:
    rows = [
        (item.name, _format_maximum(item.maximum), item.rate, str(item.used), str(item.waiting), item.by, item.reason)
        for item in found
    ]
    numbers = ("MAX", "RATE", "IN USE", "WAITING")
    empty = "There are no limits. To create one: warrener admin set limit/licence 5"
    print_table(("NAME", *numbers, "BY", "REASON"), rows, right=numbers, empty=empty)
    _print_pauses([item.pause for item in found])


def _print_limit(found: LimitDetailView) -> None:
    from warrener.api.status import format_other_tasks

    for one in found.members or [found]:
        print_line(f"{one.name}: {one.used} of {_format_maximum(one.maximum)} in use, {one.waiting} waiting")
    print_reasons(found.status)
    _print_tasks("USED BY", found.held_by)
    if found.other_holders:
        print_line(f"Held by {format_other_tasks(found.other_holders)}.")
    _print_tasks("NEXT", found.next)
    if found.other_waiting:
        print_line(f"Needed by {format_other_tasks(found.other_waiting)}.")


def _format_maximum(maximum: int | None) -> str:
    from warrener.scheduling.limits import MAX_LIMIT_VALUE

    return "-" if maximum is None else "any" if maximum == MAX_LIMIT_VALUE else str(maximum)


def _print_tasks(heading: str, tasks: Sequence[LimitTaskView]) -> None:
    if tasks:
        rows = [(str(n), f"{item.run}/{item.task}", format_age(item.since)) for n, item in enumerate(tasks, 1)]
        print_table(("#", heading, "SINCE"), rows, right=("#",))


def _print_targets(found: TargetsFileView) -> None:
    if not found.targets:
        print_line("No targets are defined, so jobs may use any target name. Define them with `warrener admin apply`.")
    else:
        rows = [
            (
                target.name,
                ", ".join(f"{resource} {maximum}" for resource, maximum in target.max.items()),
                "; ".join(f"{option} {', '.join(values)}" for option, values in target.options.items()),
                ", ".join(target.programs),
            )
            for target in found.targets
        ]
        print_table(("TARGET", "MAX", "OPTIONS", "PROGRAMS"), rows)
        print_stderr(f"version {found.version}, by {found.by} {format_age(found.at)}")
    for name in (target.name for target in found.targets if target.account_count):
        print_line(f"{name} has an account for each owner; `warrener admin get target/{name}` lists them")
    for name, reason in found.paused.items():
        print_line(f"{name} is paused {reason}")


def _print_secrets(found: Sequence[SecretView]) -> None:
    rows = [(item.name, item.by, format_age(item.at)) for item in found]
    empty = "The project has no secrets. To add one: warrener admin set secret/NAME"
    print_table(("NAME", "SET BY", "CHANGED"), rows, empty=empty)


def _print_settings(found: Sequence[ConfigValueView]) -> None:
    rows = [(item.name, item.value, str(item.version), format_age(item.at)) for item in found]
    print_table(
        ("NAME", "VALUE", "VERSION", "CHANGED"),
        rows,
        right=("VERSION",),
        empty="No overrides are set. Each service uses its own settings.",
    )


def _print_circuits(found: Sequence[CircuitBreakerView]) -> None:
    rows = [
        (
            format_one_line(circuit.name),
            f"opened {format_age(circuit.opened_at)}" if circuit.opened_at else "closed",
            str(circuit.faults),
            f"{circuit.next_try_at.astimezone():%H:%M:%S}" if circuit.next_try_at else "",
            shorten_reason(circuit.reason),
        )
        for circuit in found
    ]
    print_table(
        ("CIRCUIT", "STATE", "FAILURES", "NEXT TRY", "REASON"),
        rows,
        right=["FAILURES"],
        empty="All circuits are closed.",
    )


def _print_subscriptions(found: Sequence[SubscriptionView]) -> None:
    rows = [
        (
            subscription.name,
            "; ".join(", ".join(values) for values in subscription.rule.values() if isinstance(values, list)) or "all",
        )
        for subscription in found
    ]
    print_table(
        ("SUBSCRIPTION", "EVENTS"),
        rows,
        empty="There are no subscriptions. To create one: warrener admin set subscription/NAME",
    )


def _print_dead_letters(found: Sequence[DeadLetterView]) -> None:
    rows = [
        (str(item.id), item.kind, f"{item.exchange} {item.routing_key}", format_age(item.at), item.reason)
        for item in found
    ]
    print_table(("ID", "KIND", "ORIGIN", "WHEN", "REASON"), rows, right=("ID",), empty="There are no dead letters.")


def _print_dead_letter(message: DeadLetterDetailView) -> None:
    print_line(
        f"message  {message.id}, {message.kind}, {message.size_bytes} bytes, dead-lettered {format_age(message.at)}"
    )
    print_line(f"reason   {format_one_line(message.reason, 1000)}")
    print_line(f"from     {message.exchange} {message.routing_key}")
    for name, value in message.headers.items():
        print_line(f"header   {format_one_line(name)}: {format_one_line(value)}")
    print_line()
    print_line(message.body)


def _print_policy(found: SchedulingPolicyView) -> None:
    from warrener.workflows.scheduling_policy import parse_scheduling_policy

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
    _print_pauses(found.paused)
    print_stderr(
        f"version {found.version}, by {found.by} {format_age(found.at)}"
        if found.version
        else "No policy file has been applied yet."
    )


def _format_policy_lines(policy: SchedulingPolicy) -> Iterator[str]:
    """Yield one line of text for each rule and quota of the scheduling policy, and one for its fair-share weights."""
    for rule in policy.rules:
        effect = _format_fields({"task_class": rule.task_class or None, "priority": rule.priority})
        yield f"rule: when {rule.when}: {effect}"
    for owner, quota in policy.quotas.items():
        yield f"quota of {owner}: {_format_fields(dict(quota))}"
    if policy.shares is not None:
        yield f"shares by {policy.shares.by}: {_format_fields(policy.shares.weights) or 'equal weights'}"


def _format_fields(fields: Mapping[str, object]) -> str:
    return ", ".join(f"{name} {value}".removesuffix(".0") for name, value in fields.items() if value is not None)


def _format_class_cells(fields: TaskClassSpec, max_priority: int) -> tuple[str, ...]:
    from warrener.formats.durations import format_duration_literal

    reserve = fields.reserve
    allow = fields.allow
    slots = [] if reserve is None else [f"{number} {task_queue}" for task_queue, number in reserve.slots.items()]
    return (
        "" if fields.priority is None else str(fields.priority),
        str(max_priority),
        "" if fields.start_timeout is None else format_duration_literal(fields.start_timeout.total_seconds()),
        "" if fields.retries is None else str(fields.retries.count),
        ", ".join([*slots, *(flag for flag in ("strict", "lend") if getattr(reserve, flag, False))]),
        "all" if allow is None else ", ".join(sorted(allow.owners | allow.projects)) or "by rules only",
    )


_PRINTERS: Mapping[tuple[str, str], Callable[[Any], None]] = {
    ("program", "list"): _print_programs,
    ("circuit", "list"): _print_circuits,
    ("circuit", "get"): lambda circuit: _print_circuits([circuit]),
    ("dead-letter", "list"): _print_dead_letters,
    ("dead-letter", "get"): _print_dead_letter,
    ("limit", "list"): _print_limits,
    ("limit", "get"): _print_limit,
    ("policy", "get"): _print_policy,
    ("secret", "list"): _print_secrets,
    ("setting", "list"): _print_settings,
    ("setting", "get"): lambda setting: _print_settings([setting]),
    ("source", "list"): partial(_print_consumers, "source", "Define them with `warrener admin apply`."),
    ("subscription", "list"): _print_subscriptions,
    ("suspension", "list"): _print_suspensions,
    ("target", "list"): _print_targets,
    ("trigger", "list"): partial(_print_consumers, "trigger", "Deploying a workflow with `on:` creates one."),
}
