"""Assigns shards to schedulers by rendezvous hashing, modified so that all schedulers get an equal share.

Each pair of a shard and a scheduler has a weight, which is a hash of both. In plain rendezvous hashing, the scheduler
with the highest weight gets the shard (Thaler and Ravishankar, "Using name-based mappings to increase hit rates",
IEEE/ACM Transactions on Networking 6(1), 1998). That would give each of 4 schedulers between 12 and 20 of 64 shards.
Here the pairs are processed by descending weight, and a scheduler that already has its share is skipped, so shares
differ by at most one.

The result depends only on the names, so schedulers that see the same members agree without communicating. When a
scheduler joins or leaves, little more than its own share of the shards moves.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from functools import lru_cache


def get_assigned_shards(member: str, members: Collection[str], shards: int) -> frozenset[int]:
    """Return the shards that `member` should lead. `members` must include it."""
    return frozenset(
        shard for shard, leader in enumerate(_assign_shards(tuple(sorted(members)), shards)) if leader == member
    )


@lru_cache(maxsize=8)
def _assign_shards(members: tuple[str, ...], shards: int) -> tuple[str, ...]:
    """Return the assigned member for each shard, indexed by shard number."""
    share, remainder = divmod(shards, len(members))
    count = dict.fromkeys(members, 0)
    leaders: dict[int, str] = {}
    for _, member, shard in _rank_pairs(members, shards):
        if shard in leaders or count[member] > share or (count[member] == share and not remainder):
            continue
        remainder -= count[member] == share
        count[member] += 1
        leaders[shard] = member
    return tuple(leaders[shard] for shard in range(shards))


def _rank_pairs(members: Iterable[str], shards: int) -> list[tuple[int, str, int]]:
    return sorted(
        ((_compute_weight(member, shard), member, shard) for member in members for shard in range(shards)), reverse=True
    )


def _compute_weight(member: str, shard: int) -> int:
    digest = hashlib.blake2b(f"{member}\0{shard}".encode(), digest_size=8).digest()
    return int.from_bytes(digest)
