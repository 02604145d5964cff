"""Tests that the store accepts no write that would be lost when the SQLite file is deleted, replaced or corrupted."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from warrener.core.errors import StoreRejectedError, StoreUnavailableError
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.store import open_store


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "state" / "warrener.db"


@pytest.fixture
async def store(path: Path) -> AsyncIterator[Store]:
    """Provide a migrated SQLite store."""
    store = open_store(f"sqlite:///{path}")
    await store.migrate(shards=2)
    yield store
    await store.close()


def write_heartbeat(tx: Transaction) -> None:
    tx.schedulers.record_heartbeat("one", "life")


async def test_store_is_unavailable_while_database_file_is_missing(store: Store, path: Path) -> None:
    moved = path.rename(path.with_suffix(".away"))
    for use in (store.transact(write_heartbeat), store.read(lambda tx: tx.schedulers.list_all())):
        with pytest.raises(
            StoreUnavailableError, match=r"was deleted or moved while Warrener had it open.*start Warrener again"
        ):
            await use
    moved.rename(path)
    await store.transact(write_heartbeat)


async def test_write_fails_if_database_directory_was_renamed(store: Store, path: Path) -> None:
    path.parent.rename(path.parent.with_name("old"))
    with pytest.raises(StoreUnavailableError, match="was deleted or moved"):
        await store.transact(write_heartbeat)


async def test_write_fails_if_database_file_was_replaced_by_backup(store: Store, path: Path) -> None:
    (path.parent / "backup").write_bytes(path.read_bytes())
    (path.parent / "backup").replace(path)
    with pytest.raises(StoreUnavailableError, match="was replaced by another file"):
        await store.transact(write_heartbeat)


async def test_invalid_utf8_raises_once_and_is_then_read_with_replacement(store: Store, path: Path) -> None:
    await store.transact(write_heartbeat)
    with closing(sqlite3.connect(path)) as other, other:
        other.execute("UPDATE schedulers SET instance_id = CAST(x'6cff' AS TEXT)")
    with pytest.raises(StoreUnavailableError, match="Could not decode"):
        await store.read(lambda tx: tx.schedulers.list_all())
    assert [row.instance_id for row in await store.read(lambda tx: tx.schedulers.list_all())] == ["l\ufffd"]


@pytest.mark.parametrize("content", [b"hello, I am no database at all\n" * 200, None])
async def test_corrupt_database_is_rejected_at_startup_with_advice(path: Path, content: bytes | None) -> None:
    intact = open_store(f"sqlite:///{path}")
    await intact.migrate(shards=2)
    await intact.close()
    raw = path.read_bytes()
    path.write_bytes(content or raw[:4096] + bytes(len(raw) - 4096))
    store = open_store(f"sqlite:///{path}")
    with pytest.raises(StoreRejectedError, match=r"is corrupt or is not a database .* replace it with a backup"):
        await store.migrate(shards=2)
    await store.close()


async def test_stores_in_one_process_write_in_request_order(tmp_path: Path) -> None:
    url, write_order = f"sqlite:///{tmp_path / 'state.db'}", list[str]()
    async with open_store(url) as busy, open_store(url) as other:
        await busy.migrate(shards=1)
        released = threading.Event()
        names = ["busy", "other", *["busy"] * 20, "other", "busy"]
        writes = [asyncio.ensure_future(busy.transact(lambda _: released.wait(30)))]
        for name in names:
            store = busy if name == "busy" else other
            writes.append(asyncio.ensure_future(store.transact(lambda _, name=name: write_order.append(name))))
        await other.read(lambda _: None)  # By the time this read returns, all writes are queued.
        released.set()
        await asyncio.gather(*writes)
    assert write_order == names
