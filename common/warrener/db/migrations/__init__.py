"""Migrations: numbered, forward only, for both databases. The first program that starts runs them."""

from __future__ import annotations

import importlib
from pathlib import Path
from typing import TYPE_CHECKING

from sqlalchemy import Connection, inspect, text
from sqlalchemy.exc import DBAPIError

from warrener.core.errors import Refused, StoreUnavailable

if TYPE_CHECKING:
    from alembic.config import Config

_HERE = Path(__file__).parent
_LOCK = 0x57617272656E6572 >> 2
"""PostgreSQL's advisory lock of migrations: two programs that start at the same time take turns."""

_WAIT_MS = 900
"""How long a migration waits for a table: PostgreSQL ends one of two that block each other only after a second."""
_IN_USE = ("55P03", "40P01")
"""PostgreSQL's codes for such a failure: lock_not_available, deadlock_detected."""


def is_done(connection: Connection) -> bool:
    """Tell whether the tables are at this version, without Alembic: its import is a part of a program's start."""
    if not inspect(connection).has_table("alembic_version"):
        return False
    newest = max(path.name.partition("_")[0] for path in (_HERE / "versions").glob("0*.py"))
    return bool(connection.scalar(text("SELECT version_num FROM alembic_version")) == newest)


def prepare() -> None:
    """Import the modules that `upgrade` needs, before a transaction is open: a database may end an idle one."""
    importlib.import_module("alembic.command")


def take_turn(connection: Connection) -> None:
    """Wait until no other program migrates; none will until the connection's transaction ends."""
    if connection.dialect.name == "postgresql":
        connection.execute(text("SELECT pg_advisory_xact_lock(:lock)"), {"lock": _LOCK})


def upgrade(connection: Connection) -> None:
    """Apply all pending migrations within the connection's transaction.

    Raises:
        Refused: The database has a schema revision that this version does not know.
        StoreUnavailable: Other programs keep the tables locked.
    """
    from alembic import command

    take_turn(connection)
    config = _config()
    newest, known = _of_this_version(config)
    at = current(connection)
    if at is not None and at not in known:
        raise Refused(
            f"The database has schema revision {at}, which this version of Warrener does not know (its newest revision "
            f"is {newest}). The database was not changed. Use the version of Warrener that last migrated it, or set "
            "WARRENER_STORE to a new, empty database."
        )
    if at is not None and at != newest and connection.dialect.name == "postgresql":
        _hold_tables(connection)
    config.attributes["connection"] = connection
    command.upgrade(config, "head")


def _hold_tables(connection: Connection) -> None:
    """Lock all tables before the first change; raises StoreUnavailable if other programs hold them for too long.

    A migration that locked them one by one could wait for a scheduler that waits for the migration.
    """
    from warrener.db.change_writer import LOCKED

    there = set(inspect(connection).get_table_names())
    names = ", ".join(name for name in LOCKED if name in there)
    connection.execute(text(f"SET LOCAL lock_timeout = {_WAIT_MS}"))
    try:
        connection.execute(text(f"LOCK TABLE {names} IN ACCESS EXCLUSIVE MODE"))
    except DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) not in _IN_USE:
            raise
        raise StoreUnavailable(
            "the tables must be changed for this version of Warrener, but other programs keep them in use; if this"
            " lasts, end long transactions (SELECT * FROM pg_stat_activity), or stop the schedulers for a moment"
        ) from error


def current(connection: Connection) -> str | None:
    """Return the migration that the tables are at; None where there are none."""
    from alembic.runtime.migration import MigrationContext

    return MigrationContext.configure(connection).get_current_revision()


def of_this_version() -> tuple[str, frozenset[str]]:
    """Return the newest migration that this version has, and all of them."""
    return _of_this_version(_config())


def _of_this_version(config: Config) -> tuple[str, frozenset[str]]:
    from alembic.script import ScriptDirectory

    script = ScriptDirectory.from_config(config)
    return script.get_current_head() or "", frozenset(one.revision for one in script.walk_revisions())


def _config() -> Config:
    from alembic.config import Config

    config = Config()
    config.set_main_option("script_location", str(_HERE))
    return config
