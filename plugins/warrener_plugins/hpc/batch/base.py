"""The types of batch system commands and their results.

A batch is a group of attempts that is submitted with one command. Its members are numbered from 0 and differ only in
the attempt that they run. A batch has a unique name, which is the last component of its jobs' working directory. An
adapter recognizes jobs by that name.

A batch's ID is a number. If the batch was sent to a named cluster, the ID has the form `NUMBER;CLUSTER`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Final, Generic, Literal, NamedTuple, Protocol, TypeVar

from warrener.targets.base import JobStatusUnknown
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
    unset_env: Collection[str] = ()
    """The environment variables that the command must not inherit."""
    files: Mapping[PurePath, str] = field(default_factory=dict)
    """The files to write first, such as the script of a system that cannot read one from standard input."""
    env_for: JobArray | None = None
    """The batch whose jobs get the command's environment through a private file.

    Many systems can pass it on themselves, but then show it to all users.
    """


class BatchCommandRunner(Protocol):
    """Runs commands on a host where the batch system's tools are available."""

    async def run(self, command: BatchSystemCommand[T]) -> T:
        """Run a command and return its parsed result."""
        ...


def get_cluster(batch_id: str) -> str:
    """Return the cluster of a batch, or an empty string for the cluster that this host belongs to."""
    return batch_id.partition(";")[2]


@dataclass(frozen=True, slots=True)
class JobArray:
    """A group of jobs (a batch) that is submitted to the batch system with one command.

    Attributes:
        name: The unique name of the batch.
        directory: The directory with the batch's files.
        size: The number of members.
        command: The shell command that runs one member.
        resource_options: The options from `BatchSystem.build_resource_options`.
        job_name: The name under which users see the jobs in the batch system.
        reduced_time_s: The time limit to request instead if the one in `resource_options` is not allowed.
        is_time_reduced: Whether to request that limit.
    """

    name: str
    directory: PurePath
    size: int
    command: str
    resource_options: Sequence[str] = ()
    job_name: str = "warrener"
    reduced_time_s: float | None = None
    is_time_reduced: bool = False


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


TerminationCause = Literal["", "time", "memory", "user", "preempted", "node_failure", "parked"]
"""A `parked` job has failed, but stays in the batch system until it is cancelled."""
BatchJobPhase = Literal["waiting", "held", "running", "suspended", "ended"]
PENDING_PHASES: Final[frozenset[BatchJobPhase]] = frozenset({"waiting", "held"})
STARTED_PHASES: Final[frozenset[BatchJobPhase]] = frozenset({"running", "suspended"})


class BatchJobStatus(NamedTuple):
    """The status of one job of a job array, as reported by the batch system.

    `native_state` is the batch system's own name for the state. A job in the phase `held` must be released manually.
    The `reason` of a waiting job is only a hint, which never proves that the job cannot start.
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
