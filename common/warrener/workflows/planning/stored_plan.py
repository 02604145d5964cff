"""The format of the plan that is stored with a definition, so that schedulers need not parse the definition again.

The stored plan is the result of parsing: the tasks with their dependencies and policies, before the parameters of a run
are filled in. It is a checksum followed by JSON, in which tasks share the specs and policies that they have in common.

The definition remains the source of truth. The checksum covers `PLANNER_VERSION`, the definition and the plan, so a
plan that is outdated, corrupt or meant for another definition is ignored, and the definition is parsed instead.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields

from warrener.formats.json_utils import Json, dump_json
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole
from warrener.scheduling.joins import EdgeCondition
from warrener.scheduling.limits import LimitUse
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener.workflows.planning.plan import ParsedForEach, ParsedTask, TaskPlan
from warrener.workflows.templates.compiler import NO_REFERENCES, TemplateReferences

PLANNER_VERSION = 22
"""Increase this whenever the stored format changes, or parsing gives a different result for a valid definition."""

_REFERENCE_FIELDS = tuple(field.name for field in fields(TemplateReferences))
_EMPTY: frozenset[Json] = frozenset()


def encode_plan(definition: str, plan: Json) -> str:
    """Return the stored form of a plan. `definition` is the stored text of its definition."""
    text = dump_json(plan)
    return f"{_compute_checksum(definition, text)} {text}"


def decode_plan(definition: str, stored: str | None) -> Json:
    """Return the plan that was passed to `encode_plan`, or None if it is missing, outdated or corrupt."""
    checksum, _, text = str(stored).partition(" ")  # SQLite allows any type in any column.
    return json.loads(text) if checksum == _compute_checksum(definition, text) else None


def _compute_checksum(definition: str, plan: str) -> str:
    return hashlib.sha256(f"{PLANNER_VERSION}\n{definition}\n{plan}".encode()).hexdigest()


def dump_tasks(tasks: Sequence[ParsedTask]) -> dict[str, Json]:
    """Convert the tasks of a definition to JSON values."""
    # The parser gives tasks the same spec object only if they are equal in all fields of `_dump_shared_fields`.
    distinct = {id(task.plan.spec): task for task in tasks}
    positions = {key: position for position, key in enumerate(distinct)}
    policies: dict[str, int] = {}
    rows = [
        _omit_empty(
            name=plan.name,
            shared=positions[id(plan.spec)],
            policy=policies.setdefault(plan.policy.text, len(policies)),
            needs=plan.needs,
            conditions=[*plan.conditions.items()],
            uncached_reason=plan.uncached_reason,
            file_needs=sorted(plan.file_needs),
            inferred_needs=sorted(plan.inferred_needs),
            temporary_needs=plan.temporary_needs,
        )
        for plan in (task.plan for task in tasks)
    ]
    return {"shared": [*map(_dump_shared_fields, distinct.values())], "policies": [*policies], "rows": rows}


def load_tasks(stored: Mapping[str, Json]) -> Iterator[ParsedTask]:
    """Yield the tasks that `dump_tasks` has converted."""
    shared = [*map(_load_shared_fields, stored["shared"])]
    policies = [*map(parse_policy, stored["policies"])]
    for n, row in enumerate(stored["rows"]):
        plan_fields, task_fields = shared[row.get("shared", 0)]
        plan = TaskPlan(
            n=n,
            name=row["name"],
            policy=policies[row.get("policy", 0)],
            needs=tuple(row.get("needs", ())),
            conditions={need: EdgeCondition(on, tuple(cases)) for need, (on, cases) in row.get("conditions", ())},
            uncached_reason=row.get("uncached_reason", ""),
            file_needs=frozenset(row.get("file_needs", _EMPTY)),
            inferred_needs=frozenset(row.get("inferred_needs", _EMPTY)),
            temporary_needs=row.get("temporary_needs", {}),
            **plan_fields,
        )
        yield ParsedTask(plan, **task_fields)


def _dump_shared_fields(task: ParsedTask) -> dict[str, Json]:
    plan = task.plan
    for_each = task.for_each
    return _omit_empty(
        kind=plan.kind,
        role=plan.role,
        builder=plan.builder,
        task_queue=plan.scheduling_key.task_queue,
        limits=plan.scheduling_key.limits,
        site=plan.scheduling_key.site,
        spec=plan.spec_json,
        is_unresolved=plan.is_unresolved,
        priority=plan.priority,
        slots=plan.slots,
        explicit_fields=sorted(plan.explicit_fields),
        templated_limits=plan.templated_limits,
        references=_dump_references(task.references),
        is_constant=task.is_constant,
        when=task.when,
        task_numbers=task.task_numbers,
        for_each=for_each and [for_each.fields, _dump_references(for_each.references), for_each.is_when_per_item],
        data=task.data,
    )


def _load_shared_fields(stored: Mapping[str, Json]) -> tuple[dict[str, Json], dict[str, Json]]:
    """Return the arguments for `TaskPlan` and for `ParsedTask` that several tasks may have in common."""
    limits = tuple(map(LimitUse._make, stored.get("limits", ())))
    for_each = stored.get("for_each")
    plan_fields = {
        "kind": TaskKind(stored["kind"]),
        "role": TaskRole(stored["role"]),
        "builder": stored.get("builder", ""),
        "scheduling_key": SchedulingKey(stored["task_queue"], limits, stored.get("site", "")),
        "spec": json.loads(stored["spec"]),
        "spec_json": stored["spec"],
        "is_unresolved": "is_unresolved" in stored,
        "priority": stored.get("priority", 0),
        "slots": stored["slots"],
        "explicit_fields": frozenset(stored.get("explicit_fields", _EMPTY)),
        "templated_limits": tuple(map(LimitUse._make, stored.get("templated_limits", ()))),
    }
    return plan_fields, {
        "references": _load_references(stored.get("references", {})),
        "is_constant": "is_constant" in stored,
        "when": stored.get("when"),
        "task_numbers": stored.get("task_numbers", {}),
        "for_each": for_each and ParsedForEach(for_each[0], _load_references(for_each[1]), for_each[2]),
        "data": stored.get("data", {}),
    }


def _dump_references(references: TemplateReferences) -> dict[str, Json]:
    values = ((name, getattr(references, name)) for name in _REFERENCE_FIELDS)
    return {name: sorted(value) if isinstance(value, frozenset) else value for name, value in values if value}


def _load_references(stored: Mapping[str, Json]) -> TemplateReferences:
    values: dict[str, Json] = {
        name: frozenset(value) if isinstance(value, list) else value for name, value in stored.items()
    }
    return TemplateReferences(**values) if values else NO_REFERENCES


def _omit_empty(**values: Json) -> dict[str, Json]:
    return {name: value for name, value in values.items() if value}
