"""Tasks and workers as placement sees them. Schedulers decide by this, and gateways explain by it. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from warrener.core.sizes import binary_size_text
from warrener.core.task_queues import site_in
from warrener.core.validation import meant, printable
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import Attributes, Heartbeat
from warrener.scheduling.limits import uses_of
from warrener.scheduling.placement.costs import Attribute, Candidate, Place, misfit
from warrener.scheduling.placement.resources import MIB, Amounts, need_of
from warrener.workflow.planning.plan import TaskPlan
from warrener.workflow.spec.policy import Policy, policy_of
from warrener.workflow.templates.requirements import BUILT_IN, SIZES, requirement

_TRUTHS = {"": True, "true": True, "false": False}
_MOST_REASONS = 6


@dataclass(slots=True)
class MatchBudget:
    """The `work` times workers that is left for the warnings of one moment: at first some 100 ms."""

    left: int = 500_000

    def matches(self, one: Candidate, places: Iterable[Place]) -> bool | None:
        """Tell whether any of some workers could ever do a task; None if the budget ends before that is known."""
        for place in places:
            self.left -= one.work
            if self.left < 0:
                return None
            if misfit(one, place) is None:
                return True
        return False


def attributes_of(beat: Heartbeat, has: Attributes | None, speed: float) -> dict[str, Attribute]:
    """Return the attributes of a worker by their names. Those of its host are absent if its jobs run elsewhere."""
    found: dict[str, Attribute] = {}
    if has is not None:
        found = {name: _TRUTHS.get(value, value) for name, value in has.labels.items()}
        system, _, arch = has.platform.partition(" ")
        said: dict[str, Attribute] = {"warrener": has.warrener, "build": has.build}
        if not beat.outlives:
            found |= {"gpu.count": has.gpus, "software": tuple(has.software)}
            said |= {
                "os": system.lower(), "arch": arch, "cpus": has.cores, "memory": has.memory_mib * MIB,
                "disk": has.disk_mib * MIB, "gpu.model": has.gpu_model, "gpu.memory": has.gpu_memory_mib * MIB,
                "python": has.python,
            }  # fmt: skip
        found |= {name: value for name, value in said.items() if value}
    if beat.disk_free_mib is not None and not beat.outlives:
        found["disk.free"] = beat.disk_free_mib * MIB
    names = {"worker": beat.worker, "host": beat.host, "site": beat.site, "kind": beat.task_kind.value}
    return {**found, **names, "slots": beat.slots, "speed": speed}


def candidate_of(policy: Policy, need: Amounts, site: str | None, belongs: frozenset[str]) -> Candidate:
    """Return a task as far as its place depends neither on time nor on other tasks."""
    prefer = tuple([(requirement(one.condition), one.weight) for one in policy.prefer])
    present = [f"{one.by} is defined" for one in (policy.spread,) if one is not None and one.max]
    present += [f"{one.by} is defined" for one in (policy.together,) if one is not None and one.must]
    return Candidate(need, site, tuple(map(requirement, (*policy.requires, *present))), prefer, belongs)


def planned_candidate(task: TaskPlan, run: RunRow) -> Candidate:
    """Return a task of a plan; resources with templates of other tasks' ends are not known yet."""
    belongs = belonging(task.policy.task_class, run.owner, run.project)
    return candidate_of(task.policy, need_of(task.weight, task.section), site_in(task.lane) or None, belongs)


def belonging(task_class: str, owner: str, project: str) -> frozenset[str]:
    """Return the words by which a worker can be dedicated to a task."""
    return frozenset((f"class={task_class}", f"owner={owner}", f"project={project}"))


def workflows_of(row: TaskRow) -> tuple[str, ...]:
    """Return the name of a task's workflow, and the names of the workflows that enclose it."""
    return row.workflow, *policy_of(row.policy).outer_workflows


def names_of_task(row: TaskRow) -> list[tuple[str, str]]:
    """Return the names by which a task can be paused."""
    return [
        *(("workflow", name) for name in workflows_of(row)),
        ("class", policy_of(row.policy).task_class), ("kind", row.kind),
        ("owner", row.owner), ("project", row.project), *(("limit", use.name) for use in uses_of(row.limits)),
    ]  # fmt: skip


def census(one: Candidate, places: Sequence[Place]) -> tuple[list[str], list[Place]]:
    """Count the workers that could never do a task by the first reason, as in `80 without …`; and return the others."""
    judged = [(misfit(one, place), place) for place in places]
    reasons = Counter(reason for reason, _ in judged if reason)
    counted = [f"{number:,} {reason}" for reason, number in reasons.most_common(_MOST_REASONS)]
    return counted, [place for reason, place in judged if not reason]


def none_matches(one: Candidate, places: Sequence[Place]) -> str | None:
    """Say why none of some workers could ever do a task; None if one could."""
    if any(misfit(one, place) is None for place in places):
        return None
    if not places:
        return "there is none of its kind"
    counted, _ = census(one, places)
    return f"{len(places):,} worker{'s' * (len(places) != 1)}: {', '.join(counted)}{_values(one, places)}"


def _values(one: Candidate, places: Sequence[Place]) -> str:
    """Say of a requirement that no worker meets which attribute they lack, or the values that they have."""
    known = {name for place in places for name in place.attributes}
    for said in one.requires:
        if said.names and not any(said.holds(place.attributes) for place in places):
            for name in sorted(said.names - known):
                near = "" if name in BUILT_IN else meant(name, sorted({*known, *BUILT_IN}))
                return f" (no worker has the attribute {printable(name)}{near or _hint(name, said.text)})"
            name = min(said.names)
            values = sorted({shown_value(name, place.attributes[name]) for place in places if name in place.attributes})
            return f" (their {name}: {', '.join(values[:4])}{', …' * bool(values[4:])})"
    return ""


def _hint(name: str, text: str) -> str:
    """Say how to write what was probably meant by an attribute that nobody has."""
    if re.search(rf"\bnot\s+{re.escape(name)}\b", text):
        return f"; `not {name} | default(false)` takes those without it"
    return f"; text stands in quotes: '{name}'" if re.search(rf"[=!]=\s*{re.escape(name)}\b", text) else ""


def shown_value(name: str, value: Attribute) -> str:
    """Write the value of an attribute for people."""
    if isinstance(value, int) and name in SIZES:
        return binary_size_text(value)
    return printable(
        " ".join(value) if isinstance(value, tuple) else str(value).lower() if isinstance(value, bool) else value
    )
