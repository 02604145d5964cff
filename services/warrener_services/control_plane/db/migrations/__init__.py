"""Forward-only schema migrations. The first service that starts applies those that are pending.

A migration is one SQL script for each database, `sqlite/NNNN_name.sql` and `postgresql/NNNN_name.sql`. Its number is
the schema revision that it produces. A released script changes only if it loses data. A new SQLite database starts
from `schema_NNNN.sql`, which is generated from the scripts up to that number, and takes a twentieth of their time.

Both databases can roll back changes to their schema. The pending scripts and the new revision are committed together,
so a crash or a full disk leaves the database as it was.
"""

from __future__ import annotations

import re
from importlib.metadata import version
from operator import methodcaller
from pathlib import Path
from typing import Any

from sqlalchemy import Connection, inspect, text

from warrener.core.errors import InvalidSettingsError, StoreUnavailableError
from warrener_services.control_plane.db.sqlite import copy_database, execute_script
from warrener_services.control_plane.db.tables import schema_version

_MIGRATIONS_DIR = Path(__file__).parent
_ADVISORY_LOCK_ID = 0x57617272656E6572 >> 2
"""The ID of the PostgreSQL advisory lock that keeps two services from migrating at the same time."""
_TABLE_STATEMENT = re.compile(r"^(CREATE|DROP) TABLE (?:IF NOT EXISTS )?(\w+)", re.MULTILINE)
_MAX_POLLS = 10
_SCRIPT_TIMEOUT_S = 86_400.0
"""Replaces the usual timeout of a statement, which is too short to rewrite a large table."""


def list_scripts(dialect: str) -> list[Path]:
    """Return the migrations for `sqlite` or `postgresql`, in order."""
    return sorted((_MIGRATIONS_DIR / dialect).glob("[0-9]*.sql"))


def get_newest_revision() -> int:
    """Return the schema revision that this version of Warrener needs."""
    return len(list_scripts("sqlite"))


def list_table_names(revision: int) -> set[str]:
    """Return the tables that a PostgreSQL database has at a schema revision."""
    names = set[str]()
    for script in list_scripts("postgresql")[:revision]:
        for verb, name in _TABLE_STATEMENT.findall(script.read_text(encoding="utf-8")):
            names = names | {name} if verb == "CREATE" else names - {name}
    return names


def get_application_name() -> str:
    """Return the name of this version's PostgreSQL connections, by which a migration detects older services."""
    return f"warrener schema {get_newest_revision()}"


def list_other_connections(connection: Connection) -> list[str]:
    """Return the application names of Warrener's other connections to a PostgreSQL database."""
    query = """SELECT application_name FROM pg_stat_activity WHERE starts_with(application_name, 'warrener schema ')
               AND datname = current_database() AND pid <> pg_backend_pid()"""
    return list(connection.scalars(text(query)))


def read_revision(connection: Connection) -> int:
    """Return the database's schema revision, or 0 if it has no tables.

    Raises:
        InvalidSettingsError: If this version of Warrener can neither use nor migrate the database.
    """
    if not inspect(connection).has_table(schema_version.name):
        if inspect(connection).has_table("installation"):
            path = connection.engine.url.database
            advice = f"move {path} away" if path else "set WARRENER_STORE to an empty database"
            raise InvalidSettingsError(
                "The database was created by a development version of Warrener before 0.2.0, and cannot be migrated. "
                f"It was not changed. To start without its runs and its cache, {advice}."
            )
        return 0
    revision, written_by = connection.execute(schema_version.select()).one()
    if revision > get_newest_revision():
        raise InvalidSettingsError(
            f"The database belongs to the newer Warrener {written_by} (schema revision {revision}), and this is "
            f"Warrener {version('warrener')}. It was not changed. Install Warrener {written_by} or later, "
            "or restore a backup from before the upgrade into an empty database."
        )
    return int(revision)


def acquire_lock(connection: Connection) -> None:
    """Wait for the migration lock, and hold it until the connection's transaction ends."""
    if connection.dialect.name == "postgresql":
        connection.execute(text("SELECT pg_advisory_xact_lock(:lock)"), {"lock": _ADVISORY_LOCK_ID})


def upgrade(connection: Connection) -> str:
    """Apply the pending migrations in the connection's transaction. An SQLite file is backed up first.

    Returns:
        A notice for the user, which is empty if the database was new or up to date.

    Raises:
        StoreUnavailableError: If older services use the database, or the backup or a script fails.
    """
    acquire_lock(connection)
    revision = read_revision(connection)
    scripts = list_scripts(connection.dialect.name)
    if revision == len(scripts):
        return ""
    notice = f"Migrated the database from schema revision {revision} to {len(scripts)}." if revision else ""
    if connection.dialect.name == "postgresql":
        _upgrade_postgresql(connection, scripts[revision:])
    else:
        if revision and (path := connection.engine.url.database):
            backup = Path(f"{path}.backup-{revision}")
            if backup.exists():
                notice += " An earlier migration was interrupted or undone."
            copy_database(Path(path), backup)  # This transaction keeps all other writers out.
            notice += f" The previous database is kept as {backup}."
        for script in scripts[revision:] if revision else _list_scripts_for_new_sqlite():
            execute_script(connection, script.read_text(encoding="utf-8"))
    connection.execute(schema_version.delete())
    connection.execute(schema_version.insert().values(revision=len(scripts), warrener=version("warrener")))
    return notice


def _list_scripts_for_new_sqlite() -> list[Path]:
    schema = max((_MIGRATIONS_DIR / "sqlite").glob("schema_*.sql"))
    revision = int(schema.stem.removeprefix("schema_"))
    return [schema, *list_scripts("sqlite")[revision:]]


def _upgrade_postgresql(connection: Connection, scripts: list[Path]) -> None:
    from asyncpg import InterfaceError, PostgresError

    for _ in range(_MAX_POLLS):  # The server may still list a connection that was just closed.
        if set(list_other_connections(connection)) <= {get_application_name()}:
            break
        connection.exec_driver_sql("SELECT pg_sleep(0.1), pg_stat_clear_snapshot()")
    else:
        raise StoreUnavailableError(
            "another version of Warrener is still connected; stop its schedulers, gateways and gossip services"
        )
    connection.exec_driver_sql("SET LOCAL lock_timeout = '30s'")
    connection.exec_driver_sql("SET LOCAL statement_timeout = 0")  # The server or the user may have a default.
    # Without this, the server would keep running the script of a killed client, and hold its locks.
    connection.exec_driver_sql("SET LOCAL client_connection_check_interval = '1s'")
    adapter: Any = connection.connection.dbapi_connection  # SQLAlchemy accepts only one statement at a time.
    for script in scripts:
        execute = methodcaller("execute", script.read_text(encoding="utf-8"), timeout=_SCRIPT_TIMEOUT_S)
        try:
            adapter.run_async(execute)
        except (InterfaceError, PostgresError) as error:
            raise StoreUnavailableError(f"{script.name}: {error}") from error
