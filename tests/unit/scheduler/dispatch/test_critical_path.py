"""Ready tasks of equal priority go by the longest expected path to the end of their run."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, call, job
from warrener.core.ids import RunId
from warrener.core.kinds import Kind
from warrener.messages.submissions import RunRequest
from warrener_services.scheduler.dispatch import estimates

PATHS = {  # what is said first is the shortest
    "short": call(expect=2),
    "chain": call(expect=1),
    "middle": call(expect=3),
    "end": call(needs=["chain"], expect="9s"),
}


def finished_one_by_one(rig: Rig, seconds: float = 0.0) -> list[str]:
    """Let one slot work everything off; return the names in the order in which they were ordered."""
    (hand,) = rig.hands.values()
    done = 0
    while done < len(rig.orders):
        rig.now += timedelta(seconds=1)
        rig.deliver(hand.report(rig.orders[done], seconds=seconds), hand.beat())
        done += 1
    return [order.task_name for order in rig.orders]


def paths_of(rig: Rig, run: RunId) -> dict[str, float]:
    return {row.name: -row.minus_path_s for row in rig.do(lambda tx: tx.tasks.of_run(run))}


def test_the_longest_path_goes_first(rig: Rig) -> None:
    run = rig.submit(PATHS)
    rig.hire(Hand("call-a", slots=1))
    assert finished_one_by_one(rig) == ["chain", "end", "middle", "short"]
    assert paths_of(rig, run) == {"short": 2, "chain": 10, "middle": 3, "end": 9}


def test_the_longest_path_goes_first_also_out_of_the_store(rig: Rig) -> None:
    rig.submit(PATHS)
    rig.submit({"longest": call(expect=20), "least": call(expect=0)})
    rig.crash()
    assert rig.engine.book.ready == {}
    rig.hire(Hand("call-a", slots=1))
    assert finished_one_by_one(rig) == ["longest", "chain", "middle", "short", "least", "end"]  # the youngest last


def test_priority_and_deadline_go_before_the_path(rig: Rig) -> None:
    rig.submit({"long": call(expect="1h"), "soon": call(deadline="1h", expect=1), "high": call(priority=5, expect=1)})
    rig.hire(Hand("call-a", slots=1))
    assert finished_one_by_one(rig) == ["high", "soon", "long"]


def test_of_equal_paths_the_older_goes_first(rig: Rig) -> None:
    rig.submit({"old": call()})
    rig.now += timedelta(seconds=1)
    rig.submit({"new": call()})
    rig.hire(Hand("call-a", slots=1))
    assert finished_one_by_one(rig) == ["old", "new"]


# ── what is expected ─────────────────────────────────────────────────────────────────────────────────────────


def test_what_nobody_knows_takes_a_second(rig: Rig) -> None:
    assert paths_of(rig, rig.submit({"a": call(), "b": call(needs=["a"]), "c": call(expect=5)})) == {
        "a": 2, "b": 1, "c": 5,
    }  # fmt: skip


UNSAID: dict[str, Any] = {"a": call(), "b": call(), "said": call(expect=7)}


def learned(rig: Rig, **seconds: float) -> None:
    """Let a run go through whose tasks take so long."""
    begun = len(rig.orders)
    rig.submit(UNSAID)
    for order in rig.orders[begun:]:
        rig.deliver(rig.hands["call-a"].report(order, seconds=seconds[order.task_name]))


def test_what_ran_before_is_expected_to_take_as_long_again(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4))
    learned(rig, a=40, b=0.5, said=100)
    assert paths_of(rig, rig.submit(UNSAID)) == {"a": 40, "b": 0.5, "said": 7}


def test_what_was_learned_outlives_the_scheduler(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4))
    learned(rig, a=40, b=0.5, said=100)
    assert rig.engine.book.history.has_moved
    rig.do(lambda tx: rig.engine.keep_run_times(tx, rig.now))
    assert not rig.engine.book.history.has_moved
    rig.crash()
    assert paths_of(rig, rig.submit(UNSAID)) == {"a": 40, "b": 0.5, "said": 7}


def test_an_owner_that_begins_anew_still_knows(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4))
    learned(rig, a=40, b=0.5, said=100)
    rig.own()
    assert paths_of(rig, rig.submit(UNSAID))["a"] == 40


def test_a_failure_teaches_nothing(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=4))
    rig.submit({"a": call()})
    rig.deliver(rig.hands["call-a"].report(rig.take_order(), "failed", seconds=99, cause="error"))
    assert len(rig.engine.book.history) == 0


def test_paths_are_computed_again_only_when_expectations_change(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    computed: list[int] = []
    real = estimates.upward_ranks

    def counted(needs: Any, expected_s: Any) -> list[float]:
        computed.append(len(needs))
        return real(needs, expected_s)

    monkeypatch.setattr(estimates, "upward_ranks", counted)
    rig.hire(Hand("call-a", slots=100))
    rig.submit(UNSAID, *(RunRequest(key=f"r{n}") for n in range(20)))
    assert computed == [3]
    learned(rig, a=40, b=0.5, said=100)
    rig.submit(UNSAID)
    assert computed == [3, 3]
    rig.submit(PATHS)
    rig.submit(PATHS)
    assert computed == [3, 3, 4]


# ── long tasks wait at the scheduler ─────────────────────────────────────────────────────────────────────────


def test_what_is_expected_to_be_long_travels_alone(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=100))
    rig.submit({f"t{n}": call(expect="50ms" if n < 40 else "49ms") for n in range(100)})
    sizes = {name: len(names) for _, names, _ in rig.routes for name in names}
    assert {sizes[f"t{n}"] for n in range(40)} == {1}
    assert {sizes[f"t{n}"] for n in range(40, 100)} == {30}


def test_what_was_seen_to_be_long_travels_alone(rig: Rig) -> None:
    rig.hire(Hand("call-a", slots=100))
    tasks = {f"t{n}": call() for n in range(50)}
    rig.submit(tasks)
    rig.deliver(*(rig.hands["call-a"].report(order, seconds=0.001 if order.n else 60) for order in rig.orders))
    rig.engine.book.lanes["call.demo"].mean_s = 0.001  # as if by a thousand other calls
    rig.routes.clear()
    rig.submit(tasks)
    assert ["t0"] in [names for _, names, _ in rig.routes]
    assert max(len(names) for _, names, _ in rig.routes) > 1


@pytest.mark.parametrize("kind", [Kind.CALL, Kind.JOB])
def test_a_long_task_is_ordered_when_a_slot_is_free_and_not_before(rig: Rig, kind: Kind) -> None:
    hand = Hand("worker", kind, slots=2)
    rig.hire(hand)
    make = call if kind is Kind.CALL else job
    rig.submit({f"t{n}": make(expect="1h") for n in range(9)})
    for done in range(3):
        assert len(rig.orders) == 2 + done
        order = rig.orders[done]
        rig.deliver(hand.report(rig.grant(hand, order), seconds=3600))
    rig.submit({"urgent": make(priority=9, expect="1h")})
    rig.deliver(hand.report(rig.grant(hand, rig.orders[3]), seconds=3600))
    assert rig.orders[-1].task_name == "urgent"


@pytest.mark.parametrize(("after_s", "ahead"), [(0.96, 1), (0.5, 0), (5, 0)])
def test_a_long_task_goes_ahead_when_another_should_be_about_to_end(rig: Rig, after_s: float, ahead: int) -> None:
    rig.hire(Hand("call-a", slots=2))
    rig.submit({f"t{n}": call(expect=1) for n in range(9)})
    rig.now += timedelta(seconds=after_s)
    rig.deliver(rig.hands["call-a"].report(rig.orders[0], seconds=after_s))
    assert len(rig.orders) == 3 + ahead
