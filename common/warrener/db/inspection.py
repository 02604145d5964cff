"""A look at a database from outside, to see whether programs can use it; the look changes nothing."""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from sqlalchemy import Connection, text

from warrener.core.errors import StoreUnavailableError
from warrener.db import migrations
from warrener.db.store import open_store, parse_database_url

_CHECKED_SETTINGS = ("server_version", "synchronous_commit", "fsync", "full_page_writes")


@dataclass(frozen=True, slots=True)
class StoreDiagnostics:
    """A database that accepts our login."""

    product: str
    version: str
    migration: str | None
    """The migration of its tables; None without tables."""
    latest_migration: str
    """The newest migration of this version."""
    is_migration_known: bool
    """Whether this version knows that migration."""
    settings: Mapping[str, str]
    clock_skew_s: float
    """How far its clock is ahead of ours, in seconds."""


async def inspect_store(url: str) -> StoreDiagnostics:
    """Look at a database; raises StoreUnavailable or InvalidSettings with the reason why it is unusable."""
    parsed = parse_database_url(url)
    if parsed.get_backend_name() == "sqlite" and not Path(parsed.database or "").exists():  # noqa: ASYNC240 - one look
        raise StoreUnavailableError(f"there is no {parsed.database} yet; the first program that starts makes it")
    migrations.import_alembic()  # before a transaction is open
    newest, known = migrations.get_known_revisions()
    async with open_store(url) as store:
        return await store.read_raw(lambda connection: _collect_diagnostics(connection, newest, known))


def _collect_diagnostics(connection: Connection, newest: str, known: Container[str]) -> StoreDiagnostics:
    revision = migrations.get_current_revision(connection)
    name = connection.dialect.name
    if name == "postgresql":
        settings = {setting: str(connection.scalar(text(f"SHOW {setting}"))) for setting in _CHECKED_SETTINGS}
        clock_s = _measure_clock_skew_s(connection)
    else:
        settings, clock_s = {"server_version": str(connection.scalar(text("SELECT sqlite_version()")))}, 0.0
    return StoreDiagnostics(
        product={"postgresql": "PostgreSQL", "sqlite": "SQLite"}.get(name, name),
        version=settings["server_version"],
        migration=revision,
        latest_migration=newest,
        is_migration_known=revision is None or revision in known,
        settings=settings,
        clock_skew_s=clock_s,
    )


def _measure_clock_skew_s(connection: Connection) -> float:
    """Return how far the database's clock is ahead of ours, give or take half of the time for asking."""
    requested_at = datetime.now(UTC)
    database_time: datetime = connection.execute(text("SELECT clock_timestamp()")).scalar_one()
    return (database_time - requested_at - (datetime.now(UTC) - requested_at) / 2).total_seconds()
