"""The targets and limits that a workflow names, checked by the gateway, if one answers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from warrener.client.sync_client import Client
from warrener.core.errors import Unavailable, WarrenerError
from warrener.core.kinds import Kind
from warrener.core.task_queues import limits_in
from warrener.core.validation import Problem
from warrener.scheduling.limits import unfit, uses_of
from warrener.workflow.planning.definition import Definition
from warrener.workflow.spec.task import family_of
from warrener.workflow.targets_config import read_described, wrong_jobs
from warrener_services.cli.formatting.terminal import say_aside

_NAMES = ("target", "program", "options")


def wrong_names(definition: Definition) -> Iterator[Problem]:
    """Yield what a workflow names that this deployment does not have, or does not give."""
    names_any = _names_any(definition)
    if not names_any and not definition.limits:
        return
    try:
        with Client(patience_s=0) as client:
            described = read_described(client.targets().file) if names_any else None
            limits = client.limits() if definition.limits else []
    except WarrenerError as error:
        why = "no gateway answers" if isinstance(error, Unavailable) else str(error)
        say_aside(f"Its targets, programs, options and limits were not checked: {why}.")
        return
    if described is not None:
        yield from wrong_jobs(definition, described)
    bounds = {limit.name: limit.most for limit in limits if limit.most is not None}
    yield from _without_bound(definition, bounds)
    for name, child in definition.children.items():
        for problem in _without_bound(child, bounds):
            yield replace(problem, path=("workflows", name, *problem.path))


def _without_bound(definition: Definition, bounds: Mapping[str, int]) -> Iterator[Problem]:
    """Yield the limits of tasks that nobody has set."""
    for task in definition.written:
        families = [use._replace(name=family_of(use.name)) for use in task.open_limits]
        for says in unfit([*uses_of(limits_in(task.lane)), *families], bounds):
            yield Problem(("tasks", task.name, "limits"), says)


def _names_any(definition: Definition) -> bool:
    """Tell whether a job of a workflow, or of one within it, names anything of the targets file."""
    workflows = (definition, *definition.children.values())
    jobs = (task.section for one in workflows for task in one.written if task.kind is Kind.JOB)
    return any(name in job for job in jobs for name in _NAMES)
