"""Tests for applying changes to a membership snapshot.

Repeated or reordered partial changes are harmless, because a full snapshot replaces whatever came before it.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.membership import get_alive_names
from warrener.membership.base import GossipMember, MembershipChange, MemberStatus
from warrener.membership.membership_events import (
    MembershipEvent,
    MembershipEventType,
    MembershipSnapshot,
    apply_membership_change,
)

members = st.builds(
    GossipMember,
    name=st.sampled_from(["a", "b", "c", "d"]),
    status=st.sampled_from(MemberStatus),
    address=st.sampled_from(["10.0.0.1:7946", "10.0.0.2:7946"]),
    tags=st.dictionaries(st.sampled_from(["role", "free"]), st.sampled_from(["1", "2"])),
)
partials = st.lists(members, max_size=4).map(lambda listed: MembershipChange(listed, is_snapshot=False))
fulls = st.lists(members, max_size=4, unique_by=lambda member: member.name).map(
    lambda m: MembershipChange(m, is_snapshot=True)
)
histories = st.lists(partials | fulls, max_size=6)


def apply_changes(*changes: MembershipChange) -> MembershipSnapshot:
    snapshot = MembershipSnapshot()
    for change in changes:
        snapshot, _ = apply_membership_change(snapshot, change)
    return snapshot


def member(status: MemberStatus, **tags: str) -> GossipMember:
    return GossipMember("a", status, "10.0.0.1:7946", tags)


@given(changes=st.lists(partials, max_size=6), full=fulls, shuffled=st.randoms())
def test_full_snapshot_overrides_any_sequence_of_partial_changes(changes, full, shuffled):
    repeated = [*changes, *changes]
    shuffled.shuffle(repeated)
    assert apply_changes(*repeated, full) == apply_changes(full)


@given(history=histories, change=partials | fulls)
def test_repeated_change_yields_no_events(history, change):
    snapshot = apply_changes(*history, change)
    again, events = apply_membership_change(snapshot, change)
    assert again == snapshot
    assert events == ()


@given(history=histories, change=partials | fulls)
def test_events_are_sufficient_to_rebuild_new_snapshot(history, change):
    old = apply_changes(*history)
    new, events = apply_membership_change(old, change)
    rebuilt, _ = apply_membership_change(old, MembershipChange([event.member for event in events], is_snapshot=False))
    assert get_alive_names(rebuilt) == get_alive_names(new)
    assert all(rebuilt.members[name] == stored for name, stored in new.members.items())


@given(history=histories, change=partials | fulls)
def test_change_yields_at_most_one_event_per_member(history, change):
    _, events = apply_membership_change(apply_changes(*history), change)
    names = [event.member.name for event in events]
    assert len(names) == len(set(names))


@given(history=histories, change=partials | fulls)
def test_applying_change_does_not_mutate_old_snapshot(history, change):
    old = apply_changes(*history)
    stored = dict(old.members)
    apply_membership_change(old, change)
    assert dict(old.members) == stored


@pytest.mark.parametrize(
    ("before", "now", "event_type"),
    [
        (None, MemberStatus.ALIVE, MembershipEventType.JOINED),
        (None, MemberStatus.LEAVING, MembershipEventType.JOINED),
        (None, MemberStatus.FAILED, MembershipEventType.FAILED),
        (None, MemberStatus.LEFT, MembershipEventType.LEFT),
        (MemberStatus.ALIVE, MemberStatus.ALIVE, None),
        (MemberStatus.ALIVE, MemberStatus.LEAVING, MembershipEventType.UPDATED),
        (MemberStatus.ALIVE, MemberStatus.FAILED, MembershipEventType.FAILED),
        (MemberStatus.ALIVE, MemberStatus.LEFT, MembershipEventType.LEFT),
        (MemberStatus.LEAVING, MemberStatus.LEFT, MembershipEventType.LEFT),
        (MemberStatus.FAILED, MemberStatus.ALIVE, MembershipEventType.RECOVERED),
        (MemberStatus.FAILED, MemberStatus.LEFT, MembershipEventType.LEFT),
        (MemberStatus.FAILED, MemberStatus.FAILED, None),
        (MemberStatus.LEFT, MemberStatus.ALIVE, MembershipEventType.RECOVERED),
        (MemberStatus.LEFT, MemberStatus.LEFT, None),
        (MemberStatus.LEFT, MemberStatus.FAILED, MembershipEventType.FAILED),
    ],
)
def test_status_change_yields_matching_event(before, now, event_type):
    snapshot = apply_changes(MembershipChange([member(before)], is_snapshot=True)) if before else MembershipSnapshot()
    _, events = apply_membership_change(snapshot, MembershipChange([member(now)], is_snapshot=False))
    assert events == ((MembershipEvent(event_type, member(now)),) if event_type else ())


def test_tag_change_yields_updated_event():
    snapshot = apply_changes(MembershipChange([member(MemberStatus.ALIVE, free="1")], is_snapshot=True))
    now = member(MemberStatus.ALIVE, free="0")
    assert apply_membership_change(snapshot, MembershipChange([now], is_snapshot=False))[1] == (
        MembershipEvent(MembershipEventType.UPDATED, now),
    )


@pytest.mark.parametrize("status", list(MemberStatus))
def test_member_missing_from_full_snapshot_is_forgotten(status):
    snapshot = apply_changes(MembershipChange([member(status)], is_snapshot=True))
    new, events = apply_membership_change(snapshot, MembershipChange([], is_snapshot=True))
    assert new == MembershipSnapshot()
    assert events == (MembershipEvent(MembershipEventType.FORGOTTEN, member(MemberStatus.LEFT)),)


def test_leaving_member_counts_as_alive():
    assert get_alive_names(apply_changes(MembershipChange([member(MemberStatus.LEAVING)], is_snapshot=True))) == {"a"}
    assert get_alive_names(apply_changes(MembershipChange([member(MemberStatus.FAILED)], is_snapshot=True))) == set()
