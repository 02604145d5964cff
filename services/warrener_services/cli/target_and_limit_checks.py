"""Check the targets and limits that a workflow refers to against the gateway, if the gateway is reachable."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from warrener.client.sync_client import Client
from warrener.core.errors import UnavailableError, WarrenerError
from warrener.formats.validation_messages import ValidationProblem
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.limits import check_limit_uses
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.task import get_limit_family
from warrener.workflows.targets_config import parse_targets_config
from warrener_services.cli.formatting.terminal import print_stderr
from warrener_services.control_plane.configuration.target_plans import validate_jobs

_TARGET_FIELDS = ("target", "program", "target_options")


def find_unknown_references(definition: WorkflowDefinition) -> Iterator[ValidationProblem]:
    """Yield a problem for each target, program, option or limit that the installation does not provide."""
    uses_targets = _uses_targets_config(definition)
    if not uses_targets and not definition.limits:
        return
    try:
        with Client(overload_timeout_s=0) as client:
            targets_config = parse_targets_config(client.get("targets").file, is_applied=True) if uses_targets else None
            limits = client.get("limits") if definition.limits else []
    except WarrenerError as error:
        reason = "the gateway is unavailable" if isinstance(error, UnavailableError) else str(error)
        print_stderr(f"Targets, programs, options and limits were not checked: {reason}.")
        return
    if targets_config is not None:
        yield from validate_jobs(definition, targets_config)
    bounds = {limit.name: limit.maximum for limit in limits if limit.maximum is not None}
    yield from _find_undefined_limits(definition, bounds)


def _find_undefined_limits(definition: WorkflowDefinition, bounds: Mapping[str, int]) -> Iterator[ValidationProblem]:
    """Yield a problem for each limit that a task uses but that has not been defined."""
    for task in definition.task_templates:
        families = [use._replace(name=get_limit_family(use.name)) for use in task.templated_limits]
        for message in check_limit_uses([*task.scheduling_key.limits, *families], bounds):
            yield ValidationProblem(("tasks", task.name, "limits"), message)


def _uses_targets_config(definition: WorkflowDefinition) -> bool:
    """Return whether any job in the workflow refers to something in the targets file."""
    jobs = (task.spec for task in definition.task_templates if task.kind in (TaskKind.JOB, TaskKind.ENV))
    return any(name in job for job in jobs for name in _TARGET_FIELDS)
