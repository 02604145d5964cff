"""Create the tables of an empty database without compiling their SQL again.

SQLAlchemy needs more CPU time to produce that SQL than most tests need in total. The first migration of an empty
database in a process records its statements. Later ones execute the same statements, in the same transaction and under
the same lock. A database that already has tables always goes through Alembic.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from sqlalchemy import Connection, event, inspect

from warrener.db import migrations
from warrener.db.migrations import upgrade

_statements_by_dialect: dict[str, list[tuple[str, Any]]] = {}


@contextmanager
def replay_migrations() -> Iterator[None]:
    """Make the stores of this process use the recorded statements."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(migrations, "upgrade", _upgrade)
        yield


def _upgrade(connection: Connection) -> None:
    migrations.acquire_lock(connection)
    dialect = connection.dialect.name
    if inspect(connection).get_table_names():
        upgrade(connection)
    elif dialect in _statements_by_dialect:
        for statement, parameters in _statements_by_dialect[dialect]:
            connection.exec_driver_sql(statement, parameters).close()
    else:
        _statements_by_dialect[dialect] = _record_upgrade(connection)


def _record_upgrade(connection: Connection) -> list[tuple[str, Any]]:
    statements: list[tuple[str, Any]] = []

    def record(statement: str, parameters: Any, **_: object) -> None:
        statements.append((statement, parameters))

    event.listen(connection, "before_cursor_execute", record, named=True)
    upgrade(connection)
    event.remove(connection, "before_cursor_execute", record)
    return statements
