"""The progress of a task through its `awaits` conditions, the result cache and `defer`.

A task passes these steps in order, and skips those that its workflow does not use:

1. It waits until its `awaits` conditions are met.
2. If it is cached, it looks up its result, for which a worker may have to examine its inputs. On a hit, it succeeds.
3. If another task is computing that result, it waits for that one, and then looks again.
4. It runs. If it has `defer`, it may then wait for a callback or for an external job.

Each wait has a random ticket, and a wakeup applies only if it carries the task's current ticket. Tasks of a run
that begin to wait for the same `awaits` conditions in the same tick get the same ticket.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property, lru_cache

from pydantic import TypeAdapter

from warrener.formats.json_utils import Json
from warrener.model.ids import TaskRef
from warrener.scheduling.drivers import ReplayReason

CHECKING_CACHE = "checking the cache"
"""The status message of a task while a worker examines its inputs."""


@dataclass(frozen=True, slots=True)
class LastAwaitRecord:
    """A task's latest wait for its `awaits` conditions. If it waits for the same conditions again, this wait continues.

    Attributes:
        digest: The digest of the rendered conditions.
        started_at: When the wait began. Timeouts and lookback periods count from then.
        is_met: Whether the conditions were met.
    """

    digest: str
    started_at: datetime
    is_met: bool = False


@dataclass(frozen=True, slots=True)
class CacheHit:
    """A cached result that a task has found.

    Attributes:
        output: The cached output, as JSON.
        producer: The `run`, `n` and `attempt` that computed the result.
        ticket: The ticket under which the result is stored.
        message: The status message that the task gets when it succeeds.
        files: The `TaskFiles` of the result, as JSON.
    """

    output: str
    producer: dict[str, Json]
    ticket: str
    message: str
    files: str | None = None


@dataclass(frozen=True, slots=True)
class ExaminedInputs:
    """What a worker has found out about the inputs of a job. `InputDigests` explains the fields."""

    digest: str
    parts: dict[str, str] = field(default_factory=dict)
    project_outputs: str | None = None
    change: str = ""
    trace: str = ""
    layers_digest: str = ""


@dataclass(frozen=True, slots=True)
class CacheMiss:
    """The decision that a cached task computes its result.

    `warrener_services.control_plane.cache.resolve` explains the keys.

    Attributes:
        work_key: The `digest` of its `WorkKey`.
        key: Its whole key, unless its inputs have not been examined.
        has_inputs: See `WorkKey`.
        entries: A digest of the cache entries on which the decision was based.
        lease: The key of its lease, while it has one.
    """

    work_key: str
    key: str | None
    has_inputs: bool
    entries: str = ""
    lease: str = ""


@dataclass(frozen=True, slots=True)
class MergedManifest:
    """A manifest that combines the first `count` of many. `helper` is the number of the task that adds more."""

    count: int = 0
    manifest: str = ""
    helper: int | None = None


@dataclass(frozen=True, slots=True)
class MissingFiles:
    """Outputs of upstream `tasks` that a worker has not found. `name` is the path of one, if that is known."""

    tasks: tuple[int, ...]
    name: str
    noticed_after: datetime


@dataclass(frozen=True, slots=True)
class CallState:
    """The fields of the `NewCall` from which a task comes."""

    signature: str
    manifest: str = ""
    may_reuse: bool = False
    lost_file: str = ""
    repeats: str = ""
    """If it only repeats the work of an earlier run, the state in which that has ended. The scheduler sets this."""
    is_cleanup: bool = False
    changed_input: str = ""
    iteration: str = ""


@dataclass(frozen=True, slots=True)
class DriverState:
    """How far the driver of a run has got.

    Attributes:
        length: The number of entries in the run's history.
        calls: The number of calls in it.
        ends: How many of those have ended.
        wake_at: The value of `ends` at which the driver gets its next turn.
        delivered: How many entries the worker of its latest turn has.
        replayed: How many entries its latest accepted turn had, or -1 if there is none.
        replay_reason: What the user is told if its next turn needs a new process.
        has_released: Whether the function has ever released its process.
        holds_state: Whether other runs must wait for its run before they can use the workflow's state.
        is_cancelled: Whether the history has the cancellation of the run.
        cancel_reason: The reason for that.
        cleanup: The first call that the function has made while it was failing or being cancelled. If it has succeeded,
            the first in a `finally` block.
        state: The workflow's state when the function returned, as JSON.
        builders: The numbers of the tasks that build the environments of its calls, by name.
    """

    length: int = 0
    calls: int = 0
    ends: int = 0
    wake_at: int = 0
    delivered: int = 0
    replayed: int = -1
    replay_reason: ReplayReason | None = None
    has_released: bool = False
    holds_state: bool = False
    is_cancelled: bool = False
    cancel_reason: str | None = None
    cleanup: str = ""
    state: str | None = None
    builders: dict[str, int] | None = None


@dataclass(frozen=True)
class TaskWaitState:
    """A task's progress through its `awaits` conditions, the result cache and `defer`, stored in `wait_state`.

    A *ticket* is the random ID of one wait.

    Attributes:
        ticket: The ticket of the wait that is in progress.
        conditions_met: Whether the task has passed its `awaits` conditions.
        last_await: The latest wait for those conditions.
        awaited: The values that met the conditions, as JSON.
        inputs: What a worker has found out about the job's inputs, until that has been used.
        input_change: Their `change`, if a task of a linked run has asked what has changed since its predecessor ran.
        input_doubt: Their `doubt`.
        undecided: The predecessor whose result the task has neither kept nor repeated, because of that doubt.
        checkpoint_owner: The task of an earlier run from whose checkpoint the job continues.
        inherited_approval_at: For a map that has kept the approval of an earlier run, the time from which a change to
            a file makes an item ask again.
        input_size_bytes: The total size of its declared inputs, if its templates use that and it has been measured.
        is_uncacheable: Whether the inputs could not be hashed or have changed since, so that no result is stored.
        cache_key: The key of the cached result that the task has computed or used.
        first_lookup_at: When the task began to wait for another that computes its result.
        miss: Why it computes its result itself, until it has finished.
        leader_ticket: The ticket of the cached result that it has computed.
        cache_hit: The cached result that the task has found.
        defer_tokens: The callback tokens of the task's recent tries, oldest first.
        token_tries: The value of the task's `tries` when it got the last token.
        external_job_id: The ID of the external job that the task has launched.
        helper: The number of the latest task that deletes or recreates this task's outputs or environment.
        recreations: How often its outputs have been created again.
        waiters: For a helper, the numbers of the tasks to wake when it has finished.
        awaited_helper: The number of the helper for which the task is waiting.
        missing: The outputs of upstream tasks that must be provided before the task tries again.
        missing_rounds: How often the task has found outputs missing.
        merged_inputs: The combination of the manifests of its upstream tasks, if they are too many for a dispatch.
        merged_outputs: For a large map, the combination of the manifests of its items.
        call: For a call of a workflow function, what identifies it and which files it gets.
        exception: For a failed function that an outside program has added, its exception as JSON.
        driver: For a driver, its progress.
    """

    ticket: str | None = None
    conditions_met: bool = False
    last_await: LastAwaitRecord | None = None
    awaited: str | None = None
    inputs: ExaminedInputs | None = None
    input_change: str | None = None
    input_doubt: str = ""
    undecided: TaskRef | None = None
    input_size_bytes: int | None = None
    checkpoint_owner: TaskRef | None = None
    inherited_approval_at: datetime | None = None
    is_uncacheable: bool = False
    cache_key: str | None = None
    first_lookup_at: datetime | None = None
    miss: CacheMiss | None = None
    leader_ticket: str | None = None
    cache_hit: CacheHit | None = None
    defer_tokens: tuple[str, ...] = ()
    token_tries: int | None = None
    external_job_id: str | None = None
    helper: int | None = None
    recreations: int = 0
    waiters: tuple[int, ...] = ()
    awaited_helper: int | None = None
    missing: MissingFiles | None = None
    missing_rounds: int = 0
    merged_inputs: MergedManifest | None = None
    merged_outputs: MergedManifest | None = None
    call: CallState | None = None
    exception: str | None = None
    driver: DriverState | None = None

    def with_changes(self, fields: Mapping[str, object]) -> TaskWaitState:
        """Return a copy with other values in some fields. Unlike `replace`, this does not call `__init__`."""
        assert fields.keys() <= self.__dataclass_fields__.keys()
        changed = object.__new__(TaskWaitState)
        vars(changed).update(vars(self), **fields)
        vars(changed).pop("text", None)
        return changed

    @property
    def has_waited(self) -> bool:
        """Whether the event processor may have a wait of the task."""
        return bool(self.ticket or self.last_await or self.defer_tokens or self.external_job_id)

    @property
    def template_values(self) -> dict[str, Json]:
        """The variables `awaited` and `defer_token`, as far as the task has them."""
        values = {} if self.awaited is None else {"awaited": json.loads(self.awaited)}
        return {**values, "defer_token": self.defer_tokens[-1]} if self.defer_tokens else values

    @cached_property
    def text(self) -> str | None:
        """The stored form: the fields that differ from their defaults as JSON, or None if there are none."""
        fields = _ADAPTER.dump_python(self, exclude_defaults=True)
        # Unlike pydantic, the standard library can encode any string, including a file name with a lone surrogate.
        return json.dumps(fields, separators=(",", ":"), default=datetime.isoformat) if fields else None


_ADAPTER = TypeAdapter(TaskWaitState)
INITIAL_WAIT_STATE = TaskWaitState()


@lru_cache(maxsize=8)  # Tasks that share a wait have the same state, and are read together.
def parse_wait_state(text: str) -> TaskWaitState:
    """Parse the `wait_state` column of a task.

    Raises:
        ValueError: If the text is corrupt.
    """
    try:
        return _ADAPTER.validate_python(json.loads(str(text)))
    except RecursionError:
        raise ValueError("the wait state is nested too deeply") from None
