"""What an agent of Warrener's own is told."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgpack

from warrener.config.settings import Settings
from warrener.membership.serf.agent_config import (
    SerfAgentConfig,
    build_agent_config,
    build_query_agent_config,
    render_config_file,
)
from warrener.membership.static import MAX_TAGS_BYTES
from warrener.membership.tags import QUERY_ONLY_TAG, get_site_from_tags
from warrener.messages.signing import create_keys


def settings_in(directory: Path, **more: Any) -> Settings:
    create_keys(directory / "keys")
    return Settings(state=directory, agent="127.0.0.1:7946", host="hare", **more)


def tags_of(plan: SerfAgentConfig) -> dict[str, str]:
    reported = render_config_file(plan, "hare-1", rpc_port=1, rpc_auth="x", snapshot=plan.directory / "snapshot")[
        "tags"
    ]
    assert isinstance(reported, dict)
    return reported


async def test_an_agent_tells_its_site_to_the_pool(tmp_path: Path) -> None:
    reported = tags_of(await build_agent_config(settings_in(tmp_path, site="lab")))
    assert get_site_from_tags(reported) == "lab"


async def test_an_agent_that_lives_only_to_ask_says_so(tmp_path: Path) -> None:
    assert tags_of(await build_query_agent_config(settings_in(tmp_path), "127.0.0.1:7946", tmp_path)) == {
        QUERY_ONLY_TAG: "1"
    }


async def test_the_longest_site_leaves_most_of_the_room_for_tags_to_workers(tmp_path: Path) -> None:
    reported = tags_of(await build_agent_config(settings_in(tmp_path, site="s" * 64)))
    assert len(msgpack.packb(reported)) < MAX_TAGS_BYTES / 5
