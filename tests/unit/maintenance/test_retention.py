"""What goes from a site, whatever ages, sizes and needs there are."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from warrener.maintenance.site_cleanup import RETRIED_WITHIN_S, FoundFolders, Retention, keeping_of, what_goes

DAY = 86_400.0
AGES = st.floats(0, 100 * DAY)
SIZES = st.integers(0, 1000)
THERE = st.lists(st.tuples(SIZES, st.none() | AGES, st.booleans()), max_size=8).map(
    lambda some: [
        FoundFolders("run", str(n), size, age, retriable=retriable) for n, (size, age, retriable) in enumerate(some)
    ]
)
KEEPING = st.builds(
    Retention,
    older_than_s=st.none() | AGES,
    most_bytes=st.none() | SIZES,
    free_bytes=st.none() | SIZES,
    at_least_s=AGES,
)


@given(THERE, KEEPING, SIZES)
def test_only_what_nothing_needs_goes_and_no_more_than_there_is_a_reason_for(
    there: list[FoundFolders], keeping: Retention, free_bytes: int
) -> None:
    going = what_goes(there, keeping, free_bytes)
    gone = [one.found for one in going]
    taken = sum(one.size_bytes for one in there)
    assert len({one.name for one in gone}) == len(gone)
    for one in going:
        found, age_s = one.found, one.found.unneeded_s
        assert age_s is not None
        if one.why == "age":
            assert keeping.older_than_s is not None
            assert age_s >= keeping.older_than_s
        else:
            assert age_s >= keeping.at_least_s
            assert not found.retriable or age_s >= RETRIED_WITHIN_S
        if one.why == "size":
            assert taken > (keeping.most_bytes or 0)
        if one.why == "free space":
            assert free_bytes < (keeping.free_bytes or 0)
        taken -= found.size_bytes
        free_bytes += found.size_bytes

    kept = [one for one in there if one not in gone and one.unneeded_s is not None]
    assert not any(keeping.older_than_s is not None and (one.unneeded_s or 0) >= keeping.older_than_s for one in kept)
    at_hand = [one for one in kept if not one.retriable and (one.unneeded_s or 0) >= keeping.at_least_s]
    if at_hand:
        assert keeping.most_bytes is None or taken <= keeping.most_bytes
        assert keeping.free_bytes is None or free_bytes >= keeping.free_bytes


def test_by_itself_a_site_loses_only_what_is_a_month_old_and_only_for_room() -> None:
    old, young = (FoundFolders("run", name, 10**9, days * DAY) for name, days in (("old", 31), ("young", 29)))
    keeping = keeping_of(None, disk_bytes=50 * 10**9)
    assert what_goes([old, young], keeping, free_bytes=6 * 10**9) == []
    assert [one.found for one in what_goes([old, young], keeping, free_bytes=10**9)] == [old]
    assert [one.found for one in what_goes([old, young], keeping_of(30 * DAY, 50 * 10**9), 40 * 10**9)] == [old]
