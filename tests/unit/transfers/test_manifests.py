"""The files that a place names: patterns, and hosts that would lead us astray."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from warrener.core.errors import Cause, TaskFailed
from warrener.transfers.directories import DEEPEST, MOST_NAMES, FolderEntry, folder_of, joined, listed

TREE = {
    "": [
        FolderEntry("2026-01", "folder", 0, 0),
        FolderEntry("2026-02", "folder", 0, 0),
        FolderEntry("2025-12", "folder", 0, 0),
        FolderEntry("notes*.txt", "file", 7, 0),
        FolderEntry(".hidden", "file", 1, 0),
        FolderEntry(".0123456789abcdef.part", "folder", 1, 0),
    ],
    "2026-01/": [
        FolderEntry("a.csv", "file", 1, 0),
        FolderEntry("b.txt", "file", 2, 0),
        FolderEntry("raw", "folder", 0, 0),
    ],
    "2026-01/raw/": [FolderEntry("r.csv", "file", 3, 0)],
    "2026-02/": [FolderEntry("a.csv", "file", 4, 0)],
    "2025-12/": [],
}


async def look(path: str, most: int) -> Sequence[FolderEntry]:
    return TREE[path][:most]


async def paths(place: str) -> list[str]:
    return [file.path for file in await listed(look, place)]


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
async def test_a_pattern_finds_what_a_shell_would(start: str, pattern: str, found: list[str]) -> None:
    assert folder_of(start + pattern) == start
    assert await paths(start + pattern) == found


async def test_the_escape_of_a_url_is_a_real_star() -> None:
    assert await paths("file:data/*%2A.txt") == ["notes*.txt"]
    assert await paths("file:data/n*%2A.*") == ["notes*.txt"]
    assert joined("file:data/", "notes*.txt") == "file:data/notes%2A.txt"


@pytest.mark.parametrize(
    ("seen", "said"),
    [
        (FolderEntry("a/../../b", "file", 1, 0), "leads elsewhere"),
        (FolderEntry("..", "folder", 1, 0), "leads elsewhere"),
        (FolderEntry("", "file", 1, 0), "leads elsewhere"),
        (FolderEntry("a\nb", "file", 1, 0), r"'a\\nb', which is not plain text"),
        (FolderEntry("a\x1b[2J", "file", 1, 0), "not plain text"),
        (FolderEntry(b"caf\xe9".decode(errors="surrogateescape"), "file", 1, 0), "not plain text"),
        (FolderEntry("latest", "link", 1, 0), "the symbolic link 'latest': staging follows none"),
        (FolderEntry("tty", "other", 1, 0), "a pipe, a socket or a device"),
    ],
)
async def test_odd_names_and_links_are_refused_with_a_sentence(seen: FolderEntry, said: str) -> None:
    async def odd(_path: str, _most: int) -> Sequence[FolderEntry]:
        return [FolderEntry("good", "file", 1, 0), seen]

    with pytest.raises(TaskFailed, match=said) as failed:
        await listed(odd, "sftp://host/data/")
    assert failed.value.cause is Cause.REFUSED


async def test_a_host_without_an_end_of_names_or_folders_is_given_up() -> None:
    async def many(_path: str, most: int) -> Sequence[FolderEntry]:
        return [FolderEntry(f"f{number}", "file", 1, 0) for number in range(most)]

    async def long(_path: str, _most: int) -> Sequence[FolderEntry]:
        return [FolderEntry("x" * 1_000_000, "file", 1, 0)] * 20

    async def deep(_path: str, _most: int) -> Sequence[FolderEntry]:
        return [FolderEntry("d", "folder", 0, 0)]

    for endless, said in ((many, f"more than {MOST_NAMES:,} names"), (long, "names"), (deep, f"more than {DEEPEST}")):
        with pytest.raises(TaskFailed, match=said):
            await listed(endless, "sftp://host/data/")


async def test_a_name_may_have_any_letters() -> None:
    async def own(_path: str, _most: int) -> Sequence[FolderEntry]:
        return [FolderEntry("日本　語 été\u202f9.png", "file", 1, 0)]

    (file,) = await listed(own, "data/")
    assert file.path == "日本　語 été\u202f9.png"
