"""Tests for listing the files that match a staging location, including listings from malicious hosts."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.directory_listing import (
    MAX_DEPTH,
    MAX_ENTRIES,
    DirectoryEntry,
    get_base_dir,
    join_location,
    list_matching_files,
)

TREE = {
    "": [
        DirectoryEntry("2026-01", "directory", 0, 0),
        DirectoryEntry("2026-02", "directory", 0, 0),
        DirectoryEntry("2025-12", "directory", 0, 0),
        DirectoryEntry("notes*.txt", "file", 7, 0),
        DirectoryEntry(".hidden", "file", 1, 0),
        DirectoryEntry(".0123456789abcdef.part", "directory", 1, 0),
    ],
    "2026-01/": [
        DirectoryEntry("a.csv", "file", 1, 0),
        DirectoryEntry("b.txt", "file", 2, 0),
        DirectoryEntry("raw", "directory", 0, 0),
    ],
    "2026-01/raw/": [DirectoryEntry("r.csv", "file", 3, 0)],
    "2026-02/": [DirectoryEntry("a.csv", "file", 4, 0)],
    "2025-12/": [],
}


async def list_entries(path: str, maximum: int) -> Sequence[DirectoryEntry]:
    return TREE[path][:maximum]


async def paths(location: str) -> list[str]:
    return [file.path for file in await list_matching_files(list_entries, location)]


@pytest.mark.parametrize("start", ["data/", "file:data/", "file:/data/", "sftp://host:22/data/"])
@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("", [".hidden", "2026-01/a.csv", "2026-01/b.txt", "2026-01/raw/r.csv", "2026-02/a.csv", "notes*.txt"]),
        ("*", ["notes*.txt"]),
        ("2026-*/", ["2026-01/a.csv", "2026-01/b.txt", "2026-01/raw/r.csv", "2026-02/a.csv"]),
        ("2026-*/*.csv", ["2026-01/a.csv", "2026-02/a.csv"]),
        ("*/a.csv", ["2026-01/a.csv", "2026-02/a.csv"]),
        ("*-01/*/*.csv", ["2026-01/raw/r.csv"]),
        ("*-0*2/", ["2026-02/a.csv"]),
        (".*", [".hidden"]),
    ],
)
async def test_pattern_matches_like_shell_glob(start: str, pattern: str, found: list[str]) -> None:
    assert get_base_dir(start + pattern) == start
    assert await paths(start + pattern) == found


async def test_percent_encoded_star_is_literal() -> None:
    assert await paths("file:data/*%2A.txt") == ["notes*.txt"]
    assert await paths("file:data/n*%2A.*") == ["notes*.txt"]
    assert join_location("file:data/", "notes*.txt") == "file:data/notes%2A.txt"


@pytest.mark.parametrize(
    ("seen", "text"),
    [
        (DirectoryEntry("a/../../b", "file", 1, 0), "points outside the directory"),
        (DirectoryEntry("..", "directory", 1, 0), "points outside the directory"),
        (DirectoryEntry("", "file", 1, 0), "points outside the directory"),
        (DirectoryEntry("a\nb", "file", 1, 0), r"'a\\nb', which is not plain text"),
        (DirectoryEntry("a\x1b[2J", "file", 1, 0), "not plain text"),
        (DirectoryEntry(b"caf\xe9".decode(errors="surrogateescape"), "file", 1, 0), "not plain text"),
        (DirectoryEntry("latest", "link", 1, 0), "the symbolic link 'latest', and staging does not follow links"),
        (DirectoryEntry("tty", "other", 1, 0), "a pipe, a socket or a device"),
    ],
)
async def test_unsafe_names_and_special_files_are_rejected(seen: DirectoryEntry, text: str) -> None:
    async def odd(_path: str, _maximum: int) -> Sequence[DirectoryEntry]:
        return [DirectoryEntry("good", "file", 1, 0), seen]

    with pytest.raises(TaskFailedError, match=text) as failed:
        await list_matching_files(odd, "sftp://host/data/")
    assert failed.value.cause is FailureCause.REJECTED


@pytest.mark.slow
async def test_listing_stops_at_limits_on_entries_and_depth() -> None:
    async def many(_path: str, maximum: int) -> Sequence[DirectoryEntry]:
        return [DirectoryEntry(f"f{number}", "file", 1, 0) for number in range(maximum)]

    async def long(_path: str, _maximum: int) -> Sequence[DirectoryEntry]:
        return [DirectoryEntry("x" * 1_000_000, "file", 1, 0)] * 20

    async def deep(_path: str, _maximum: int) -> Sequence[DirectoryEntry]:
        return [DirectoryEntry("d", "directory", 0, 0)]

    for endless, text in (
        (many, f"more than {MAX_ENTRIES:,} entries"),
        (long, "very long paths"),
        (deep, f"more than {MAX_DEPTH}"),
    ):
        with pytest.raises(TaskFailedError, match=text):
            await list_matching_files(endless, "sftp://host/data/")


async def test_name_may_contain_non_ascii_characters() -> None:
    async def own(_path: str, _maximum: int) -> Sequence[DirectoryEntry]:
        return [DirectoryEntry("日本　語 été\u202f9.png", "file", 1, 0)]

    (file,) = await list_matching_files(own, "data/")
    assert file.path == "日本　語 été\u202f9.png"
