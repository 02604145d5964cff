"""Finds the environment that an earlier run has built for an env task."""

from __future__ import annotations

import re

from warrener.formats.json_utils import dump_json
from warrener.model.ids import TaskRef
from warrener.model.package_changes import describe_package_change
from warrener.model.task_states import TaskState
from warrener.sdk.encoding import parse_output
from warrener.workflows.planning.plan import TaskPlan
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunFilter

_TARGET_DIGEST = re.compile(r"-[0-9a-f]{8}$")
"""The part of a generated target name that changes with the batch options, which do not affect environments."""


def find_built_environment(project: str, workflow: str, task: TaskPlan, tx: Transaction) -> str | None:
    """Return the output that an env task had in a recent run. Its environment is assumed to exist still."""
    queue = task.scheduling_key.task_queue
    on_same_host: str | None = None
    for run in tx.runs.search(RunFilter(workflow=workflow, with_continued=True))[0]:
        numbers = tx.tasks.get_numbers_by_name(run.id, [task.name]).values()
        for row in tx.tasks.load([TaskRef(run.id, n) for n in numbers]).values():
            spec = {name: value for name, value in row.spec.fields.items() if not name.startswith("pinned")}
            if row.state is not TaskState.SUCCEEDED or run.project != project or spec != task.spec:
                continue
            if row.task_queue == queue:
                return row.output
            if _TARGET_DIGEST.sub("", row.task_queue) == _TARGET_DIGEST.sub("", queue):
                on_same_host = on_same_host or row.output
    return on_same_host or _find_earlier_project_environment(project, workflow, task, tx)


def _find_earlier_project_environment(project: str, workflow: str, task: TaskPlan, tx: Transaction) -> str | None:
    """Return the output of the last build of the project's lock file on a host, with what has changed since."""
    if (versions := task.spec.get("locked_versions")) is None:
        return None
    host = _TARGET_DIGEST.sub("", task.scheduling_key.task_queue)
    for run in tx.runs.search(RunFilter(workflow=workflow, with_continued=True))[0]:
        for row in tx.tasks.list_builders(run.id) if run.project == project else ():
            before = row.spec.fields.get("locked_versions")
            is_built = row.state is TaskState.SUCCEEDED and _TARGET_DIGEST.sub("", row.task_queue) == host
            if is_built and before is not None and row.spec.fields.get("modules") == task.spec.get("modules"):
                return dump_json(parse_output(row.output) | {"change": describe_package_change(before, versions)})
    return None
