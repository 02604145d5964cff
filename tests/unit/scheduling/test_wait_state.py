"""Tests for the stored form of a task's wait state."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from warrener.scheduling.wait_state import (
    CacheHit,
    CacheMiss,
    ExaminedInputs,
    LastAwaitRecord,
    MergedManifest,
    MissingFiles,
    TaskWaitState,
    parse_wait_state,
)

NOW = datetime(2030, 1, 2, 3, 4, 5, 6, tzinfo=UTC)
STATE = TaskWaitState(
    ticket="t",
    last_await=LastAwaitRecord("digest", NOW, is_met=True),
    awaited='[{"n":1}]',
    inputs=ExaminedInputs("d", {"in/\udc80": "0"}),
    miss=CacheMiss("w", None, has_inputs=True, lease="w+"),
    first_lookup_at=NOW,
    cache_hit=CacheHit("null", {"run": "r", "n": 0, "attempt": 1}, "u", "cache hit"),
    missing=MissingFiles((1, 2), "x", NOW),
    merged_outputs=MergedManifest(2, "m", 7),
    defer_tokens=("old", "new"),
    token_tries=0,
)


def test_initial_state_is_stored_as_null() -> None:
    assert TaskWaitState().text is None


def test_state_survives_a_round_trip() -> None:
    assert parse_wait_state(STATE.text or "") == STATE


def test_templates_see_the_awaited_values_and_the_defer_token() -> None:
    assert STATE.template_values == {"awaited": [{"n": 1}], "defer_token": "new"}


@pytest.mark.parametrize("text", ["", "{", "[]", '{"recreations": "many"}'])
def test_corrupt_state_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        parse_wait_state(text)
