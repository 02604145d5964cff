"""SQL queries for the histories and the state of Python workflows."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from sqlalchemy import bindparam, select, update

from warrener.model.ids import RunId
from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.drivers import DriverProcessRow, WorkflowStateRow
from warrener_services.control_plane.db.tables import driver_processes, history, workflow_states

_SELECT_ENTRIES = (
    select(history.c.entry)
    .where(history.c.run == bindparam("run"), history.c.position >= bindparam("start"))
    .order_by(history.c.position)
    .limit(bindparam("limit"))
)


class DriverQueries(BaseQueries):
    """Reads the histories and processes of Python runs, and the states of their workflows."""

    def list_entries(self, run: RunId, start: int, limit: int) -> list[str]:
        """Return some entries of a run's history, from the position `start`."""
        return [*self._connection.scalars(_SELECT_ENTRIES, {"run": run, "start": start, "limit": limit})]

    def list_processes(self, shards: Collection[int]) -> Sequence[DriverProcessRow]:
        """Return the processes that workers keep for the workflow functions of the runs in some shards."""
        query = select(driver_processes).where(driver_processes.c.shard.in_(sorted(shards)))
        return self._fetch_all(DriverProcessRow, query)

    def get_state(self, project: str, workflow: str) -> WorkflowStateRow | None:
        """Return the state of a workflow, if a run has ever used it."""
        columns = workflow_states.c
        query = select(workflow_states).where(columns.project == project, columns.workflow == workflow)
        return self._fetch_first(WorkflowStateRow, query)

    def clear_state(self, state: WorkflowStateRow) -> bool:
        """Empty the state of a workflow at once, unless another run has claimed it. Return whether that was done."""
        is_same = (workflow_states.c[name] == getattr(state, name) for name in ("project", "workflow", "holder"))
        return bool(self._connection.execute(update(workflow_states).where(*is_same).values(value="{}")).rowcount)
