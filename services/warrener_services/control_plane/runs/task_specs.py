"""Reads the spec of a task from its row."""

from __future__ import annotations

from collections.abc import Mapping

from warrener.formats.json_utils import Json
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.job_templates import INPUT_SIZE_KEY
from warrener_services.control_plane.db.rows.tasks import TaskRow


def get_unresolved_spec(row: TaskRow) -> Mapping[str, Json]:
    """Return the unrendered spec of a task row, with the results of its `awaits` added to the template values.

    The result is empty if the task's spec is already resolved. Its values are shared, and must not be modified.

    Raises:
        ValueError: If the stored spec is corrupt.
    """
    if not row.templated:
        return {}
    fields = row.spec.fields
    if not fields:
        raise ValueError(f"the task {row.n} has an invalid spec")
    values = row.wait_state.template_values
    if row.wait_state.input_size_bytes is not None:
        values = {**values, INPUT_SIZE_KEY: row.wait_state.input_size_bytes}
    return {**fields, "known": fields["known"] | values} if values else fields


def get_approval_fields(row: TaskRow) -> dict[str, Json]:
    """Return the values that a task asks a person for, which is nothing for most. Its spec may still be unresolved."""
    if row.kind not in (TaskKind.APPROVE, TaskKind.WAIT):
        return {}
    fields: dict[str, Json] = row.spec.body.get("fields", {})
    return fields
