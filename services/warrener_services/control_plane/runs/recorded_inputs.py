"""Says what the record of a finished job's inputs lacks, because an earlier release has written it."""

from __future__ import annotations

from warrener.model.ids import RunId
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow


def get_record_flags(producer: RunRow | None) -> dict[str, bool]:
    """Return the fields of an `InputQuery` for a job that a run has executed, unless that run was deleted."""
    return {name: True for name in ("lacks_script_files", "has_narrow_inputs") if getattr(producer, name, False)}


def load_record_flags(tx: Transaction, row: TaskRow) -> dict[str, bool]:
    """Return `get_record_flags` for a task whose result may have been reused."""
    hit = row.wait_state.cache_hit
    run = row.run if hit is None else RunId(hit.producer["run"])
    return get_record_flags(tx.runs.load([run]).get(run))
