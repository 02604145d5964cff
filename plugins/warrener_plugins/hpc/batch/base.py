"""The interface of a batch system: pure functions that build commands and parse their output.

A batch is a group of attempts that is submitted with one command. Its members are numbered from 0 and differ only in
the attempt that they run. A batch has a unique name, which is the only way to find it if its submission was not
confirmed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final, Generic, Literal, NamedTuple, Protocol, TypeVar

from warrener.targets.base import Job, JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class BatchSystemCommand(Generic[T]):
    """A batch system command, together with the function that parses its result."""

    argv: Sequence[str]
    parse: Callable[[HostCommandResult], T]
    stdin: str = ""
    """The text to pass on the command's standard input."""
    timeout_s: float = 60.0
    rate_class: Literal["", "query", "update"] = ""
    """The rate limit that applies: `query` for queries to the controller, `update` for updates, or empty for none."""


@dataclass(frozen=True, slots=True)
class JobArray:
    """A group of jobs (a batch) that is submitted to the batch system with one command.

    Attributes:
        name: The unique name of the batch.
        directory: The directory with the batch's files.
        size: The number of members.
        command: The shell command that runs one member.
        resource_options: The options from `BatchSystem.build_resource_options`.
    """

    name: str
    directory: PurePath
    size: int
    command: str
    resource_options: Sequence[str] = ()


class BatchSubmitAccepted(NamedTuple):
    """The batch system accepted the batch and gave it this job ID."""

    id: str


class BatchSubmitDeferred(NamedTuple):
    """The batch system is temporarily not accepting batches. `reason` is a user-facing message."""

    reason: str


class BatchSubmitTooLarge(NamedTuple):
    """The batch system currently rejects a batch of this size, but may accept a smaller one."""

    reason: str


class BatchSubmitRejected(NamedTuple):
    """The batch system will never accept this batch."""

    reason: str


class BatchSubmitUnconfirmed(NamedTuple):
    """It is unknown whether the batch system accepted the batch."""

    reason: str


SubmitResult = (
    BatchSubmitAccepted | BatchSubmitDeferred | BatchSubmitTooLarge | BatchSubmitRejected | BatchSubmitUnconfirmed
)


class JobArrayMember(NamedTuple):
    """Identifies one job of a job array by the array's name and the job's index in it."""

    batch: str
    index_in_batch: int


TerminationCause = Literal["", "time", "memory", "user", "preempted", "node_failure"]
BatchJobPhase = Literal["waiting", "held", "unschedulable", "running", "ended"]
PENDING_PHASES: Final[frozenset[BatchJobPhase]] = frozenset({"waiting", "held", "unschedulable"})


class BatchJobStatus(NamedTuple):
    """The status of one job of a job array, as reported by the batch system.

    `native_state` is the batch system's own name for the state. A job in the phase `held` must be released manually,
    and a job in the phase `unschedulable` cannot start unless it is changed.
    """

    member: JobArrayMember
    batch_id: str
    id: str
    phase: BatchJobPhase
    native_state: str
    reason: str = ""
    node: str = ""
    termination_cause: TerminationCause = ""
    """Why the job was terminated or failed to start. The exit codes that batch systems report are not reliable."""


JobStatusResult = Sequence[BatchJobStatus] | JobStatusUnknown


class BatchSystem(Protocol):
    """Builds the commands for one kind of batch system, and parses their output.

    A batch's ID must be a number, and the job ID of each member must start with that number.
    """

    def build_resource_options(self, job: Job) -> Sequence[str]:
        """Return the options that request a job's resources and time limit.

        Jobs with equal options can share a batch.
        """
        ...

    def build_submit_command(self, batch: JobArray) -> BatchSystemCommand[SubmitResult]:
        """Return the command that submits a job array."""
        ...

    def build_status_command(self) -> BatchSystemCommand[JobStatusResult]:
        """Return the command that lists all of this user's pending, running and recently finished jobs."""
        ...

    def build_history_command(self, batches: Collection[str]) -> BatchSystemCommand[JobStatusResult]:
        """Return the command that lists the finished jobs of the named job arrays.

        Its result is `JobStatusUnknown` if the batch system keeps no accounting history.
        """
        ...

    def build_cancel_command(self, batch_id: str, indexes: Collection[int] | None = None) -> BatchSystemCommand[bool]:
        """Return the command that cancels a job array, or some of its jobs, in one request.

        The command's result is whether the batch system received the request. Unknown or finished jobs do not count as
        a failure.

        Args:
            batch_id: The job ID of the batch.
            indexes: The members to cancel, or `None` for all of them.
        """
        ...

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        """Return the options that keep a job off the given nodes."""
        ...

    def is_rate_limited(self, result: HostCommandResult) -> bool:
        """Return whether a command's output shows that the controller is rate limiting this client."""
        ...

    def describe_pending(self, row: BatchJobStatus) -> str:
        """Return a user-facing message that explains why a job has not started yet."""
        ...
