"""Tests that state directories may have any name that the operating system allows."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from warrener.config.settings import Settings
from warrener.core.errors import MembershipUnavailableError
from warrener.membership.factory import open_membership
from warrener_services.control_plane.db.store import open_store

NAMES = [
    b"st?run=1", b"st?run=2", b"a#b", b"50%41", b"%2F", b"me@home:80", b" two  words ", b"'\"$HOME`;&", b"new\nline",
    b"\xff",
]  # fmt: skip


@pytest.mark.slow
async def test_each_directory_gets_its_own_database(tmp_path: Path) -> None:
    for number, name in enumerate(NAMES, start=1):
        state = tmp_path / os.fsdecode(name)
        store = open_store(Settings(state=state).store_url)
        assert (await store.migrate(shards=number)).shards == number
        await store.close()
        assert (state / "warrener.db").is_file()
    assert {os.fsencode(path.name) for path in tmp_path.iterdir()} == set(NAMES)


@pytest.mark.parametrize("name", NAMES)
async def test_agent_url_preserves_directory_name(tmp_path: Path, name: bytes) -> None:
    directory = tmp_path / os.fsdecode(name)
    gossip = open_membership(f"agent://{directory}")
    with pytest.raises(MembershipUnavailableError) as raised:
        await gossip.list_members()
    assert str(directory) in str(raised.value)
    await gossip.close()
