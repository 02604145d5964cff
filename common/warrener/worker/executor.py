"""A performer does the work of one kind of task inside a worker; it knows nothing of queues, claims and reports.

The promises of an implementation:

* `perform` returns the task's output (JSON), or raises TaskFailed. Performing the same assignment again, after a crash
  or a redelivery, does no harm.
* When it is cancelled and `assignment.stop` is set, all work has ended when CancelledError leaves `perform`, but for
  the thread of `assignment.lingering_thread`. Work that ended by itself before may be reported as always.
* When it is cancelled and `assignment.stop` is None, the worker itself is stopping: work that can outlive it (a job
  under its runner) is left alone, other work ends.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol, TypeVar, runtime_checkable

from pydantic import BaseModel, ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef, InstanceId
from warrener.core.json_utils import Json
from warrener.core.kinds import TaskKind
from warrener.core.validation import format_error_detail
from warrener.fs.site import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import FullLogPage
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.messages.usage import ResourceUsage
from warrener.scheduling.progress import ProgressPoint

S = TypeVar("S", bound=BaseModel)


class LogWriter(Protocol):
    """Takes the output of an attempt: on the worker's event loop, in order, cheaply and without waiting."""

    def __call__(self, stream: Literal["stdout", "stderr"], text: str, missing_bytes: int = 0, /) -> None:
        """Take text; `missing`: how many bytes of the stream before it are lost."""
        ...


@dataclass(slots=True, eq=False)
class Assignment:
    """One attempt in a worker's hands. Only the worker changes it.

    `token` and `boot` prove the attempt, also after a restart (`boot` is the life that got the grant).
    `lease_until_s` is on the boot-time clock; None for a direct call, which has no lease yet.
    """

    dispatch: Dispatch
    site: SiteLayout
    token: str
    instance_id: InstanceId
    lease_until_s: float | None
    log: LogWriter = field(repr=False)
    """Takes the task's output, as it comes, until `perform` returns or raises."""
    stop_reason: Literal["cancelled", "not yours"] | None = None
    timeout_start_s: float = float("-inf")
    """The moment from which its timeout counts, on the loop's clock, if the work had to wait before; infinite while it
    waits."""
    lingering_thread: Future[Any] | None = None
    """The thread that still runs although the attempt was stopped. It cannot be ended, and keeps its slots until its
    end."""
    duration_s: float | None = None
    """How long the work itself took, without its waiting; None if the performer has not measured it."""
    exit_summary: str = ""
    """How the parts of the attempt ended, if it has several: a sentence for people, told in any case."""
    failure_note: str = ""
    """A sentence for people about the performance, if it fails."""
    usage: ResourceUsage | None = None
    """The resources that it has used, if the performer has measured them."""
    progress: ProgressPoint | None = None
    """How far the work is, by its own words; moments are on the monotonic clock."""
    redact: Callable[[str], str] | None = field(default=None, repr=False)
    """Hides the attempt's secrets in a text. The worker applies it to the message of the report."""

    @property
    def ref(self) -> AttemptRef:
        return self.dispatch.ref

    def parse_spec(self, model: type[S]) -> S:
        """Return the rendered section of the order; raises TaskFailed(REFUSED) with its problems."""
        try:
            return model.model_validate(self.dispatch.body)
        except ValidationError as error:
            problems = [
                f"{'.'.join(str(step) for step in problem['loc']) or 'the section'}: {format_error_detail(problem)}"
                for problem in error.errors(include_url=False)[:5]
            ]
            subject = f"the {self.dispatch.task_kind} of task {self.dispatch.task_name}"
            raise TaskFailedError(FailureCause.REFUSED, f"{subject}: {'; '.join(problems)}") from None


@runtime_checkable
class LogRetainingExecutor(Protocol):
    """A performer that keeps whole logs for a time."""

    async def read_full_log(self, ref: AttemptRef, start: int) -> FullLogPage | None:
        """Return a page of an attempt's whole log, in order; None if no more of it is kept."""
        ...


@runtime_checkable
class SensorExecutor(Protocol):
    """A performer that looks at files, URLs or jobs for the dispatcher, beside its slots."""

    async def check_sensor(self, request: SensorCheck) -> SensorResult:
        """Take a look. TaskFailed(REFUSED) fails the waiting task; any other error means that it cannot ask now."""
        ...


class Cancellable(Protocol):
    """Work that can be stopped, as an asyncio task can."""

    def cancel(self) -> object: ...


@runtime_checkable
class LightweightExecutor(Protocol):
    """A performer that can do much work at a time, without a task for each piece."""

    def start(self, assignment: Assignment, on_done: Callable[[Any, BaseException | None], None]) -> Cancellable | None:
        """Begin the work; None if it must be performed. `ended` gets the result or error of `perform`, once."""
        ...


class TaskExecutor(Protocol):
    """The work of one kind of task."""

    kind: TaskKind

    async def execute(self, assignment: Assignment) -> Json:
        """Do the work; return its output or raise TaskFailed."""
        ...


@runtime_checkable
class RecoverableExecutor(Protocol):
    """A performer whose work can outlive the worker, as jobs do.

    `leased`: whether its work ends with its lease, even if the worker cannot end it. If not, no copy follows a silence.
    """

    enforces_lease: bool

    async def extend_lease(self, assignment: Assignment) -> None:
        """Note that `assignment.lease_until_s` moved."""
        ...

    async def recover(self) -> Sequence[Assignment]:
        """List the work that an earlier life of this worker left, running or unreported; `perform` joins it.

        Their `log` is replaced by the worker before it performs them.
        """
        ...

    async def clean_up(self, ref: AttemptRef) -> None:
        """Drop the files of an attempt: its report is committed."""
        ...
