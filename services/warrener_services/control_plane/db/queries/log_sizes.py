"""SQL queries that measure and delete the logs which a project keeps in the database, for its storage quota."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import datetime

from sqlalchemy import ColumnElement, LargeBinary, cast, func, select, update

from warrener.model.ids import RunId
from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.tables import log_sizes, logs, runs

_DELETED_TEXT = "[warrener clean has deleted this log]\n"


class LogSizeQueries(BaseQueries):
    """Queries for the sizes of runs' logs, in bytes. They ignore `visible_projects`."""

    def list_known(self, project: str) -> dict[RunId, int | None]:
        """Return each run of a project with the size that has been saved for it, if any."""
        query = select(runs.c.id, log_sizes.c.size_bytes).outerjoin_from(runs, log_sizes, log_sizes.c.run == runs.c.id)
        return self._fetch_dict(query.where(runs.c.project == project))

    def measure(self, ids: Collection[RunId]) -> dict[RunId, int]:
        """Return the sizes of the logs of some runs."""
        query = select(logs.c.run, func.sum(self._size_bytes)).where(self._is_in(logs.c.run, ids))
        found = self._fetch_dict(query.group_by(logs.c.run))
        return {run: int(found.get(run, 0)) for run in ids}

    def list_finished(self, ids: Collection[RunId], before: datetime) -> list[RunId]:
        """Return those of some runs that have finished before a time."""
        query = select(runs.c.id).where(self._is_in(runs.c.id, ids), runs.c.finished_at < before)
        return [*self._connection.scalars(query)]

    def save(self, sizes_bytes: Mapping[RunId, int]) -> None:
        """Remember the sizes of logs that no longer grow."""
        self._upsert(log_sizes, [{"run": run, "size_bytes": size} for run, size in sorted(sizes_bytes.items())])

    def delete_logs(self, ids: Collection[RunId]) -> None:
        """Replace each log of some finished runs with a line which says that it was deleted."""
        is_selected = self._is_in(logs.c.run, ids)
        self._delete(logs, is_selected, logs.c.start > 0)
        self._connection.execute(update(logs).where(is_selected, logs.c.text != "").values(text=_DELETED_TEXT))
        self.save(dict.fromkeys(ids, 0))

    @property
    def _size_bytes(self) -> ColumnElement[int]:
        if self._dialect == "postgresql":
            return func.octet_length(logs.c.text)
        return func.length(cast(logs.c.text, LargeBinary))
