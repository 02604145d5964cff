"""The interface of a batch system: pure functions that build commands and parse their output.

A batch is a group of attempts that is submitted with one command. Its members are numbered from 0 and differ only in
the attempt that they run. A batch has a unique name, which is the last component of its jobs' working directory. Jobs
are recognized by that directory, because sites and users may rename them.

A batch's ID is a number. If the batch was sent to a named cluster, the ID has the form `NUMBER;CLUSTER`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final, Generic, Literal, NamedTuple, Protocol, TypeVar

from warrener.core.pilots import PilotConfig
from warrener.targets.base import Job, JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.pilot_script import PilotSize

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
    """

    name: str
    directory: PurePath
    size: int
    command: str
    resource_options: Sequence[str] = ()
    job_name: str = "warrener"
    reduced_time_s: float | None = None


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
BatchJobPhase = Literal["waiting", "held", "unschedulable", "running", "suspended", "ended"]
PENDING_PHASES: Final[frozenset[BatchJobPhase]] = frozenset({"waiting", "held", "unschedulable"})
STARTED_PHASES: Final[frozenset[BatchJobPhase]] = frozenset({"running", "suspended"})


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
    """Builds the commands for one kind of batch system, and parses their output."""

    name: str
    """The name of the batch system in messages."""

    def build_resource_options(self, job: Job) -> Sequence[str]:
        """Return the options that request a job's resources and time limit.

        Jobs with equal options can share a batch.
        """
        ...

    def merge_options(self, resource_options: Sequence[str]) -> Sequence[str]:
        """Return the options of every submission, followed by a job's own."""
        ...

    def has_default_options(self, job: Job) -> bool:
        """Return whether a job's `options` only repeat those of every submission."""
        ...

    def build_pilot_size_command(self, config: PilotConfig) -> BatchSystemCommand[PilotSize | JobStatusUnknown]:
        """Return the command that completes the size of a pilot from the nodes and limits of its partition."""
        ...

    def is_memory_kill(self, errors: bytes) -> bool:
        """Return whether a job's error output shows that it was killed for its memory. Its state may not show that."""
        ...

    def get_reduced_time_s(self, job: Job) -> float | None:
        """Return the job's timeout if `build_resource_options` requests more time than that, and otherwise `None`."""
        ...

    def build_submit_command(self, batch: JobArray, *, reduce_time: bool = False) -> BatchSystemCommand[SubmitResult]:
        """Return the command that submits a job array, optionally with its `reduced_time_s`."""
        ...

    def build_time_limit_command(self, row: BatchJobStatus, time_s: float) -> BatchSystemCommand[bool] | None:
        """Return the command that lowers the time limit of a job's array, if that limit keeps the job pending."""
        ...

    def get_clusters(self, resource_options: Sequence[str] = ()) -> str:
        """Return the clusters that a batch with these options may be sent to, as an argument for the two queries."""
        ...

    def build_status_command(self, cluster: str = "") -> BatchSystemCommand[JobStatusResult]:
        """Return the command that lists all of this user's pending, running and recently finished jobs."""
        ...

    def build_history_command(
        self, cluster: str = "", *, batch_id: str = "", job_name: str = ""
    ) -> BatchSystemCommand[JobStatusResult]:
        """Return the command that lists the latest accounting record of each job with this batch ID, or else name.

        Its result is `JobStatusUnknown` if the batch system keeps no accounting history.
        """
        ...

    def build_cancel_command(self, jobs: Mapping[str, Collection[int] | None]) -> BatchSystemCommand[bool]:
        """Return the command that cancels jobs of several arrays on one cluster.

        The command's result is whether the batch system received the request. Unknown or finished jobs do not count as
        a failure.

        Args:
            jobs: The members to cancel, or `None` for all of them, by batch ID.
        """
        ...

    def format_job_id(self, batch_id: str, index: int) -> str:
        """Return the ID by which the batch system's commands know a member of a batch."""
        ...

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        """Return the options that keep a job off the given nodes."""
        ...

    def is_rate_limited(self, result: HostCommandResult) -> bool:
        """Return whether a command's output shows that the controller is rate limiting this client."""
        ...

    def describe_wait(self, row: BatchJobStatus) -> str:
        """Return a user-facing message that explains why a job is suspended or has not started yet."""
        ...
