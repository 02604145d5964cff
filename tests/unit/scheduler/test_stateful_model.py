"""Stateful property test of the scheduler with reordered, late, duplicated and forged messages.

The in-memory state must always match the database, and every run must finish.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta
from typing import Any

from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from tests.support.sampling import case_count
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.broker.base import BrokerDelivery
from warrener.core.errors import ConflictError, FailureCause
from warrener.messages.base import AttemptScopedModel, MessageBody
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.dispatches import ClaimGrant
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage, RunSubmission
from warrener.model.ids import AttemptRef, RunId, TaskRef
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand

WORKFLOWS: list[dict[str, Any]] = [
    {"a": call(retries={"count": 1, "delay": "5s"})},
    {"a": job(), "b": call(args={"x": "{{ tasks.a.output }}"}), "c": job(needs=["a"])},
    {"a": call(), "b": call(), "c": call(once=True, needs=["a", "b"]), "d": job(needs=["c"], slots=3)},
    {"a": job(on_lost="hold"), "b": job(on_lost="fail"), "c": call(needs=["a"])},
    {"a": call(start_timeout="30s", priority=9), "b": call(args={"x": "{{ tasks.a.output.x }}"})},
    {"a": job(lease="2m", retries=2, deadline="1m")},
]
PICK = st.integers(0, 1_000_000)
OUTCOMES = st.sampled_from(
    [*[AttemptOutcome.SUCCEEDED] * 3, AttemptOutcome.FAILED, AttemptOutcome.FAILED, AttemptOutcome.CANCELLED]
)
CAUSES = {
    AttemptOutcome.SUCCEEDED: None,
    AttemptOutcome.FAILED: FailureCause.EXIT,
    AttemptOutcome.CANCELLED: FailureCause.CANCELLED,
}


class SimulatedCrashError(Exception):
    """Simulates the process dying in the middle of a transaction."""


class SchedulerMachine(RuleBasedStateMachine):
    """A scheduler engine with workers that crash, forge messages and send duplicates."""

    @initialize(seed=PICK)
    def begin(self, seed: int) -> None:
        self.harness = SchedulerHarness(seed=seed)
        self.workers = [
            FakeWorker("call-a", slots=3),
            FakeWorker("call-b", slots=2),
            FakeWorker("job-a", TaskKind.JOB, slots=3),
            FakeWorker("job-b", TaskKind.JOB, slots=4, site="other"),
            FakeWorker("job-a", TaskKind.JOB, slots=3, instance_id="b2"),
        ]
        self.delivered: list[BrokerDelivery] = []
        self.keys = 0
        self.ended: dict[TaskRef, tuple[TaskState, int, str | None]] = {}
        self.harness.add_workers(*self.workers[:4])

    def teardown(self) -> None:
        if hasattr(self, "harness"):
            self._drain()

    # ── Rules ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def send(self, *bodies: MessageBody) -> None:
        deliveries = [self.harness.make_delivery(body) for body in bodies]
        self.delivered += deliveries
        self.harness.deliver(*deliveries)

    @rule(which=PICK, priority=st.none() | st.integers(0, 9))
    def submit(self, which: int, priority: int | None) -> None:
        self.keys += 1
        request = RunSubmission(key=str(self.keys), priority=priority)
        self.send(self.harness.make_submission(WORKFLOWS[which % len(WORKFLOWS)], request))

    @rule(picks=st.lists(PICK, min_size=1, max_size=3), worker_index=PICK)
    def claim(self, picks: list[int], worker_index: int) -> None:
        if self.harness.dispatches:
            self.send(
                self.workers[worker_index % len(self.workers)].claim(
                    *(self._pick(self.harness.dispatches, pick) for pick in picks)
                )
            )

    @rule(which=PICK)
    def claim_the_newest(self, which: int) -> None:
        dispatches = [dispatch for dispatch in self.harness.dispatches[-4:] if dispatch.token is None]
        if dispatches:
            dispatch = self._pick(dispatches, which)
            eligible = [worker for worker in self.workers if worker.kind is dispatch.task_kind]
            self.send(self._pick(eligible, which).claim(dispatch))

    @rule(which=PICK, outcome=OUTCOMES, output=st.sampled_from([None, 1, {"x": 2}]))
    def report_granted_attempt(self, which: int, outcome: AttemptOutcome, output: Any) -> None:
        grants = [(worker, grant) for worker in self.workers for grant in worker.grants[-4:]]
        if grants:
            worker, grant = self._pick(grants, which)
            self.send(worker.report(grant, outcome, cause=CAUSES[outcome], output=output))

    @rule(which=PICK, outcome=OUTCOMES, output=st.sampled_from([None, 1, {"x": 2}]))
    def report_a_direct_call(self, which: int, outcome: AttemptOutcome, output: Any) -> None:
        direct = [dispatch for dispatch in self.harness.dispatches[-8:] if dispatch.token is not None]
        if direct:
            self.send(
                self.workers[which % 2].report(self._pick(direct, which), outcome, cause=CAUSES[outcome], output=output)
            )

    @rule(which=PICK, worker_index=PICK)
    def forge(self, which: int, worker_index: int) -> None:
        if self.harness.dispatches:
            dispatch = self._pick(self.harness.dispatches, which)
            self.send(
                self.workers[worker_index % len(self.workers)].report(dispatch.model_copy(update={"token": "0" * 32}))
            )

    @rule(worker_index=PICK, holds=st.booleans(), state=st.sampled_from(["up", "up", "up", "draining", "leaving"]))
    def send_heartbeat(self, worker_index: int, holds: bool, state: str) -> None:
        worker = self.workers[worker_index % len(self.workers)]
        self.send(worker.heartbeat(*(worker.grants[-6:] if holds else []), state=state))

    @rule(worker_index=PICK, status=st.sampled_from(["failed", "alive", "left"]), full=st.booleans())
    def send_membership_update(self, worker_index: int, status: Any, full: bool) -> None:
        name = self.workers[worker_index % len(self.workers)].name
        self.send(MembershipUpdate(members=[GossipMemberInfo(name=name, status=status)], is_snapshot=full))

    @rule(seconds=st.sampled_from([0.5, 5, 20, 40, 70, 700]))
    def advance_time(self, seconds: float) -> None:
        self.harness.advance(seconds=seconds)

    @rule(which=PICK, by_message=st.booleans())
    def cancel(self, which: int, by_message: bool) -> None:
        runs = self.harness.list_runs()
        if runs and by_message:
            self.send(CancelRunsMessage(owner="me", runs=[self._pick(runs, which)]))
        elif runs:
            self.harness.transact(
                lambda tx: tx.write(
                    ChangeSet(
                        commands=RunCommandChanges(
                            new=[NewRunCommand(self._pick(runs, which), "cancel", self.harness.now)]
                        )
                    )
                )
            )

    @rule(which=PICK)
    def rerun(self, which: int) -> None:
        runs = self.harness.list_runs()
        if runs:
            with suppress(ConflictError):  # The run is active, or has succeeded.
                self.harness.request_rerun(self._pick(runs, which))

    @rule(which=st.lists(PICK, min_size=1, max_size=5))
    @precondition(lambda self: self.delivered)
    def redeliver(self, which: list[int]) -> None:
        self.harness.deliver(*(self._pick(self.delivered, item) for item in which))

    @rule(which=st.lists(PICK, min_size=1, max_size=5))
    @precondition(lambda self: self.delivered)
    def redeliver_with_new_ids(self, which: list[int]) -> None:
        old = [self._pick(self.delivered, item) for item in which]
        self.harness.deliver(*(self.harness.make_delivery(item.body, kind=item.kind) for item in old))

    @rule()
    def crash(self) -> None:
        self.harness.crash()

    @rule(which=st.lists(PICK, min_size=1, max_size=3))
    @precondition(lambda self: self.delivered)
    def crash_before_the_commit(self, which: list[int]) -> None:
        deliveries = [
            self.harness.make_delivery(item.body, kind=item.kind)
            for item in (self._pick(self.delivered, n) for n in which)
        ]

        def die(tx: Any) -> None:
            self.harness.engine.tick(tx, deliveries, [], self.harness.now)
            raise SimulatedCrashError

        try:
            self.harness.transact(die)
        except SimulatedCrashError:
            self.harness.crash()

    # ── Invariants ────────────────────────────────────────────────────────────────────────────────────────────────

    @invariant()
    def state_matches_database(self) -> None:
        if hasattr(self, "harness"):
            self.harness.check_invariants()

    @invariant()
    def an_attempt_has_one_holder(self) -> None:
        if hasattr(self, "harness"):
            holders: dict[AttemptRef, FakeWorker] = {}
            for worker in self.workers:
                for grant in worker.grants:
                    assert holders.setdefault(grant.ref, worker) is worker

    @invariant()
    def finished_tasks_stay_finished(self) -> None:
        if not hasattr(self, "harness"):
            return
        for run in self.harness.list_runs():
            for row in self._tasks(run):
                now = (row.state, row.attempt, row.output)
                before = self.ended.get(row.ref, now)
                assert before == now
                if row.state in FINAL_TASK_STATES:
                    self.ended[row.ref] = now

    # ── Teardown ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _drain(self) -> None:
        """Have well-behaved workers complete all remaining work, and assert that every run finishes."""
        harness = self.harness
        harness.crash()
        harness.deliver(MembershipUpdate(members=[], is_snapshot=True))
        honest = {kind: FakeWorker(f"honest-{kind}", kind, slots=50) for kind in (TaskKind.CALL, TaskKind.JOB)}
        other = FakeWorker("honest-other", TaskKind.JOB, slots=50, site="other")
        for _ in range(60):
            harness.now += timedelta(seconds=20)
            harness.add_workers(*honest.values(), other)
            for row in [row for run in harness.list_runs() for row in self._tasks(run)]:
                if row.attempt == 0:
                    continue
                part = AttemptScopedModel(run=row.run, n=row.n, attempt=row.attempt)
                if row.instance_id is not None:  # The worker that holds the attempt reports success.
                    token = harness.config.keys.claims.token(row.attempt_ref, row.worker, row.instance_id)
                    grant = ClaimGrant(**dict(part), token=token, seq=0)
                    harness.deliver(
                        FakeWorker(row.worker, TaskKind(row.kind), instance_id=row.instance_id).report(
                            grant, output={"x": 1}
                        )
                    )
                elif row.state is TaskState.DISPATCHED:
                    harness.deliver(
                        *(worker.claim(part) for worker in (*honest.values(), other) if worker.kind == row.kind)
                    )
            if all(harness.get_run(run).state in FINAL_RUN_STATES for run in harness.list_runs()):
                break
        self.state_matches_database()
        self.finished_tasks_stay_finished()
        for run in harness.list_runs():
            assert harness.get_run(run).state in FINAL_RUN_STATES, {
                row.name: (row.state, row.due_at) for row in self._tasks(run)
            }
            last = [event.state for event in harness.events if event.run == run and event.n is None][-1]
            assert last == RunState(harness.get_run(run).state)
        harness.deliver()
        harness.deliver()
        assert harness.transact(lambda tx: tx.messages.list_unsent(range(4), 10)) == []
        state = harness.engine.state
        assert not state.attempts.in_flight
        assert not state.ready_queues.rows
        assert not state.attempts.leases
        assert not state.runs.sites

    def _tasks(self, run: RunId) -> Any:
        return self.harness.transact(lambda tx: tx.tasks.list_by_run(run))

    def _pick(self, among: Any, number: int) -> Any:
        return among[number % len(among)]


TestScheduler = SchedulerMachine.TestCase
TestScheduler.settings = settings(
    max_examples=case_count(50),
    stateful_step_count=30,
    deadline=None,
    suppress_health_check=list(HealthCheck),
    # Shrinking takes minutes. Add `Phase.shrink` when investigating a failure.
    phases=(Phase.explicit, Phase.reuse, Phase.generate),
)
