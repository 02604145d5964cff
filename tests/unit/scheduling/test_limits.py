"""Tests that the allocations of a limit never exceed it in total, and that no scheduler starves."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.scheduling.limits import (
    LimitUse,
    SchedulerLimitShare,
    check_limit_uses,
    compute_limit_share,
    get_limit_maximum,
    parse_rate,
)

_ALLOCATIONS = st.builds(SchedulerLimitShare, *(st.integers(0, 20) for _ in range(5)))


@given(st.integers(0, 40), _ALLOCATIONS, st.integers(0, 20), st.lists(_ALLOCATIONS, max_size=4))
def test_allocation_grows_only_into_unallocated_capacity(
    maximum: int, own: SchedulerLimitShare, retained: int, others: list[SchedulerLimitShare]
) -> None:
    retained = min(retained, own.size)
    size, cap = compute_limit_share(maximum, own, retained, others)
    assert size >= retained
    assert 0 <= cap <= size
    assert size <= own.size or size + sum(item.size for item in others) <= maximum


@pytest.mark.parametrize("maximum", [1, 3, 10])
@pytest.mark.parametrize("weights", [(1, 1), (3, 1), (3, 3), (2, 3, 1), (10, 1, 1)])
def test_every_scheduler_whose_task_fits_repeatedly_gets_turn(maximum: int, weights: tuple[int, ...]) -> None:
    """Each scheduler has an endless supply of tasks, and each task runs for one rebalancing round."""
    rng = Random(f"{maximum} {weights}")
    eligible = [n for n, weight in enumerate(weights) if weight <= maximum]
    allocations, caps, turns = [SchedulerLimitShare() for _ in weights], [0] * len(weights), [0] * len(weights)
    for _ in range(100):
        for n, weight in rng.sample([*enumerate(weights)], len(weights)):
            used = caps[n] // weight * weight
            own = SchedulerLimitShare(
                allocations[n].size,
                used,
                50 * weight if n in eligible else 0,
                weight if n in eligible else 0,
                allocations[n].starved_rounds,
            )
            size, caps[n] = compute_limit_share(
                maximum, own, used, [allocation for m, allocation in enumerate(allocations) if m != n]
            )
            own = own._replace(size=size)
            allocations[n] = own._replace(starved_rounds=own.starved_rounds + 1 if own.is_starved else 0)
            turns[n] += caps[n] >= weight
        assert sum(allocation.size for allocation in allocations) <= maximum
    assert all(turns[n] > 5 for n in eligible), turns


def test_longest_matching_wildcard_applies_to_name_without_own_limit() -> None:
    bounds = {"writer:*": 1, "writer:big-*": 2, "writer:x": 3}
    assert [get_limit_maximum(name, bounds) for name in ("writer:a", "writer:big-a", "writer:x", "reader")] == [
        1,
        2,
        3,
        None,
    ]
    assert check_limit_uses([LimitUse("writer:a", 1)], bounds) == []
    (description,) = check_limit_uses([LimitUse("writr:a", 1)], bounds)
    assert "there is no limit writr:a" in description


def test_only_first_few_unknown_limits_are_reported() -> None:
    bounds = {f"licence-{n}": 1 for n in range(300)}
    assert len(check_limit_uses([LimitUse(f"licenc{n}", 1) for n in range(50_000)], bounds)) == 10


def test_units_above_limit_is_rejected_unless_limit_is_zero() -> None:
    assert (
        "needs 4 units of the limit tape, whose maximum is 3" in check_limit_uses([LimitUse("tape", 4)], {"tape": 3})[0]
    )
    assert check_limit_uses([LimitUse("tape", 4)], {"tape": 0}) == []


def test_wildcard_limit_never_matches_quotas() -> None:
    assert get_limit_maximum("quota:ada", {"q*": 1}) == 1_000_000


@pytest.mark.parametrize(("text", "burst"), [("0/1m", None), ("5", None), ("5/0s", None), ("100/s", 1), ("1/x", None)])
def test_invalid_rate_is_rejected(text: str, burst: int | None) -> None:
    with pytest.raises(ValueError, match=r"rate|duration"):
        parse_rate(text, burst)
