"""Predicts whether a task would start."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from warrener.core.cpu_limit import CpuTimeLimit
from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.model.task_states import TaskState
from warrener.scheduling.joins import (
    ON_EACH,
    DependencyVerdict,
    EdgeCondition,
    JoinDecision,
    JoinMode,
    evaluate_edge,
    evaluate_join,
)
from warrener.workflows.planning.item_builder import build_items, finish
from warrener.workflows.planning.map_items import MapItem
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.planning.unresolved_spec import TaskResults, evaluate_switch, evaluate_when
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateError
from warrener_services.control_plane.runs.gathered_inputs import select_inputs
from warrener_services.gateway.dry_run.context import DryRunContext, yield_to_requests
from warrener_services.gateway.dry_run.map_items import predict_unlisted
from warrener_services.gateway.dry_run.outcomes import Outcomes
from warrener_services.gateway.dry_run.predictions import Prediction, predict_failure, predict_unknown


class Startable(NamedTuple):
    """A task, or the item at a position, whose conditions are met. The last two fields are from `get_results`."""

    name: str
    position: int | None
    spec: Mapping[str, Any]
    results: TaskResults
    pending: Mapping[str, Prediction]


def check_join(plan: RunPlan, outcomes: Outcomes, task: TaskPlan) -> Prediction | None:
    """Return the prediction for a task whose dependencies do not let it start for certain, and otherwise None."""
    edges = []
    for n in task.needs:
        need = outcomes[n]
        condition = task.conditions.get(n)
        whole = Prediction(plan.tasks[n].name, "run", state=need.state)
        if condition == ON_EACH and need.items:  # Each item depends on its own upstream item instead.
            whole.state = TaskState.SUCCEEDED
        edges.append((whole if need.items is not None else need.predictions[0], condition))
    return _check_edges(task.name, task.policy.join, edges)


async def check_start(
    dry_run: DryRunContext,
    outcomes: Outcomes,
    task: TaskPlan,
    name: str,
    spec: Mapping[str, Any],
    *,
    index: int | None = None,
) -> Startable | Prediction:
    """Return the prediction for a task, or the item with the given index, unless it would start for certain."""
    await yield_to_requests(index)
    needed = outcomes.list_needed(task, index)
    edges = [(item, link.get_condition(is_first=not n)) for link, items in needed for n, item in enumerate(items)]
    results, pending = outcomes.get_results(spec, {link.task: of[0] for link, of in needed if link.is_followed and of})
    try:
        with CpuTimeLimit(dry_run.gateway.cpu_clock):
            found = _check_edges(name, JoinMode.ALL_SUCCEEDED, edges) or _gather(outcomes, task, name, spec)
            if isinstance(found, Prediction):
                return found
            return check_when(name, found, results, pending) or Startable(name, index, found, results, pending)
    except (TaskFailedError, InvalidWorkflowError, TemplateError) as error:
        return predict_failure(name, error)


def _gather(outcomes: Outcomes, task: TaskPlan, name: str, spec: Mapping[str, Any]) -> Mapping[str, Any] | Prediction:
    """Return the spec of a task with the files that it gathers, or its prediction if it has none."""
    if (fields := spec.get("gather")) is None:
        return spec
    if "files" in fields:
        item = MapItem("", spec["item"], files=fields["files"])
    elif isinstance(linked := outcomes.load_linked(fields), Prediction):
        return predict_unlisted(task, name, f"its inputs depend on {linked.name}")
    else:
        [item] = finish(build_items(spec, {}, linked))
    selected = select_inputs(fields, item, outcomes.load_results)
    if selected.skip_reason:
        return Prediction(name, "skip", selected.skip_reason, state=TaskState.SKIPPED)
    spec = {**spec, **selected.build_spec_fields(spec, item)}
    if selected.error:
        return check_when(name, spec, *outcomes.get_results(spec)) or predict_failure(name, selected.error)
    return spec


def _check_edges(
    name: str, mode: JoinMode, edges: Sequence[tuple[Prediction, EdgeCondition | None]]
) -> Prediction | None:
    """Return the prediction for a task that these dependencies do not let start for certain, and otherwise None."""
    seen = DependencyVerdict.NEUTRAL
    blocker = ""
    for position, (need, condition) in enumerate(edges, 1):
        chosen = need.output if condition is not None and condition.cases else "null"
        if need.state is None or (chosen is None and need.state is TaskState.SUCCEEDED):
            return predict_unknown(name, f"whether it runs depends on {need.name}")
        verdict = evaluate_edge(condition, need.state, json.loads(chosen or "null"))
        if verdict not in (DependencyVerdict.SATISFIED, DependencyVerdict.NEUTRAL):
            blocker = blocker or need.name
        decision, seen = evaluate_join(mode, seen, verdict, len(edges) - position)
        if decision is JoinDecision.RUN:
            break
        if decision is not None:
            state = TaskState.SKIPPED if decision is JoinDecision.SKIP else TaskState.UPSTREAM_FAILED
            return Prediction(name, "skip", f"its dependency on {blocker} is not met", state=state)
    return None


def check_when(
    name: str, spec: Mapping[str, Any], results: TaskResults, pending: Mapping[str, Prediction]
) -> Prediction | None:
    """Return the prediction for a task whose `when` condition is false or not known, and otherwise None."""
    if (when := spec.get("when")) is None:
        return None
    references = compile_expression(when).references
    if references.run_status:
        return predict_unknown(name, "whether it runs depends on the outcome of the run")
    if unknown := sorted(references.tasks & pending.keys()):
        return predict_unknown(name, f"whether it runs depends on {pending[unknown[0]].name}")
    if evaluate_when(spec, results):
        return None
    return Prediction(name, "skip", f"its `when` condition is false: {when}", state=TaskState.SKIPPED)


def predict_switch(name: str, spec: Mapping[str, Any], results: TaskResults, pending: Collection[str]) -> Prediction:
    """Predict the case of a switch. A switch does no work, so it is not listed."""
    case = None if pending else json.dumps(evaluate_switch(spec, results))
    return Prediction(name, "unknown", output=case)
