"""The conformance suite for stores of file contents.

Subclass `ContentStoreTestSuite` in a test module, and define the fixtures `store`, `other_store` and `damage`. The
suite needs pytest and pytest-asyncio.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import ClassVar

import pytest

from warrener.files.base import ContentStore
from warrener.files.digests import DigestCache
from warrener.files.directory_store import DigestMismatchError, DirectoryStore

LARGE_BYTES = 16 * 1024 * 1024
Damage = Callable[[str, bytes], Awaitable[None]]
"""Replaces the stored content of a key with other bytes, without the store's knowledge."""

_SIZES = pytest.mark.parametrize("size_bytes", [100, LARGE_BYTES + 1], ids=["small", "large"])
_MAX_CLOCK_SKEW_S = 60


def write_contents(directory: Path, *contents: bytes) -> dict[str, Path]:
    """Write each content to a file, and return the files by key."""
    files = {(key := hashlib.sha256(content).hexdigest()): directory / key for content in contents}
    for path, content in zip(files.values(), contents, strict=True):
        path.write_bytes(content)
    return files


def _generate(size_bytes: int, seed: int = 0) -> bytes:
    return Random(seed).randbytes(size_bytes)


def _ignore(_size_bytes: int) -> None:
    pass


class ContentStoreTestSuite:
    """The tests that every `ContentStore` must pass."""

    can_collect: ClassVar[bool] = True
    """Whether the store's user may list and delete contents. A client of a gateway may not."""

    @pytest.fixture
    def store(self) -> ContentStore:
        """Provide an empty store."""
        raise NotImplementedError

    @pytest.fixture
    def other_store(self) -> ContentStore:
        """Provide the empty store of another project, in the same place as `store`."""
        raise NotImplementedError

    @pytest.fixture
    def damage(self) -> Damage:
        """Provide a function that damages content in `store`."""
        raise NotImplementedError

    @pytest.fixture
    def collectable_store(self, store: ContentStore) -> ContentStore:
        """Provide `store`, if its contents can be listed and deleted."""
        if not self.can_collect:
            pytest.skip("the users of this store cannot list or delete its contents")
        return store

    @pytest.fixture
    def received(self, tmp_path: Path) -> DirectoryStore:
        """Provide an empty local store to copy contents into."""
        return DirectoryStore(tmp_path / "received", DigestCache(tmp_path / "received-digests"))

    @pytest.mark.parametrize("sizes", [[0], [LARGE_BYTES + 1, 1], range(1, 121)], ids=["empty", "large", "many small"])
    async def test_contents_come_back_unchanged(
        self, store: ContentStore, received: DirectoryStore, tmp_path: Path, sizes: list[int]
    ) -> None:
        files = write_contents(tmp_path, *map(_generate, sizes))
        assert await store.find_missing(files) == {*files}
        await store.put(files, _ignore)
        assert await store.find_missing(files) == set()
        assert await store.get(files, received, _ignore) == set()
        assert [key for key, path in files.items() if received.read(key) != path.read_bytes()] == []

    async def test_no_keys_are_accepted(self, store: ContentStore, received: DirectoryStore) -> None:
        await store.put({}, _ignore)
        assert (await store.find_missing([]), await store.get([], received, _ignore)) == (set(), set())

    async def test_missing_content_does_not_keep_the_rest_from_being_copied(
        self, store: ContentStore, received: DirectoryStore, tmp_path: Path
    ) -> None:
        first, absent, last = files = write_contents(tmp_path, b"first", b"absent", b"last")
        await store.put({first: files[first], last: files[last]}, _ignore)
        assert await store.find_missing(files) == {absent}
        assert await store.get(files, received, _ignore) == {absent}
        assert received.find_missing(files) == {absent}

    @_SIZES
    async def test_file_that_does_not_match_its_key_is_not_stored(
        self, store: ContentStore, tmp_path: Path, size_bytes: int
    ) -> None:
        [(key, path)] = write_contents(tmp_path, _generate(size_bytes)).items()
        path.write_bytes(_generate(size_bytes, seed=1))
        with pytest.raises(DigestMismatchError):
            await store.put({key: path}, _ignore)
        assert await store.find_missing([key]) == {key}

    @_SIZES
    async def test_later_change_of_a_file_does_not_reach_the_store(
        self, store: ContentStore, received: DirectoryStore, tmp_path: Path, size_bytes: int
    ) -> None:
        [(key, path)] = write_contents(tmp_path, content := _generate(size_bytes)).items()
        await store.put({key: path}, _ignore)
        with path.open("r+b") as file:
            file.write(b"edited")
        assert await store.get([key], received, _ignore) == set()
        assert received.read(key) == content

    @_SIZES
    async def test_damaged_content_is_missing_until_it_is_stored_again(
        self, store: ContentStore, damage: Damage, received: DirectoryStore, tmp_path: Path, size_bytes: int
    ) -> None:
        [key] = files = write_contents(tmp_path, content := _generate(size_bytes))
        await store.put(files, _ignore)
        await damage(key, _generate(size_bytes, seed=1))
        assert await store.get([key], received, _ignore) == {key}
        assert (received.find_missing([key]), await store.find_missing([key])) == ({key}, {key})
        await store.put(files, _ignore)
        assert await store.get([key], received, _ignore) == set()
        assert received.read(key) == content

    async def test_same_content_can_be_stored_and_copied_concurrently(
        self, store: ContentStore, received: DirectoryStore, tmp_path: Path
    ) -> None:
        [key] = files = write_contents(tmp_path, content := _generate(2_000_000))
        await asyncio.gather(*(store.put(files, _ignore) for _ in range(3)))
        assert await asyncio.gather(*(store.get(files, received, _ignore) for _ in range(3))) == [set()] * 3
        assert received.read(key) == content

    async def test_projects_share_no_content(
        self, store: ContentStore, other_store: ContentStore, received: DirectoryStore, tmp_path: Path
    ) -> None:
        await store.put(files := write_contents(tmp_path, b"private"), _ignore)
        assert await other_store.find_missing(files) == {*files}
        assert await other_store.get(files, received, _ignore) == {*files}

    @pytest.mark.parametrize("key", ["", "../" + "0" * 64, "0" * 64 + "/../other", "0" * 64 + "\n"])
    async def test_malformed_key_is_rejected(self, store: ContentStore, received: DirectoryStore, key: str) -> None:
        with pytest.raises(OSError):
            await store.get([key], received, _ignore)

    async def test_listing_has_the_size_and_time_of_each_content(
        self, collectable_store: ContentStore, other_store: ContentStore, tmp_path: Path
    ) -> None:
        assert [*await collectable_store.list_contents()] == []
        empty, short = files = write_contents(tmp_path, b"", b"short")
        await collectable_store.put(files, _ignore)
        contents = await collectable_store.list_contents()
        assert sorted(content[:2] for content in contents) == sorted([(empty, 0), (short, 5)])
        assert [content.stored_at_s for content in contents] == pytest.approx([time.time()] * 2, abs=_MAX_CLOCK_SKEW_S)
        assert [*await other_store.list_contents()] == []

    async def test_deletion_spares_equal_content_with_another_key_or_project(
        self, collectable_store: ContentStore, other_store: ContentStore, received: DirectoryStore, tmp_path: Path
    ) -> None:
        [(key, path)] = write_contents(tmp_path, b"equal").items()
        files = dict.fromkeys([key, tagged := f"{key}-{'a' * 16}"], path)
        await collectable_store.put(files, _ignore)
        await other_store.put(files, _ignore)
        await collectable_store.delete([tagged, "0" * 64])
        assert await collectable_store.get(files, received, _ignore) == {tagged}
        assert await other_store.find_missing(files) == set()
