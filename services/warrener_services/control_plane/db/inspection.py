"""Read-only diagnostics that show whether Warrener's services can use a database."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from sqlalchemy import Connection, text

from warrener.core.errors import StoreUnavailableError
from warrener_services.control_plane.db import migrations
from warrener_services.control_plane.db.store import open_store, parse_database_url

_CHECKED_SETTINGS = ("server_version", "synchronous_commit", "fsync", "full_page_writes")


@dataclass(frozen=True, slots=True)
class StoreDiagnostics:
    """Information about a database that accepted the configured credentials."""

    product: str
    version: str
    revision: int
    """The database's schema revision, or 0 if it has no tables."""
    newest_revision: int
    """The schema revision that this version of Warrener needs."""
    settings: Mapping[str, str]
    clock_skew_s: float
    """How many seconds the database's clock is ahead of the local clock."""


async def inspect_store(url: str) -> StoreDiagnostics:
    """Collect diagnostics about a database.

    Raises:
        InvalidSettingsError: If the URL is invalid, or this version of Warrener cannot use the database.
        StoreUnavailableError: If the database cannot be used. The message gives the reason.
    """
    parsed = parse_database_url(url)[0]
    # a single stat call
    if parsed.get_backend_name() == "sqlite" and not Path(parsed.database or "").exists():  # noqa: ASYNC240
        raise StoreUnavailableError(f"there is no {parsed.database} yet; the first service that starts will create it")
    async with open_store(url) as store:
        return await store.read_raw(_collect_diagnostics)


def _collect_diagnostics(connection: Connection) -> StoreDiagnostics:
    name = connection.dialect.name
    if name == "postgresql":
        settings = {setting: str(connection.scalar(text(f"SHOW {setting}"))) for setting in _CHECKED_SETTINGS}
        clock_s = _measure_clock_skew_s(connection)
    else:
        settings = {"server_version": str(connection.scalar(text("SELECT sqlite_version()")))}
        clock_s = 0.0
    return StoreDiagnostics(
        product={"postgresql": "PostgreSQL", "sqlite": "SQLite"}.get(name, name),
        version=settings["server_version"],
        revision=migrations.read_revision(connection),
        newest_revision=migrations.get_newest_revision(),
        settings=settings,
        clock_skew_s=clock_s,
    )


def _measure_clock_skew_s(connection: Connection) -> float:
    """Return how far the database's clock is ahead of the local clock, accurate to half the round-trip time."""
    requested_at = datetime.now(UTC)
    database_time: datetime = connection.execute(text("SELECT clock_timestamp()")).scalar_one()
    return (database_time - requested_at - (datetime.now(UTC) - requested_at) / 2).total_seconds()
