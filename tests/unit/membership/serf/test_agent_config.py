"""Tests for the configuration of the Serf agents that Warrener starts."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgpack

from tests.support.membership import MAX_TAGS_BYTES
from warrener.config.settings import Settings
from warrener.membership.serf.agent_config import (
    SerfAgentConfig,
    build_agent_config,
    build_query_agent_config,
)
from warrener.membership.tags import QUERY_ONLY_TAG, get_site_from_tags
from warrener.messages.signing import create_keys


def settings_in(directory: Path, **more: Any) -> Settings:
    create_keys(directory / "keys")
    return Settings(state=directory, agent="127.0.0.1:7946", host="hare", **more)


def tags_of(plan: SerfAgentConfig) -> dict[str, str]:
    return dict(plan.tags)


async def test_agent_advertises_its_site_in_tags(tmp_path: Path) -> None:
    member_tags = tags_of(await build_agent_config(settings_in(tmp_path, site="lab")))
    assert get_site_from_tags(member_tags) == "lab"


async def test_query_only_agent_has_query_only_tag(tmp_path: Path) -> None:
    assert tags_of(await build_query_agent_config(settings_in(tmp_path), "127.0.0.1:7946", tmp_path)) == {
        QUERY_ONLY_TAG: "1"
    }


async def test_longest_site_name_leaves_most_tag_space_for_workers(tmp_path: Path) -> None:
    member_tags = tags_of(await build_agent_config(settings_in(tmp_path, site="s" * 64)))
    assert len(msgpack.packb(member_tags)) < MAX_TAGS_BYTES / 5
