"""SQL queries for run commands and their audit entries."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TypeVar

from sqlalchemy import ColumnElement, Table, bindparam, exists

from warrener.formats.json_utils import parse_json_object
from warrener.model.ids import RunId
from warrener_services.control_plane.db.queries.base import (
    BaseQueries,
    build_select_queued,
    build_text_parameter,
    select_fields,
    to_shard_tuple,
)
from warrener_services.control_plane.db.rows.run_commands import TICKET_FIELD, RunAuditEntry, RunCommand
from warrener_services.control_plane.db.rows.runs import RunExclusionFilter
from warrener_services.control_plane.db.tables import audit_entries, run_commands, runs

T = TypeVar("T", RunCommand, RunAuditEntry)

_SELECT_COMMANDS = select_fields(run_commands, RunCommand)
_SELECT_BY_RUN = _SELECT_COMMANDS.where(run_commands.c.run == bindparam("run")).order_by(run_commands.c.id)
_SELECT_AUDIT_ENTRIES = (
    select_fields(audit_entries, RunAuditEntry)
    .where(audit_entries.c.run == bindparam("run"))
    .order_by(audit_entries.c.id)
)


class RunCommandQueries(BaseQueries):
    """Queries for pending run commands and for the audit entries of executed ones."""

    def list_pending(
        self, shards: Collection[int], limit: int, exclude: RunExclusionFilter | None = None
    ) -> Sequence[RunCommand]:
        """Return the unexecuted run commands of these shards, oldest first."""
        query = build_select_queued(_SELECT_COMMANDS, run_commands, to_shard_tuple(shards))
        if exclude is not None:
            query = query.where(is_not_excluded(run_commands.c.run, exclude))
        return self._fetch_all(RunCommand, query, {"limit": limit})

    def list_by_run(self, run: RunId) -> Sequence[RunCommand]:
        """Return the pending commands for one run, oldest first."""
        return self._fetch_all(RunCommand, _SELECT_BY_RUN, {"run": run})

    def find_by_ticket(
        self, runs: Collection[RunId], ticket: str
    ) -> tuple[Sequence[RunCommand], Sequence[RunAuditEntry]]:
        """Find a run command by the ID that the gateway gave it (its ticket), among the commands of these runs.

        Returns:
            The matching commands that are still pending, and the audit entries of those that have been processed.
        """
        bound = build_text_parameter(self._dialect)

        def read(table: Table, row_type: type[T]) -> list[T]:
            query = select_fields(table, row_type)
            query = query.join(bound.table, table.c.run == bound.table.c.text).where(table.c.detail.is_not(None))
            rows = self._connection.execute(query, bound.bind_values(runs))
            return [row_type(*row) for row in rows if parse_json_object(row.detail).get(TICKET_FIELD) == ticket]

        # Read the commands first, so that a command executed in between is seen twice instead of being missed.
        return read(run_commands, RunCommand), read(audit_entries, RunAuditEntry)

    def list_audit_entries(self, run: RunId) -> Sequence[RunAuditEntry]:
        """Return the audit entries of a run, oldest first."""
        return self._fetch_all(RunAuditEntry, _SELECT_AUDIT_ENTRIES, {"run": run})


def is_not_excluded(run: ColumnElement[str], exclude: RunExclusionFilter) -> ColumnElement[bool]:
    """Return the SQL condition that the run in a column has none of the owners and workflows in `exclude`."""
    return exists().where(
        runs.c.id == run, runs.c.owner.not_in(exclude.owners), runs.c.workflow.not_in(exclude.workflows)
    )


def has_pending_command() -> ColumnElement[bool]:
    """Return the SQL condition that a run has a command that no scheduler has executed yet."""
    return exists().where(run_commands.c.run == runs.c.id)
