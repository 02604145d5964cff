"""Tests for assigning shards to schedulers by rendezvous hashing."""

from __future__ import annotations

import math
from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from warrener_services.scheduler.loop.shard_assignment import get_assigned_shards

NAMES = st.sets(st.from_regex(r"[a-z][a-z0-9-]{0,8}", fullmatch=True), min_size=1, max_size=12)
SHARDS = st.sampled_from([1, 2, 7, 64, 100])


def spread(members: set[str], shards: int) -> dict[int, str]:
    return {shard: member for member in members for shard in get_assigned_shards(member, members, shards)}


@given(members=NAMES, shards=SHARDS)
def test_every_shard_has_one_member_and_shares_differ_by_at_most_one(members: set[str], shards: int) -> None:
    shares = [get_assigned_shards(member, members, shards) for member in members]
    assert sorted(shard for share in shares for shard in share) == list(range(shards))
    assert {len(share) for share in shares} <= {shards // len(members), math.ceil(shards / len(members))}


@given(members=NAMES, new_member=st.from_regex(r"[A-Z]{1,8}", fullmatch=True), shards=SHARDS)
def test_joining_or_leaving_member_moves_little_more_than_its_share(
    members: set[str], new_member: str, shards: int
) -> None:
    without, with_it = spread(members, shards), spread(members | {new_member}, shards)
    moved = sum(without[shard] != with_it[shard] for shard in range(shards))
    own = Counter(with_it.values())[new_member]
    assert own <= moved <= 2 * own + len(members) + 1


def test_fourth_scheduler_moves_about_quarter_of_shards() -> None:
    moved = []
    for n in range(50):
        three = {f"s{n}-a", f"s{n}-b", f"s{n}-c"}
        before, after = spread(three, 64), spread({*three, f"s{n}-d"}, 64)
        moved.append(sum(before[shard] != after[shard] for shard in before))
    assert sum(moved) / len(moved) < 20  # The new scheduler's own share is 16 shards.


def test_assignment_is_stable_across_hosts_and_versions() -> None:
    assert [sorted(get_assigned_shards(name, ["c", "a", "b"], 8)) for name in "abc"] == [[0, 4, 7], [3, 6], [1, 2, 5]]


@given(members=NAMES)
def test_non_member_gets_no_shards(members: set[str]) -> None:
    assert get_assigned_shards("nobody-at-all", members, 64) == frozenset()
