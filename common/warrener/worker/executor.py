"""A performer does the work of one kind of task inside a worker; it knows nothing of queues, claims and reports.

The promises of an implementation:

* `perform` returns the task's output (JSON), or raises TaskFailed. Performing the same assignment again, after a crash
  or a redelivery, does no harm.
* When it is cancelled and `assignment.stop` is set, all work has ended when CancelledError leaves `perform`, but for
  the thread of `assignment.runs_on`. Work that ended by itself before may be reported as always.
* When it is cancelled and `assignment.stop` is None, the worker itself is stopping: work that can outlive it (a job
  under its runner) is left alone, other work ends.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol, TypeVar, runtime_checkable

from pydantic import BaseModel, ValidationError

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import AttemptRef, BootId
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.validation import in_words
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.messages.reports import WholeLog
from warrener.messages.sensors import LookAt, Sighting
from warrener.messages.usage import Used
from warrener.scheduling.progress import Reached

S = TypeVar("S", bound=BaseModel)


class Log(Protocol):
    """Takes the output of an attempt: on the worker's event loop, in order, cheaply and without waiting."""

    def __call__(self, stream: Literal["stdout", "stderr"], text: str, missing: int = 0, /) -> None:
        """Take text; `missing`: how many bytes of the stream before it are lost."""
        ...


@dataclass(slots=True, eq=False)
class Assignment:
    """One attempt in a worker's hands. Only the worker changes it.

    `token` and `boot` prove the attempt, also after a restart (`boot` is the life that got the grant).
    `lease_until_s` is on the boot-time clock; None for a direct call, which has no lease yet.
    """

    order: Order
    site: Site
    token: str
    boot: BootId
    lease_until_s: float | None
    log: Log = field(repr=False)
    """Takes the task's output, as it comes, until `perform` returns or raises."""
    stop: Literal["cancelled", "not yours"] | None = None
    runs_since_s: float = float("-inf")
    """The moment from which its timeout counts, on the loop's clock, if the work had to wait before; infinite while it
    waits."""
    runs_on: Future[Any] | None = None
    """The thread that still runs although the attempt was stopped. It cannot be ended, and keeps its slots until its
    end."""
    took_s: float | None = None
    """How long the work itself took, without its waiting; None if the performer has not measured it."""
    exits: str = ""
    """How the parts of the attempt ended, if it has several: a sentence for people, told in any case."""
    remark: str = ""
    """A sentence for people about the performance, if it fails."""
    used: Used | None = None
    """The resources that it has used, if the performer has measured them."""
    progress: Reached | None = None
    """How far the work is, by its own words; moments are on the monotonic clock."""
    redact: Callable[[str], str] | None = field(default=None, repr=False)
    """Hides the attempt's secrets in a text. The worker applies it to the message of the report."""

    @property
    def ref(self) -> AttemptRef:
        return self.order.ref

    def section(self, model: type[S]) -> S:
        """Return the rendered section of the order; raises TaskFailed(REFUSED) with its problems."""
        try:
            return model.model_validate(self.order.body)
        except ValidationError as error:
            problems = [
                f"{'.'.join(str(step) for step in problem['loc']) or 'the section'}: {in_words(problem)}"
                for problem in error.errors(include_url=False)[:5]
            ]
            what = f"the {self.order.task_kind} of task {self.order.task_name}"
            raise TaskFailed(Cause.REFUSED, f"{what}: {'; '.join(problems)}") from None


@runtime_checkable
class KeepsLogs(Protocol):
    """A performer that keeps whole logs for a time."""

    async def whole_log(self, ref: AttemptRef, start: int) -> WholeLog | None:
        """Return a page of an attempt's whole log, in order; None if no more of it is kept."""
        ...


@runtime_checkable
class TakesLooks(Protocol):
    """A performer that looks at files, URLs or jobs for the dispatcher, beside its slots."""

    async def look(self, look: LookAt) -> Sighting:
        """Take a look. TaskFailed(REFUSED) fails the waiting task; any other error means that it cannot ask now."""
        ...


class Stoppable(Protocol):
    """Work that can be stopped, as an asyncio task can."""

    def cancel(self) -> object: ...


@runtime_checkable
class Light(Protocol):
    """A performer that can do much work at a time, without a task for each piece."""

    def begin(self, assignment: Assignment, ended: Callable[[Any, BaseException | None], None]) -> Stoppable | None:
        """Begin the work; None if it must be performed. `ended` gets the result or error of `perform`, once."""
        ...


class Performer(Protocol):
    """The work of one kind of task."""

    kind: Kind

    async def perform(self, assignment: Assignment) -> Json:
        """Do the work; return its output or raise TaskFailed."""
        ...


@runtime_checkable
class Outliving(Protocol):
    """A performer whose work can outlive the worker, as jobs do.

    `leased`: whether its work ends with its lease, even if the worker cannot end it. If not, no copy follows a silence.
    """

    leased: bool

    async def extended(self, assignment: Assignment) -> None:
        """Note that `assignment.lease_until_s` moved."""
        ...

    async def recover(self) -> Sequence[Assignment]:
        """List the work that an earlier life of this worker left, running or unreported; `perform` joins it.

        Their `log` is replaced by the worker before it performs them.
        """
        ...

    async def forget(self, ref: AttemptRef) -> None:
        """Drop the files of an attempt: its report is committed."""
        ...
