"""The task executors of simulated workers, and a log of where and when each attempt started and ended.

Jobs run under simulated runners. Like `warrener.runner`, a runner survives a crash or freeze of its worker, and
enforces the lease. All other tasks run inside the worker, and die or freeze with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from tests.simulation.broker import NO_PROCESS_CONTEXT
from tests.simulation.faults import FaultRates
from tests.simulation.loop import CURRENT_PROCESS, SimLoop, SimProcess
from tests.simulation.trace import Trace
from tests.support.random_workflows import make_item_page
from tests.support.scheduler_harness import NO_FILES, answer_file_request
from tests.support.spool import MemorySpool
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import MissingContentError
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import await_uninterruptibly
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import FILES_FIELD
from warrener.model.ids import AttemptRef, TaskRef
from warrener.model.pools import DEFAULT_POOL, get_worker_pool
from warrener.model.task_kinds import TaskKind
from warrener.runner.job_list import QUICK_S
from warrener.targets.base import JobHandle, JobNotStartedError
from warrener.targets.job_lists import JobList, ListMember
from warrener.worker.executor import AssignedAttempt
from warrener.worker.persistence.spool import SpooledReport

FAILING_EXIT, CONTINUE_EXIT = 3, 85

THAW_GRACE_S = 4.0
"""How long a task that runs inside a worker may continue after the worker is thawed.

Nothing inside a frozen process can be stopped. Afterwards, the worker checks its leases once per second, and a task
that it stops may need time to clean up.
"""


@dataclass(eq=False)
class Execution:
    """One execution of an attempt that is in progress."""

    ref: AttemptRef
    worker: str
    process: SimProcess | None
    """The process that executes the attempt, or `None` if a job runner does."""
    assignment: AssignedAttempt | None
    key: str | None = None
    """The cache key, if any. It is also `None` if `on_lost` allows the attempt to outlive its lease."""

    @property
    def claimed(self) -> bool:
        return self.assignment is None or self.assignment.lease_until_s is not None


class ExecutionLog:
    """Records which worker executed which attempt, and checks that executions do not overlap."""

    def __init__(self, loop: SimLoop, trace: Trace) -> None:
        self._loop, self._trace = loop, trace
        self.active: dict[TaskRef, list[Execution]] = {}
        self.pools: tuple[str, ...] = (DEFAULT_POOL,)
        self.corrupted_runs: Container[str] = ()
        """These runs are aborted at once, and give up their keys before their jobs have stopped."""
        self.claimed_starts: dict[AttemptRef, str] = {}
        self.outputs: dict[AttemptRef, list[Any]] = {}
        self.results: list[Any] = []
        """The outputs that may be in the result cache."""
        self.tokens: list[str] = []
        """The tokens of the deferred tasks that have not received a callback yet."""
        self.recreating: set[tuple[str, int]] = set()
        """The tasks that run a cached job again, which they do without a lease on its key."""
        self.numbers = 0
        self.on_dispatch: Callable[[Dispatch], None] = lambda dispatch: None
        """Called with each dispatch when its execution begins."""

    def begin(
        self, dispatch: Dispatch, worker: str, process: SimProcess | None, assignment: AssignedAttempt | None
    ) -> Execution:
        self.on_dispatch(dispatch)
        ref = dispatch.ref
        is_exclusive = dispatch.on_lost == "retry" and ref.task not in self.recreating
        execution = Execution(ref, worker, process, assignment, _get_cache_key(dispatch) if is_exclusive else None)
        if get_worker_pool(worker) not in self.pools:
            self._loop.violate(f"{ref} began on {worker}, whose pool does not serve its project")
        self._trace.add(worker, "begin", ref, "claimed" if execution.claimed else "direct")
        if execution.claimed:
            if ref in self.claimed_starts:
                self._loop.violate(f"the claimed attempt {ref} began on {self.claimed_starts[ref]}, and on {worker}")
            self.claimed_starts[ref] = worker
        self.active.setdefault(ref.task, []).append(execution)
        self.check(ref.task)
        same_key = [
            item
            for some in self.active.values()
            for item in some
            if item.key == execution.key and self._is_subject_to_lease(item) and item.ref.run not in self.corrupted_runs
        ]
        if execution.key and len(same_key) > 1:
            self._loop.violate(f"two attempts of one key are at work: {same_key[0].ref} and {same_key[1].ref}")
        return execution

    def end(self, execution: Execution, what: str) -> None:
        self._trace.add(execution.worker, "end", execution.ref, what)
        if what != "died":  # A process that died may have been frozen until its death.
            self._check_lease(execution)
        self.active[execution.ref.task].remove(execution)
        if not self.active[execution.ref.task]:
            del self.active[execution.ref.task]

    def make_output(self, dispatch: Dispatch) -> dict[str, Any]:
        """Create an output that identifies this execution uniquely."""
        self.numbers += 1
        if "source" in dispatch.body:
            return make_item_page(dispatch)
        if token := dispatch.body.get("args", {}).get("token"):
            self.tokens.append(token)
            self.outputs[dispatch.ref] = [token]  # The task may succeed only with the output of its callback.
            return {"deferred": True}
        output: dict[str, Any] = {"attempt": str(dispatch.ref), "v": self.numbers}
        self.outputs.setdefault(dispatch.ref, []).append(output)
        if _get_cache_key(dispatch):
            self.results.append(output)
        return output

    def handle_process_death(self, process: SimProcess) -> None:
        for some in list(self.active.values()):
            for execution in list(some):
                if execution.process is process:
                    self.end(execution, "died")

    def check(self, task: TaskRef) -> None:
        """Check that at most one claimed attempt of a task is executing, as far as leases can guarantee it."""
        executing = [
            execution
            for execution in self.active.get(task, ())
            if execution.claimed and self._is_subject_to_lease(execution)
        ]
        if len(executing) > 1:
            executors = " and ".join(f"{execution.ref} on {execution.worker}" for execution in executing)
            self._loop.violate(f"two claimed attempts of one task are at work: {executors}")

    def _check_lease(self, execution: Execution) -> None:
        """Check that an execution inside a worker ends with its lease, even if no other attempt has started."""
        assignment = execution.assignment
        if (
            assignment is None
            or assignment.lease_until_s is None
            or assignment.dispatch.on_lost != "retry"
            or not self._is_subject_to_lease(execution)
        ):
            return
        late_s = self._loop.now_s - assignment.lease_until_s
        if late_s > THAW_GRACE_S:
            self._loop.violate(f"{execution.ref} went on for {late_s:.1f} s after its lease on {execution.worker}")

    def _is_subject_to_lease(self, execution: Execution) -> bool:
        process = execution.process
        return process is None or (not process.frozen and self._loop.now_s - process.thawed_s > THAW_GRACE_S)


SHORT_PROGRAM = "short"
"""The program of jobs that usually succeed at once."""

_OUTPUTS = NO_FILES._replace(outputs="a" * 64, output_digest="a")
"""What cached jobs write. The jobs that read it often find it missing."""


def _get_cache_key(dispatch: Dispatch) -> str | None:
    key: str | None = (dispatch.body.get("args") or dispatch.body.get("env") or {}).get("KEY")
    return key


class _CustomBaseError(BaseException):
    """An exception of a third-party library that does not derive from `Exception`."""


class _UnprintableError(Exception):
    def __str__(self) -> str:
        raise RuntimeError("nobody may know")


_UNUSUAL_EXCEPTIONS = (_CustomBaseError, _UnprintableError, MemoryError, SystemExit, KeyboardInterrupt, GeneratorExit)
"""Exceptions that task functions can raise and that are hard to handle. `except Exception` misses several of them."""


@dataclass(frozen=True)
class TaskBehavior:
    """The duration and the outcome of one execution, chosen at random in advance."""

    seconds: float
    outcome: str
    cleanup_s: float

    @classmethod
    def draw(cls, rng: Random, dispatch: Dispatch) -> TaskBehavior:
        if dispatch.body.get("argv") == [SHORT_PROGRAM] and rng.random() < 0.92:
            return cls(0.002, "success", 0.0)
        seconds = rng.choice((0.0, 0.02, 0.3, 0.3, 1.5, 1.5, 5.0, 14.0, 40.0, 40.0)) * rng.uniform(0.5, 1.0)
        outcome = rng.choices(("success", "exit", "error", "hang", "wide"), (77, 10, 5, 5, 3))[0]
        if outcome == "wide" and dispatch.task_kind is TaskKind.JOB:
            outcome = "error"  # A job's exceptions never reach its worker.
        if outcome == "hang" and dispatch.timeout_s is None:
            outcome = "success"
        if dispatch.body.get("checkpoint") and rng.random() < 0.4:
            seconds, outcome = seconds / 4, "saved"
        return cls(seconds if outcome != "hang" else 1e6, outcome, rng.choice((0.0, 0.0, 0.1, 2.0)))


class SimInProcessExecutor:
    """Executes calls and staging tasks inside the worker."""

    enforces_lease = True

    def __init__(self, kind: TaskKind, worker: str, executions: ExecutionLog, rng: Random) -> None:
        self.kind, self._worker, self._executions, self._rng = kind, worker, executions, rng

    async def execute(self, assignment: AssignedAttempt) -> Any:
        behavior = TaskBehavior.draw(self._rng, assignment.dispatch)
        execution = self._executions.begin(assignment.dispatch, self._worker, CURRENT_PROCESS.get(), assignment)
        outcome = "stopped"
        try:
            try:
                await asyncio.sleep(behavior.seconds)
            except asyncio.CancelledError:
                await asyncio.sleep(behavior.cleanup_s)
                raise
            outcome = behavior.outcome
            if behavior.outcome == "exit":
                raise TaskFailedError(FailureCause.EXIT, "it ended with code 3", exit_code=FAILING_EXIT)
            if behavior.outcome == "error":
                raise ValueError("it raised")
            if behavior.outcome == "wide":
                error_type = self._rng.choice(_UNUSUAL_EXCEPTIONS)
                raise error_type
            assignment.log("stdout", f"{assignment.ref} is done\n")
            return self._executions.make_output(assignment.dispatch)
        finally:
            self._executions.end(execution, outcome)

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        pass

    async def recover(self) -> Sequence[AssignedAttempt]:
        return ()

    async def clean_up(self, ref: AttemptRef) -> None:
        pass


@dataclass(eq=False)
class SimJob:
    """A simulated job and the state of its runner."""

    dispatch: Dispatch
    token: str
    instance_id: Any
    lease_until_s: float
    execution: Execution
    behavior: TaskBehavior
    ended: str | None = None
    output: Any = None
    ending: bool = False


class SimJobRunners:
    """The job runners on one worker's host."""

    def __init__(self, worker: str, loop: SimLoop, executions: ExecutionLog, rng: Random) -> None:
        self._worker, self._loop, self._executions, self._rng = worker, loop, executions, rng
        self.jobs: dict[AttemptRef, SimJob] = {}
        self.unstarted: dict[AttemptRef, AssignedAttempt] = {}
        """What the journals of lists say about the jobs that are waiting in them."""
        self._waiters: list[asyncio.Future[None]] = []

    def start(self, assignment: AssignedAttempt) -> SimJob:
        """Start the job for an assignment, or return the existing job."""
        ref, dispatch = assignment.ref, assignment.dispatch
        job = self.jobs.get(ref)
        if job is not None:
            return job
        behavior = TaskBehavior.draw(self._rng, dispatch)
        # The worker was frozen and the lease has expired, so the runner does not start the job.
        if self._lease(assignment) <= self._loop.now_s:
            job = SimJob(
                dispatch,
                assignment.token,
                assignment.instance_id,
                0.0,
                Execution(ref, self._worker, None, None),
                behavior,
            )
            job.ended = "lease"
            self.jobs[ref] = job
            return job
        execution = self._executions.begin(dispatch, self._worker, None, None)
        job = SimJob(dispatch, assignment.token, assignment.instance_id, self._lease(assignment), execution, behavior)
        self.jobs[ref] = job
        self._call_later(behavior.seconds, lambda: self._end(job, behavior.outcome))
        if dispatch.timeout_s is not None:
            self._call_later(dispatch.timeout_s, lambda: self._end_soon(job, "timeout"))
        self._watch(job)
        return job

    def extend(self, assignment: AssignedAttempt) -> None:
        job = self.jobs.get(assignment.ref)
        if job is not None:
            job.lease_until_s = self._lease(assignment)

    def stop(self, job: SimJob, reason: str) -> None:
        self._end_soon(job, reason)

    async def wait(self, job: SimJob) -> None:
        while job.ended is None:
            waiter = self._loop.create_future()
            self._waiters.append(waiter)
            await waiter

    @staticmethod
    def _lease(assignment: AssignedAttempt) -> float:
        if assignment.lease_until_s is None or assignment.dispatch.on_lost != "retry":
            return float("inf")
        return assignment.lease_until_s

    def _watch(self, job: SimJob) -> None:
        """Enforce the lease. Whenever the known expiry time passes, check whether the lease has been extended."""
        if job.ended is not None or job.lease_until_s == float("inf"):
            return
        left_s = job.lease_until_s - self._loop.now_s
        if left_s <= 0:
            self._end_soon(job, "lease")
        else:
            self._call_later(left_s, lambda: self._watch(job))

    def _end_soon(self, job: SimJob, reason: str) -> None:
        if job.ended is None and not job.ending:
            job.ending = True
            self._call_later(min(2.0, job.behavior.cleanup_s), lambda: self._end(job, reason))

    def _end(self, job: SimJob, reason: str) -> None:
        if job.ended is not None:
            return
        job.ended = reason
        if reason == "success":
            job.output = self._executions.make_output(job.dispatch)
        self._executions.end(job.execution, reason)
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def _call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, callback, context=NO_PROCESS_CONTEXT)


class SimJobExecutor:
    """Executes jobs under runners, as `job_submission` does."""

    kind = TaskKind.JOB
    enforces_lease = True

    def __init__(self, runners: SimJobRunners, site: SiteLayout, loop: SimLoop, rng: Random) -> None:
        self._runners, self._site, self._loop, self._rng = runners, site, loop, rng

    async def execute(self, assignment: AssignedAttempt) -> Any:
        if FILES_FIELD in assignment.dispatch.body:
            await asyncio.sleep(self._rng.choice((0.0, 0.02, 1.5)))
            if self._rng.random() < 0.05:
                raise TaskFailedError(FailureCause.LOST, "its worker has given up")
            return answer_file_request(assignment.dispatch)
        job = self._runners.jobs.get(assignment.ref)  # A previous worker instance may have started the job.
        if job is None and (layers := assignment.dispatch.layers) and self._rng.random() < 0.3:
            raise MissingContentError("file", [self._rng.choice(layers).task])
        try:
            await self._disk()
            if assignment.job_list is not None:
                await self._wait_in_list(assignment, assignment.job_list)
            job = self._runners.start(assignment)
            assignment.is_recoverable = assignment.dispatch.on_lost == "retry"
            self._runners.extend(assignment)
            await self._runners.wait(job)
        except asyncio.CancelledError:
            job = self._runners.jobs.get(assignment.ref) if assignment.job_list is not None else job
            if assignment.stop_reason is not None and job is not None:
                self._runners.stop(job, assignment.stop_reason)
                await _await_uninterrupted(self._runners.wait(job))
            raise
        match job.ended:
            case "success":
                assignment.files = _OUTPUTS if _get_cache_key(assignment.dispatch) else NO_FILES
                return job.output
            case "exit":
                raise TaskFailedError(FailureCause.EXIT, "it ended with code 3", exit_code=FAILING_EXIT)
            case "saved":
                raise TaskFailedError(FailureCause.EXIT, "it has saved its state", exit_code=CONTINUE_EXIT)
            case "timeout":
                raise TaskFailedError(FailureCause.TIMEOUT, "it ran longer than its timeout")
            case "lease" | "revoked":
                raise TaskFailedError(FailureCause.LOST, "its lease ran out")
            case "error":
                raise TaskFailedError(FailureCause.ERROR, "it could not be started")
        raise TaskFailedError(FailureCause.CANCELLED, f"it was stopped: {job.ended}")

    def get_list_key(self, dispatch: Dispatch) -> Hashable | None:
        return None if FILES_FIELD in dispatch.body or dispatch.on_lost != "retry" else dispatch.run

    async def _wait_in_list(self, assignment: AssignedAttempt, job_list: JobList) -> None:
        if self._rng.random() < 0.03:  # It has a large input.
            raise JobNotStartedError
        started = self._loop.create_future()
        job_list.join(ListMember(assignment.ref, assignment, "", None, started), partial(self._run_list, job_list))
        if await await_uninterruptibly(started, job_list.close) is None:
            raise JobNotStartedError
        assignment.on_started()

    async def _run_list(self, job_list: JobList, members: list[ListMember]) -> None:
        """Start jobs in turn, until one is not quick or the list is closed. The `job` of a member is its assignment."""
        self._runners.unstarted |= {member.ref: member.job for member in members}
        await job_list.may_start.wait()
        is_idle = True
        for member in members:
            if is_idle and not job_list.is_closed:
                del self._runners.unstarted[member.ref]
                job = self._runners.start(member.job)
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._runners.wait(job), QUICK_S)
                is_idle = job.ended is not None
                member.started.set_result(JobHandle(member.ref, ""))
        for member in members:
            self._runners.unstarted.pop(member.ref, None)
        if is_idle:
            job_list.on_idle()

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        await self._disk()
        self._runners.extend(assignment)

    async def recover(self) -> Sequence[AssignedAttempt]:
        await self._disk()
        waiting, self._runners.unstarted = self._runners.unstarted, {}
        return [
            AssignedAttempt(
                job.dispatch, self._site, job.token, job.instance_id, job.lease_until_s, log=lambda stream, text: None,
                is_unstarted=ref not in self._runners.jobs,
            )
            for ref, job in (waiting | self._runners.jobs).items()
        ]  # fmt: skip

    async def clean_up(self, ref: AttemptRef) -> None:
        await self._disk()
        job = self._runners.jobs.get(ref)
        if job is not None and job.ended is None:
            self._loop.violate(f"the job of {ref} was forgotten while it runs")
        self._runners.jobs.pop(ref, None)

    async def _disk(self) -> None:
        await asyncio.sleep(self._rng.choice((0.0, 0.0, 0.002)))


class SimSpool(MemorySpool):
    """A spool on a simulated disk that is slow and sometimes full."""

    def __init__(self, rng: Random, faults: FaultRates) -> None:
        super().__init__()
        self._rng, self._faults = rng, faults

    async def put(self, entries: Sequence[SpooledReport]) -> None:
        await self._disk()
        if self._rng.random() < self._faults.spool:
            raise OSError("the simulated disk is full")
        await super().put(entries)
        await self._disk()

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        await self._disk()
        await super().delete(refs)  # If this fails, the worker sends the reports again when it next starts.

    async def _disk(self) -> None:
        await asyncio.sleep(self._rng.choice((0.0, 0.001, 0.02)))


async def _await_uninterrupted(awaitable: Any) -> None:
    task = asyncio.ensure_future(awaitable)
    while not task.done():
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError:
            continue
