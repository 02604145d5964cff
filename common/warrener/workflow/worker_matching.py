"""Tasks and workers as placement sees them. Schedulers decide by this, and gateways explain by it. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from warrener.core.sizes import format_binary_size
from warrener.core.task_queues import parse_queue_site
from warrener.core.validation import format_name, suggest_name
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import Heartbeat, HostAttributes
from warrener.scheduling.limits import parse_limit_uses
from warrener.scheduling.placement.costs import AttributeValue, PlacementCandidate, PlacementNode, explain_mismatch
from warrener.scheduling.placement.resources import MIB, ResourceVector, get_required_resources
from warrener.workflow.planning.plan import TaskPlan
from warrener.workflow.spec.policy import TaskPolicy, parse_policy
from warrener.workflow.templates.requirements import BUILT_IN_ATTRIBUTES, SIZE_ATTRIBUTES, parse_requirement

_BOOLEAN_LABELS = {"": True, "true": True, "false": False}
_MAX_REASONS = 6


@dataclass(slots=True)
class MatchBudget:
    """The `work` times workers that is left for the warnings of one moment: at first some 100 ms."""

    remaining: int = 500_000

    def has_match(self, candidate: PlacementCandidate, workers: Iterable[PlacementNode]) -> bool | None:
        """Tell whether any of some workers could ever do a task; None if the budget ends before that is known."""
        for worker in workers:
            self.remaining -= candidate.evaluation_cost
            if self.remaining < 0:
                return None
            if explain_mismatch(candidate, worker) is None:
                return True
        return False


def get_worker_attributes(
    heartbeat: Heartbeat, attributes: HostAttributes | None, speed: float
) -> dict[str, AttributeValue]:
    """Return the attributes of a worker by their names. Those of its host are absent if its jobs run elsewhere."""
    found: dict[str, AttributeValue] = {}
    if attributes is not None:
        found = {name: _BOOLEAN_LABELS.get(value, value) for name, value in attributes.labels.items()}
        system, _, arch = attributes.platform.partition(" ")
        built_in: dict[str, AttributeValue] = {"warrener": attributes.warrener, "build": attributes.build}
        if not heartbeat.outlives:
            found |= {"gpu.count": attributes.gpus, "software": tuple(attributes.software)}
            built_in |= {
                "os": system.lower(),
                "arch": arch,
                "cpus": attributes.cores,
                "memory": attributes.memory_mib * MIB,
                "disk": attributes.disk_mib * MIB,
                "gpu.model": attributes.gpu_model,
                "gpu.memory": attributes.gpu_memory_mib * MIB,
                "python": attributes.python,
            }
        found |= {name: value for name, value in built_in.items() if value}
    if heartbeat.disk_free_mib is not None and not heartbeat.outlives:
        found["disk.free"] = heartbeat.disk_free_mib * MIB
    names = {
        "worker": heartbeat.worker,
        "host": heartbeat.host,
        "site": heartbeat.site,
        "kind": heartbeat.task_kind.value,
    }
    return {**found, **names, "slots": heartbeat.slots, "speed": speed}


def build_candidate(
    policy: TaskPolicy, need: ResourceVector, site: str | None, selectors: frozenset[str]
) -> PlacementCandidate:
    """Return a task as far as its place depends neither on time nor on other tasks."""
    prefer = tuple([(parse_requirement(rule.condition), rule.weight) for rule in policy.prefer])
    present = [f"{rule.by} is defined" for rule in (policy.spread,) if rule is not None and rule.max]
    present += [f"{rule.by} is defined" for rule in (policy.together,) if rule is not None and rule.must]
    return PlacementCandidate(
        need, site, tuple(map(parse_requirement, (*policy.requires, *present))), prefer, selectors
    )


def build_planned_candidate(task: TaskPlan, run: RunRow) -> PlacementCandidate:
    """Return a task of a plan; resources with templates of other tasks' ends are not known yet."""
    selectors = build_dedication_selectors(task.policy.task_class, run.owner, run.project)
    return build_candidate(
        task.policy,
        get_required_resources(task.slots, task.section),
        parse_queue_site(task.task_queue) or None,
        selectors,
    )


def build_dedication_selectors(task_class: str, owner: str, project: str) -> frozenset[str]:
    """Return the words by which a worker can be dedicated to a task."""
    return frozenset((f"class={task_class}", f"owner={owner}", f"project={project}"))


def list_enclosing_workflows(row: TaskRow) -> tuple[str, ...]:
    """Return the name of a task's workflow, and the names of the workflows that enclose it."""
    return row.workflow, *parse_policy(row.policy).outer_workflows


def list_pause_selectors(row: TaskRow) -> list[tuple[str, str]]:
    """Return the names by which a task can be paused."""
    return [
        *(("workflow", name) for name in list_enclosing_workflows(row)),
        ("class", parse_policy(row.policy).task_class), ("kind", row.kind),
        ("owner", row.owner), ("project", row.project), *(("limit", use.name) for use in parse_limit_uses(row.limits)),
    ]  # fmt: skip


def count_mismatches(
    candidate: PlacementCandidate, workers: Sequence[PlacementNode]
) -> tuple[list[str], list[PlacementNode]]:
    """Count the workers that could never do a task by the first reason, as in `80 without …`; and return the others."""
    results = [(explain_mismatch(candidate, worker), worker) for worker in workers]
    reasons = Counter(reason for reason, _ in results if reason)
    counted = [f"{number:,} {reason}" for reason, number in reasons.most_common(_MAX_REASONS)]
    return counted, [worker for reason, worker in results if not reason]


def explain_no_match(candidate: PlacementCandidate, workers: Sequence[PlacementNode]) -> str | None:
    """Say why none of some workers could ever do a task; None if one could."""
    if any(explain_mismatch(candidate, worker) is None for worker in workers):
        return None
    if not workers:
        return "there is none of its kind"
    counted, _ = count_mismatches(candidate, workers)
    return (
        f"{len(workers):,} worker{'s' * (len(workers) != 1)}: "
        f"{', '.join(counted)}{_describe_unmet_requirement(candidate, workers)}"
    )


def _describe_unmet_requirement(candidate: PlacementCandidate, workers: Sequence[PlacementNode]) -> str:
    """Say of a requirement that no worker meets which attribute they lack, or the values that they have."""
    known = {name for worker in workers for name in worker.attributes}
    for requirement in candidate.requires:
        if requirement.names and not any(requirement.matches(worker.attributes) for worker in workers):
            for name in sorted(requirement.names - known):
                suggestion = (
                    "" if name in BUILT_IN_ATTRIBUTES else suggest_name(name, sorted({*known, *BUILT_IN_ATTRIBUTES}))
                )
                return (
                    " (no worker has the attribute "
                    f"{format_name(name)}{suggestion or _format_attribute_hint(name, requirement.text)})"
                )
            name = min(requirement.names)
            values = sorted(
                {
                    format_attribute_value(name, worker.attributes[name])
                    for worker in workers
                    if name in worker.attributes
                }
            )
            return f" (their {name}: {', '.join(values[:4])}{', …' * bool(values[4:])})"
    return ""


def _format_attribute_hint(name: str, text: str) -> str:
    """Say how to write what was probably meant by an attribute that nobody has."""
    if re.search(rf"\bnot\s+{re.escape(name)}\b", text):
        return f"; `not {name} | default(false)` takes those without it"
    return f"; text stands in quotes: '{name}'" if re.search(rf"[=!]=\s*{re.escape(name)}\b", text) else ""


def format_attribute_value(name: str, value: AttributeValue) -> str:
    """Write the value of an attribute for people."""
    if isinstance(value, int) and name in SIZE_ATTRIBUTES:
        return format_binary_size(value)
    return format_name(
        " ".join(value) if isinstance(value, tuple) else str(value).lower() if isinstance(value, bool) else value
    )
