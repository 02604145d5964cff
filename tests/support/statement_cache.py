"""Compile each SQL statement once in a test process, instead of once for each test's database engine."""

from __future__ import annotations

from functools import partial
from typing import Any

import sqlalchemy

from warrener_services.control_plane.db import postgresql


class _StatementCache:
    """SQLAlchemy's keys start with the engine's own dialect object. This cache uses the dialect's name instead."""

    def __init__(self) -> None:
        self._compiled: dict[tuple[Any, ...], Any] = {}

    def get(self, key: tuple[Any, ...]) -> Any:
        return self._compiled.get((key[0].name, key[1:]))

    def __setitem__(self, key: tuple[Any, ...], compiled: Any) -> None:
        self._compiled[key[0].name, key[1:]] = compiled


create_engine = partial(sqlalchemy.create_engine, execution_options={"compiled_cache": _StatementCache()})


def share_compiled_statements() -> None:
    """Make all PostgreSQL stores of this process use one cache, as the SQLite stores do anyway."""
    vars(postgresql)["create_engine"] = create_engine
