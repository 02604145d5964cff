"""Matches tasks against workers for placement.

Schedulers use these pure functions to place tasks, and gateways use them to check a submission.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from warrener.formats.sizes import format_binary_size
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.messages.heartbeats import merge_labels, merge_software
from warrener.model.pools import split_name
from warrener.model.resources import MIB, ONE_SLOT, ResourceVector, get_required_resources
from warrener.model.site_location import SiteLocation
from warrener.scheduling.placement.costs import AttributeValue, PlacementCandidate, PlacementNode, explain_mismatch
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.plan import TaskPlan
from warrener.workflows.templates.requirement_expressions import BUILT_IN_ATTRIBUTES, SIZE_ATTRIBUTES, parse_requirement
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.rows.workers import WorkerRow

_BOOLEAN_LABELS = {"": True, "true": True, "false": False}
_MAX_REASONS = 6


@dataclass(slots=True)
class WorkerMatchingBudget:
    """Limits the time spent on checking whether tasks have any suitable worker, to about 100 ms by default."""

    remaining: int = 500_000

    def has_match(self, candidate: PlacementCandidate, workers: Iterable[PlacementNode]) -> bool | None:
        """Return whether any of the workers could ever run the task, or None if the budget runs out first."""
        for worker in workers:
            self.remaining -= candidate.evaluation_cost
            if self.remaining < 0:
                return None
            if explain_mismatch(candidate, worker) is None:
                return True
        return False


def get_worker_attributes(worker: WorkerRow) -> dict[str, AttributeValue]:
    """Return a worker's attributes by name. Host attributes are omitted if the worker's jobs run elsewhere."""
    labels = merge_labels(worker.attributes, worker.gossip_attributes)
    found: dict[str, AttributeValue] = {name: _BOOLEAN_LABELS.get(value, value) for name, value in labels.items()}
    if (attributes := worker.attributes) is not None:
        system, _, arch = attributes.platform.partition(" ")
        built_in: dict[str, AttributeValue] = {"warrener": attributes.warrener, "build": attributes.build}
        if not worker.detached_jobs:
            software = merge_software(attributes, worker.gossip_attributes)
            found |= {"gpu.count": attributes.gpus, "software": tuple(software)}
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
    if worker.disk_free_mib is not None and not worker.detached_jobs:
        found["disk.free"] = worker.disk_free_mib * MIB
    names = {
        "worker": worker.name,
        "host": split_name(worker.host)[1],
        "site": worker.site,
        "kind": worker.kind.value,
    }
    return {**found, **names, "slots": worker.slots, "speed": worker.speed}


def build_candidate(
    policy: TaskPolicy, need: ResourceVector, location: SiteLocation | None, selectors: frozenset[str]
) -> PlacementCandidate:
    """Return what a task requires and prefers of a worker, except for rules that depend on time or on other tasks."""
    prefer = tuple([(parse_requirement(rule.condition), rule.weight) for rule in policy.prefer])
    present = [f"{rule.by} is defined" for rule in (policy.spread,) if rule is not None and rule.max]
    present += [f"{rule.by} is defined" for rule in (policy.together,) if rule is not None and rule.required]
    return PlacementCandidate(
        need, location, tuple(map(parse_requirement, (*policy.requires, *present))), prefer, selectors
    )


def get_planned_resources(task: TaskPlan) -> ResourceVector:
    """Return the resources that a task in a run's plan needs, except for amounts that are unrendered templates."""
    spec: Mapping[str, Any] = task.spec
    requested = spec.get("template", spec).get("resources") or {}
    known = {name: amount for name, amount in requested.items() if not isinstance(amount, str)}
    return ONE_SLOT if "touch" in task.spec else get_required_resources(task.slots, {"resources": known})


def build_planned_candidate(task: TaskPlan, run: RunRow) -> PlacementCandidate:
    """Return what a task in a run's plan requires and prefers of a worker.

    Resource requests that depend on the results of other tasks are not known yet, and are left out.
    """
    selectors = build_dedication_selectors(task.policy.task_class, run.owner, run.project)
    location = SiteLocation(task.scheduling_key.site) if task.scheduling_key.site else None
    return build_candidate(task.policy, get_planned_resources(task), location, selectors)


def build_dedication_selectors(task_class: str, owner: str, project: str) -> frozenset[str]:
    """Return a task's `class=…`, `owner=…` and `project=…` labels. A dedicated worker accepts only matching tasks."""
    return frozenset((f"class={task_class}", f"owner={owner}", f"project={project}"))


def list_pause_selectors(row: TaskRow) -> list[tuple[str, str]]:
    """Return the (type, name) pairs, such as `("owner", "ada")`, by which an administrator can pause this task."""
    return [
        ("workflow", row.workflow),
        ("class", row.policy.task_class), ("kind", row.kind),
        ("owner", row.owner), ("project", row.project), *(("limit", use.name) for use in row.limits),
    ]  # fmt: skip


def count_mismatches(
    candidate: PlacementCandidate, workers: Sequence[PlacementNode]
) -> tuple[list[str], list[PlacementNode]]:
    """Count the workers that could never run a task, by reason, and list the workers that could.

    The counts are phrases such as `80 without …`. Each unsuitable worker is counted only under its first reason.
    """
    results = [(explain_mismatch(candidate, worker), worker) for worker in workers]
    reasons = Counter(reason for reason, _ in results if reason)
    counted = [f"{number:,} {reason}" for reason, number in reasons.most_common(_MAX_REASONS)]
    return counted, [worker for reason, worker in results if not reason]


def explain_no_match(candidate: PlacementCandidate, workers: Sequence[PlacementNode]) -> str | None:
    """Explain why none of the workers could ever run a task. Return None if one of them could."""
    if any(explain_mismatch(candidate, worker) is None for worker in workers):
        return None
    if not workers:
        return "there are no workers of this kind"
    counted, _ = count_mismatches(candidate, workers)
    return (
        f"{len(workers):,} worker{'s' * (len(workers) != 1)}: "
        f"{', '.join(counted)}{_describe_unmet_requirement(candidate, workers)}"
    )


def _describe_unmet_requirement(candidate: PlacementCandidate, workers: Sequence[PlacementNode]) -> str:
    """Return a hint about the first requirement of a task that no worker meets, or an empty string.

    The hint names the attribute that all workers lack, or lists the values that they have.
    """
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
            found = [worker.attributes[name] for worker in workers if name in worker.attributes]
            values = sorted({format_attribute_value(name, value) for value in found})
            label = f"their {name}" if len(found) == len(workers) else f"{name} is set on only {len(found):,}"
            return f" ({label}: {', '.join(values[:4])}{', …' * bool(values[4:])})"
    return ""


def _format_attribute_hint(name: str, text: str) -> str:
    """Suggest the syntax that was probably intended when no worker has the attribute `name`."""
    if re.search(rf"\bnot\s+{re.escape(name)}\b", text):
        return f"; use `not {name} | default(false)` to match workers without it"
    return f"; put text in quotes: '{name}'" if re.search(rf"[=!]=\s*{re.escape(name)}\b", text) else ""


def format_attribute_value(name: str, value: AttributeValue) -> str:
    """Format an attribute value for display."""
    if isinstance(value, int) and name in SIZE_ATTRIBUTES:
        return format_binary_size(value)
    return format_name(
        " ".join(value) if isinstance(value, tuple) else str(value).lower() if isinstance(value, bool) else value
    )
