"""The interface of executors. An executor does the work for one kind of task inside a worker.

Executors know nothing about queues, claims or reports. Every implementation guarantees the following:

* `execute` returns the task's output as JSON data, or raises `TaskFailedError`. It is safe to execute the same
  assignment again after a crash or a redelivery.
* If `execute` is cancelled and `assignment.stop_reason` is set, all work has ended by the time `CancelledError` is
  raised, except for `assignment.lingering_thread`. Work that had already finished may be returned normally.
* If `execute` is cancelled and `assignment.stop_reason` is `None`, the worker is shutting down. Work that can outlive
  the worker, such as a job under its runner, keeps running. All other work is stopped.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeVar, runtime_checkable

from pydantic import BaseModel, ValidationError

from warrener.config.settings import Settings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import LoggedWait, TargetOutage
from warrener.formats.control_characters import shorten_reason
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import format_error_detail
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import InputDigests, TaskFiles
from warrener.messages.reports import FullLogPage
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.messages.usage_and_progress import (
    ResourceUsage,
    TargetJobReport,
)
from warrener.model.attempt_progress import AttemptProgressSample
from warrener.model.ids import AttemptRef, InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.plugins import PluginGroup
from warrener.sdk.encoding import SerializationError
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.values.secret_arguments import Revealed, has_secrets, reveal

if TYPE_CHECKING:
    from warrener.messages.run_files import RunFileRequest, RunFileResponse
    from warrener.targets.job_lists import JobList

S = TypeVar("S", bound=BaseModel)


class LogWriter(Protocol):
    """Receives an attempt's log output. Any thread may call it, and it never blocks."""

    def __call__(self, stream: Literal["stdout", "stderr"], text: str, missing_bytes: int = 0, /) -> None:
        """Append text to a stream. `missing_bytes` is the number of bytes of the stream that were dropped before it."""
        ...


@dataclass(slots=True, eq=False)
class AssignedAttempt:
    """An attempt that has been assigned to this worker, as its executor sees it. Only the worker modifies it.

    An executor may use it from any thread. The functions that lead back into the worker, `log` and `request_heartbeat`,
    are bound to the worker's event loop with `bind_to_loop`, and any further one must be too.

    Attributes:
        dispatch: The dispatch message.
        site: The worker's site.
        token: The claim token. With `instance_id`, it proves ownership of the attempt, even after a restart.
        instance_id: The worker instance to which the claim was granted.
        lease_until_s: When the lease expires, on the boot-time clock. It is `None` for a direct call that has no lease
            yet.
    """

    dispatch: Dispatch
    site: SiteLayout
    token: str
    instance_id: InstanceId
    lease_until_s: float | None
    log: LogWriter = field(repr=False)
    """Receives the task's log output as it is produced, until `execute` returns or raises."""
    stop_reason: Literal["cancelled", "revoked"] | None = None
    timed_out: bool = False
    """Whether the attempt was cancelled because of its timeout."""
    timeout_start_s: float = float("-inf")
    """The event loop time from which the timeout counts, if the work had to wait first. Infinite while it waits."""
    is_suspendable: bool = False
    """Whether the work pauses by itself while its lease is expired, so that the worker need not stop it."""
    max_suspension_s: float | None = None
    """How long after the end of its lease the worker stops suspendable work, unless that work has its own limit."""
    on_lease_extended: Callable[[], None] | None = field(default=None, repr=False)
    """Set by the executor, to be called after `lease_until_s` has grown."""
    lingering_thread: Future[Any] | None = None
    """A thread that is still running although the attempt was stopped. It keeps its slots until it exits."""
    was_signalled: bool = False
    """Whether a call's process, or a child of it, has got SIGTERM. A failure may then be due to a shutdown."""
    duration_s: float | None = None
    """How long the work took, excluding any wait, or `None` if the executor did not measure it."""
    exit_summary: str = ""
    """A user-facing summary of how the attempt's steps ended, if it has several. It is reported for every outcome."""
    failure_note: str = ""
    """A user-facing note about how the attempt was run. It is reported only if the attempt fails."""
    input_producer: int | None = None
    """See `AttemptReport.input_producer`."""
    warning: str = ""
    """Something that the user should know although the attempt has succeeded. It is reported only then."""
    partial_output_dir: Path | None = None
    """Where the files that a failed attempt has written are kept."""
    partial_output_host: str = ""
    files: TaskFiles | None = None
    """What a successful job or stage task has written and read."""
    inputs: InputDigests | None = None
    """The inputs of a cached job, once it has been staged."""
    is_uncacheable: bool = False
    """Whether the result must not be cached, although the dispatch asks for that."""
    usage: ResourceUsage | None = None
    """The resource usage, if the executor measured it."""
    progress: AttemptProgressSample | None = None
    """The latest progress that the work has reported. Its times are on the monotonic clock."""
    job: TargetJobReport | None = None
    """The state of the attempt's job, if its target is remote or has a queue."""
    request_heartbeat: Callable[[], None] | None = field(default=None, repr=False)
    """Makes the worker report `job` and `progress` soon. It is set while the attempt has a lease."""
    redact: Callable[[str], str] | None = field(default=None, repr=False)
    """Redacts the attempt's secrets from a text. The worker applies it to the report's message."""
    secrets_key: PoolSecretsKey | None = field(default=None, repr=False)
    """The key for the dispatch's `secrets`."""
    parsed_spec: tuple[Dispatch, BaseModel] | None = field(default=None, repr=False)
    """The last result of `parse_spec`, with the dispatch that it is for."""
    job_list: JobList | None = field(default=None, repr=False)
    """The list in which the job starts, if the attempt shares its slot with others. See `ListingExecutor`."""
    on_started: Callable[[], None] = field(default=lambda: None, repr=False)
    """The executor calls this once the job of such an attempt has started."""
    is_recoverable: bool = False
    """Whether nothing is lost if the worker crashes before the report is stored, because `recover` finds the work."""
    has_large_inputs: bool = False
    """Whether its job has got so many files or bytes that they should be removed as soon as possible."""
    is_unstarted: bool = False
    """Whether an earlier worker process has left the attempt in a list, and its job has never started."""

    @property
    def ref(self) -> AttemptRef:
        return self.dispatch.ref

    def leave_list(self) -> None:
        """Keep the other jobs of the attempt's list from waiting for this one."""
        if self.job_list is not None:
            self.job_list.leave(self.ref)

    def report_wait(self, reason: str, *, down: bool = False) -> None:
        """Set the progress message to the reason why the attempt is waiting. An empty reason clears it.

        `down` means that its job's target is unreachable.
        """
        down |= isinstance(reason, TargetOutage)
        is_logged = isinstance(reason, LoggedWait)
        if self.redact is not None:
            reason = self.redact(reason)
        before = self.progress
        message = shorten_reason(reason)
        if is_logged:
            self.log("stderr", f"{message}\n")
        self.progress = AttemptProgressSample(
            None, message, time.monotonic(), is_waiting=bool(reason), is_target_down=down
        )
        if self.request_heartbeat is not None and message != (before.message if before else ""):
            self.request_heartbeat()

    async def get_state_keys(self) -> list[str]:
        """Return the dispatch's keys for `warrener.sdk.state_encryption`."""
        if not (self.dispatch.secrets and self.secrets_key):
            return []
        from warrener.messages.state_keys import decrypt_keys

        return decrypt_keys(await self.secrets_key.get(), self.dispatch.project, self.dispatch.secrets)

    async def reveal_secrets(self) -> Revealed:
        """Return the dispatch's spec with its secret arguments, which the attempt's messages then lack.

        Raises:
            TaskFailedError: With the cause `REJECTED`, if they cannot be decrypted.
        """
        if not has_secrets(self.dispatch.body):
            return Revealed(self.dispatch.body, [])
        try:
            revealed = reveal(self.dispatch.body, await self.get_state_keys())
        except SerializationError as error:
            raise TaskFailedError(FailureCause.REJECTED, str(error)) from None
        self.redact = self.redact or SecretRedactor(revealed.masks).redact_message
        return revealed

    def parse_spec(self, model: type[S]) -> S:
        """Validate the task spec in the dispatch, whose templates are already rendered, against a model.

        Raises:
            TaskFailedError: If the spec is invalid. The cause is `REJECTED`, and the message lists the problems.
        """
        if (
            self.parsed_spec
            and self.parsed_spec[0] is self.dispatch
            and isinstance(known := self.parsed_spec[1], model)
        ):
            return known
        try:
            spec = model.model_validate(self.dispatch.body)
        except ValidationError as error:
            problems = [
                f"{'.'.join(str(step) for step in problem['loc']) or 'the task spec'}: {format_error_detail(problem)}"
                for problem in error.errors(include_url=False)[:5]
            ]
            subject = f"the {self.dispatch.task_kind} of task {self.dispatch.task_name}"
            raise TaskFailedError(FailureCause.REJECTED, f"{subject}: {'; '.join(problems)}") from None
        self.parsed_spec = self.dispatch, spec
        return spec


@runtime_checkable
class LogRetainingExecutor(Protocol):
    """An executor that keeps full logs for a limited time, and can read the files of runs."""

    async def answer_file_request(self, request: RunFileRequest) -> RunFileResponse:
        """Return the response to a gateway's request about files."""
        ...

    async def read_full_log(self, ref: AttemptRef, start: int) -> FullLogPage | None:
        """Return the page of an attempt's full log that begins at `start`, or `None` if the log is no longer kept."""
        ...


@runtime_checkable
class SensorExecutor(Protocol):
    """An executor that checks files, URLs or jobs for the event processor. The checks do not use slots."""

    async def check_sensor(self, request: SensorCheck) -> SensorResult:
        """Run one sensor check.

        Raises:
            TaskFailedError: With the cause `REJECTED`, to fail the waiting task. Any other exception means that the
                check is temporarily impossible.
        """
        ...


@runtime_checkable
class DriverKeepingExecutor(Protocol):
    """An executor that keeps the processes of workflow functions between their turns."""

    def list_drivers(self) -> Sequence[AttemptRef]:
        """Return the latest turn of each function whose process is waiting for its next one."""
        ...

    def drop_driver(self, turn: AttemptRef) -> None:
        """End the waiting process of a function, unless it has had a later turn than this one."""
        ...


@runtime_checkable
class RestartableExecutor(Protocol):
    """An executor that can load a new version of the user's code."""

    async def restart(self) -> list[str]:
        """Make further calls with the code as it is now, and return the names of its functions.

        Raises:
            InvalidSettingsError: If that code cannot be loaded. The earlier version then stays.
        """
        ...


@runtime_checkable
class ListingExecutor(Protocol):
    """An executor that can run short jobs one after another in one slot. See `warrener.worker.attempt_lists`.

    For an assignment with a `job_list`, `execute` raises `JobNotStartedError` if the job has to start elsewhere.
    """

    def get_list_key(self, dispatch: Dispatch) -> Hashable | None:
        """Return what is equal for the jobs that can share a list, or `None` if a job goes alone."""
        ...


class TaskExecutor(Protocol):
    """Does the work for one kind of task. The module docstring lists the guarantees of every implementation."""

    kind: TaskKind

    async def execute(self, assignment: AssignedAttempt) -> Json:
        """Run an assignment and return the task's output.

        Raises:
            TaskFailedError: If the task fails.
        """
        ...


@runtime_checkable
class RecoverableExecutor(Protocol):
    """An executor whose work can outlive the worker, as jobs do.

    Attributes:
        enforces_lease: Whether the work is stopped when its lease expires, even if the worker cannot stop it. If not,
            the scheduler does not start a second copy when the worker stops responding.
    """

    enforces_lease: bool

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        """Let the running work continue until the new expiry time in `assignment.lease_until_s`."""
        ...

    async def recover(self) -> Sequence[AssignedAttempt]:
        """Return the assignments that an earlier worker process left running or unreported.

        The worker replaces their `log`, and then passes each one to `execute`, which reattaches to the work.
        """
        ...

    async def clean_up(self, ref: AttemptRef) -> None:
        """Remove an attempt's files. This is called once its report has been committed."""
        ...


class ExecutorProvider(ABC):
    """The base class for plug-ins that add workers to `warrener up`."""

    @abstractmethod
    def create_executors(self, settings: Settings) -> Mapping[str, TaskExecutor]:
        """Create the executors that the settings ask for. Each one gets its own worker.

        Args:
            settings: The settings of `warrener up`.

        Returns:
            The executors, by the name of the app that each one serves. The mapping may be empty.

        Raises:
            InvalidSettingsError: If the plug-in's configuration is invalid. `warrener up` then does not start.
        """


EXECUTOR_PROVIDERS = PluginGroup("warrener.executors", "executor provider", ExecutorProvider)


class PoolSecretsKey:
    """The key with which schedulers encrypt secrets for this worker's pool. See `warrener.messages.encryption`."""

    def __init__(self) -> None:
        self._key = ""
        self._is_known = asyncio.Event()

    def set(self, key: str) -> None:
        self._key = key
        self._is_known.set()

    def is_known(self) -> bool:
        return self._is_known.is_set()

    async def get(self) -> str:
        """Return the key. After a restart, this waits for the first reply of a scheduler."""
        await self._is_known.wait()
        return self._key
