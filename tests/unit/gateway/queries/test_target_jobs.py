"""A job's phase, ID and node travel from its worker's messages to every view of its task."""

from __future__ import annotations

from itertools import pairwise

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker, job
from warrener.api.descriptions.pilots import format_pilot, format_pilot_totals, is_short_job
from warrener.api.descriptions.task_display import get_display_state
from warrener.messages.reports import AttemptOutcome
from warrener.messages.usage_and_progress import PilotReport, ProgressReport, TargetJobReport
from warrener.model.task_kinds import TaskKind
from warrener_services.cli.formatting.runs import print_run, print_task
from warrener_services.scheduler.tick import attempts

REASON = "queued in Slurm (PartitionTimeLimit): " + "Welcome to the lab. " * 40 + "To fix it, lower its time"


class Cluster:
    """One run whose job has been granted to the worker of a batch system."""

    def __init__(self, **fields) -> None:
        self.harness, self.worker = EventsHarness(), FakeWorker("hpc", TaskKind.JOB)
        self.client = self.harness.client
        self.harness.add_workers(self.worker)
        self.run = self.harness.submit({"a": job(**fields)})
        self.harness.settle()
        self.harness.deliver(self.worker.heartbeat(detached_jobs=True))
        self.dispatch = self.harness.last_dispatch()
        self.grant = self.harness.grant(self.worker, self.dispatch)

    def beat(self, phase: str, reason: str = "", **fields) -> None:
        heartbeat = self.worker.heartbeat(self.grant, detached_jobs=True)
        progress = ProgressReport(message=reason, is_waiting=bool(reason))
        update = {"job": TargetJobReport(phase=phase, **fields), "progress": progress}
        self.harness.deliver(
            heartbeat.model_copy(update={"attempts": [heartbeat.attempts[0].model_copy(update=update)]})
        )

    def end(self, outcome: str, phase: str = "running", **fields) -> None:
        report = TargetJobReport(phase=phase, job_id="7_0", node="n1" * (phase == "running"))
        self.harness.deliver(self.worker.report(self.grant, AttemptOutcome(outcome), job=report, **fields))

    @property
    def task(self):
        return self.client.get_task(self.run, "a")


@pytest.mark.slow
@pytest.mark.parametrize("loses_contact", [False, True])
def test_all_views_follow_any_change_of_phase(loses_contact: bool) -> None:
    cluster = Cluster()
    assert (cluster.task.state, cluster.task.started_at) == ("queued", None)
    # Each of the nine transitions occurs once.
    phases = ["queued", "running", "running", "suspended", "suspended", "queued", "suspended", "running", "queued"]
    for previous, phase in pairwise(["queued", *phases]):
        for _ in range(6 * loses_contact):
            cluster.harness.advance(seconds=30)
        assert cluster.task.state == ("unreachable" if loses_contact else previous)
        cluster.beat(phase, job_id="7_0")
        assert cluster.client.get_status(cluster.run).counts == {phase: 1}
        (task,) = cluster.client.list_tasks(cluster.run, state=[phase]).tasks
        assert (task.attempt, task.job_id, task.started_at is None) == (1, "7_0", phase == "queued")
        assert ("has been running" in cluster.client.explain_task(cluster.run, "a").explanation) == (phase == "running")


@pytest.mark.slow
def test_scheduler_never_ends_a_queued_job_itself_and_its_wait_is_not_run_time() -> None:
    cluster = Cluster(timeout="1m", start_timeout="1m")
    for beat in range(100):
        cluster.harness.advance(seconds=20)
        cluster.beat("queued", job_id="7_0" * (beat == 0))
        if beat == 50:
            cluster.harness.crash()
    assert (cluster.task.state, cluster.task.attempt, cluster.task.job_id) == ("queued", 1, "7_0")
    cluster.end("succeeded", seconds=3)
    task = cluster.task
    assert (task.node, (task.finished_at - task.started_at).total_seconds()) == ("n1", 3)
    assert cluster.harness.engine.state.history.get_expected_s("w", "a") == 3


@pytest.mark.parametrize(("start_timeout", "max_queued_s"), [(None, None), ("1h", 3600), (0.5, 30)])
def test_worker_is_told_how_long_a_job_may_be_queued(start_timeout, max_queued_s: int | None) -> None:
    cluster = Cluster(start_timeout=start_timeout)
    assert cluster.dispatch.max_queued_s == max_queued_s


@pytest.mark.parametrize("loses_contact", [False, True])
def test_job_that_its_worker_has_withdrawn_expires_without_a_retry(loses_contact: bool) -> None:
    cluster = Cluster(start_timeout="1m", retries=3)
    for _ in range(6 * loses_contact):
        cluster.harness.advance(seconds=30)
    cluster.end("failed", "queued", cause="expired", message="queued in Slurm (Priority)")
    assert (cluster.task.state, cluster.task.attempt, cluster.task.job_id) == ("expired", 1, "7_0")
    assert cluster.client.get_status(cluster.run).state == "failed"
    explanation = cluster.client.explain_task(cluster.run, "a").explanation
    assert "its target did not start it within its start timeout of 60 s: queued in Slurm (Priority)" in explanation


def test_map_is_queued_while_its_items_are(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = Cluster(for_each=[1])
    assert get_display_state(cluster.task) == "queued"
    print_run(cluster.client.get_status(cluster.run))
    print_task(cluster.task)
    assert capsys.readouterr().out.count("○ queued") == 2


@pytest.mark.sampled
@pytest.mark.parametrize("cause", ["lost", "exit"])
@pytest.mark.parametrize("reason", ["", "Slurm takes no job now"])
def test_earlier_attempt_keeps_its_job_but_not_its_wait(cause: str, reason: str, capsys) -> None:
    cluster = Cluster(retries=1)
    cluster.beat("queued", reason)
    cluster.end("failed", cause=cause)
    assert (cluster.task.job_id, cluster.task.node) == (None, None)
    print_task(cluster.task)
    assert capsys.readouterr().out.endswith("it was job 7_0 on n1\n")


def test_job_that_is_cancelled_in_the_queue_never_started() -> None:
    cluster = Cluster()
    cluster.client.cancel(cluster.run)
    cluster.harness.settle()
    cluster.end("cancelled", "queued", cause="cancelled", seconds=100)
    assert (cluster.task.state, cluster.task.job_id, cluster.task.started_at) == ("cancelled", "7_0", None)


@pytest.mark.sampled
@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize("reason", [REASON, REASON[-95:].strip()], ids=["long", "short"])
def test_remedy_is_never_cut_off(has_failed: bool, reason: str, capsys, monkeypatch) -> None:
    cluster = Cluster()
    cluster.beat("queued", reason, job_id="7_0")
    if has_failed:
        cluster.end("failed", "queued", cause="rejected", message=reason)
    assert reason in cluster.client.explain_task(cluster.run, "a").explanation
    for columns in ("80", "120", "200", ""):
        monkeypatch.setenv("COLUMNS", columns)
        print_task(cluster.task)
        print_run(cluster.client.get_status(cluster.run))
        assert capsys.readouterr().out.count(reason) == 2


def test_run_keeps_the_newest_report_of_a_bounded_number_of_pilots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "MAX_PILOTS", 2)
    cluster = Cluster()
    for job_id, elapsed_s in [("10", 0), ("9", 20), ("11", 50), ("9", 30), ("9", 25), ("10", 10)]:
        pilot = PilotReport(cpus=4, jobs=elapsed_s // 10, elapsed_s=elapsed_s, busy_cpu_s=60)
        cluster.beat("running", job_id=job_id, node="n1", pilot=pilot)
        assert cluster.client.explain_run(cluster.run).pilots
    cluster.end("succeeded")
    pilots = cluster.client.explain_run(cluster.run).pilots
    assert [*map(format_pilot, pilots), format_pilot_totals(pilots)] == [
        "job 9 on n1: 4 cores, 3 tasks in 30 s, 50 % busy",
        "job 10 on n1: 4 cores, 1 task in 10 s, 100 % busy",
        "2 batch jobs, 4 tasks, cores 62 % busy",
    ]


PILOT = PilotReport(cpus=1, jobs=1, elapsed_s=1, busy_cpu_s=1)


def test_only_the_attempt_that_ran_in_a_pilot_says_so(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = Cluster(retries=1)
    cluster.beat("running", job_id="7_0", node="n1", pilot=PILOT)
    assert "on n1 in pilot job 7_0 since" in cluster.client.explain_task(cluster.run, "a").explanation
    cluster.end("failed", cause="lost")
    assert cluster.task.in_pilot is None
    print_task(cluster.task)
    assert capsys.readouterr().out.endswith("it was job 7_0 (pilot) on n1\n")


@pytest.mark.parametrize(
    ("phase", "pilot", "expected"), [("queued", None, True), ("running", None, False), ("queued", PILOT, False)]
)
def test_short_job_ran_briefly_and_outside_a_pilot(phase: str, pilot: PilotReport | None, expected: bool) -> None:
    cluster = Cluster()
    for _ in range(16):
        cluster.beat(phase, job_id="7_0", pilot=pilot)
        cluster.harness.advance(seconds=20)
    cluster.end("succeeded", seconds=1)
    assert is_short_job(cluster.task) is expected
