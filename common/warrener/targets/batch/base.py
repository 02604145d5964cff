"""The dialect of a batch system: pure functions that make commands, and read their answers.

A batch is what is submitted at once: its members differ only in their attempts, and are numbered from 0. Its name is
unique, and is the only thing by which a batch is found whose submission was not confirmed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final, Generic, Literal, NamedTuple, Protocol, TypeVar

from warrener.targets.base import Job, JobStatusUnknown

T = TypeVar("T")


NOT_STARTED_EXIT_CODE = 127
"""The code of a command that could not be started."""


class CommandResult(NamedTuple):
    """The answer to a command; `code` is None if the command did not end in time."""

    code: int | None
    stdout: str = ""
    stderr: str = ""


@dataclass(frozen=True, slots=True)
class BatchCommand(Generic[T]):
    """A command, and how its answer reads."""

    argv: Sequence[str]
    parse: Callable[[CommandResult], T]
    stdin: str = ""
    """Its standard input."""
    timeout_s: float = 60.0
    rate_class: Literal["", "look", "act"] = ""
    """Its cost for the system's controller, which has a budget for looks and one for acts."""


@dataclass(frozen=True, slots=True)
class JobArray:
    """Members that are submitted at once. `folder` has their files; the line of shell `command` runs one.

    `asks` are the lines by which it asks for resources, as `build_resource_options` of its system writes them.
    """

    name: str
    directory: PurePath
    size: int
    command: str
    resource_options: Sequence[str] = ()


class SubmitAccepted(NamedTuple):
    """The batch system has the batch, under this number of its own."""

    id: str


class SubmitDeferred(NamedTuple):
    """It takes no batch now; it may later. `why` is a sentence for people."""

    reason: str


class SubmitTooLarge(NamedTuple):
    """It takes no batch of this size now; perhaps it takes a smaller one."""

    reason: str


class SubmitRejected(NamedTuple):
    """It will never take this batch."""

    reason: str


class SubmitUnconfirmed(NamedTuple):
    """It may have taken the batch, or not."""

    reason: str


SubmitResult = SubmitAccepted | SubmitDeferred | SubmitTooLarge | SubmitRejected | SubmitUnconfirmed


class BatchMember(NamedTuple):
    """A member of a batch, by the name of the batch and its place there."""

    batch: str
    index_in_batch: int


TerminationCause = Literal["", "time", "memory", "a person", "the site", "its node"]
BatchJobPhase = Literal["waiting", "held", "never", "running", "ended"]
PENDING_PHASES: Final[frozenset[BatchJobPhase]] = frozenset({"waiting", "held", "never"})


class BatchJobStatus(NamedTuple):
    """A member, as its batch system describes it. `word` is the system's own word for the state.

    One that is `held` waits for a person, and one that is `never` will not start as it is.
    """

    member: BatchMember
    batch_id: str
    id: str
    phase: BatchJobPhase
    native_state: str
    reason: str = ""
    node: str = ""
    termination_cause: TerminationCause = ""
    """The cause of its end, or of its failure to begin. The exit codes of a batch system are not to be trusted."""


JobStatusResult = Sequence[BatchJobStatus] | JobStatusUnknown


class BatchSystem(Protocol):
    """The dialect of a batch system. A batch's id must be the number with which its members' ids begin."""

    def build_resource_options(self, job: Job) -> Sequence[str]:
        """Write the lines that ask for a job's resources and time. Jobs with the same ones may share a batch."""
        ...

    def build_submit_command(self, batch: JobArray) -> BatchCommand[SubmitResult]:
        """Submit a batch."""
        ...

    def build_status_command(self) -> BatchCommand[JobStatusResult]:
        """Ask for all members that this user has there, waiting, running, or ended a moment ago."""
        ...

    def build_history_command(self, batches: Collection[str]) -> BatchCommand[JobStatusResult]:
        """Ask for the ended members of some batches; CannotTell where no history is kept."""
        ...

    def build_cancel_command(self, batch_id: str, indexes: Collection[int] | None = None) -> BatchCommand[bool]:
        """End a batch, or some of its members, by one request; tell whether the system has heard it.

        Unknown and ended ones are no failure.
        """
        ...

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        """Write the lines that keep a job off some nodes."""
        ...

    def is_rate_limited(self, result: CommandResult) -> bool:
        """Tell whether an answer asks for fewer requests."""
        ...

    def describe_pending(self, row: BatchJobStatus) -> str:
        """Return a sentence for people about a member that waits."""
        ...
