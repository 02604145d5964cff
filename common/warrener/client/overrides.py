"""Adds the setting `overrides` to a workflow's definition, from which the server applies it."""

from __future__ import annotations

import json
import warnings
from collections.abc import Collection, Iterable
from dataclasses import replace

from warrener.client.workflow_files import LoadedWorkflow
from warrener.config.config_file import Configuration
from warrener.config.settings import Settings
from warrener.formats.validation_messages import format_path, suggest_name
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.overrides import OVERRIDES_FIELD, match_overrides
from warrener.workflows.spec.task_kinds import is_job


def add_overrides(workflow: LoadedWorkflow, configuration: Configuration) -> LoadedWorkflow:
    """Return a workflow with the configured overrides, or raise `InvalidWorkflowError` if they are invalid."""
    if not configuration.get(OVERRIDES_FIELD):
        return workflow
    overrides = json.loads(configuration.read_settings(Settings).overrides or "{}")
    if overrides == workflow.definition.definition.get(OVERRIDES_FIELD, {}):
        return workflow
    fields = {**workflow.definition.definition, OVERRIDES_FIELD: overrides}
    value = configuration.values.get(OVERRIDES_FIELD)
    source = value.location if value else "WARRENER_OVERRIDES"
    definition = WorkflowDefinition.parse(fields, locate=lambda path: f"{source}: {format_path(path)}")
    # The calls of a Python workflow are known only at its end, and a selection of files leaves out some tasks.
    if workflow.function is None and "selection" not in fields:
        warn_of_unused(overrides, [name for name, task in fields["tasks"].items() if is_job(task)])
    return replace(workflow, definition=definition)


def warn_of_unused(patterns: Iterable[str], jobs: Collection[str], *, are_calls: bool = False) -> None:
    """Warn of each name or pattern of the overrides that selects none of some jobs."""
    for pattern in patterns:
        if not any(match_overrides([pattern], name, is_dynamic=are_calls) for name in jobs):
            advice = suggest_name(pattern, {name.partition("[")[0] for name in jobs}) or "; correct or remove it"
            warnings.warn(f"{pattern!r} in the setting overrides matches no job of this run{advice}", stacklevel=1)
