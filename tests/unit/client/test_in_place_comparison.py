"""The three-way comparison of a project's two directories, and the times of transferred files."""

from __future__ import annotations

import random

import pytest

from warrener.client.in_place.comparison import ABSENT, NOT_A_FILE, Change, Plan, Side, choose_times, compare

LOCAL, REMOTE = Side.LOCAL, Side.REMOTE


def compare_one(base: str, here: str, there: str, to: Side, winner: Side | None = None) -> Plan:
    return compare(["f"], {"f": base}, {LOCAL: {"f": here}, REMOTE: {"f": there}}, to=to, winner=winner)


def build_change(side: Side, old: str, new: str, *, needs_backup: bool = False) -> Plan:
    return Plan([Change("f", side, old, new, needs_backup)], [], {}, [])


CONFLICT = Plan([], ["f"], {}, [])
KEPT = Plan([], [], {}, ["f"])


@pytest.mark.parametrize(
    ("base", "here", "there", "expected"),
    [
        ("a", "a", "a", Plan([], [], {}, [])),
        ("", "a", "", build_change(REMOTE, "", "a")),
        ("a", "b", "a", build_change(REMOTE, "a", "b")),
        ("a", "a", "b", KEPT),
        ("a", "a", "", KEPT),
        ("a", "b", "b", Plan([], [], {"f": "b"}, [])),
        ("", "a", "a", Plan([], [], {"f": "a"}, [])),
        ("a", "b", "c", CONFLICT),
        ("a", "b", "", CONFLICT),
        ("", "a", "b", CONFLICT),
        ("", "a", NOT_A_FILE, CONFLICT),
        ("a", "", "a", build_change(REMOTE, "a", "", needs_backup=True)),
        ("a", "", "b", Plan([], [], {"f": ""}, [])),
        ("", "", "a", Plan([], [], {}, [])),
    ],
)
def test_sending(base: str, here: str, there: str, expected: Plan) -> None:
    assert compare_one(base, here, there, REMOTE) == expected


@pytest.mark.parametrize(
    ("base", "here", "there", "expected"),
    [
        ("a", "a", "b", build_change(LOCAL, "a", "b")),
        ("a", "", "a", build_change(LOCAL, "", "a")),
        ("a", "b", "a", KEPT),
        ("a", "b", "c", CONFLICT),
        ("", "b", "c", CONFLICT),
    ],
)
def test_receiving(base: str, here: str, there: str, expected: Plan) -> None:
    assert compare_one(base, here, there, LOCAL) == expected


@pytest.mark.parametrize("to", Side)
def test_loser_of_a_conflict_goes_to_the_backups(to: Side) -> None:
    assert compare_one("a", "b", "c", to, LOCAL) == build_change(REMOTE, "c", "b", needs_backup=True)
    assert compare_one("a", "b", "c", to, REMOTE) == build_change(LOCAL, "b", "c", needs_backup=True)


def test_choice_does_not_replace_a_file_that_has_changed_only_on_the_host() -> None:
    assert compare_one("a", "a", "b", REMOTE, LOCAL) == KEPT


@pytest.mark.parametrize("seed", range(10))
def test_no_content_is_lost(seed: int) -> None:
    """A content may vanish only if a person or a job has replaced or deleted one of its copies."""
    rng = random.Random(seed)
    paths = ["a", "b", "c"]
    files: dict[Side, dict[str, str]] = {LOCAL: {}, REMOTE: {}}
    recorded: dict[str, str] = {}
    wanted, backups = set[str](), set[str]()
    for step in range(500):
        side, path = rng.choice([*Side]), rng.choice(paths)
        action = rng.choices(["write", "delete", "forget", "transfer"], [8, 3, 1, 8])[0]
        if action == "forget":
            recorded.clear()
        elif action == "transfer":
            plan = compare(paths, recorded, files, to=side, winner=rng.choice([None, *Side]))
            recorded |= {} if plan.conflicts else plan.agreed
            for change in () if plan.conflicts else plan.changes:
                backups.add(change.old if change.needs_backup else ABSENT)
                files[change.side][change.path] = recorded[change.path] = change.new
        else:
            wanted.discard(files[side].get(path, ABSENT))
            files[side][path] = f"content {step}" if action == "write" else ABSENT
            wanted |= {files[side][path]} - {ABSENT}
        assert wanted <= {*files[LOCAL].values(), *files[REMOTE].values(), *backups}


def test_first_transfer_keeps_the_times() -> None:
    assert choose_times({"a": 5, "b": 7}, [], 10_000) == {"a": 5, "b": 7}


def test_times_in_the_future_of_the_receiver_keep_only_their_order() -> None:
    assert choose_times({"a": 5, "b": 70_000, "c": 80_000}, [], 10_000) == {"a": 5, "b": 8_000, "c": 9_000}


def test_edited_file_and_what_was_made_from_it_become_the_newest() -> None:
    times_ns = choose_times({"old": 5, "edited": 6, "made": 7}, ["edited"], 10_000)
    assert times_ns == {"old": 5, "edited": 11_000, "made": 12_000}
