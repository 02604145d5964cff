"""The rule by which one of several workers speaks: never two at a time, and not for ever none."""

from __future__ import annotations

from itertools import chain, repeat
from typing import NamedTuple

from hypothesis import given
from hypothesis import strategies as st

from warrener.scheduling.fleet.failover import Silence, pause_s, speaks_for_s

LEASE = 30_000
"""In milliseconds, as all times here."""

delays = st.integers(0, 100_000) | st.integers(0, 20)
ways = st.tuples(delays, delays)
"""How long a question takes to the place, and the answer back."""


class Word(NamedTuple):
    said: int
    arrived: int


def words_of(pauses: list[tuple[int, int, int]]) -> list[Word]:
    """Let a worker say words, each after a pause that begins with the answer to the last one."""
    words, now = [], 0
    for pause, there, back in pauses:
        words.append(Word(now + pause, now + pause + there))
        now = words[-1].arrived + back
    return words


def taken_over(words: list[Word], first: int, looks: list[tuple[int, int]]) -> tuple[int, int]:
    """Return when the name is taken from the worker with these words, and when the other one begins."""
    silence, now = Silence(), first
    for there, back in chain(looks, repeat((0, 0))):
        heard = sum(word.arrived <= now + there for word in words)
        now += there + back
        silence = silence.after(heard)
        if silence.is_long:
            break
        now += int(pause_s(LEASE))
    taken = now + there
    is_late = sum(word.arrived <= taken for word in words) != heard
    return taken, taken + back + (int(speaks_for_s(LEASE)) if is_late else 0)


@given(st.lists(st.tuples(st.integers(0, 40_000), delays, delays), max_size=30), delays, st.lists(ways, max_size=30))
def test_whoever_takes_over_is_alone_with_the_name(
    pauses: list[tuple[int, int, int]], first: int, looks: list[tuple[int, int]]
) -> None:
    words = words_of(pauses)
    taken, begins = taken_over(words, first, looks)
    accepted = [word.said for word in words if word.arrived <= taken]
    assert all(begins - said >= speaks_for_s(LEASE) for said in accepted)


@given(st.integers(0, 1000))
def test_a_worker_that_is_heard_is_left_alone(looks: int) -> None:
    silence = Silence()
    for count in range(looks):
        silence = silence.after(count)
        assert not silence.is_long


def test_a_silent_one_is_followed_after_its_lease() -> None:
    assert taken_over([Word(0, 0)], 1, []) == (1 + LEASE, 1 + LEASE)
