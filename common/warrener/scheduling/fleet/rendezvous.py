"""The shards that each scheduler should take: rendezvous order, in which all have the same share.

For each shard every scheduler has a weight, a hash of both names (highest random weight: Thaler and Ravishankar, "Using
name-based mappings to increase hit rates", IEEE/ACM Transactions on Networking 6(1), 1998). The heaviest should take
the shard. Pure chance would give each of 4 schedulers 12 to 20 of 64 shards. So pairs are taken by weight, and a
scheduler that has its share is passed over. Shares differ by one at most. The answer depends on the names alone, so
schedulers that see the same members agree without a message. A scheduler that comes or goes moves little more than its
own share.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from functools import lru_cache


def get_assigned_shards(member: str, members: Collection[str], shards: int) -> frozenset[int]:
    """Return the shards that one of the members should take; `members` includes it."""
    return frozenset(
        shard for shard, leader in enumerate(_assign_shards(tuple(sorted(members)), shards)) if leader == member
    )


@lru_cache(maxsize=8)
def _assign_shards(members: tuple[str, ...], shards: int) -> tuple[str, ...]:
    """Return the member of each shard."""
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
