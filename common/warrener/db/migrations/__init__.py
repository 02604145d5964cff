"""Schema migrations, which are numbered, forward-only and shared by both databases.

The first service that starts applies any pending migrations.
"""

from __future__ import annotations

import importlib
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING

from sqlalchemy import Column, Connection, MetaData, PrimaryKeyConstraint, String, Table, inspect, text
from sqlalchemy.exc import DBAPIError

from warrener.core.errors import InvalidRequestError, InvalidSettingsError, StoreUnavailableError
from warrener.db.tables import metadata

if TYPE_CHECKING:
    from alembic.config import Config

_MIGRATIONS_DIR = Path(__file__).parent
_versions = Table(
    "alembic_version",
    MetaData(),
    Column("version_num", String(32)),
    PrimaryKeyConstraint("version_num", name="alembic_version_pkc"),
)
_ADVISORY_LOCK_ID = 0x57617272656E6572 >> 2
"""The ID of the PostgreSQL advisory lock that keeps two services from migrating at the same time."""

_LOCK_TIMEOUT_MS = 900
"""How long a migration waits for a table lock. It is shorter than the second after which PostgreSQL breaks a deadlock.
"""
_LOCK_ERROR_CODES = ("55P03", "40P01")
"""The SQLSTATE codes of a failure to lock: `lock_not_available` and `deadlock_detected`."""


def is_up_to_date(connection: Connection) -> bool:
    """Return whether the schema is at the newest revision. This avoids importing Alembic, which slows startup."""
    return get_current_revision(connection) == _find_newest_revision()


def _find_newest_revision() -> str:
    return max(path.name.partition("_")[0] for path in (_MIGRATIONS_DIR / "versions").glob("0*.py"))


def check_schema(connection: Connection) -> None:
    """Check that a database at the newest revision has every table and column.

    Until the first release, the schema changes without a new revision.

    Raises:
        InvalidSettingsError: If a table or column is missing.
    """
    found = defaultdict[str, set[str]](set)
    if connection.dialect.name == "sqlite":  # Reflection is slow, and a local server does this for every command.
        query = "SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c WHERE t.type = 'table'"
        for name, column in connection.exec_driver_sql(query).all():
            found[name].add(column)
    else:
        for (_, name), columns in inspect(connection).get_multi_columns().items():
            found[name].update(column["name"] for column in columns)
    for table in metadata.tables.values():
        if missing := [column.name for column in table.c if column.name not in found.get(table.name, ())]:
            subject = f"column {table.name}.{missing[0]}" if table.name in found else f"table {table.name}"
            raise InvalidSettingsError(
                f"The database has no {subject}, so it was probably created by another development version of "
                "Warrener. The database was not changed. Use that version, or set WARRENER_STATE or WARRENER_STORE "
                "to a new, empty location."
            )


def import_alembic() -> None:
    """Import the modules that `upgrade` needs for a database that is not empty.

    Call this before opening a transaction, because the database may abort a transaction that is idle for too long.
    """
    importlib.import_module("alembic.command")


def acquire_lock(connection: Connection) -> None:
    """Wait for the migration lock, and hold it until the connection's transaction ends."""
    if connection.dialect.name == "postgresql":
        connection.execute(text("SELECT pg_advisory_xact_lock(:lock)"), {"lock": _ADVISORY_LOCK_ID})


def upgrade(connection: Connection) -> None:
    """Apply all pending migrations within the connection's transaction.

    Raises:
        InvalidRequestError: If the database has a schema revision that this version does not know.
        StoreUnavailableError: If other processes keep the tables locked.
    """
    acquire_lock(connection)
    revision = get_current_revision(connection)
    if revision is None:
        _create_schema(connection)
    elif revision != _find_newest_revision():
        _run_migrations(connection, revision)


def _run_migrations(connection: Connection, revision: str) -> None:
    from alembic import command

    config = _build_config()
    newest, known = _read_known_revisions(config)
    if revision not in known:
        raise InvalidRequestError(
            f"The database has schema revision {revision}, "
            "which this version of Warrener does not know (its newest revision "
            f"is {newest}). The database was not changed. Use the version of Warrener that last migrated it, or set "
            "WARRENER_STORE to a new, empty database."
        )
    if connection.dialect.name == "postgresql":
        _lock_tables(connection)
    config.attributes["connection"] = connection
    command.upgrade(config, "head")


def _create_schema(connection: Connection) -> None:
    """Create the newest schema, and record its revision as `alembic stamp` would. Alembic is slow to import."""
    _versions.create(connection, checkfirst=True)
    connection.execute(_versions.insert().values(version_num=_find_newest_revision()))
    metadata.create_all(connection, checkfirst=False)
    if connection.dialect.name == "postgresql":
        # The column owns the sequence, so that a restore drops the sequence together with the table.
        connection.exec_driver_sql("CREATE SEQUENCE changes OWNED BY tasks.changed")
        _tune_autovacuum(connection)


def _tune_autovacuum(connection: Connection) -> None:
    """Make PostgreSQL vacuum by the number of dead rows, not by a fraction of a table that may be large.

    Every task row is rewritten three times, and an outbox row lives for milliseconds. `runs` leaves free space in its
    pages, so that its counters can be updated without new index entries.
    """
    connection.exec_driver_sql(
        "ALTER TABLE tasks SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000,"
        " autovacuum_analyze_scale_factor = 0.02, autovacuum_analyze_threshold = 20000, fillfactor = 90)"
    )
    connection.exec_driver_sql("ALTER TABLE runs SET (autovacuum_vacuum_scale_factor = 0.05, fillfactor = 80)")
    connection.exec_driver_sql(
        "ALTER TABLE outbox SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000,"
        " autovacuum_analyze_scale_factor = 0, autovacuum_analyze_threshold = 10000)"
    )
    connection.exec_driver_sql(
        "ALTER TABLE inbox SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 20000)"
    )


def _lock_tables(connection: Connection) -> None:
    """Lock all tables before changing any, or raise `StoreUnavailableError` if that takes too long.

    A migration that locked the tables one at a time could deadlock with a scheduler.
    """
    from warrener.db.change_writer import TABLE_LOCK_ORDER

    existing = set(inspect(connection).get_table_names())
    names = ", ".join(name for name in TABLE_LOCK_ORDER if name in existing)
    connection.execute(text(f"SET LOCAL lock_timeout = {_LOCK_TIMEOUT_MS}"))
    try:
        connection.execute(text(f"LOCK TABLE {names} IN ACCESS EXCLUSIVE MODE"))
    except DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) not in _LOCK_ERROR_CODES:
            raise
        raise StoreUnavailableError(
            "the schema must be migrated for this version of Warrener, but other processes keep the tables "
            "locked; if this persists, end long transactions (SELECT * FROM pg_stat_activity), "
            "or stop the schedulers briefly"
        ) from error


def get_current_revision(connection: Connection) -> str | None:
    """Return the database's schema revision, or `None` if it has no tables."""
    return connection.scalar(_versions.select()) if inspect(connection).has_table(_versions.name) else None


def get_known_revisions() -> tuple[str, frozenset[str]]:
    """Return the newest schema revision that this version knows, and the set of all known revisions."""
    return _read_known_revisions(_build_config())


def _read_known_revisions(config: Config) -> tuple[str, frozenset[str]]:
    from alembic.script import ScriptDirectory

    script = ScriptDirectory.from_config(config)
    return script.get_current_head() or "", frozenset(revision.revision for revision in script.walk_revisions())


def _build_config() -> Config:
    from alembic.config import Config

    config = Config()
    config.set_main_option("script_location", str(_MIGRATIONS_DIR))
    return config
