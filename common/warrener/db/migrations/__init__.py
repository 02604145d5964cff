"""Schema migrations, which are numbered, forward-only and shared by both databases.

The first service that starts applies any pending migrations.
"""

from __future__ import annotations

import importlib
from pathlib import Path
from typing import TYPE_CHECKING

from sqlalchemy import Connection, inspect, text
from sqlalchemy.exc import DBAPIError

from warrener.core.errors import InvalidRequestError, InvalidSettingsError, StoreUnavailableError
from warrener.db.tables import metadata

if TYPE_CHECKING:
    from alembic.config import Config

_MIGRATIONS_DIR = Path(__file__).parent
_BASELINE = "0001"
_ADVISORY_LOCK_ID = 0x57617272656E6572 >> 2
"""The ID of the PostgreSQL advisory lock that keeps two services from migrating at the same time."""

_LOCK_TIMEOUT_MS = 900
"""How long a migration waits for a table lock. It is shorter than the second after which PostgreSQL breaks a deadlock.
"""
_LOCK_ERROR_CODES = ("55P03", "40P01")
"""The SQLSTATE codes of a failure to lock: `lock_not_available` and `deadlock_detected`."""


def is_up_to_date(connection: Connection) -> bool:
    """Return whether the schema is at the newest revision. This avoids importing Alembic, which slows startup."""
    if not inspect(connection).has_table("alembic_version"):
        return False
    newest = max(path.name.partition("_")[0] for path in (_MIGRATIONS_DIR / "versions").glob("0*.py"))
    return bool(connection.scalar(text("SELECT version_num FROM alembic_version")) == newest)


def check_schema(connection: Connection) -> None:
    """Check that a database at the newest revision has every table and column.

    Until the first release, the schema changes without a new revision.

    Raises:
        InvalidSettingsError: If a table or column is missing.
    """
    found = {
        table: {column["name"] for column in columns}
        for (_, table), columns in inspect(connection).get_multi_columns().items()
    }
    for table in metadata.tables.values():
        if missing := [column.name for column in table.c if column.name not in found.get(table.name, ())]:
            subject = f"column {table.name}.{missing[0]}" if table.name in found else f"table {table.name}"
            raise InvalidSettingsError(
                f"The database has no {subject}, so it was probably created by another development version of "
                "Warrener. The database was not changed. Use that version, or set WARRENER_STATE or WARRENER_STORE "
                "to a new, empty location."
            )


def import_alembic() -> None:
    """Import the modules that `upgrade` needs.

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
    from alembic import command

    acquire_lock(connection)
    config = _build_config()
    newest, known = _read_known_revisions(config)
    revision = get_current_revision(connection)
    if revision is not None and revision not in known:
        raise InvalidRequestError(
            f"The database has schema revision {revision}, "
            "which this version of Warrener does not know (its newest revision "
            f"is {newest}). The database was not changed. Use the version of Warrener that last migrated it, or set "
            "WARRENER_STORE to a new, empty database."
        )
    if revision is not None and revision != newest and connection.dialect.name == "postgresql":
        _lock_tables(connection)
    config.attributes["connection"] = connection
    if revision is None:
        command.upgrade(config, _BASELINE)  # This creates the newest schema, so later migrations must not run.
        command.stamp(config, "head")
    else:
        command.upgrade(config, "head")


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
    from alembic.runtime.migration import MigrationContext

    return MigrationContext.configure(connection).get_current_revision()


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
