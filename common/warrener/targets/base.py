"""The interface of targets. A target is where a job runs: the local host, a container, an SSH host or Slurm.

Every implementation guarantees the following:

* `start` returns once the attempt's spec is stored at the target, and a process or a batch system there has taken over
  the attempt. Starting an attempt again returns the existing job, so an attempt never runs twice.
* Started jobs outlive the worker. After a restart, `list_jobs` returns them, and `poll` reports them as before.
* `poll` queries all jobs together, and keeps reporting a finished job until it is cleaned up. A job is never reported
  as finished just because the target does not respond.
* A job's `before` and `after` commands are steps of the job. All guarantees apply to the steps as a whole.
* A job is killed, with its whole process tree, when its timeout expires. A `LeaseEnforcingTarget` also suspends it
  while its lease is expired. Both work even if the worker is frozen or dead.
* `clean_up` removes an attempt's files. It is called once the attempt's report is safely stored.

Where a target keeps its files is an implementation detail. Callers read them through `open_output`.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Any, Literal, NamedTuple, Protocol, runtime_checkable

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.ids import DEFAULT_PROJECT, AttemptRef, RunId
from warrener.targets.job_limits import DEFAULT_AFTER_TIMEOUT_S
from warrener.targets.job_limits import JobResources as JobResources  # noqa: PLC0414 - plug-ins use it


class BeforeCommand(NamedTuple):
    """A command that runs before a job's main command. If it fails, the main command does not run.

    If it exits with the code `skip_exit`, the `after` command is skipped as well.
    """

    argv: Sequence[str]
    skip_exit: int | None = None


class AfterCommand(NamedTuple):
    """A command that runs after a job's main command, with its own timeout.

    If `always` is set, it runs even when the `before` command has failed. It receives the main command's outcome in
    `WARRENER_MAIN_STATE` (`succeeded`, `failed`, `timeout` or `skipped`) and its exit code in `WARRENER_MAIN_EXIT`.
    """

    argv: Sequence[str]
    timeout_s: float = DEFAULT_AFTER_TIMEOUT_S
    always: bool = False


class CheckpointConfig(NamedTuple):
    """How a job is requested to save its state.

    Attributes:
        signal: The signal that is sent to the main command, periodically and when its timeout expires. It is a name
            such as `USR1`, because the numbers differ between macOS and Linux.
        grace_s: How long the command has to save its state after the timeout, before it is killed.
        interval_s: The time between periodic signals, or `None` to send none.
    """

    signal: str
    grace_s: float
    interval_s: float | None = None


DEFAULT_RESOURCES = JobResources()


class ContainerMount(NamedTuple):
    """A file or directory that a container sees at `path`.

    `source` is its path on the host. A writable mount without one is an empty directory for the time of one step.
    A read-only mount without one is an input that the runner looks up on its host, and its path may contain `*`.
    """

    path: str
    source: str
    is_writable: bool = False


class JobContainer(NamedTuple):
    """The container in which all commands of a job run.

    Attributes:
        image: A reference with a digest, the ID of a local image, or the path of a SIF file on the target.
        engine: `docker`, `docker-rootless`, `podman`, `apptainer` or `singularity`. It is empty for a target that
            starts containers itself.
        env: The variables of the job's commands. They also get `Job.secrets`, and the `WARRENER_` variables of
            `Job.env`. The rest of `Job.env` is for the engine's client, and must not come from a workflow.
        mounts: What the job sees of the host, besides its directory and its result and progress files.
        resources: The limits for the engine to enforce. A batch system cannot limit the children of a daemon.
        launcher: A command prefix for the client, which runs `init` lines and loads modules.
        run_dir: The run's directory. A target that merges mounts must not mount a directory above it.
        is_confined: Whether the job is untrusted. It then gets no network, and nothing that the engine adds by default.
    """

    image: str
    engine: str
    env: Mapping[str, str] = {}
    mounts: Sequence[ContainerMount] = ()
    resources: JobResources = DEFAULT_RESOURCES
    launcher: Sequence[str] = ()
    run_dir: str = "/"
    is_confined: bool = False


class JobResourceUsage(NamedTuple):
    """The resources used by all processes of a job. `None` means that the target cannot measure the value."""

    memory_bytes: int | None = None
    """The peak memory usage."""
    cpu_s: float | None = None
    read_bytes: int | None = None
    """The bytes read from disk. Reads from the page cache are not counted."""
    written_bytes: int | None = None


class SharedImport(NamedTuple):
    """The import of a user's module from which several calls can continue. See `warrener.runner.function_server`.

    Attributes:
        run: The run of the calls.
        key: Is equal for those that can share the import, given that they have the same variables and resources.
        imports_dir: The directory with the values of the caller's import, if the calls take them.
        is_kept: Whether the worker will release the import. Otherwise it ends when it has been idle for a while.
    """

    run: RunId
    key: tuple[str, ...]
    imports_dir: str
    is_kept: bool


class Preload(NamedTuple):
    """The installed modules with which a function's module starts, and the import of that module, if it is shared."""

    libraries: Sequence[str]
    shared: SharedImport | None = None


class JobNotStartedError(Exception):
    """A job has not started with its list. The list has ended early, or the job's `stage` has failed or was slow."""


@dataclass(frozen=True)
class Job:
    """A command to run on a target.

    Attributes:
        argv: The command and its arguments. They are never passed to a shell.
        directory: The working directory, as a path on the target.
        secrets: Environment variables whose values are fetched at launch and never written to disk.
        max_log_bytes: Approximately how much of the job's log is kept. Half comes from the start, and half from the
            end.
    """

    argv: Sequence[str]
    directory: PurePath
    files: Mapping[str, str] = field(default_factory=dict)
    """Inline files, keyed by their path in the working directory. They are written before the command runs."""
    subdirectories: Sequence[str] = ()
    """Directories to create below the working directory before the command runs."""
    outputs: Sequence[str] = ()
    """The declared outputs, as paths and patterns. They reach the disk before the record of the job's success.

    The job fails if it leaves a background process that has one of them open for writing.
    """
    logs: Sequence[str] = ()
    """The outputs that such a process may have open, besides those whose names end with `.log`."""
    result_dirs: Sequence[str] = ()
    """Further directories whose files reach the disk like the outputs."""
    input_list: str = ""
    """A file that lists paths below `directory`. If it or one of those is gone, the job ends as `purged`.

    The paths are separated by NUL. Whatever follows two NULs is ignored.
    """
    env: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, str] = field(default_factory=dict)
    umask: int | None = None
    """The umask of the command that started the run. With `None`, the job has its host's."""
    process_settings: Sequence[str] = ()
    """That command's group, priority, cores and limits, for a job on its host. See `read_process_settings`."""
    timeout_s: float | None = None
    expected_max_s: float | None = None
    """Without a timeout, the duration that the job will probably not exceed. Nothing enforces it."""
    lease_until_s: float = float("inf")
    """When the lease expires, on this host's boot-time clock. Only a `LeaseEnforcingTarget` uses it."""
    max_suspension_s: float = 0.0
    """How long the job stays suspended after that. It is then killed, unless its lease has been extended."""
    max_log_bytes: int = 64 * 1024 * 1024
    grace_s: float = 5.0
    """The time between SIGTERM and SIGKILL."""
    before: BeforeCommand | None = None
    """The `before` command shares the timeout of the main command."""
    after: AfterCommand | None = None
    checkpoint: CheckpointConfig | None = None
    container: JobContainer | None = None
    """The image to run in. A target that cannot run containers must reject a job that has one."""
    sandbox: Sequence[str] = ()
    """The result of `Sandbox.build_command`, if the commands must run in a sandbox. Only the local target gets one."""
    own_dirs: Sequence[str] = ()
    """The job's own directories, if `warrener.runner.host_limits` applies to it. Only the local target gets them."""
    max_processes: int | None = None
    """With `own_dirs`, how many processes and threads all jobs of the worker's user may have together."""
    resources: JobResources = DEFAULT_RESOURCES
    """The resources that the job may use. The target enforces the limits that it supports."""
    options: Mapping[str, str] = field(default_factory=dict)
    """Batch system options, such as the partition. Other targets reject a job that sets any."""
    config: Mapping[str, Any] = field(default_factory=dict)
    """The target's `config` from the targets file, as JSON. `TargetProvider.config_model` has validated it."""
    preload: Preload | None = None
    """For a function job, what a target may import once for many such jobs."""
    stage: Callable[[], None] | None = None
    """Gives the job its inputs, if that has not been done. Only a job in a list has one, which may be pickled."""
    collect: Callable[[], object] | None = None
    """Stores the job's outputs. The runner of a list may call it if the job has succeeded."""
    name: str = ""
    """`WORKFLOW.TASK`, for people who list the target's jobs. It is not unique, and may contain any character."""
    project: str = DEFAULT_PROJECT
    priority: int = 4
    """From 0 to 9. A target with its own queue starts higher priorities first, and then the earliest `received_ns`."""
    received_ns: int = 0
    """When the worker received the attempt, since the epoch. Staging inputs must not change the scheduler's order."""

    def with_changes(self, **fields: object) -> Job:
        """Return a copy with other values in some fields. This takes a tenth of the time of `dataclasses.replace`."""
        assert fields.keys() <= vars(self).keys()
        changed = object.__new__(Job)
        vars(changed).update(vars(self), **fields)
        return changed


def reject_target_config(job: Job) -> None:
    """Raise `TaskFailedError` if a job has target-specific settings (`config`).

    Targets that have no settings call this, so that they do not silently ignore any.
    """
    if job.config:
        message = "the targets file has a `config` for the job's target, but the worker has a different type of target"
        raise TaskFailedError(FailureCause.REJECTED, f"{message}; run `warrener admin targets check` on its host")


@dataclass(frozen=True, slots=True)
class JobHandle:
    """Identifies a job on a target. `metadata` is exactly the text that was passed to `Target.start`."""

    ref: AttemptRef
    metadata: str
    lease_until_s: float | None = None
    """The lease at the time the job was listed, for a worker that recovers the job. `None` if there are no leases."""
    ended: JobFinished | JobLost | None = None
    """The job's final status, if that was known when it was started with its list."""


class JobPostponed(NamedTuple):
    """The target cannot accept a job right now. The job has neither started nor failed.

    `reason` is a user-facing message.
    """

    reason: str
    retry_after_s: float


class TargetUnreachable(JobPostponed):
    """The job was postponed because the target cannot be reached. This counts towards the target's circuit breaker."""

    __slots__ = ()


DISK_FULL_PATTERN = re.compile("Disk quota exceeded|No space left on device")
DISK_FULL_ADVICE = "delete files there or ask for a larger quota; `warrener clean` deletes the files of old runs"


def is_disk_full(error: Exception) -> bool:
    """Return whether an error, or its cause, means that a disk is full or a quota is exceeded."""
    return any(
        getattr(candidate, "errno", None) in (errno.ENOSPC, errno.EDQUOT) for candidate in (error, error.__cause__)
    )


def postpone_for_disk_space(error: Exception) -> JobPostponed:
    """Return the answer to a start that has failed with an error for which `is_disk_full` is true.

    A job on a batch or SSH target waits, because any other worker would use the same disk.
    """
    cause = error if isinstance(error, OSError) else error.__cause__
    return JobPostponed(
        f"waiting for disk space at the target: {getattr(cause, 'strerror', cause)}; {DISK_FULL_ADVICE}", 30.0
    )


class PilotUsage(NamedTuple):
    """What a pilot has done so far, for all runs of its project. It was busy by `busy_cpu_s / (cpus * elapsed_s)`.

    Attributes:
        cpus: Its cores.
        jobs: How many jobs it has started.
        elapsed_s: How long it has been running.
        busy_cpu_s: The time for which jobs have held its cores, summed over the cores.
    """

    cpus: int
    jobs: int
    elapsed_s: float
    busy_cpu_s: float


class JobActive(NamedTuple):
    """A job that has not finished.

    Attributes:
        phase: `queued` until the job starts, and `suspended` while the target has paused it.
        reason: What a queued or suspended job is waiting for. Users see the whole text.
        job_id: The ID that the batch system's own commands accept, or an empty string if there is none yet.
        node: The node or nodes that the batch system has given the job, or an empty string.
        pilot: The recent usage of the pilot that runs the job, if one does. `job_id` is then the pilot's.
    """

    phase: Literal["queued", "running", "suspended"]
    reason: str = ""
    job_id: str = ""
    node: str = ""
    pilot: PilotUsage | None = None


class JobStepResult(NamedTuple):
    """The result of one step of a job. `error` is `timeout`, or the reason why the step could not be started."""

    part: Literal["before", "main", "after"]
    exit_code: int
    error: str | None = None


@dataclass(frozen=True, slots=True)
class JobFinished:
    """The result of a finished job.

    `exit_code` is the main command's exit code, or the negated signal number if it was killed (as in `subprocess`). If
    the `before` command prevented the main command from running, it is the exit code of `before`.
    """

    exit_code: int
    duration_s: float
    """How long the job ran, without the time that it was queued or suspended."""
    stop_reason: (
        Literal["timeout", "lease", "orphaned", "cancelled", "revoked", "rejected", "engine", "purged"] | None
    ) = None
    """`rejected` means that the target will never run the job as specified. `error` explains what to change.

    `engine` means that the container engine failed while the command was running.
    """
    error: str | None = None
    """Why the command could not be started, for example because it does not exist or is not executable."""
    parts: Sequence[JobStepResult] = ()
    """The results of all steps that ran, if the job has more than one step."""
    out_of_memory: bool = False
    """Whether one of the job's processes was killed for lack of memory, by the kernel or by the runner."""
    usage: JobResourceUsage | None = None
    job_id: str = ""
    """`job_id`, `node` and `pilot` are as in `JobActive`. A short job may finish before any poll has seen it."""
    node: str = ""
    pilot: PilotUsage | None = None
    warning: str = ""
    """What the user should know about how the target has run the job."""
    is_silent: bool = False
    """Whether the job is known to have left no log, no progress and no result, so nothing has to be read."""
    collected: str = ""
    """The JSON of what the job's `collect` has returned, if the target has called it."""


class JobLost(NamedTuple):
    """A job that has no processes left and whose result will never be known, for example after its host rebooted."""

    reason: str
    can_requeue: bool = True
    """False if the job never started, and another attempt would probably end in the same way."""
    job_id: str = ""
    """`job_id`, `node` and `pilot` are as in `JobActive`."""
    node: str = ""
    pilot: PilotUsage | None = None

    @property
    def never_started(self) -> bool:
        """Whether this is `NEVER_STARTED`, with or without a job ID."""
        return self.reason == NEVER_STARTED.reason


NEVER_STARTED = JobLost("the job was stopped before it started", can_requeue=False)
"""The status of a job that was stopped while it was queued, and therefore recorded nothing."""


class JobStatusUnknown(NamedTuple):
    """The target is not responding, so the job may be in any state."""

    reason: str


JobStatus = JobActive | JobFinished | JobLost | JobStatusUnknown


class JobOutputChunk(NamedTuple):
    """A chunk of a job's log. `missing_bytes` is the number of bytes of the stream that were dropped before it."""

    stream: Literal["stdout", "stderr"]
    data: bytes
    missing_bytes: int = 0


class JobOutputReader(Protocol):
    """Reads a job's stdout and stderr, in the order in which they were captured, and its result and progress files.

    Every method may block on disk or network I/O, so call it in a thread. Every method raises `UnavailableError` while
    the target is unreachable, and can then be retried.
    """

    def read(self, max_bytes: int) -> Sequence[JobOutputChunk]:
        """Return up to `max_bytes` of new output, or nothing if there is none or it cannot be read."""
        ...

    def skip_to_tail(self, tail_bytes: int) -> None:
        """Skip ahead so that only about the last `tail_bytes` bytes remain to be read."""
        ...

    def read_result(self, max_bytes: int) -> bytes | None:
        """Return up to `max_bytes` of the job's `WARRENER_OUTPUT` file, or `None` if it does not exist.

        Raises:
            OSError: If the file cannot be read. The job controls the path and may have put anything there.
        """
        ...

    def read_progress(self) -> str:
        """Return the last complete line of the job's `WARRENER_PROGRESS` file, or an empty string."""
        ...


class Target(Protocol):
    """A place where jobs run. The module docstring lists the guarantees of every implementation."""

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle | JobPostponed:
        """Start a job, or return the existing job if this attempt was already started.

        The job's environment includes `WARRENER_OUTPUT`, a path where it may write its result, and `WARRENER_PROGRESS`,
        a path where it may write progress lines.

        Args:
            ref: The attempt that the job belongs to.
            job: The command to run.
            metadata: A text to store with the job. The worker stores the dispatch and the claim token as JSON.

        Returns:
            A handle for the job, or `JobPostponed` if the target cannot accept it right now.

        Raises:
            TaskFailedError: With the cause `REJECTED` if the job's inline files are invalid, or `ERROR` if the job
                cannot be started.
        """
        ...

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        """Wait until one of the jobs finishes or the timeout expires, and return the status of every job.

        A target that queues jobs also returns when the phase of one of them changes.

        Args:
            jobs: The jobs to query.
            timeout_s: The maximum time to wait. With 0, the call waits only for the details of finished jobs.
        """
        ...

    def open_output(self, job: JobHandle) -> JobOutputReader:
        """Return a reader for the job's output and result, positioned at the start. This method does not block."""
        ...

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        """Request that the job's whole process tree be killed. `poll` reports when that has happened.

        This has no effect on a finished job.
        """
        ...

    async def list_jobs(self) -> Sequence[JobHandle]:
        """Return all jobs, running or finished, that were started and not yet cleaned up.

        A job with damaged records does not prevent the others from being listed.
        """
        ...

    async def clean_up(self, job: JobHandle) -> None:
        """Remove the files of an attempt that has finished or was never started."""
        ...


@runtime_checkable
class LeaseEnforcingTarget(Protocol):
    """A target that suspends a job when its lease expires, so that the job's task can safely start elsewhere."""

    async def extend_lease(self, job: JobHandle, lease_until_s: float) -> None:
        """Set a new expiry time for a job's lease, and continue the job if it was suspended.

        This has no effect on a finished job. If the call fails, the current lease applies.
        """
        ...


@runtime_checkable
class EnvironmentProvidingTarget(Protocol):
    """A target that gives jobs their inherited variables itself, so that `Job.env` must not repeat the worker's.

    On a compute node, the worker's values would hide those of the batch system, such as a `TMPDIR` for each job.
    """

    provides_env: Literal[True]


class FailoverHeartbeatRecord(NamedTuple):
    """The latest heartbeat record that the active one of several workers with the same name wrote at their target.

    `token` is a fencing token that counts how often a worker with this name has become active. It is 0 if none has.
    """

    token: int
    payload: str
    age_s: float = 0.0
    """The age of the record, according to the file system's clock."""


@runtime_checkable
class FailoverStore(Protocol):
    """Storage at a target that lets several workers with the same name elect one active worker.

    The other workers are standbys. All methods may raise `OSError`.
    """

    async def read_active_record(self, host: str) -> FailoverHeartbeatRecord:
        """Return the active worker's latest record, and register a standby on `host` unless `host` is empty."""
        ...

    async def acquire(self, token: int) -> bool:
        """Try to become the active worker, and return whether that succeeded.

        It succeeds only if `token` is the next fencing token and no other worker has taken it.
        """
        ...

    async def write_active_record(self, payload: str) -> Sequence[str]:
        """Write the active worker's record, and return the hosts of the standby workers.

        Raises:
            FencedError: If another worker has become the active one.
        """
        ...
