"""Tests for selecting the files to remove from a site, based on their age, their size and whether they are in use."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from warrener.fs.cleanup_policy import (
    RETRIABLE_RETENTION_S,
    CleanupCandidate,
    SiteCleanupPolicy,
    get_default_retention,
    select_removals,
)

DAY = 86_400.0
AGES = st.floats(0, 100 * DAY)
SIZES = st.integers(0, 1000)
CANDIDATES = st.lists(st.tuples(SIZES, st.none() | AGES, st.booleans()), max_size=8).map(
    lambda some: [
        CleanupCandidate("run", str(n), size, age, retriable=retriable) for n, (size, age, retriable) in enumerate(some)
    ]
)
POLICIES = st.builds(
    SiteCleanupPolicy,
    older_than_s=st.none() | AGES,
    max_bytes=st.none() | SIZES,
    free_bytes=st.none() | SIZES,
    min_age_s=AGES,
)


@given(CANDIDATES, POLICIES, SIZES)
def test_only_unused_candidates_are_removed_and_only_as_policy_requires(
    candidates: list[CleanupCandidate], policy: SiteCleanupPolicy, free_bytes: int
) -> None:
    removals = select_removals(candidates, policy, free_bytes)
    gone = [removal.candidate for removal in removals]
    taken = sum(candidate.size_bytes for candidate in candidates)
    assert len({item.name for item in gone}) == len(gone)
    for removal in removals:
        found, age_s = removal.candidate, removal.candidate.idle_s
        assert age_s is not None
        if removal.reason == "age":
            assert policy.older_than_s is not None
            assert age_s >= policy.older_than_s
        else:
            assert age_s >= policy.min_age_s
            assert not found.retriable or age_s >= RETRIABLE_RETENTION_S
        if removal.reason == "size":
            assert taken > (policy.max_bytes or 0)
        if removal.reason == "free space":
            assert free_bytes < (policy.free_bytes or 0)
        taken -= found.size_bytes
        free_bytes += found.size_bytes

    stored = [candidate for candidate in candidates if candidate not in gone and candidate.idle_s is not None]
    assert not any(policy.older_than_s is not None and (item.idle_s or 0) >= policy.older_than_s for item in stored)
    removable = [item for item in stored if not item.retriable and (item.idle_s or 0) >= policy.min_age_s]
    if removable:
        assert policy.max_bytes is None or taken <= policy.max_bytes
        assert policy.free_bytes is None or free_bytes >= policy.free_bytes


def test_default_policy_removes_month_old_runs_only_if_disk_is_low() -> None:
    old, young = (CleanupCandidate("run", name, 10**9, days * DAY) for name, days in (("old", 31), ("young", 29)))
    policy = get_default_retention(None, disk_bytes=50 * 10**9)
    assert select_removals([old, young], policy, free_bytes=6 * 10**9) == []
    assert [removal.candidate for removal in select_removals([old, young], policy, free_bytes=10**9)] == [old]
    assert [
        removal.candidate
        for removal in select_removals([old, young], get_default_retention(30 * DAY, 50 * 10**9), 40 * 10**9)
    ] == [old]
