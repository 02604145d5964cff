"""The state machine of a task, defined as one table and free of I/O.

Every change of a task's state is a row of `TRANSITIONS`, and `apply_transition` is the only way to apply one. The
database update that follows is conditional on the task still being in its previous state. `scripts/generate` documents
the table as a diagram.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntFlag, StrEnum

from warrener.core.errors import IllegalTransitionError


class TaskState(StrEnum):
    """The state of a task."""

    WAITING = "waiting"  # The task waits for its dependencies or for its retry delay.
    READY = "ready"  # The task waits for its turn and for a free slot.
    DISPATCHED = "dispatched"  # A dispatch was sent, but no worker has claimed the attempt yet.
    QUEUED = "queued"  # A worker holds a lease, but the job has not started at its target, such as Slurm.
    RUNNING = "running"  # A worker holds a lease on the attempt.
    SUSPENDED = "suspended"  # A worker holds a lease, but the target has paused the job.
    UNREACHABLE = "unreachable"  # The worker is presumed dead, but its lease has not expired.
    CANCELLING = "cancelling"  # Cancellation was requested, but the worker has not confirmed it.
    DEFERRED = "deferred"  # The task waits for other work, such as its map items, and holds no slot.
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"
    EXPIRED = "expired"  # The task did not start before its start timeout.
    SKIPPED = "skipped"  # The run took another branch.
    UPSTREAM_FAILED = "upstream_failed"  # One of the task's dependencies did not succeed.


class TaskRole(StrEnum):
    """Why a run has a task. The role never changes. The names in the comments are only labels."""

    TASK = "task"  # The workflow defines the task, or its function has called it. A map has this role too.
    ITEM = "item"  # `MAP[key]` is one item of a task with `for_each`.
    READER = "reader"  # `MAP[]` reads the items of a map from files.
    BUILDER = "builder"  # `warrener.pip-…` or a similar task builds the software of jobs.
    PUBLISH = "publish"  # `warrener.publish` copies the files that the workflow lists in `publish`.
    INPUTS = "inputs"  # `TASK[inputs][]` computes the digests of the inputs of cached jobs.
    MERGE = "merge"  # `TASK[merge][]` combines manifests.
    DELETE = "delete"  # `TASK[delete][]` deletes temporary outputs.
    RECREATE = "recreate"  # `TASK[recreate]` runs a job again, because its outputs are no longer stored.
    REBUILD = "rebuild"  # `BUILDER[recreate]` builds an environment again, because it has disappeared.


TOP_LEVEL_ROLES = frozenset({TaskRole.TASK, TaskRole.BUILDER, TaskRole.PUBLISH})
"""The roles of the tasks that have no parent."""
BUILD_ROLES = frozenset({TaskRole.BUILDER, TaskRole.REBUILD})
"""The roles of the tasks that Warrener adds to build the software of jobs."""
FILE_REQUEST_ROLES = frozenset({TaskRole.INPUTS, TaskRole.MERGE, TaskRole.DELETE})
"""The roles of the helpers that only work on the files of other tasks."""
HELPER_ROLES = FILE_REQUEST_ROLES | {TaskRole.RECREATE, TaskRole.REBUILD}
"""The roles of helpers: tasks without edges that work on the files or the environment of their parent."""
HIDDEN_ROLES = FILE_REQUEST_ROLES | {TaskRole.READER}
"""The roles of the tasks that lists leave out. The reader of a map is reported through that map."""


class TaskTransition(StrEnum):
    """An event that changes the state of a task."""

    NEEDS_MET = "needs_met"  # The dependencies ended in the required states, and the start time has come.
    DISPATCH = "dispatch"  # The scheduler sends a dispatch, which starts a new attempt.
    GRANT = "grant"  # The shard leader grants the attempt to one worker.
    RELEASE = "release"  # The worker gives a granted attempt back before it has started, so any worker may claim it.
    ENQUEUE = "enqueue"  # A worker holds the attempt, and its job waits for its target.
    START = "start"  # The target has started or resumed the job.
    SUSPEND = "suspend"  # The target has paused the job.
    LOSE_CONTACT = "lose_contact"  # The worker stopped sending heartbeats, or gossip reports that it failed.
    REGAIN_CONTACT = "regain_contact"  # The worker responded again before the lease expired.
    REQUEUE = "requeue"  # No worker claimed the attempt in time, or its lease expired.
    RETRY = "retry"  # The attempt failed, and the task has retries left.
    REPEAT = "repeat"  # Another attempt follows after a delay, without using up a retry.
    SUCCEED = "succeed"
    HOLD = "hold"  # The run is paused, or the task is about to be skipped.
    DEFER = "defer"  # The task starts to wait for other work.
    UNDEFER = "undefer"  # The event that the deferred task was waiting for has occurred.
    RESOLVE = "resolve"  # A task that needs no worker has completed.
    FAIL = "fail"
    CANCEL = "cancel"  # A user requested cancellation.
    CONFIRM_CANCEL = "confirm_cancel"  # The worker stopped the attempt, or can no longer hold it.
    EXPIRE = "expire"
    SKIP = "skip"  # The run takes another branch.
    UPSTREAM_FAIL = "upstream_fail"


class TaskFlag(IntFlag):
    """Facts about a task that the scheduler records in addition to its state. The values are stored."""

    NONE = 0
    SURVIVES_WORKER = 4  # The attempt keeps running without its worker and without a lease, as a batch job does.
    PASSED_GATE = 8  # The task's delay is over and it was approved, so its further attempts wait for neither.
    CACHE_HIT = 16  # The task succeeded with a cached result.
    HAS_NOTE = 32  # The task succeeded, but its message is a warning.
    FORCED = 128  # A user has selected the task in a rerun, so it takes no earlier or cached result.
    TEMPORARY_DELETED = 256  # Its temporary outputs are deleted or being deleted.
    MAPPED = 1024  # A workflow function has called the task for one item, or the task recreates the outputs of an item.
    MAP = 2048  # The task's spec has `for_each`.
    UNCOUNTED = 4096  # The task executes a workflow function, or only gives it the time, a timer or its state.
    OVERRIDDEN = 8192  # A user has skipped the task, or has marked it as succeeded.
    NOT_REPEATED = 16384  # The task has failed without running, because its linked run does not repeat it.


class WaitReason(StrEnum):
    """What keeps the first task of a ready queue from starting. `QueueWait` adds the details."""

    PAUSED = "paused"
    """An administrator has paused its workflow, class, kind, owner, project or limit."""
    CIRCUIT_OPEN = "circuit_open"
    """The circuit breaker of its target is open."""
    LIMIT = "limit"
    """A concurrency limit has too few free units."""
    RATE_LIMIT = "rate_limit"
    """A rate limit has no token."""

    NO_POOL = "no_pool"
    """No worker pool may take it."""
    NO_WORKER = "no_worker"
    """No worker of its task queue accepts tasks."""
    NO_WORKER_AT_SITE = "no_worker_at_site"
    """The workers that accept tasks are all at other sites."""
    NO_MATCH = "no_match"
    """No known worker meets its requirements, or has its resources."""
    TOO_FEW_SLOTS = "too_few_slots"
    """It needs more slots than any known worker has."""
    STRICT_RESERVE = "strict_reserve"
    """It needs more slots than the strict reserves of other classes leave."""
    WORKERS_UNAVAILABLE = "workers_unavailable"
    """The workers that match it are drained, quarantined, throttled or silent."""

    SLOTS_BUSY = "slots_busy"
    """All slots of its task queue are in use."""
    SLOTS_RESERVED = "slots_reserved"
    """The free slots of its task queue are reserved for other classes."""
    WORKERS_BUSY = "workers_busy"
    """The workers that match it have too little free capacity."""
    WORKER_RESERVED = "worker_reserved"
    """The free capacity is being kept for a larger task."""
    TURN = "turn"
    """The free slots go to tasks that come before it, or are the share of another scheduler."""

    PREFERRED_WORKER = "preferred_worker"
    """It waits for a busy worker that it prefers, or that has its inputs."""
    PLANNED_DRAIN = "planned_drain"
    """It would still be running when the free workers are drained."""
    SPREAD = "spread"
    """Its `spread` rule excludes the free workers."""
    TOGETHER = "together"
    """Its `together` rule excludes the free workers."""
    ISOLATED = "isolated"
    """It may have crashed workers, and each free host already runs such a task."""
    DRIVER_WORKER = "driver_worker"
    """It is a workflow function, and must continue on the worker that has its process."""
    DRIVER_MEMORY = "driver_memory"
    """It is a workflow function, and no worker has memory for another process."""


class DeferredWaitType(StrEnum):
    """What a deferred task is waiting for, unless that is its map items."""

    AWAITS = "awaits"  # Its `awaits` conditions.
    APPROVAL = "approval"
    CACHE = "cache"  # A cache lookup, or the result of another task with the same cache key.
    FILES = "files"  # Outputs of upstream tasks that are being listed, or created again.
    CALLBACK = "callback"  # The result of a task with `defer`, or of an external job.
    CALLS = "calls"  # The calls that a workflow function has made.
    DRIVER = "driver"  # The next request of the program that drives the run.


TOUCHED_PREFIX = "accepted by --touch: "
"""The beginning of the message of a job that has succeeded without running."""
NO_RESULT_REASON = "no earlier result"
"""The reason for the cache miss of a task that has not been computed before."""

AWAITED_RUN_FAILED = "awaits"
"""The cause of a task that is `upstream_failed` because a run that it awaits has failed."""


class SkipReason(StrEnum):
    """The reason why a task was skipped."""

    WHEN = "when"  # Its `when` condition is false.
    CASE = "case"  # Its switch selected another case.
    NEED = "need"  # A dependency ended in a state other than the required one.
    REQUESTED = "requested"  # A user skipped it.


S = TaskState
M = TaskTransition

MONITORED_STATES = (S.QUEUED, S.RUNNING, S.SUSPENDED)
"""The states in which a responsive worker holds the attempt. They differ only in what the job's target does with it."""

TRANSITIONS: dict[tuple[TaskState, TaskTransition], TaskState] = {
    (S.WAITING, M.NEEDS_MET): S.READY,
    (S.WAITING, M.CANCEL): S.CANCELLED,
    (S.WAITING, M.EXPIRE): S.EXPIRED,
    (S.WAITING, M.RESOLVE): S.SUCCEEDED,
    (S.WAITING, M.DEFER): S.DEFERRED,
    (S.WAITING, M.SKIP): S.SKIPPED,
    (S.WAITING, M.UPSTREAM_FAIL): S.UPSTREAM_FAILED,
    (S.WAITING, M.FAIL): S.FAILED,  # A template cannot be rendered with the outputs of other tasks.
    (S.READY, M.DISPATCH): S.DISPATCHED,
    (S.READY, M.CANCEL): S.CANCELLED,  # No worker holds the task, so no confirmation is needed.
    (S.READY, M.EXPIRE): S.EXPIRED,
    (S.READY, M.HOLD): S.WAITING,
    (S.READY, M.FAIL): S.FAILED,  # The templates cannot be rendered for the next attempt.
    (S.DISPATCHED, M.GRANT): S.RUNNING,
    (S.DISPATCHED, M.ENQUEUE): S.QUEUED,  # The attempt is granted to the worker of a remote or batch target.
    (S.DISPATCHED, M.REQUEUE): S.READY,
    (S.DISPATCHED, M.RETRY): S.WAITING,
    (S.DISPATCHED, M.REPEAT): S.WAITING,
    (S.DISPATCHED, M.SUCCEED): S.SUCCEEDED,  # A direct call runs without a claim.
    (S.DISPATCHED, M.FAIL): S.FAILED,
    (S.DISPATCHED, M.EXPIRE): S.EXPIRED,  # No worker claimed the attempt before the start timeout.
    (S.DISPATCHED, M.CANCEL): S.CANCELLING,
    (S.QUEUED, M.START): S.RUNNING,
    (S.QUEUED, M.SUSPEND): S.SUSPENDED,
    (S.QUEUED, M.EXPIRE): S.EXPIRED,  # The worker has withdrawn the job from its target's queue.
    (S.RUNNING, M.ENQUEUE): S.QUEUED,
    (S.RUNNING, M.SUSPEND): S.SUSPENDED,
    (S.SUSPENDED, M.ENQUEUE): S.QUEUED,
    (S.SUSPENDED, M.START): S.RUNNING,
    **{
        (state, transition): result
        for state in MONITORED_STATES
        for transition, result in (
            (M.LOSE_CONTACT, S.UNREACHABLE),
            (M.RELEASE, S.DISPATCHED),
            (M.REQUEUE, S.READY),
            (M.RETRY, S.WAITING),
            (M.REPEAT, S.WAITING),
            (M.DEFER, S.DEFERRED),  # The task's code deferred its result to an external response.
            (M.SUCCEED, S.SUCCEEDED),
            (M.FAIL, S.FAILED),
            (M.CANCEL, S.CANCELLING),
        )
    },
    (S.UNREACHABLE, M.ENQUEUE): S.QUEUED,
    (S.UNREACHABLE, M.SUSPEND): S.SUSPENDED,
    (S.UNREACHABLE, M.REGAIN_CONTACT): S.RUNNING,
    (S.UNREACHABLE, M.RELEASE): S.DISPATCHED,
    (S.UNREACHABLE, M.REQUEUE): S.READY,
    (S.UNREACHABLE, M.RETRY): S.WAITING,
    (S.UNREACHABLE, M.REPEAT): S.WAITING,
    (S.UNREACHABLE, M.DEFER): S.DEFERRED,
    (S.UNREACHABLE, M.SUCCEED): S.SUCCEEDED,
    (S.UNREACHABLE, M.FAIL): S.FAILED,
    (S.UNREACHABLE, M.EXPIRE): S.EXPIRED,
    (S.UNREACHABLE, M.CANCEL): S.CANCELLING,
    (S.DEFERRED, M.RESOLVE): S.SUCCEEDED,
    (S.DEFERRED, M.REPEAT): S.WAITING,
    (S.DEFERRED, M.UNDEFER): S.WAITING,
    (S.DEFERRED, M.FAIL): S.FAILED,
    (S.DEFERRED, M.RETRY): S.WAITING,
    (S.DEFERRED, M.CANCEL): S.CANCELLED,
    (S.CANCELLING, M.SUCCEED): S.SUCCEEDED,  # The attempt finished before it could be killed.
    (S.CANCELLING, M.DEFER): S.DEFERRED,  # The attempt launched an external job, which must be killed.
    (S.CANCELLING, M.CONFIRM_CANCEL): S.CANCELLED,
}

FINAL_TASK_STATES = frozenset({S.SUCCEEDED, S.FAILED, S.CANCELLED, S.EXPIRED, S.SKIPPED, S.UPSTREAM_FAILED})
"""The states of a finished task. No transition leaves them."""

IN_FLIGHT_STATES = frozenset({S.DISPATCHED, *MONITORED_STATES, S.UNREACHABLE, S.CANCELLING})
"""The states in which an attempt is in flight: its dispatch is on its way, or a worker holds it."""

LEASED_STATES = frozenset({*MONITORED_STATES, S.UNREACHABLE})
"""The states in which a worker holds a lease on the attempt.

A cancelling task may be leased too. Check whether its row names a worker.
"""


def apply_transition(state: TaskState, transition: TaskTransition) -> TaskState:
    """Return the state of a task after a transition.

    Raises:
        IllegalTransitionError: If `TRANSITIONS` does not allow the transition from this state.
    """
    try:
        return TRANSITIONS[state, transition]
    except KeyError:
        raise IllegalTransitionError(f"a task that is {state} cannot {transition}") from None


def can_transition(state: TaskState, transition: TaskTransition) -> bool:
    """Return whether `TRANSITIONS` allows the transition from this state."""
    return (state, transition) in TRANSITIONS


def get_active_state(counts: Mapping[str, int]) -> TaskState | None:
    """Return the state to show for a map with these item counts, or `None` if no worker holds any of its items."""
    return next(filter(counts.get, (TaskState.RUNNING, TaskState.SUSPENDED, TaskState.QUEUED)), None)
