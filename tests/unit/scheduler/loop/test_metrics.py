"""The scheduler's counters and the installation's gauges equal what the database says has happened."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from random import Random

import pytest

from tests.support.metrics import Scrape
from tests.support.sampling import SEED
from tests.support.scheduler_harness import (
    FakeWorker,
    SchedulerHarness,
    call,
    finish_call,
    job,
    make_job_worker,
    submit_run,
)
from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.alerts import Alert, AlertKind
from warrener.model.task_queues import remove_account
from warrener.model.task_states import FINAL_TASK_STATES, IN_FLIGHT_STATES
from warrener.runtime.metrics import OTHER_LABEL
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.scheduler.loop.installation_metrics import apply_queue_labels, read_installation_samples
from warrener_services.scheduler.loop.metrics import MAX_QUEUE_LABELS, MAX_WORKFLOW_LABELS, SchedulerMetrics


def scrape(harness: SchedulerHarness) -> Scrape:
    metrics = SchedulerMetrics()
    for activity in harness.activities:
        metrics.record_commit(activity, 0.0)
    gauges = harness.transact(lambda tx: read_installation_samples(tx, epoch=harness.epochs[0], now=harness.now))
    return Scrape.from_samples(
        [*metrics.iter_samples(shards_led=4), *apply_queue_labels(gauges, metrics.get_queue_label)]
    )


def send_command(harness: SchedulerHarness, run: str, action: str) -> None:
    command = NewRunCommand(run, action, harness.now)
    harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
    harness.advance(seconds=1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED, SEED + 4))
def test_counts_match_the_database_despite_duplicates_losses_and_crashes(harness: SchedulerHarness, seed: int) -> None:
    rng, workers = Random(seed), {"job": make_job_worker("j", slots=3), "call": FakeWorker("c")}
    harness.add_workers(*workers.values())
    retry = {"count": 1, "delay": 0}
    for _ in range(120):
        action = rng.choices(("submit", "claim", "report", "wait", "cancel", "crash"), (3, 8, 12, 2, 1, 1))[0]
        dispatch = rng.choice(harness.dispatches[-5:]) if harness.dispatches else None
        if action == "submit" or dispatch is None:
            harness.submit({"a": job(retries=retry), "b": call(retries=retry), "c": call(needs=["a"])})
        elif action == "claim":
            harness.deliver(workers[dispatch.task_kind].claim(dispatch))
        elif action == "report":  # Many of these are duplicates, or come too late.
            worker = workers[dispatch.task_kind]
            attempt = next((grant for grant in worker.grants if grant.ref == dispatch.ref), dispatch)
            failure = {"outcome": AttemptOutcome.FAILED, "cause": FailureCause.EXIT} if rng.random() < 0.4 else {}
            if attempt.token is not None:
                harness.deliver(worker.report(attempt, **failure))
        elif action == "wait":  # Leases and dispatches expire.
            harness.advance(seconds=70)
            harness.deliver(*(worker.heartbeat() for worker in workers.values()))
        elif action == "cancel":
            send_command(harness, dispatch.run, "cancel")
        else:
            harness.crash()

    runs = [harness.get_run(run) for run in harness.list_runs()]
    tasks = [row for run in runs for row in harness.transact(lambda tx, run=run: tx.tasks.list_by_run(run.id))]
    ended: Counter[str] = Counter()
    for row in tasks:
        ended[row.task_queue] += row.attempt - (row.state in IN_FLIGHT_STATES)
    found = scrape(harness)
    assert found.sum("warrener_runs_started_total") == len(runs)
    assert found.sum_by("warrener_runs_finished_total", "state") == Counter(r.state for r in runs if r.is_finished)
    assert found.sum_by("warrener_runs", "state") == Counter(run.state for run in runs if not run.is_finished)
    assert found.sum_by("warrener_tasks_finished_total", "state") == Counter(
        row.state for row in tasks if row.state in FINAL_TASK_STATES
    )
    assert found.sum_by("warrener_tasks", "state") == Counter(
        row.state for row in tasks if row.state in {"ready", *IN_FLIGHT_STATES}
    )
    assert found.sum_by("warrener_attempts_finished_total", "queue") == +ended
    succeeded = sum(row.state == "succeeded" for row in tasks)
    assert found.sum("warrener_attempts_finished_total", outcome="succeeded") == succeeded > 0


def test_queue_time_and_run_time_are_measured_for_each_attempt(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job(retries={"count": 1, "delay": 0})})
    for outcome, cause in ((AttemptOutcome.FAILED, FailureCause.EXIT), (AttemptOutcome.SUCCEEDED, None)):
        harness.advance(seconds=1)  # The second attempt becomes ready only now.
        harness.advance(seconds=3)
        grant = harness.grant(worker, harness.last_dispatch())
        harness.advance(seconds=7)
        harness.deliver(worker.heartbeat(grant), worker.report(grant, outcome, cause=cause, seconds=7))

    found = scrape(harness)
    assert found.sum_by("warrener_attempts_finished_total", "outcome") == {"failed": 1, "succeeded": 1}
    assert found.sum_by("warrener_attempt_failures_total", "cause") == {"exit": 1}
    assert found.sum("warrener_attempt_queue_time_seconds_sum", queue="job") == 4 + 3
    assert found.sum("warrener_attempt_run_time_seconds_sum", queue="job") == 14
    assert found.sum("warrener_run_duration_seconds_sum", workflow="w") == 22


def test_lost_attempt_is_not_counted_as_queue_time_of_the_next(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.start_job(worker)
    other = make_job_worker("other")
    harness.add_workers(other)
    harness.expire_other_workers(other)
    harness.deliver(other.report(harness.grant(other, harness.last_dispatch())))

    found = scrape(harness)
    assert found.sum_by("warrener_attempts_finished_total", "outcome") == {"lost": 1, "succeeded": 1}
    assert found.sum("warrener_attempt_queue_time_seconds_sum") == 0


def test_dispatch_that_times_out_is_not_a_failure(harness: SchedulerHarness, worker: FakeWorker) -> None:
    harness.submit({"a": job()})
    harness.advance(seconds=61)
    found = scrape(harness)
    assert found.sum_by("warrener_attempts_finished_total", "outcome") == {"unclaimed": 1}
    assert found.sum("warrener_attempt_failures_total") == 0


def test_rerun_counts_the_run_again_but_not_its_earlier_attempt(
    harness: SchedulerHarness, call_worker: FakeWorker
) -> None:
    run = harness.submit({"a": call()})
    finish_call(harness, call_worker, "a", code=1)
    harness.advance(seconds=10)
    harness.rerun(run)
    harness.advance(seconds=2)
    finish_call(harness, call_worker, "a")

    found = scrape(harness)
    assert found.sum("warrener_runs_started_total") == 2
    assert found.sum_by("warrener_runs_finished_total", "state") == {"failed": 1, "succeeded": 1}
    assert found.sum_by("warrener_attempts_finished_total", "outcome") == {"failed": 1, "succeeded": 1}
    assert found.sum("warrener_run_duration_seconds_sum") == 2


@pytest.mark.slow
def test_labels_are_bounded_and_totals_are_kept(harness: SchedulerHarness) -> None:
    count = MAX_WORKFLOW_LABELS + 5
    for number in range(count):
        workflow = {"workflow": f"w{number}", "tasks": {"a": call(f"app{number}.f")}}
        harness.deliver(SubmitMessage(owner="ada", workflow=workflow, runs=[RunSubmission(key=f"k{number}")]))
    harness.advance(seconds=5)

    found = scrape(harness)
    assert len(found.list_values("warrener_runs_started_total", "workflow")) == MAX_WORKFLOW_LABELS + 1
    assert found.sum("warrener_runs_started_total", workflow=OTHER_LABEL) == 5
    assert len(found.list_values("warrener_tasks", "queue")) <= MAX_QUEUE_LABELS + 1
    assert found.sum("warrener_tasks") == count
    assert found.sum("warrener_oldest_ready_task_age_seconds", queue=OTHER_LABEL) == 5


def test_queue_label_has_no_account() -> None:
    assert [*map(remove_account, ("job.hpc--ada", "job", "call.a--b"))] == ["job.hpc", "job", "call.a--b"]


def test_gauges_of_workers_slots_and_alerts(harness: SchedulerHarness) -> None:
    def build_row(name: str, age_s: float = 0, **fields: object) -> WorkerRow:
        heartbeat = make_job_worker(name, slots=8).heartbeat(**fields)
        return WorkerRow.from_heartbeat(heartbeat, harness.now - timedelta(seconds=age_s))

    rows = [
        build_row("throttled", free=1, withheld=2),
        build_row("on-probation", free=0, limit=1),
        build_row("drained", free=0, limit=0),
        build_row("silent", age_s=100),
        build_row("gone", state="leaving"),
    ]
    alerts = [(Alert(kind, "a", "text"), harness.now) for kind in (AlertKind.WORKER_LOST, "made-up")]
    harness.transact(lambda tx: (tx.workers.save(rows), tx.write(ChangeSet(alerts=alerts))))
    harness.deliver(harness.make_delivery(b"garbage", kind="reports/1"))

    found = scrape(harness)
    assert found.sum_by("warrener_workers", "state") == {"available": 2, "unavailable": 1, "silent": 1}
    assert found.sum_by("warrener_slots", "state") == {"busy": 6, "free": 1, "withheld": 9}
    assert found.sum_by("warrener_open_alerts", "kind") == {
        "worker-lost": 1,
        "message-dead-lettered": 1,
        OTHER_LABEL: 1,
    }
    assert found.sum("warrener_dead_letters") == 1


def test_replaced_leader_exports_no_gauges(harness: SchedulerHarness) -> None:
    submit_run(harness, {"a": job()})
    old_epoch = harness.epochs[0]
    harness.crash()
    assert harness.transact(lambda tx: read_installation_samples(tx, epoch=old_epoch, now=harness.now)) == []
    assert scrape(harness).sum("warrener_tasks", queue="job", state="ready") == 1
