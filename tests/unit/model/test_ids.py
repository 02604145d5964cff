"""Tests that run IDs encode their shard and creation time, and that names contain only safe characters."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.model.ids import (
    MAX_SHARDS,
    AttemptRef,
    RunId,
    RunIdempotencyKey,
    TaskRef,
    choose_shard,
    get_creation_key,
    get_run_shard,
    is_project_name,
    is_valid_name,
    new_run_id,
    new_token,
)

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize("moment", [datetime(1971, 1, 1, tzinfo=UTC), NOW, datetime(2100, 1, 1, tzinfo=UTC)])
def test_run_id_encodes_shard(moment: datetime) -> None:
    rng = Random(1)
    for shard in range(MAX_SHARDS):
        run = new_run_id(moment, shard, rng)
        assert len(run) == 16
        assert get_run_shard(run) == shard


# the test adds the time zone
@given(st.datetimes(datetime(1971, 1, 1), datetime(2100, 1, 1)), st.integers(1, 10**9), st.randoms())  # noqa: DTZ001
def test_creation_keys_sort_by_time(moment: datetime, later_ms: int, rng: Random) -> None:
    moment = moment.replace(tzinfo=UTC)
    first = new_run_id(moment, rng.randrange(MAX_SHARDS), rng)
    second = new_run_id(moment + timedelta(milliseconds=later_ms), rng.randrange(MAX_SHARDS), rng)
    assert get_creation_key(first) < get_creation_key(second)


def test_runs_created_together_have_different_prefixes() -> None:
    rng = Random(3)
    assert len({new_run_id(NOW, 5, rng)[:4] for _ in range(100)}) == 100


def test_ids_created_in_same_millisecond_are_unique() -> None:
    rng = Random(2)
    assert len({new_run_id(NOW, 5, rng) for _ in range(1_000)}) == 1_000
    assert len({new_token(rng) for _ in range(1_000)}) == 1_000


@given(st.text(max_size=50), st.text(max_size=50), st.integers(1, MAX_SHARDS))
def test_same_owner_and_key_map_to_same_shard(owner: str, key: str, shards: int) -> None:
    shard = choose_shard(RunIdempotencyKey(owner, key), shards)
    assert 0 <= shard < shards
    assert shard == choose_shard(RunIdempotencyKey(owner, key), shards)


def test_project_affects_shard_of_key() -> None:
    keys = [RunIdempotencyKey("me", str(number)) for number in range(64)]
    assert [choose_shard(key._replace(project="flora"), 64) for key in keys] != [choose_shard(key, 64) for key in keys]


def test_project_name_cannot_look_like_run_id_or_path() -> None:
    assert is_project_name("flora")
    assert not is_project_name("0" * 16)
    assert not is_project_name("../x")


def test_keys_spread_over_all_shards() -> None:
    assert {choose_shard(RunIdempotencyKey("me", str(number)), 64) for number in range(2_000)} == set(range(64))


@pytest.mark.parametrize("text", ["a", "0", "node-1", "a" * 64, "a-b_c"])
def test_valid_name_is_accepted(text: str) -> None:
    assert is_valid_name(text)


@pytest.mark.parametrize("text", ["", "-a", "a-", "A", "_a", "a_", "a.b", "a" * 65, "a b", "a\n", "ä", "../x"])
def test_invalid_name_is_rejected(text: str) -> None:
    assert not is_valid_name(text)


def test_task_and_attempt_refs_have_readable_string_form() -> None:
    attempt = AttemptRef(RunId("0" * 16), 3, 2)
    assert attempt.task == TaskRef(RunId("0" * 16), 3)
    assert str(attempt) == f"{attempt.task}/2" == "0000000000000000/3/2"
