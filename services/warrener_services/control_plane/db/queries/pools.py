"""SQL queries for worker pools."""

from __future__ import annotations

from functools import lru_cache

from sqlalchemy import select

from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.pools import PoolDirectory, PoolRow
from warrener_services.control_plane.db.tables import pools

# Schedulers poll with this query, so it is built once.
_SELECT_POOLS = select(pools).order_by(pools.c.name)
_build_directory = lru_cache(maxsize=1)(PoolDirectory)


class PoolQueries(BaseQueries):
    """Queries for worker pools."""

    def load(self) -> PoolDirectory:
        """Return all pools."""
        return _build_directory(
            tuple(
                PoolRow(name, None if projects is None else tuple(str(projects).split()), *others)
                for name, projects, *others in self._connection.execute(_SELECT_POOLS)
            )
        )

    def get_for_update(self, name: str) -> PoolRow | None:
        """Return a pool if it exists, and make other changes to pools wait for the end of this transaction."""
        self._lock_installation()
        return self.load().rows.get(name)

    def save(self, row: PoolRow) -> None:
        """Store a pool, replacing any earlier row with the same name."""
        self._upsert(pools, [row._asdict() | {"projects": None if row.projects is None else " ".join(row.projects)}])
