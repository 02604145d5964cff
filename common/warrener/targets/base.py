"""A target is the place where a job really runs: this host, a container, an SSH host, Slurm.

The promises of an implementation:

* `start` returns once the attempt's intent is on disk at the target, and a process or a batch system there has the
  attempt. Starting an attempt again returns the present one: it never runs twice.
* Started jobs outlive the worker. `found` lists them after a restart, and `look` reports them as before.
* `look` asks about all jobs at once, and reports an end again until it is forgotten. A target that does not answer
  never means an end.
* `before` and `after` of a job are parts of it: all promises hold for the parts together.
* The job is ended, with its whole process tree, when its timeout runs out, and where the target holds leases (`Leased`)
  with its lease, even if the worker is frozen or dead; `Ended.stopped` says which it was.
* `forget` removes the files of an attempt, once its report is safe.

The place of a target's files is its own affair: `recorded` reads them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Literal, NamedTuple, Protocol, runtime_checkable

from warrener.core.ids import AttemptRef
from warrener.fs.job_files import JobFile

DEFAULT_AFTER_TIMEOUT_S = 300.0
"""How long the command after the main one may run, unless the job says it."""


class BeforeCommand(NamedTuple):
    """A command that runs before a job's main one, which does not run if this one fails.

    With the exit code `skip_exit`, `after` does not run either.
    """

    argv: Sequence[str]
    skip_exit: int | None = None


class AfterCommand(NamedTuple):
    """A command that runs after a job's main one, in a time of its own; `always`: also if `before` has failed.

    WARRENER_MAIN_STATE tells it how the main one ended (`succeeded`, `failed`, `timeout`, `skipped`), and
    WARRENER_MAIN_EXIT its exit code.
    """

    argv: Sequence[str]
    timeout_s: float = DEFAULT_AFTER_TIMEOUT_S
    always: bool = False


class CheckpointConfig(NamedTuple):
    """How a job saves its state: `signal` asks the main command for that, every `interval_s` and when its time is over.

    Then it has `grace_s` to do so before it is ended.
    """

    signal: int
    grace_s: float
    interval_s: float | None = None


class JobResources(NamedTuple):
    """The resources that a job asks for; None: as they come."""

    cpus: float | None = None
    memory_bytes: int | None = None
    gpus: int | None = None
    disk_bytes: int | None = None
    nodes: int | None = None
    """Memory, GPUs and disk are those of each node. A target without a batch system refuses more than one."""
    tasks: int | None = None
    """The processes of a parallel program, each with `cpus`. A target without a batch system refuses more than one."""


DEFAULT_RESOURCES = JobResources()


class JobUsage(NamedTuple):
    """The resources that a job has used, with all of its processes. None: the target cannot measure that."""

    memory_bytes: int | None = None
    """The most memory at a time."""
    cpu_s: float | None = None
    read_bytes: int | None = None
    """From disks; what the host had in memory already does not count."""
    written_bytes: int | None = None


@dataclass(frozen=True, slots=True)
class Job:
    """A command to run.

    `argv` is never given to a shell.

    `folder` is its working directory, a path where it runs. `secrets` names variables whose values are fetched at
    launch and never written down. About `max_log_bytes` of its output are kept: the first half and the newest half.
    """

    argv: Sequence[str]
    directory: PurePath
    files: Mapping[str, str] = field(default_factory=dict)
    """The files that it brings along, by paths below its folder; written before the command runs."""
    subdirectories: Sequence[str] = ()
    """Directories below its working directory that are created before the command runs."""
    env: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, str] = field(default_factory=dict)
    timeout_s: float | None = None
    lease_until_s: float = float("inf")
    """On the boot-time clock of this host; only targets that are `Leased` heed it."""
    max_log_bytes: int = 64 * 1024 * 1024
    grace_s: float = 5.0
    """How long after SIGTERM until SIGKILL."""
    before: BeforeCommand | None = None
    """It shares the timeout of the main command."""
    after: AfterCommand | None = None
    checkpoint: CheckpointConfig | None = None
    resources: JobResources = DEFAULT_RESOURCES
    """The resources that it may use. A target holds the job to those that it can."""
    options: Mapping[str, str] = field(default_factory=dict)
    """Its options for a batch system, such as a partition. A target without one refuses the job."""


@dataclass(frozen=True, slots=True)
class JobHandle:
    """A job that a target holds. `note` is the text given to `start`, word for word."""

    ref: AttemptRef
    metadata: str
    lease_until_s: float | None = None
    """The lease at the time of the look, for a worker that takes the job back; None if the target holds no leases."""


class JobPostponed(NamedTuple):
    """The target cannot take a job now: the job was not started, and has not failed. `why` is a sentence for people."""

    reason: str
    retry_after_s: float


class TargetUnreachable(JobPostponed):
    """The target cannot even be asked; this counts for its circuit."""

    __slots__ = ()


DISK_FULL = JobPostponed("waits for room: the disk or our quota is full there; see `warrener targets clean`", 30.0)
"""The answer of a cluster, or of a host behind SSH: no other worker has another disk for its jobs."""


class JobActive(NamedTuple):
    """A job that has not ended: it waits at the target (`reason` says for what), or runs."""

    phase: Literal["waiting", "running"]
    reason: str = ""


class JobStepResult(NamedTuple):
    """How one part of a job ended. `trouble` is `timeout`, or says why it could not be started."""

    part: Literal["before", "main", "after"]
    exit_code: int
    error: str | None = None


@dataclass(frozen=True, slots=True)
class JobFinished:
    """How a job ended. `exit_code` is the command's, negative for the signal that killed it (as in subprocess).

    If `before` kept the command from running, this is the end of `before`.
    """

    exit_code: int
    duration_s: float
    stop_reason: Literal["timeout", "lease", "orphaned", "cancelled", "not yours", "refused"] | None = None
    """`refused`: its place will never run it as it is; `error` says why, and what to change."""
    error: str | None = None
    """Why the command could not be started at all (no such command, no permission)."""
    parts: Sequence[JobStepResult] = ()
    """The ends of all parts that have run, if the job has more than one."""
    out_of_memory: bool = False
    """Whether the kernel has killed a process of the job for want of memory, by its own count."""
    usage: JobUsage | None = None


class JobLost(NamedTuple):
    """A job whose end will never be known, and of which nothing is left, for example after a restart of its host."""

    reason: str
    is_target_fault: bool = False
    """Whether the place lost it for sure, and not the job itself: its node has failed, say."""


NEVER_STARTED = JobLost("it was ended before it began")
"""The end of a job that was stopped while it waited: it has recorded nothing."""


class JobStatusUnknown(NamedTuple):
    """The target does not answer; the job may be in any state."""

    reason: str


JobStatus = JobActive | JobFinished | JobLost | JobStatusUnknown


class OutputChunk(NamedTuple):
    """A piece of a job's output. `missing`: how many bytes of its stream before it were not kept."""

    stream: Literal["stdout", "stderr"]
    data: bytes
    missing_bytes: int = 0


class JobOutputReader(Protocol):
    """The output of a job, on both streams in the order of reading, and its result.

    Every method may wait for a disk or a network: call it in a thread. Each raises Unavailable while the place of the
    job cannot be reached, and can be repeated then.
    """

    def read(self, max_bytes: int) -> Sequence[OutputChunk]:
        """Return the new output, up to this many bytes; empty if there is none, or if it cannot be read."""
        ...

    def skip_to_tail(self, tail_bytes: int) -> None:
        """Leave out all but about the last bytes of this number."""
        ...

    def read_result(self, max_bytes: int) -> bytes | None:
        """Return up to this many bytes of the job's file WARRENER_OUTPUT; None without it.

        Raises OSError when it cannot be read: the job owns the file, and may have put anything in its place.
        """
        ...

    def read_progress(self) -> str:
        """Return the last whole line of the job's file WARRENER_PROGRESS; empty without one."""
        ...


class Target(Protocol):
    """A place that runs commands."""

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle | JobPostponed:
        """Start a job, or return the running one if it was started before.

        `note` is kept with it (JSON of the order and token).

        Among its variables are WARRENER_OUTPUT, a path where it may write its output, and WARRENER_PROGRESS, one where
        it may write lines that say how far it is.

        Raises TaskFailed: REFUSED when the job's files cannot be what they are, ERROR when nothing can be started.
        """
        ...

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        """Return the state of each job, as soon as one of them has ended, or after this many seconds.

        A target whose jobs wait there also returns when one of them has begun.

        With 0 seconds this waits only for the details of ended jobs.
        """
        ...

    def open_output(self, job: JobHandle) -> JobOutputReader:
        """Return a reader of the job's output and result, from their beginning; it does not wait."""
        ...

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "not yours"]) -> None:
        """Ask for the end of the whole process tree; `look` reports when it is gone. An ended job stays as it is."""
        ...

    async def list_jobs(self) -> Sequence[JobHandle]:
        """Return the jobs that were started and not forgotten, running or ended; a damaged one hides no other."""
        ...

    async def clean_up(self, job: JobHandle) -> None:
        """Remove the files of an attempt that has ended, or was never started."""
        ...


@runtime_checkable
class LeaseEnforcingTarget(Protocol):
    """A target that ends jobs whose lease runs out, so that no job outlives its worker's word."""

    async def extend_lease(self, job: JobHandle, lease_until_s: float) -> None:
        """Move the lease; no effect once the job has ended. After a failure the job ends with its present lease."""
        ...


class DiskFullError(OSError):
    """The disk of a target, or the quota of its account, has no room for the files of a job now."""


@runtime_checkable
class RemoteFileStore(Protocol):
    """A target whose jobs do not see the files of the worker's host.

    It has a cache of files by their digests. Those of an attempt stay in it until the attempt is forgotten. `folder` is
    the own folder of an attempt there. All methods may raise OSError; after NoRoom, that folder is gone.
    """

    async def fill_from_cache(self, directory: PurePath, files: Sequence[JobFile]) -> Collection[str]:
        """Put files from the cache into a folder, each checked; return the digests of those that it does not have.

        The folder is complete only after a call that returns none.
        """
        ...

    async def upload(self, directory: PurePath, file: JobFile, source: int, on_progress: Callable[[int], None]) -> None:
        """Bring a file from a descriptor into the cache, whole and checked; `sent` hears how many bytes are there.

        A file travels once, however many ask for that at a time, and goes on where an earlier life has left it.
        """
        ...

    async def cache_outputs(self, directory: PurePath, names: Sequence[str]) -> Sequence[JobFile]:
        """Return what has these names in a folder, and keep it in the cache.

        Raises TaskFailed as `warrener.fs.job_files.collect_files` does.
        """
        ...

    def download(self, directory: PurePath, file: JobFile) -> AsyncIterator[bytes]:
        """Read a file from a folder there."""
        ...


class ActiveWorkerRecord(NamedTuple):
    """The last words of a worker at the place of its jobs. `token`: how often its name was taken there; 0: never."""

    token: int
    payload: str
    age_s: float = 0.0
    """How old they are, by the clock of the file system."""


@runtime_checkable
class FailoverStore(Protocol):
    """A place of jobs that several workers with one name can reach: it lets only one of them act, its keeper.

    The others stand by. All methods may raise OSError.
    """

    async def read_active_record(self, host: str) -> ActiveWorkerRecord:
        """Return the last words of the keeper, and note that a worker of this host stands by; empty: it does not."""
        ...

    async def acquire(self, token: int) -> bool:
        """Become the keeper if this is the next number, and nobody else has taken it; return whether that is so."""
        ...

    async def write_active_record(self, payload: str) -> Sequence[str]:
        """Leave the words of the keeper; return the hosts of the workers that stand by.

        Raises Fenced if another worker is the keeper by now.
        """
        ...
