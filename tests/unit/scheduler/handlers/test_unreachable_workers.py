"""Who is told when a worker falls silent, and where its tasks stand meanwhile."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import Hand, Rig, job
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.db.rows.host_restrictions import Drain
from warrener.messages.control import Members, MemberSeen
from warrener.messages.dispatches import Grant
from warrener_services.scheduler.state.peers import Peers


@pytest.fixture
def hands(rig: Rig) -> tuple[Hand, Hand]:
    """Hire a worker that will die, and one that lives; the broker has carried words for a while."""
    dies, lives = Hand("job-a", Kind.JOB), Hand("job-b", Kind.JOB)
    rig.hire(dies, lives)
    live(rig, 20, dies, lives)
    return dies, lives


def live(rig: Rig, seconds: int, *hands: Hand, held: dict[str, list[Grant]] | None = None) -> None:
    """Let time pass in which these workers beat."""
    for second in range(seconds):
        beats = [hand.beat(*(held or {}).get(hand.name, [])) for hand in hands] if second % 5 == 0 else []
        rig.now += timedelta(seconds=1)
        rig.deliver(*beats)


def told(rig: Rig) -> list[tuple[str, bool]]:
    return [(alert.subject, alert.over) for alert in rig.alerts if alert.kind == "worker-lost"]


def test_the_admins_are_told_once_of_a_worker_that_died_and_once_when_it_is_back(
    rig: Rig, hands: tuple[Hand, Hand]
) -> None:
    dies, lives = hands
    live(rig, 9, lives)
    assert told(rig) == []
    live(rig, 40, lives)
    assert told(rig) == [("job-a", False)]
    live(rig, 5, dies, lives)
    assert told(rig) == [("job-a", False), ("job-a", True)]


def test_what_a_silent_worker_holds_is_unreachable_and_runs_again_with_its_next_heartbeat(
    rig: Rig, hands: tuple[Hand, Hand]
) -> None:
    dies, lives = hands
    run, grant = rig.start(dies)
    live(rig, 17, lives)
    assert rig.task(run).state is State.UNREACHABLE
    live(rig, 1, dies, lives, held={"job-a": [grant]})
    assert (rig.task(run).state, rig.task(run).attempt) == (State.RUNNING, 1)


def test_what_a_worker_held_that_no_scheduler_in_this_life_has_heard_is_unreachable_too(
    rig: Rig, hands: tuple[Hand, Hand]
) -> None:
    dies, lives = hands
    run, _ = rig.start(dies)
    rig.crash()
    live(rig, 18, lives)
    assert rig.task(run).state is State.UNREACHABLE
    assert told(rig) == [("job-a", False)]


def test_a_scheduler_that_was_restarted_says_when_a_worker_is_back(rig: Rig, hands: tuple[Hand, Hand]) -> None:
    dies, lives = hands
    live(rig, 20, lives)
    rig.crash()
    live(rig, 5, dies, lives)
    assert told(rig) == [("job-a", False), ("job-a", True)]


def test_nobody_is_told_of_a_worker_that_leaves_is_drained_or_whose_host_failed(
    rig: Rig, hands: tuple[Hand, Hand]
) -> None:
    dies, lives = hands
    drained, cut_off = Hand("job-c", Kind.JOB), Hand("job-d", Kind.JOB)
    rig.hire(drained, cut_off)
    rig.do(lambda tx: tx.restraints.drain(Drain("worker", "job-c", "ada", "", rig.now)))
    live(rig, 3, dies, lives, drained, cut_off)
    rig.deliver(dies.beat(state="leaving"))
    rig.deliver(Members(members=[MemberSeen(name="job-d", status="failed", address="")], full=False))
    live(rig, 40, lives)
    assert told(rig) == []


def test_nobody_is_told_of_a_worker_that_restarts_while_its_job_runs_on(rig: Rig, hands: tuple[Hand, Hand]) -> None:
    restarts, lives = hands
    run, grant = rig.start(restarts)
    rig.deliver(restarts.beat(grant, state="leaving"))
    live(rig, 5, lives)
    assert rig.task(run).state is State.RUNNING
    live(rig, 15, lives)
    assert rig.task(run).state is State.UNREACHABLE
    assert told(rig) == []


def test_a_broker_that_carries_nothing_kills_nobody(
    rig: Rig, hands: tuple[Hand, Hand], monkeypatch: pytest.MonkeyPatch
) -> None:
    dies, _ = hands
    run, _ = rig.start(dies)
    with monkeypatch.context() as cut:
        cut.setattr(Peers, "hear", lambda *_: None)
        live(rig, 25)
    live(rig, 5)
    assert rig.task(run).state is State.RUNNING
    assert told(rig) == []


def gossip(rig: Rig, member: str, status: str) -> None:
    rig.deliver(Members(members=[MemberSeen(name=member, status=status, address="")], full=False))


@pytest.mark.parametrize(("reconnects_s", "alerts"), [(20, []), (40, [("job-a", False), ("job-a", True)])])
def test_the_worker_of_a_returning_host_has_time_to_reconnect(
    rig: Rig, hands: tuple[Hand, Hand], reconnects_s: int, alerts: list[tuple[str, bool]]
) -> None:
    away, lives = hands
    gossip(rig, "job-a", "failed")
    live(rig, 30, lives)
    gossip(rig, "job-a", "alive")
    live(rig, reconnects_s, lives)
    live(rig, 5, away, lives)
    assert told(rig) == alerts


def test_a_full_worker_does_not_look_empty_after_a_false_failure(rig: Rig) -> None:
    full = Hand("job-a", Kind.JOB, slots=2)
    rig.hire(full)
    run, grant = rig.start(full, weight=2)
    gossip(rig, "job-a", "failed")
    gossip(rig, "job-a", "alive")
    waiting = rig.submit({"b": job(weight=2)})
    assert (rig.task(run).state, rig.task(waiting).state) == (State.UNREACHABLE, State.READY)
    live(rig, 1, full, held={"job-a": [grant]})
    assert (rig.task(run).state, rig.task(waiting).state) == (State.RUNNING, State.READY)


def outage(rig: Rig, monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    with monkeypatch.context() as cut:
        cut.setattr(rig, "_publish", lambda _: None)
        live(rig, seconds)


def test_a_job_that_ends_during_a_long_outage_of_the_broker_does_not_run_again(
    rig: Rig, hands: tuple[Hand, Hand], monkeypatch: pytest.MonkeyPatch
) -> None:
    slow, quick = hands
    run, grant = rig.start(slow)
    outage(rig, monkeypatch, 60)
    live(rig, 12, quick)
    rig.deliver(slow.report(grant))
    assert (rig.task(run).state, rig.task(run).attempt) == (State.SUCCEEDED, 1)


def test_the_job_of_a_worker_that_died_during_an_outage_is_requeued_afterwards(
    rig: Rig, hands: tuple[Hand, Hand], monkeypatch: pytest.MonkeyPatch
) -> None:
    dies, lives = hands
    run, _ = rig.start(dies)
    outage(rig, monkeypatch, 40)
    live(rig, 21, lives)
    assert rig.task(run).attempt == 2
