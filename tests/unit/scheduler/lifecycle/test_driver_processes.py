"""Tests of where the processes of workflow functions live, how many start, and when they are dropped."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker, job
from tests.unit.scheduler.lifecycle.test_turns import DRIVER, READ_STATE, PythonRun, new_call
from warrener.core.errors import FailureCause
from warrener.messages.base import AttemptScopedModel
from warrener.messages.heartbeats import Heartbeat, HostAttributes
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import AttemptRef, InstanceId
from warrener.model.task_kinds import TaskKind

SLEEP = {"wait": {}, "delay": 5}


class SmallWorker(FakeWorker):
    """A job worker with room for two workflow functions."""

    def __init__(self, name: str, slots: int = 4) -> None:
        super().__init__(name, TaskKind.JOB, slots=slots, instance_id="b2")
        self.state = "up"

    def heartbeat(self, *held: Any, **more: Any) -> Heartbeat:
        attributes = HostAttributes(cores=4, memory_mib=1024)
        more |= {"attributes": attributes, "digest": attributes.digest}
        more["limit"] = self.slot_limits[-1] if self.limits else None
        return super().heartbeat(*held, state=self.state, **more)


@pytest.fixture
def harness() -> EventsHarness:
    harness = EventsHarness()
    harness.add_workers(SmallWorker("jobs"))
    return harness


@pytest.fixture
def run(harness: EventsHarness) -> PythonRun:
    """A run whose function waits for the call `a` on the worker `jobs`. The worker `other` is idle."""
    run = PythonRun(harness)
    run.take_turn(new_call("a"))
    harness.add_workers(SmallWorker("other"))
    return run


def get_turn_worker(run: PythonRun) -> str | None:
    return run.harness.get_task(run.id).worker


def list_states(runs: list[PythonRun]) -> list[str]:
    return [run.states["workflow"] for run in runs]


def pass_time(harness: EventsHarness, seconds: int) -> None:
    for _ in range(seconds // 5):
        harness.advance_and_settle(seconds=5)


def explain(run: PythonRun) -> str:
    harness = run.harness
    harness.advance_and_settle()
    harness.transact(lambda tx: tx.workers.save(harness.engine.state.fleet.list_rows()))
    return harness.explain(run.id, "workflow")


def send_heartbeat(run: PythonRun) -> None:
    """Let the worker of a run say that it keeps the process of the run's first turn."""
    run.harness.deliver(run.worker.heartbeat(drivers=[AttemptScopedModel(run=run.id, n=0, attempt=1)]))


def test_turn_waits_for_the_busy_worker_that_has_its_process(harness: EventsHarness, run: PythonRun) -> None:
    blocker = harness.start_run({"a": job(slots=4, requires="worker == 'jobs'", lease="1h")})
    grant = harness.grant(run.worker, *harness.list_in_flight(blocker))
    run.finish_call("a")
    harness.crash()
    pass_time(harness, 300)
    assert run.states["workflow"] == "ready"
    assert "lives in a process on the worker jobs, which has no capacity for 1 slot" in explain(run)
    harness.deliver(run.worker.report(grant))
    assert get_turn_worker(run) == "jobs"


def test_process_survives_an_outage_after_which_its_worker_returns_last(harness: EventsHarness, run: PythonRun) -> None:
    harness.advance(seconds=1)
    ended = harness.worker.report(harness.grant(harness.worker, run.in_flight["a"]))
    del harness.workers["jobs"]
    harness.now = harness.now.replace(hour=20)
    harness.deliver(ended)
    pass_time(harness, 20)
    assert run.states["workflow"] == "ready"
    assert "worker jobs, which is not available" in explain(run)
    harness.add_workers(run.worker)
    assert get_turn_worker(run) == "jobs"


def test_process_survives_a_silence_that_ends_before_its_call(harness: EventsHarness) -> None:
    run = PythonRun(harness)
    run.take_turn(new_call("a", {"wait": {}, "delay": 100}))
    harness.add_workers(SmallWorker("other"))
    del harness.workers["jobs"]
    pass_time(harness, 80)
    harness.add_workers(run.worker)
    send_heartbeat(run)
    pass_time(harness, 25)
    assert (get_turn_worker(run), run.worker.dropped_drivers) == ("jobs", [])


def _kill(run: PythonRun) -> None:
    del run.harness.workers["jobs"]
    pass_time(run.harness, 35)


def _restart(run: PythonRun) -> None:
    run.worker.instance_id = InstanceId("b3")
    run.worker.slots = 0


def _shut_down(run: PythonRun) -> None:
    run.worker.state = "draining"


def _leave(run: PythonRun) -> None:
    run.worker.state = "leaving"


def _drain(run: PythonRun) -> None:
    run.harness.drain("worker", "jobs")


@pytest.mark.parametrize("lose", [_kill, _restart, _shut_down, _leave, _drain])
def test_function_moves_when_its_worker_takes_no_turns(
    harness: EventsHarness, lose: Callable[[PythonRun], None]
) -> None:
    run = PythonRun(harness)
    run.take_turn(new_call("a"))
    run.finish_call("a")
    run.take_turn(new_call("b", {"wait": {}, "delay": 40}), wake_at=2)
    harness.add_workers(SmallWorker("other"))
    started_at = harness.now
    lose(run)
    pass_time(harness, 45 - (harness.now - started_at).seconds)
    assert (get_turn_worker(run), run.page.start, run.page.replay_reason) == ("other", 0, "lost")
    assert not harness.transact(lambda tx: tx.drivers.list_processes(harness.epochs))


def test_worker_drops_the_process_of_an_ended_run_even_if_the_message_is_lost(run: PythonRun) -> None:
    send_heartbeat(run)
    assert run.worker.dropped_drivers == []
    run.harness.send_command(run.id, "cancel", everything=True)
    run.harness.advance_and_settle()
    assert run.worker.dropped_drivers == [AttemptRef(run.id, 0, 1)]
    run.harness.crash()
    send_heartbeat(run)
    assert run.worker.dropped_drivers == [AttemptRef(run.id, 0, 1)] * 2


def test_heartbeat_that_overtakes_the_first_report_drops_nothing(harness: EventsHarness) -> None:
    run = PythonRun(harness)
    run.claim_turn()
    send_heartbeat(run)
    assert run.worker.dropped_drivers == []


def test_drained_worker_lets_its_functions_go(harness: EventsHarness, run: PythonRun) -> None:
    harness.drain("worker", "jobs")
    harness.advance_and_settle()
    send_heartbeat(run)
    assert run.worker.dropped_drivers == [AttemptRef(run.id, 0, 1)]


def test_runs_without_room_wait_in_order_and_hold_up_no_job(harness: EventsHarness) -> None:
    runs = []
    for _ in range(5):
        runs.append(PythonRun(harness))
        harness.advance(seconds=0.01)  # Runs of the same instant have no order.
    assert list_states(runs) == ["dispatched", "dispatched", "ready", "ready", "ready"]
    for run in runs[:2]:
        run.take_turn(new_call("a"))
    harness.crash()
    plain = harness.start_run({"a": job()})
    assert harness.get_states(plain) == {"a": "dispatched"}
    assert list_states(runs) == ["deferred", "deferred", "ready", "ready", "ready"]
    assert "those of other runs count for 256 MiB on jobs" in explain(runs[2])
    runs[0].finish_call("a")
    harness.deliver(runs[0].worker.report(runs[0].claim_turn(), output={"position": 2, "end": {}}))
    assert list_states(runs) == ["succeeded", "deferred", "dispatched", "ready", "ready"]
    release = {"position": 0, "calls": [new_call("sleep", SLEEP)], "wake_at": 1, "is_kept": False}
    harness.deliver(runs[2].worker.report(runs[2].claim_turn(), output=release))
    assert list_states(runs) == ["succeeded", "deferred", "deferred", "dispatched", "ready"]
    harness.check_invariants()


def test_function_that_exceeds_the_share_starts_and_counts_for_its_declared_memory(harness: EventsHarness) -> None:
    tasks = {"workflow": {**DRIVER["workflow"], "resources": {"memory": "512MiB"}}}
    large = PythonRun(harness, harness.start_run(tasks))
    large.take_turn(new_call("a"))
    assert list_states([large, PythonRun(harness)]) == ["deferred", "ready"]


def test_holder_of_the_state_does_not_wait_for_the_memory_of_those_that_wait_for_it(harness: EventsHarness) -> None:
    holder = PythonRun(harness)
    holder.take_turn(new_call("state", READ_STATE))
    holder.take_turn(new_call("sleep", SLEEP), wake_at=2, is_kept=False)
    for run in (PythonRun(harness), PythonRun(harness)):
        run.take_turn(new_call("state", READ_STATE))
    pass_time(harness, 5)
    assert holder.states["workflow"] == "dispatched"


def test_replay_is_explained_after_the_first_release_and_after_every_loss(harness: EventsHarness) -> None:
    run = PythonRun(harness)
    reasons = [run.page.replay_reason]
    for count in (1, 2):
        run.take_turn(new_call(f"sleep-{count}", SLEEP), wake_at=count, is_kept=False)
        pass_time(harness, 5)
        reasons.append(run.page.replay_reason)
    harness.deliver(run.worker.report(run.claim_turn(), AttemptOutcome.FAILED, cause=FailureCause.LOST))
    assert [*reasons, run.page.replay_reason] == [None, "released", None, "lost"]
