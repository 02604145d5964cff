"""Tests of how the scheduler applies the turns of a Python workflow. The test plays the part of the driver."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, job, make_job_worker
from warrener.core.errors import FailureCause
from warrener.messages.dispatches import ClaimGrant, Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage
from warrener.messages.turns import HistoryPage
from warrener.model.ids import RunId
from warrener_services.scheduler.handlers import turns
from warrener_services.scheduler.lifecycle import python

DRIVER = {"workflow": {"function": "flows:main", "is_workflow_function": True, "cache": False}}
READ_STATE = {"wait": {"state": True}}


def new_call(name: str, task: Any = None, **fields: Any) -> dict[str, Any]:
    return {"name": name, "signature": "0", "summary": f"{name}()", "task": task or call(), **fields}


class PythonRun:
    """A run whose only task at the start is a driver."""

    def __init__(self, harness: EventsHarness, run: RunId | None = None) -> None:
        self.harness, self.worker = harness, harness.workers["jobs"]
        self.id = run or harness.start_run(DRIVER)

    @property
    def state(self) -> str:
        return self.harness.get_run(self.id).state

    @property
    def states(self) -> dict[str, str]:
        return self.harness.get_states(self.id)

    @property
    def in_flight(self) -> dict[str, Dispatch]:
        return {dispatch.task_name: dispatch for dispatch in self.harness.list_in_flight(self.id)}

    @property
    def page(self) -> HistoryPage:
        """What the turn that is due gets."""
        return self.in_flight["workflow"].history

    def list_stored_entries(self) -> list[str]:
        return self.harness.transact(lambda tx: tx.drivers.list_entries(self.id, 0, 100))

    def claim_turn(self) -> ClaimGrant:
        return self.harness.grant(self.worker, self.in_flight["workflow"])

    def report(self, grant: ClaimGrant, output: Any) -> None:
        self.harness.deliver(self.worker.report(grant, output=output))
        self.harness.advance_and_settle()

    def take_turn(self, *calls: dict[str, Any], **fields: Any) -> None:
        """Report a turn that has seen the whole page, and by default waits for the first end."""
        turn = {"position": self.page.start + len(self.page.entries), "calls": [*calls], "wake_at": 1, **fields}
        self.report(self.claim_turn(), turn)

    def finish_call(self, name: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, **report: Any) -> None:
        worker, dispatch = self.harness.worker, self.in_flight[name]
        proof = dispatch if dispatch.token else self.harness.grant(worker, dispatch)
        self.harness.deliver(worker.report(proof, outcome, **report))
        self.harness.advance_and_settle()

    def cancel(self) -> None:
        self.harness.deliver(CancelRunsMessage(owner="me", runs=[self.id]))
        self.harness.advance_and_settle()

    def get_workflow_state(self) -> Any:
        return self.page.entries[-1]["output"]["state"]


@pytest.fixture
def harness() -> EventsHarness:
    harness = EventsHarness()
    harness.add_workers(make_job_worker("jobs", slots=10, instance_id="b2"))
    return harness


@pytest.fixture
def run(harness: EventsHarness) -> PythonRun:
    return PythonRun(harness)


def test_driver_wakes_when_enough_calls_have_ended_and_gets_their_ends_in_order(run: PythonRun) -> None:
    run.take_turn(new_call("a"), new_call("b"), wake_at=2)
    run.finish_call("b", output=2)
    assert [*run.in_flight] == ["a"]
    run.harness.crash()
    run.finish_call("a", AttemptOutcome.FAILED, cause=FailureCause.ERROR, output={"message": "no"})
    calls, first, second = run.page.entries
    assert calls == {"calls": [["a", "0", "a()", 1], ["b", "0", "b()", 2]], "time": 1772366400.0}
    assert (first["name"], first["output"], second["name"], second["exception"]) == ("b", 2, "a", {"message": "no"})
    run.take_turn(end={"result": 3})
    assert (run.state, run.harness.get_task(run.id).output) == ("succeeded", "3")
    run.harness.check_invariants()


def test_worker_crash_counts_against_a_driver_only_until_its_next_turn(run: PythonRun) -> None:
    run.claim_turn()
    harness, run.worker = run.harness, make_job_worker("other", slots=10)
    harness.add_workers(run.worker)
    del harness.workers["jobs"]
    harness.expire_other_workers(run.worker)
    assert harness.engine.state.crashes.by_task
    run.take_turn(new_call("a"))
    assert not harness.engine.state.crashes.by_task
    assert not harness.transact(lambda tx: tx.workers.list_crashes(range(4)))


def test_repeated_report_of_a_turn_adds_its_calls_once(run: PythonRun) -> None:
    report = run.worker.report(run.claim_turn(), output={"position": 0, "calls": [new_call("a")], "wake_at": 1})
    run.harness.deliver(report, report)
    run.harness.crash()
    run.harness.deliver(report)
    run.finish_call("a")
    run.harness.deliver(report)  # The next turn is in flight by now.
    assert (run.harness.get_run(run.id).tasks, len(run.list_stored_entries())) == (2, 2)
    assert [*run.in_flight] == ["workflow"]


def test_turn_of_a_worker_that_was_given_up_adds_nothing(run: PythonRun) -> None:
    stale, lost = run.claim_turn(), run.harness.workers.pop("jobs")
    run.worker = make_job_worker("other")
    run.harness.add_workers(run.worker)
    for _ in range(10):
        run.harness.advance_and_settle(seconds=10)
    run.take_turn(new_call("a"))
    run.harness.deliver(lost.report(stale, output={"position": 0, "calls": [new_call("a"), new_call("b")]}))
    assert (run.harness.get_run(run.id).tasks, len(run.list_stored_entries())) == (2, 1)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "output",
    [
        None,
        [],
        {"position": 1},
        {"position": -1},
        {"position": 0, "calls": [new_call("a\0")]},
        {"position": 0, "calls": [new_call("a", manifest="../x")]},
        {"position": 0, "calls": [new_call("a")] * 1_001},
        {"position": 0, "cancels": [2**70]},
        {"position": 0, "end": {"result": "x" * 600_000}},
        {"position": 0, "end": {"error": "\0", "failed_calls": [0, 7]}},
    ],
)
def test_invalid_turn_fails_only_its_run(harness: EventsHarness, output: Any) -> None:
    bad, good = PythonRun(harness), PythonRun(harness)
    reports = [bad.worker.report(bad.claim_turn(), output=output)]
    harness.deliver(*reports, good.worker.report(good.claim_turn(), output={"position": 0, "end": {}}))
    harness.advance_and_settle()
    assert (bad.states, bad.state, good.state) == ({"workflow": "failed"}, "failed", "succeeded")
    harness.check_invariants()


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("name", "task", "message"),
    [
        ("a", call(retries=-1), "retries.count: must be at least 0"),
        ("a", call(for_each=[1]), "cannot have for_each"),
        ("a", DRIVER["workflow"], "cannot have is_workflow_function"),
        ("a", call(args={"x": "{{ tasks.other.output }}"}), "other"),
        ("a[]", call(), "reserved"),
    ],
)
def test_invalid_call_gets_no_task_and_ends_at_once(run: PythonRun, name: str, task: Any, message: str) -> None:
    run.take_turn(new_call(name, task), new_call("good"))
    end = run.page.entries[-1]
    assert (end["name"], end["state"], [*run.states]) == (name, "invalid", ["workflow", "good"])
    assert message in end["message"]


def test_turn_with_false_names_and_numbers_leaves_its_run_consistent(run: PythonRun) -> None:
    calls = [new_call("a"), new_call("a", needs=[0, 1, 2, 99]), new_call("workflow", after=["none"])]
    run.take_turn(*calls, cancels=[0, 99])
    run.harness.crash()
    run.harness.finish_attempts(run.id)
    run.harness.advance_and_settle()
    assert len(run.page.entries) == 4
    run.take_turn(end={})
    assert run.state == "succeeded"
    run.harness.check_invariants()


@pytest.mark.parametrize(("limit", "size"), [("_PAGE_ENTRIES", 2), ("_PAGE_BYTES", 100)])
def test_new_process_gets_a_long_history_in_pages(
    run: PythonRun, monkeypatch: pytest.MonkeyPatch, limit: str, size: int
) -> None:
    run.take_turn(*map(new_call, "abcde"), wake_at=5)
    for name in "abcde":
        run.finish_call(name)
    whole = run.page.entries
    run.take_turn(new_call("f"), wake_at=6)
    run.finish_call("f")
    assert (run.page.start, len(run.page.entries)) == (6, 2)  # A process that was kept needs only the new entries.
    whole, pages = [*whole, *run.page.entries], list[HistoryPage]()
    monkeypatch.setattr(python, limit, size)
    run.take_turn(position=0, has_run=False, wake_at=0)
    while not pages or not pages[-1].is_last:
        pages.append(run.page)
        run.take_turn(has_run=False, wake_at=0)
    assert [entry for page in pages for entry in page.entries] == whole
    assert len(pages) >= 4
    assert {page.replayed for page in pages} == {6}


def test_task_limit_ends_an_endless_loop(run: PythonRun, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "MAX_TASKS", 3)
    for n in (1, 2):
        run.take_turn(new_call(f"step-{n}"), wake_at=n)
        run.finish_call(f"step-{n}")
    run.take_turn(new_call("step-3"), wake_at=3)
    assert (run.state, len(run.states)) == ("failed", 3)
    assert "a run can have at most 3 tasks" in run.harness.get_task(run.id).message


def test_cancel_during_a_turn_discards_it_and_lets_the_function_clean_up(run: PythonRun) -> None:
    run.take_turn(new_call("a"))
    run.finish_call("a")
    interrupted = run.claim_turn()
    run.cancel()
    run.report(interrupted, {"position": 2, "calls": [new_call("late")], "wake_at": 2})
    assert run.page.entries[-1] == {"cancelled_at": 0, "time": 1772366402.0}
    run.take_turn(new_call("cleanup"), wake_at=2)
    run.finish_call("cleanup")
    run.take_turn(end={"result": "ignored"})
    assert (run.state, run.states) == ("cancelled", {"workflow": "cancelled", "a": "succeeded", "cleanup": "succeeded"})


def test_cancel_during_the_first_turn_starts_no_call(run: PythonRun) -> None:
    first = run.claim_turn()
    run.cancel()
    run.report(first, {"position": 0, "calls": [new_call("a")], "wake_at": 1})
    assert (run.state, run.states) == ("cancelled", {"workflow": "cancelled"})


def test_second_cancel_stops_the_cleanup(run: PythonRun) -> None:
    run.take_turn(new_call("a", {"wait": {}, "delay": "1d"}))
    run.cancel()
    run.take_turn(new_call("cleanup", {"wait": {}, "delay": "1d"}), wake_at=2)
    assert run.state == "cancelling"
    run.cancel()
    assert (run.state, {*run.states.values()}, run.list_stored_entries()) == ("cancelled", {"cancelled"}, [])


@pytest.mark.parametrize(
    "turn", [{"end": {}}, {"end": {"error": "no"}}, {"position": 99}], ids=["returns", "raises", "is-invalid"]
)
def test_history_is_deleted_when_the_function_ends(run: PythonRun, turn: dict[str, Any]) -> None:
    run.take_turn(new_call("a"), new_call("b"))
    run.finish_call("a")
    assert len(run.list_stored_entries()) == 2
    late = run.harness.worker.report(run.harness.grant(run.harness.worker, run.in_flight["b"]))
    run.take_turn(**turn)
    run.harness.deliver(late)
    run.harness.advance_and_settle(seconds=10)
    run.harness.purge(run.id)
    assert run.list_stored_entries() == []


def test_tick_that_deletes_a_history_adds_nothing_to_it(run: PythonRun) -> None:
    """PostgreSQL writes a tick with one statement, whose deletion would not see the new rows."""
    run.take_turn(new_call("a", {"wait": {}, "delay": "1d"}))
    run.cancel()
    harness, turn = run.harness, {"position": 3, "calls": [new_call("cleanup")], "wake_at": 2}
    messages = run.worker.report(run.claim_turn(), output=turn), CancelRunsMessage(owner="me", runs=[run.id])
    deliveries = [*map(harness.make_delivery, messages)]
    _, changes = harness.transact(lambda tx: harness.engine.tick(tx, deliveries, [], harness.now))
    assert (changes.drivers.ended, changes.drivers.entries) == ([run.id], [])


@pytest.mark.parametrize(
    ("end", "expected"), [({"state": {"n": 1}}, {"n": 1}), ({"state": {"n": 1}, "error": "no"}, {})]
)
def test_overlapping_run_waits_for_the_state_and_sees_only_a_success(
    harness: EventsHarness, end: dict[str, Any], expected: Any
) -> None:
    first, second = PythonRun(harness), PythonRun(harness)
    for run in (first, second):
        run.take_turn(new_call("state", READ_STATE))
    harness.crash()
    harness.advance_and_settle(seconds=5)
    assert (first.get_workflow_state(), second.in_flight) == ({}, {})
    assert first.id in harness.get_task(second.id, 1).message
    first.take_turn(end=end)
    harness.advance_and_settle(seconds=2)
    assert second.get_workflow_state() == expected


def test_runs_that_ask_for_the_state_in_one_tick_do_not_both_get_it(harness: EventsHarness) -> None:
    runs, turn = [PythonRun(harness) for _ in range(3)], {"position": 0, "calls": [new_call("state", READ_STATE)]}
    harness.deliver(*[run.worker.report(run.claim_turn(), output={**turn, "wake_at": 1}) for run in runs])
    for count in range(3):
        harness.advance_and_settle(seconds=2)
        (holder,) = (run for run in runs if run.in_flight)
        assert holder.get_workflow_state().get("count", 0) == count
        holder.take_turn(end={"state": {"count": count + 1}})


def test_backfill_reads_the_state_without_waiting_and_never_writes_it(harness: EventsHarness) -> None:
    harness.deploy({"cron": "0 0 1 1 *"}, tasks=DRIVER)
    first, holder = PythonRun(harness), PythonRun(harness)
    first.take_turn(new_call("state", READ_STATE))
    first.take_turn(end={"state": {"n": 1}})
    holder.take_turn(new_call("state", READ_STATE))
    harness.backfill("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z")
    harness.advance_and_settle()
    backfill = PythonRun(harness, *{*harness.list_runs()} - {first.id, holder.id})
    backfill.take_turn(new_call("state", READ_STATE))
    assert backfill.get_workflow_state() == {"n": 1}
    backfill.take_turn(end={"state": {"n": 2}})
    assert backfill.state == "succeeded"
    assert harness.transact(lambda tx: tx.drivers.get_state("default", "w")).value == '{"n":1}'


@pytest.mark.parametrize(("pool", "state"), [("default", "succeeded"), ("lab", "dispatched")])
@pytest.mark.parametrize("is_rerun", [False, True])
def test_pickle_is_reused_only_by_a_workflow_function_in_the_same_pool(
    run: PythonRun, pool: str, state: str, *, is_rerun: bool
) -> None:
    harness = run.harness
    fit = new_call("fit", call(cache=not is_rerun), may_reuse=True)
    run.take_turn(fit)
    run.finish_call("fit", output={"$type": "pickle", "value": "AAAA"})
    harness.deliver(run.worker.report(run.claim_turn(), AttemptOutcome.FAILED, cause=FailureCause.REJECTED))
    harness.advance_and_settle()
    later = PythonRun(harness, harness.rerun(run.id) if is_rerun else None)
    grant = later.claim_turn()
    harness.engine.state.attempts.in_flight[later.in_flight["workflow"].task].named_pool = pool
    later.report(grant, {"position": later.page.start + len(later.page.entries), "calls": [fit], "wake_at": 1})
    assert later.states["fit"] == state


@pytest.mark.parametrize(("name", "state"), [("builtins:OSError", "waiting"), ("builtins:KeyError", "failed")])
def test_call_of_a_worker_is_retried_only_after_a_listed_exception(run: PythonRun, name: str, state: str) -> None:
    retries = {"count": 1, "on": [], "on_classes": ["builtins:OSError"]}
    run.take_turn(new_call("a", call(retries=retries)), wake_at=1)
    run.finish_call("a", AttemptOutcome.FAILED, cause=FailureCause.ERROR, output={"classes": ["own:Error", name]})
    assert run.states["a"] == state


def test_calls_of_one_function_share_its_rate_limit(run: PythonRun) -> None:
    jobs = [new_call(name, job(rate_limit="1/1h")) for name in ("fit", "fit-2", "fit[0]", "plot")]
    calls = [new_call(name, call(rate_limit="1/1h")) for name in ("fetch", "renamed")]
    run.take_turn(*jobs, *calls)
    for _ in range(3):
        run.harness.advance(seconds=1)
    assert sorted(run.in_flight) == ["fetch", "fit", "plot"]
