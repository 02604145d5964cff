"""The lifecycle of a worker's attempts: starting, running, stopping and reporting them.

An attempt starts in one of two ways:

* A *claimed* attempt takes its slots and sends a claim to the scheduler. It runs when the claim is granted, provided
  that enough of the lease remains. A dispatch that has brought a recent grant along needs no claim.
* A *direct* call runs immediately. If it is still running after a second, the worker requests a lease, and the grant
  turns it into a claimed attempt.

Short jobs arrive several to a message, and share their commits. They are all claimed when the first gets a slot, and
run in lists where their executor can do that (see `attempt_lists.py`). If they turn out not to be short, the grants of
those that have not started are released, and the message returns to its queue.

A finished attempt is reported through the spool if it was claimed, and in the next batch if it was direct. It is not
reported at all if it now belongs to another worker.

Recently started attempts are remembered, so that a redelivered dispatch runs only once. If a stopped attempt leaves a
thread running, no other attempt of the same task starts on this worker until that thread exits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, TypeVar

import structlog

from warrener.fs.threads import current_batcher
from warrener.messages.dispatches import ClaimRejection, Dispatch, StopAttemptCommand
from warrener.model.ids import AttemptRef, RunId, TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.runtime.crash_points import crash_point
from warrener.worker import results
from warrener.worker.attempt_lists import AttemptList, is_listable, take_followers
from warrener.worker.attempt_runner import AttemptRunner, discard_log
from warrener.worker.executor import AssignedAttempt, ListingExecutor, PoolSecretsKey, RecoverableExecutor, TaskExecutor
from warrener.worker.instance_context import WorkerInstanceContext
from warrener.worker.models import (
    ActiveAttempt,
    DispatchDelivery,
    GrantedClaim,
    PendingDispatch,
    ack_finished_deliveries,
    requeue_deliveries,
)
from warrener.worker.persistence.running_attempts import RunningAttemptTable
from warrener.worker.protocol.claims import AttemptClaimSender
from warrener.worker.protocol.leases import AttemptLeaseTracker
from warrener.worker.protocol.log_sender import LogSender
from warrener.worker.protocol.reports import DirectCallReportSender, SpooledReportSender
from warrener.worker.slots import SlotAllocator, is_direct

if TYPE_CHECKING:
    from warrener.targets.job_lists import JobList

T = TypeVar("T")
ClaimTask: TypeAlias = asyncio.Future[GrantedClaim | ClaimRejection | None]

MAX_RECENT_ATTEMPTS = 50_000
RECENT_ATTEMPT_TTL_S = 600.0
"""How long an attempt is remembered. Redelivery happens soon after a connection failure, or not at all."""
_RECENT_ATTEMPT_BUCKETS = 512


class RecentAttemptSet:
    """A bounded set of recent attempts.

    It has two generations. The older one is dropped when the newer one is full or ten minutes old. Each is a hash table
    whose buckets are concatenated references. An attempt takes about 25 bytes in it, instead of 200 bytes in a `set`.
    """

    def __init__(self) -> None:
        self._new = self._create_buckets()
        self._old = self._create_buckets()
        self._new_count = 0
        self._since_s = 0.0

    def add(self, ref: AttemptRef, now_s: float) -> None:
        if self._new_count >= MAX_RECENT_ATTEMPTS or now_s - self._since_s >= RECENT_ATTEMPT_TTL_S:
            self._old, self._new = self._new, self._create_buckets()
            self._new_count = 0
            self._since_s = now_s
        self._new[hash(ref) % _RECENT_ATTEMPT_BUCKETS] += f"<{ref}>".encode()
        self._new_count += 1

    def __contains__(self, ref: AttemptRef) -> bool:
        bucket = hash(ref) % _RECENT_ATTEMPT_BUCKETS
        entry = f"<{ref}>".encode()
        return entry in self._new[bucket] or entry in self._old[bucket]

    @staticmethod
    def _create_buckets() -> list[bytearray]:
        return [bytearray() for _ in range(_RECENT_ATTEMPT_BUCKETS)]


class LingeringThreadTracker:
    """Holds back a task's new attempts while the thread of its earlier, stopped attempt is still running."""

    def __init__(self) -> None:
        self._deferred: dict[TaskRef, list[PendingDispatch]] = {}

    def add(self, task: TaskRef, thread: Future[Any], on_exit: Callable[[], None]) -> None:
        """Track a thread, and call `on_exit` on the current event loop when it exits."""
        loop = asyncio.get_running_loop()
        self._deferred.setdefault(task, [])

        def notify(_: Future[Any]) -> None:
            with suppress(RuntimeError):  # The loop is closed, so the worker has already shut down.
                loop.call_soon_threadsafe(on_exit)

        thread.add_done_callback(notify)

    def defer(self, item: PendingDispatch) -> bool:
        """Hold back a dispatch if a stopped attempt of its task still has a thread, and return whether it does."""
        deferred = self._deferred.get(item.ref.task) if self._deferred else None
        if deferred is None:
            return False
        deferred.append(item)
        return True

    def remove(self, task: TaskRef) -> list[PendingDispatch]:
        """Stop tracking a task, and return its deferred dispatches."""
        return self._deferred.pop(task, [])


LONG_CALL_S = 1.0
"""A direct call that runs longer than this needs a lease."""

STOP_ATTEMPTS_TIMEOUT_S = 6.0
"""How long a stopping worker waits for the attempts that it has stopped. A job is killed 5 s after its SIGTERM."""

_LONG_CALL_POLL_S = 0.25
_RECOVERY_GRACE_S = 10.0
_LATE_GRANT_REASON = "its worker was delayed until the lease had almost expired"
_MAX_HOLD_S = 0.2
"""How long a report waits for those of the other attempts from its dispatch message."""
_LIST_HOLD_S = 0.02
"""The same for those of a list, whose runner has already waited for others."""

log = structlog.get_logger("warrener.worker")


class AttemptManager:
    """Starts, supervises and finishes the attempts of one worker."""

    def __init__(
        self,
        instance: WorkerInstanceContext,
        executor: TaskExecutor,
        slots: SlotAllocator,
        *,
        claims: AttemptClaimSender,
        leases: AttemptLeaseTracker,
        spooled_reports: SpooledReportSender,
        log_sender: LogSender,
        attempt_table: RunningAttemptTable,
        on_claim_result: Callable[[bool], None],
        find_heartbeat_time_s: Callable[[int], float | None],
    ) -> None:
        """Create the manager.

        `on_claim_result` is called after each claim with whether a scheduler answered. `find_heartbeat_time_s` returns
        when this instance has sent the heartbeat with a number.
        """
        self._find_heartbeat_time_s = find_heartbeat_time_s
        self._identity = instance.identity
        self._clock = instance.clock
        self._spawn = instance.spawn
        self._executor = executor
        self._slots = slots
        self._attempt_table = attempt_table
        self._on_claim_result = on_claim_result
        self._claims = claims
        self._leases = leases
        self._spooled_reports = spooled_reports
        self._log_sender = log_sender
        self.direct_reports = DirectCallReportSender(instance, log_sender, self._forget)
        self.secrets_key = PoolSecretsKey()
        self._runner = AttemptRunner(executor, instance.is_stopping)
        self.outcomes = self._runner.outcomes
        self._lingering_threads = LingeringThreadTracker()
        self._active: dict[AttemptRef, ActiveAttempt] = {}
        """Started attempts that have not been reported. A claimed attempt stays until its report is spooled."""
        self._pending_claims: dict[AttemptRef, Literal["cancelled", "revoked"] | None] = {}
        """Attempts with an unanswered claim, each with the reason of any stop request that has already arrived."""
        self._recently_started = RecentAttemptSet()
        self._stopped_early = RecentAttemptSet()
        """Attempts that were stopped before they started here. They need a claim, which the scheduler refuses."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._claiming_tasks: set[asyncio.Future[Any]] = set()
        self._long_call_poll_scheduled = False
        self._listing_executor = executor if isinstance(executor, ListingExecutor) else None
        self._listed_batches: dict[DispatchDelivery, None] = {}
        """The messages that have dispatches waiting in lists."""

    # ── Starting ──

    def start_pending(self) -> None:
        """Start as many pending dispatches as fit into the free slots."""
        while item := self._slots.take_next(self._handle_duplicate):
            if (use_slot := item.batch.prepared.pop(item.ref, None)) is not None:
                use_slot(item.dispatch)
            elif is_direct(item) and item.ref not in self._stopped_early:
                self._spawn_tracked(self._run_direct(self._register_direct(item)))
            else:
                claim = self._claim_with_batch(item)
                if followers := take_followers(item, self._slots, self._get_list_key):
                    self._start_list(item, claim, followers).use_slot(item.dispatch)
                else:
                    item.batch.running += 1
                    self._spawn_tracked(self._run_claimed(item, claim))
        while self._slots.running_lists and (item := self._slots.peek_ahead()) and self._can_prepare(item):
            item.batch.started = True
            claim = self._claim_with_batch(item)
            followers = take_followers(item, self._slots, self._get_list_key)
            item.batch.prepared[item.ref] = self._start_list(item, claim, followers).use_slot

    @property
    def has_lists(self) -> bool:
        """Whether any dispatch is waiting in a list."""
        return bool(self._listed_batches)

    async def requeue_waiting(self) -> None:
        """Return the messages whose dispatches are waiting for a slot, or in a list, to their queue."""
        await self.requeue([*dict.fromkeys([*self._slots.remove_waiting(), *self._listed_batches])])

    async def requeue(self, batches: Sequence[DispatchDelivery]) -> None:
        """Return messages to their queue. One whose waiting dispatches were claimed first waits for their release."""
        for batch in batches:
            for ref, grant in batch.grants.items() if not (batch.started or batch.is_withdrawn) else ():
                if not self._is_known(ref):  # The scheduler must learn that the attempt is not running.
                    self._pending_claims[ref] = None
                    batch.prefetched_claims[ref] = released = asyncio.get_running_loop().create_future()
                    released.set_result(GrantedClaim(grant.token, 0.0, dispatched_at=grant.dispatched_at))
            if batch.prefetched_claims or batch.listed:
                self._withdraw(batch)
        await requeue_deliveries(batch for batch in batches if not (batch.prefetched_claims or batch.listed))

    def _withdraw(self, batch: DispatchDelivery) -> None:
        """Start no further dispatch of a message, and requeue it once their grants have been released."""
        if not batch.is_withdrawn:
            batch.is_withdrawn = True
            for job_list in [*batch.listed.values()]:
                job_list.close()
            self._spawn_claiming(self._release_and_requeue(batch))

    async def recover(self) -> bool:
        """Resume the attempts that an earlier worker process left running or unreported; return whether that worked."""
        if not isinstance(self._executor, RecoverableExecutor):
            return True
        try:
            found = await self._executor.recover()
        except Exception as error:
            log.exception("cannot recover earlier attempts, their leases will expire", error=str(error))
            return False
        for assignment in found:
            if assignment.ref in self._spooled_reports or assignment.ref in self._active:
                continue
            if assignment.is_unstarted:
                report = results.build_unstarted_report(assignment.ref, assignment.token, "its worker has restarted")
                self._spooled_reports.add(report, assignment.instance_id, results.BASE_REPORT_BYTES, ())
            else:
                started_s = asyncio.get_running_loop().time()
                attempt = ActiveAttempt(assignment, assignment.ref, started_s, claimed=True, recovered=True)
                attempt.fence_from_s = self._clock.uptime_s() + _RECOVERY_GRACE_S
                self._slots.acquire(assignment.dispatch)
                self._register(attempt)
                self._spawn_tracked(self._run_recovered(attempt))
        return True

    def _handle_duplicate(self, item: PendingDispatch) -> bool:
        """Discard a duplicate dispatch or postpone a blocked one, and return whether either was done.

        A dispatch is blocked while the thread of a stopped attempt of the same task is still running.
        """
        ref = item.ref
        if ref in item.batch.prefetched_claims:
            return False
        attempt = self._active.get(ref)
        if attempt is not None and attempt.batches and not attempt.claimed:
            # The duplicate is acknowledged together with the original, once the report is confirmed.
            attempt.batches.append(item.batch)
            return True
        if not self._is_known(ref):
            return self._lingering_threads.defer(item)
        self._spawn(ack_finished_deliveries([item.batch]))
        return True

    def _is_known(self, ref: AttemptRef) -> bool:
        return (
            ref in self._active
            or ref in self._recently_started
            or ref in self._pending_claims
            or ref in self._spooled_reports
        )

    def _register(self, attempt: ActiveAttempt) -> None:
        attempt.assignment.secrets_key = self.secrets_key
        self._active[attempt.ref] = attempt
        if attempt.assignment.job_list is None:  # Otherwise it may yet be returned, and come here again.
            self._recently_started.add(attempt.ref, self._clock.uptime_s())
        self._log_sender.attach(attempt)
        if attempt.claimed:
            self._leases.hold(attempt)

    def _spawn_tracked(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = self._spawn(coroutine)
        if task is not None:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    # ── Claimed attempts ──

    async def _run_claimed(self, item: PendingDispatch, claim: ClaimTask) -> None:
        attempt: ActiveAttempt | None = None
        batch = item.batch
        try:
            attempt = await self._wait_for_grant(item, claim)
            if attempt is not None:
                await ack_finished_deliveries([batch])
                crash_point("worker.dispatch-acknowledged")
                await self._execute(attempt)
                expects_more = batch.running > 1 or bool(batch.prefetched_claims)
                self._finish_claimed(attempt, _MAX_HOLD_S if expects_more else 0.0)
        finally:
            batch.running -= 1
            self._release_slots(item.dispatch, attempt)
            self.start_pending()

    def _get_list_key(self, item: PendingDispatch) -> Hashable | None:
        return None if self._listing_executor is None else self._listing_executor.get_list_key(item.dispatch)

    def _can_prepare(self, item: PendingDispatch) -> bool:
        """Return whether a waiting dispatch may begin a list that has no slot yet."""
        is_new = item.ref in item.batch.prefetched_claims or not (item.batch.started or self._is_known(item.ref))
        return is_new and is_listable(item.batch, self._slots) and self._get_list_key(item) is not None

    def _start_list(
        self, first: PendingDispatch, claim: ClaimTask, followers: Sequence[PendingDispatch]
    ) -> AttemptList:
        """Prepare some dispatches of one message as a list."""
        batch = first.batch
        attempts = AttemptList(len(followers) + 1, self._slots, self.start_pending)
        self._listed_batches[batch] = None
        for item in (first, *followers):
            batch.listed[item.ref] = attempts.jobs
            own_claim = claim if item is first else batch.prefetched_claims.pop(item.ref)
            self._spawn_tracked(self._run_listed(item, own_claim, attempts))
        return attempts

    async def _run_listed(self, item: PendingDispatch, claim: ClaimTask, attempts: AttemptList) -> None:
        current_batcher.set(attempts.threads)
        try:
            attempt = await self._wait_for_grant(item, claim, attempts.jobs)
            if attempt is None:
                return
            attempt.assignment.on_started = partial(self._keep_listed, item)
            await self._execute(attempt)
            if attempt.is_returned:
                self._return_listed(item, claim, attempt)
            else:
                self._keep_listed(item)
                self._finish_claimed(attempt, _LIST_HOLD_S if attempts.unfinished > 1 else 0.0)
        finally:
            attempts.jobs.leave(item.ref)
            self._end_listing(item)
            attempts.finish_one()

    def _keep_listed(self, item: PendingDispatch) -> None:
        """Count a dispatch in a list as done for its message, unless that has happened."""
        if item.ref in item.batch.listed:
            self._recently_started.add(item.ref, self._clock.uptime_s())
            if item.batch.remaining > 1:
                item.batch.remaining -= 1
            else:
                self._spawn_tracked(ack_finished_deliveries([item.batch]))
            crash_point("worker.dispatch-acknowledged")
            self._end_listing(item)

    def _return_listed(self, item: PendingDispatch, claim: ClaimTask, attempt: ActiveAttempt) -> None:
        self._leases.release(attempt)
        self._forget(attempt)
        self._log_sender.drop(attempt)
        self._pending_claims[item.ref] = None
        item.batch.prefetched_claims[item.ref] = claim
        self._withdraw(item.batch)

    def _end_listing(self, item: PendingDispatch) -> None:
        batch = item.batch
        if batch.listed.pop(item.ref, None) is not None and not batch.listed:
            del self._listed_batches[batch]
            if batch.lists_settled is not None:
                batch.lists_settled.set()

    async def _run_recovered(self, attempt: ActiveAttempt) -> None:
        try:
            await self._execute(attempt)
            self._finish_claimed(attempt)
        finally:
            self._release_slots(attempt.dispatch, attempt)
            self.start_pending()

    def _release_slots(self, dispatch: Dispatch, attempt: ActiveAttempt | None) -> None:
        """Free an attempt's slots. If it left a thread that could not be stopped, free them when that thread exits."""
        if attempt is None or attempt.assignment.lingering_thread is None:
            self._slots.release(dispatch)
        else:
            self._lingering_threads.add(
                attempt.ref.task, attempt.assignment.lingering_thread, partial(self._on_lingering_thread_exit, attempt)
            )

    def _on_lingering_thread_exit(self, attempt: ActiveAttempt) -> None:
        self._slots.release(attempt.dispatch)
        for item in self._lingering_threads.remove(attempt.ref.task):
            if not item.batch.requeued:  # The token may be stale by now, so drop it and claim the attempt.
                self._slots.enqueue(item.batch, [item.dispatch.model_copy(update={"token": None})])
        self.start_pending()

    async def _execute(self, attempt: ActiveAttempt) -> None:
        self._attempt_table.add(attempt)
        try:
            await self._runner.execute(attempt)
        finally:
            self._attempt_table.remove(attempt)

    def _claim_with_batch(self, item: PendingDispatch) -> ClaimTask:
        """Claim a dispatch unless that is done, and with it the waiting jobs of its message. Return its own claim."""
        batch = item.batch
        if item.ref in batch.prefetched_claims:
            return batch.prefetched_claims.pop(item.ref)
        claim = self._start_claim(item)
        # The jobs of a message that comes back have already proved not to be short.
        if self._identity.kind is TaskKind.JOB and batch.remaining > 1 and not batch.delivery.redelivered:
            for other in self._slots.list_waiting():
                if other.batch is batch and not self._is_known(other.ref):
                    batch.prefetched_claims[other.ref] = self._start_claim(other)
        return claim

    def _start_claim(self, item: PendingDispatch) -> ClaimTask:
        self._pending_claims[item.ref] = None
        if (grant := self._find_usable_grant(item)) is None:
            return self._spawn_claiming(self._request_claim(item.dispatch))
        claim: ClaimTask = asyncio.get_running_loop().create_future()
        claim.set_result(grant)
        return claim

    def _find_usable_grant(self, item: PendingDispatch) -> GrantedClaim | None:
        """Return the grant in a dispatch, if it is meant for this instance and at least half of its lease remains."""
        grant = item.batch.grants.get(item.ref)
        if grant is None or item.ref in self._stopped_early:
            return None
        if item.dispatch.secrets and not self.secrets_key.is_known():  # The reply to a claim brings the key.
            return None
        sent_s = self._find_heartbeat_time_s(grant.seq)
        if sent_s is None or self._clock.uptime_s() > sent_s + item.dispatch.lease_s / 2:
            return None
        return GrantedClaim(grant.token, sent_s, grant.run_site, grant.pickle_key, grant.dispatched_at)

    def _spawn_claiming(self, request: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Start an exchange with a scheduler, which `close` cancels."""
        # Without a task, the worker is cancelling all that could wait for the result.
        task: asyncio.Future[T] = self._spawn(request) or asyncio.Future()
        self._claiming_tasks.add(task)
        task.add_done_callback(self._claiming_tasks.discard)
        return task

    async def _release_and_requeue(self, batch: DispatchDelivery) -> None:
        try:
            if batch.listed:
                batch.lists_settled = asyncio.Event()
                await batch.lists_settled.wait()
            await asyncio.gather(*(self._release(ref, claim) for ref, claim in batch.prefetched_claims.items()))
        finally:
            for ref in batch.prefetched_claims:
                del self._pending_claims[ref]
            batch.prefetched_claims.clear()
        await requeue_deliveries([batch])

    async def _release(self, ref: AttemptRef, claim: ClaimTask) -> None:
        reply = await claim
        if isinstance(reply, GrantedClaim):
            await self._claims.release(ref, reply)

    async def _wait_for_grant(
        self, item: PendingDispatch, claim: ClaimTask, job_list: JobList | None = None
    ) -> ActiveAttempt | None:
        """Wait for the reply to a claim, and return the attempt if it may start."""
        dispatch = item.dispatch
        reply: GrantedClaim | ClaimRejection | None = None
        try:
            reply = await claim
            self._on_claim_result(reply is not None)
            if isinstance(reply, ClaimRejection) and reply.requeue:
                reply = None
        finally:
            stop = self._pending_claims.pop(dispatch.ref, None)
            if reply is None:
                await self.requeue([item.batch])
        if isinstance(reply, GrantedClaim):
            crash_point("worker.granted")
            if reply.run_site is not None or reply.pickle_key or dispatch.grant:
                fields = {"run_site": reply.run_site, "pickle_key": reply.pickle_key, "grant": None}
                dispatch = dispatch.model_copy(update=fields)
            until_s = reply.claimed_s + dispatch.lease_s
            if self._leases.has_time_left(until_s, dispatch.lease_s):
                return self._register_granted(dispatch, reply.token, until_s, stop, job_list)
            log.warning("claim granted too late to start the attempt", attempt=str(dispatch.ref))
            self._spooled_reports.add(
                results.build_unstarted_report(dispatch.ref, reply.token, _LATE_GRANT_REASON),
                self._identity.instance_id,
                results.BASE_REPORT_BYTES,
                (),
            )
        if reply is not None:
            await ack_finished_deliveries([item.batch])
        return None

    async def _request_claim(self, dispatch: Dispatch) -> GrantedClaim | ClaimRejection | None:
        await self._leases.wait_for_instance_token()
        return await self._claims.claim(dispatch)

    def _register_granted(
        self,
        dispatch: Dispatch,
        token: str,
        until_s: float,
        stop: Literal["cancelled", "revoked"] | None,
        job_list: JobList | None,
    ) -> ActiveAttempt:
        assignment = AssignedAttempt(
            dispatch, self._identity.site, token, self._identity.instance_id, until_s, discard_log, stop
        )
        assignment.job_list = job_list
        attempt = ActiveAttempt(assignment, dispatch.ref, asyncio.get_running_loop().time(), claimed=True)
        self._register(attempt)
        return attempt

    def _finish_claimed(self, attempt: ActiveAttempt, hold_s: float = 0.0) -> None:
        """Queue a finished attempt's report for storage and delivery, or drop it if the attempt was revoked."""
        self._leases.release(attempt)
        self._forget(attempt)
        if attempt.result is None:
            self._log_sender.drop(attempt)
            self._spawn_tracked(self._spooled_reports.remove_files(attempt.ref))
            return
        crash_point("worker.executed")
        report = attempt.result.to_report(attempt.ref, attempt.assignment.token)
        log_chunks = self._log_sender.finish(attempt)
        self._spooled_reports.add(
            report,
            attempt.assignment.instance_id,
            attempt.result.size_bytes,
            log_chunks,
            hold_s=hold_s,
            is_recoverable=attempt.assignment.is_recoverable,
            has_large_inputs=attempt.assignment.has_large_inputs,
        )

    # ── Direct calls ──

    async def _run_direct(self, attempt: ActiveAttempt) -> None:
        """Run a function call that needs no claim."""
        try:
            await self._execute(attempt)
        finally:
            self._release_slots(attempt.dispatch, attempt)
        self._finish_direct(attempt)
        self.start_pending()

    def _register_direct(self, item: PendingDispatch) -> ActiveAttempt:
        dispatch = item.dispatch
        assert dispatch.token is not None
        assignment = AssignedAttempt(
            dispatch, self._identity.site, dispatch.token, self._identity.instance_id, None, discard_log
        )
        started_s = asyncio.get_running_loop().time()
        attempt = ActiveAttempt(assignment, item.ref, started_s, claimed=False, batches=[item.batch])
        self._register(attempt)
        self._schedule_long_call_poll()
        return attempt

    def _finish_direct(self, attempt: ActiveAttempt) -> None:
        if attempt.claimed:
            self._finish_claimed(attempt)
        elif attempt.claim_pending:
            return  # The reply to the claim determines what happens to the result.
        elif attempt.result is None or attempt.assignment.stop_reason == "revoked":
            self._drop_direct(attempt)
        else:
            crash_point("worker.direct-executed")
            attempt.log_chunks = self._log_sender.finish(attempt)
            self.direct_reports.add(attempt)

    def _drop_direct(self, attempt: ActiveAttempt) -> None:
        self._log_sender.drop(attempt)
        self._forget(attempt)
        batches, attempt.batches = attempt.batches, []
        self._spawn(ack_finished_deliveries(batches))

    def _forget(self, attempt: ActiveAttempt) -> None:
        self._active.pop(attempt.ref, None)

    def _schedule_long_call_poll(self) -> None:
        if not self._long_call_poll_scheduled:
            self._long_call_poll_scheduled = True
            asyncio.get_running_loop().call_later(_LONG_CALL_POLL_S, self._poll_long_calls)

    def _poll_long_calls(self) -> None:
        self._long_call_poll_scheduled = False
        now_s = asyncio.get_running_loop().time()
        for attempt in list(self._active.values()):
            if attempt.claimed or attempt.claim_pending or attempt.task is None:
                continue
            if now_s - attempt.started_s >= LONG_CALL_S:
                attempt.claim_pending = True
                self._spawn_tracked(self._lease_long_call(attempt))
            else:
                self._schedule_long_call_poll()

    async def _lease_long_call(self, attempt: ActiveAttempt) -> None:
        """Request a lease for a function call that started without one and is still running, until a scheduler answers.

        The call is stopped if the lease is refused or arrives too late.
        """
        reply = None
        while reply is None:
            reply = await self._claims.claim(attempt.dispatch)
        attempt.claim_pending = False
        batches, attempt.batches = attempt.batches, []
        until_s = reply.claimed_s + attempt.dispatch.lease_s if isinstance(reply, GrantedClaim) else 0.0
        if isinstance(reply, GrantedClaim) and self._leases.has_time_left(until_s, attempt.dispatch.lease_s):
            self._claim_running(attempt, reply.token, until_s)
        else:
            self._abandon_running(attempt)
        await ack_finished_deliveries(batches)

    def _claim_running(self, attempt: ActiveAttempt, token: str, until_s: float) -> None:
        attempt.assignment.token = token
        attempt.assignment.lease_until_s = until_s
        attempt.claimed = True
        if attempt.finished:
            self._finish_claimed(attempt)
        else:
            self._attempt_table.remove(attempt)
            self._attempt_table.add(attempt)  # Record it again, because the grant has a new token.
            self._leases.hold(attempt)

    def _abandon_running(self, attempt: ActiveAttempt) -> None:
        log.info(
            "stopped a long-running call because its claim was denied or granted too late", attempt=str(attempt.ref)
        )
        if attempt.finished:
            self._log_sender.drop(attempt)
            self._forget(attempt)
        else:
            attempt.stop("revoked")

    # ── Stopping ──

    def handle_stop(self, stop: StopAttemptCommand) -> None:
        """Stop an attempt at its scheduler's request."""
        if stop.ref in self._pending_claims:
            self._pending_claims[stop.ref] = stop.reason
        attempt = self._active.get(stop.ref)
        if attempt is None:
            self._stopped_early.add(stop.ref, self._clock.uptime_s())
        if attempt is None or attempt.finished or (stop.reason == "revoked" and not attempt.claimed):
            return
        log.info("stopping an attempt", attempt=str(stop.ref), reason=stop.reason)
        if stop.reason == "revoked":
            self._leases.release(attempt)
        attempt.stop(stop.reason)

    def handle_pause(self, run: RunId) -> None:
        """Give back the jobs of a run that have been claimed in advance, and have not started."""
        for batch in [*(item.batch for item in self._slots.list_waiting()), *self._listed_batches]:
            if any(ref.run == run for ref in (*batch.prefetched_claims, *batch.listed)):
                self._withdraw(batch)

    async def wait_until_idle(self) -> None:
        """Wait until no attempt is running. The caller must already have stopped consuming dispatches."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def close(self, grace_s: float, *, keep_jobs: bool) -> None:
        """Shut down: let the running attempts finish within the grace period, and hand the others back.

        The dispatches that have not started return to their queue. An attempt that has been handed back is missing from
        the worker's last heartbeat, so the schedulers requeue it at once, without using up a retry.

        Args:
            grace_s: How long running attempts may continue. Stopping them takes up to `STOP_ATTEMPTS_TIMEOUT_S` more.
            keep_jobs: Leave the jobs running for the next worker process, instead of waiting for them. This always
                applies to jobs on another host or in a batch system.
        """
        for batch in self._listed_batches:
            for job_list in [*batch.listed.values()] if batch.prepared else ():  # One of them would never get a slot.
                job_list.close()
        await requeue_deliveries(self._slots.remove_waiting())
        for task in list(self._claiming_tasks):
            task.cancel()
        leaves_jobs = self._identity.kind is TaskKind.JOB and (keep_jobs or self._identity.detached_jobs)
        if leaves_jobs:
            self._interrupt()
        elif self._active:
            log.info("waiting for running attempts", count=len(self._active), seconds=grace_s)
        if await self._is_idle_within(grace_s):
            return
        log.warning("grace period expired, stopping the remaining attempts", count=len(self._active))
        self._slots.close()
        handed_back = set() if leaves_jobs else self._hand_back()
        for task in self._tasks - handed_back:
            task.cancel()
        if not await self._is_idle_within(STOP_ATTEMPTS_TIMEOUT_S):
            log.warning("some attempts did not stop in time, and will be requeued when their leases expire")

    async def _is_idle_within(self, timeout_s: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self.wait_until_idle()
        return not self._tasks

    def _hand_back(self) -> set[asyncio.Task[None]]:
        """Stop the claimed attempts that may start again elsewhere, and return the asyncio tasks that run them.

        Each attempt keeps its lease until its work has really ended, so that two copies never run at the same time.
        """
        tasks = set()
        for attempt in self._active.values():
            if attempt.task is not None and attempt.claimed and attempt.dispatch.on_lost == "retry":
                tasks.add(attempt.task)
                attempt.stop(attempt.assignment.stop_reason or "revoked")
        return tasks

    def _interrupt(self) -> None:
        for attempt in list(self._active.values()):
            if attempt.task is not None and not attempt.interrupted:
                attempt.task.cancel()
