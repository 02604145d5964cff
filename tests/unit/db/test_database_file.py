"""The file of the database is deleted, replaced or damaged: nothing is accepted that would be lost."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from warrener.core.errors import StoreRejectedError, StoreUnavailableError
from warrener.db.base import Store, Transaction
from warrener.db.store import open_store


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "state" / "warrener.db"


@pytest.fixture
async def store(path: Path) -> AsyncIterator[Store]:
    """Lend a store that works."""
    store = open_store(f"sqlite:///{path}")
    await store.migrate(shards=2)
    yield store
    await store.close()


def beat(tx: Transaction) -> None:
    tx.schedulers.record_heartbeat("one", "life")


async def test_nothing_is_written_to_a_deleted_database_and_it_may_come_back(store: Store, path: Path) -> None:
    moved = path.rename(path.with_suffix(".away"))
    for use in (store.transact(beat), store.read(lambda tx: tx.schedulers.list_all())):
        with pytest.raises(
            StoreUnavailableError, match=r"was deleted or moved while Warrener has it open.*start again"
        ):
            await use
    moved.rename(path)
    await store.transact(beat)


async def test_nothing_is_written_when_the_folder_of_the_database_was_renamed(store: Store, path: Path) -> None:
    path.parent.rename(path.parent.with_name("old"))
    with pytest.raises(StoreUnavailableError, match="was deleted or moved"):
        await store.transact(beat)


async def test_a_backup_that_is_put_in_place_under_a_running_program_is_not_mixed_up(store: Store, path: Path) -> None:
    (path.parent / "backup").write_bytes(path.read_bytes())
    (path.parent / "backup").replace(path)
    with pytest.raises(StoreUnavailableError, match="was replaced by another file"):
        await store.transact(beat)


async def test_a_damaged_letter_in_a_text_is_told_once_and_read_all_the_same(store: Store, path: Path) -> None:
    await store.transact(beat)
    with closing(sqlite3.connect(path)) as other, other:
        other.execute("UPDATE schedulers SET life = CAST(x'6cff' AS TEXT)")
    with pytest.raises(StoreUnavailableError, match="Could not decode"):
        await store.read(lambda tx: tx.schedulers.list_all())
    assert [row.life for row in await store.read(lambda tx: tx.schedulers.list_all())] == ["l\ufffd"]


@pytest.mark.parametrize("content", [b"hello, I am no database at all\n" * 200, None])
async def test_a_damaged_database_is_refused_at_the_start_with_what_to_do(path: Path, content: bytes | None) -> None:
    whole = open_store(f"sqlite:///{path}")
    await whole.migrate(shards=2)
    await whole.close()
    raw = path.read_bytes()
    path.write_bytes(content or raw[:4096] + bytes(len(raw) - 4096))
    store = open_store(f"sqlite:///{path}")
    with pytest.raises(StoreRejectedError, match=r"is damaged or no database .* put a backup in its place"):
        await store.migrate(shards=2)
    await store.close()


async def test_the_stores_of_one_process_write_in_the_order_of_their_requests(tmp_path: Path) -> None:
    url, dispatch = f"sqlite:///{tmp_path / 'state.db'}", list[str]()
    async with open_store(url) as busy, open_store(url) as other:
        await busy.migrate(shards=1)
        released = threading.Event()
        names = ["busy", "other", *["busy"] * 20, "other", "busy"]
        writes = [asyncio.ensure_future(busy.transact(lambda _: released.wait(30)))]
        for name in names:
            store = busy if name == "busy" else other
            writes.append(asyncio.ensure_future(store.transact(lambda _, name=name: dispatch.append(name))))
        await other.read(lambda _: None)  # meanwhile, all writes have been requested
        released.set()
        await asyncio.gather(*writes)
    assert dispatch == names
