"""The interface of a batch system. See "Batch systems" in docs/reference/plugins.md.

An adapter builds commands and parses their output, and does no I/O. Submitting once, adopting jobs after a crash,
polling, arrays, pilots and SSH are the same for all systems.
"""

from __future__ import annotations

import math
import os
import pwd
import shlex
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import ClassVar, Final, NamedTuple

from warrener.core.doctor_findings import DoctorFinding
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.pilots import PilotConfig
from warrener.targets.base import Job, JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult
from warrener.targets.job_limits import DEFAULT_AFTER_TIMEOUT_S
from warrener_plugins.hpc.batch.base import (
    BatchCommandRunner,
    BatchJobStatus,
    BatchSystemCommand,
    JobArray,
    JobStatusResult,
    SubmitResult,
)
from warrener_plugins.hpc.batch.compute_node_script import NODE_VARIABLE
from warrener_plugins.hpc.batch.pilot_script import CPU_VARIABLES, PilotSize

MIB: Final = 1024 * 1024
CHECK_SUBJECT: Final = "batch system"
RESOURCE_TEMPLATES: Final = ("cpus", "tasks", "memory", "gpus", "disk", "time")
"""The templates that request resources. Any other has the name of one of a task's `target_options`."""
_TIME_LIMIT_MARGIN_S: Final = 60.0
"""Added to the time limit of a job that has work to do after its timeout, so that the runner can report the result."""
_PILOT_TIME_S: Final = 4 * 3600
_PILOT_MEMORY_SHARE: Final = 0.9
"""Sites reserve some of a node's memory for its operating system."""


class TemplateFields(NamedTuple):
    """What a template can contain in braces. `slots` are the cores of all tasks, and the memory is that of a node."""

    cpus: int = 1
    tasks: int = 1
    nodes: int = 1
    slots: int = 1
    memory_mib: int = 0
    memory_mib_per_cpu: int = 0
    gpus: int = 0
    disk_mib: int = 0
    time_s: int = 0
    time_min: int = 0
    value: str = ""

    def render(self, template: str) -> list[str]:
        """Return the arguments that a template stands for. A field's text never becomes a further argument."""
        return [word.format(**self._asdict()) for word in shlex.split(template)]


class NodeType(NamedTuple):
    """A kind of node on which a pilot could run. Its memory and its time limit are 0 if it has none."""

    cpus: int
    memory_mib: int
    time_s: int


class BatchSystem(ABC):
    """Builds a batch system's commands and parses their output. Jobs are submitted as the current user.

    Args:
        options: The run's batch options, such as a queue.
        uid: The user's numeric ID, if the commands run on another host.
        user: The user's name in that case.
        templates: The site's replacements for `default_templates`.
    """

    title: ClassVar[str]
    """The system's name in messages."""
    default_templates: ClassVar[Mapping[str, str]] = {}
    """The options that request each resource. An empty template requests nothing, and a missing one rejects the job."""
    needed_variables: ClassVar[str] = ""
    """A regular expression for the variables that the system's commands need."""
    job_variables: ClassVar[str] = ""
    """A regular expression for the variables that describe a job, and that no job may inherit from another."""
    cpu_variables: ClassVar[Sequence[str]] = ()
    """The variables that hold a job's number of cores. A pilot sets them for each of its tasks."""
    lists_ended_jobs: ClassVar[bool] = False
    """Whether the status command still lists a job for some minutes after its end."""

    def __init__(
        self,
        options: Sequence[str] = (),
        uid: int | None = None,
        *,
        user: str = "",
        templates: Mapping[str, str] | None = None,
    ) -> None:
        self.options = tuple(options)
        self.uid = os.getuid() if uid is None else uid
        self.templates = {**self.default_templates, **(templates or {})}
        self._user = user

    @property
    def user(self) -> str:
        """The name of the user who owns the jobs."""
        return self._user or pwd.getpwuid(self.uid).pw_name

    # ── What every adapter implements ──

    @abstractmethod
    def build_submit_command(self, batch: JobArray) -> BatchSystemCommand[SubmitResult]:
        """Return the command that submits an array, whose jobs run `format_member_script`."""

    @abstractmethod
    def build_status_command(self, cluster: str = "") -> BatchSystemCommand[JobStatusResult]:
        """Return the command that lists this user's unfinished jobs. A failure must not look like an empty list."""

    @abstractmethod
    def build_history_command(
        self, cluster: str = "", *, batch_id: str = "", job_name: str = ""
    ) -> BatchSystemCommand[JobStatusResult]:
        """Return the command that looks up the ended jobs with this batch ID, or else with this `JobArray.job_name`.

        Its result is `JobStatusUnknown` if the system keeps no history.
        """

    @abstractmethod
    def build_cancel_command(self, jobs: Mapping[str, Collection[int] | None]) -> BatchSystemCommand[bool]:
        """Return the command that cancels jobs. Its result is whether the system has received the request.

        Args:
            jobs: The members to cancel, or `None` for all of them, by batch ID. Some may be unknown or finished.
        """

    @abstractmethod
    def format_job_id(self, batch_id: str, index: int) -> str:
        """Return the ID by which the system's commands know a member of a batch. It starts with the batch's number."""

    @abstractmethod
    def build_release_argv(self, row: BatchJobStatus) -> Sequence[str]:
        """Return the command with which a person releases a held job."""

    @abstractmethod
    def build_version_argv(self) -> Sequence[str]:
        """Return a command that prints the system's version in its first line, without asking a server."""

    @abstractmethod
    def build_test_command(self, resource_options: Sequence[str]) -> BatchSystemCommand[str]:
        """Return the command that says why such a job would be rejected, if it would. It submits nothing."""

    @abstractmethod
    def build_pilot_size_command(self, config: PilotConfig) -> BatchSystemCommand[PilotSize | JobStatusUnknown]:
        """Return the command that lists the nodes, and completes the size of a pilot with `fit_pilot`."""

    # ── Resources ──

    def build_resource_options(self, job: Job) -> Sequence[str]:
        """Return the options that request a job's resources and time limit. Jobs with equal ones can share a batch.

        Raises:
            TaskFailedError: If there is no template for something that the job requests.
        """
        fields = _get_template_fields(job)
        requests = {
            "cpus": fields.tasks == 1 and fields.cpus > 1,
            "tasks": fields.tasks > 1,
            "memory": fields.memory_mib > 0,
            "gpus": fields.gpus > 0,
            "disk": fields.disk_mib > 0,
            "time": fields.time_s > 0,
        }
        values = {name: "" for name, is_requested in requests.items() if is_requested} | dict(job.options)
        options = []
        for name, value in sorted(values.items()):
            if name not in self.templates:
                message = (
                    f"the task requests `{name}`, for which {self.title} has no standard option. To fix this, set "
                    f'`target_config.{name}` in warrener.toml to your site\'s options, or to "" to request nothing'
                )
                raise TaskFailedError(FailureCause.REJECTED, message)
            options += fields._replace(value=value).render(self.templates[name])
        return options

    def has_default_options(self, job: Job) -> bool:
        """Return whether a job's `options` add nothing to those of every submission, so that a pilot can run it."""
        return all(self.templates.get(name) == "" for name in job.options)

    def merge_options(self, resource_options: Sequence[str]) -> Sequence[str]:
        """Return the run's options followed by a job's own, without those that conflict."""
        return [*self.options, *resource_options]

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        """Return the options that keep a job off the given nodes, if the system can do that."""
        del nodes
        return []

    def get_clusters(self, resource_options: Sequence[str] = ()) -> str:
        """Return the clusters that a batch with these options may be sent to, as an argument for the two queries."""
        del resource_options
        return ""

    def get_reduced_time_s(self, job: Job) -> float | None:
        """Return the time limit to request if that of `build_resource_options` is not allowed, or `None`."""
        del job
        return None

    async def find_job_over_time_limit(
        self, batch: JobArray, rows: Sequence[BatchJobStatus], runner: BatchCommandRunner
    ) -> BatchJobStatus | None:
        """Return a job of a batch that cannot start because it requests more than the batch's `reduced_time_s`."""
        del batch, rows, runner
        return None

    def build_time_limit_command(self, row: BatchJobStatus, time_s: float) -> BatchSystemCommand[bool]:
        """Return the command that lowers the time limit of a job's array, if `get_reduced_time_s` returns one."""
        raise NotImplementedError

    # ── A job's side ──

    @classmethod
    def prepare_env(cls, login_env: Mapping[str, str]) -> dict[str, str]:
        """Return the environment for the system's commands."""
        return dict(login_env)

    def format_member_script(self, batch: JobArray, *, index: str, job_id: str, node: str) -> str:
        """Return the Bash lines that run a member, and end by replacing the shell.

        The arguments are expressions that the job expands, such as `$HOSTNAME`. The index counts from 0.
        """
        lines = [f'export {NODE_VARIABLE}="{node}"']
        if libraries := os.environ.get("LD_LIBRARY_PATH"):  # A Python from a module cannot start without this variable.
            lines.append(f'[ -n "$LD_LIBRARY_PATH" ] || export LD_LIBRARY_PATH={shlex.quote(libraries)}')
        if self.cpu_variables:
            lines.append(f"export {CPU_VARIABLES}={','.join(self.cpu_variables)}")
        lines.append(f'exec {batch.command} "{index}" "{job_id}" 2>>{shlex.quote(str(batch.directory))}/"{index}.log"')
        return "\n".join(lines) + "\n"

    def is_memory_kill(self, error_output: bytes) -> bool:
        """Return whether a job's error output says that the system has killed it for its memory."""
        del error_output
        return False

    # ── Explanations and checks ──

    def build_reason_command(self, row: BatchJobStatus) -> BatchSystemCommand[str] | None:
        """Return the command that says why a pending job cannot start, if the status command does not.

        Its result becomes the `reason` of all members in the same state. It is empty if the job only waits its turn.
        """
        del row
        return None

    def describe_wait(self, row: BatchJobStatus) -> str:
        """Return a user-facing message that explains why a job is suspended or has not started yet."""
        if row.phase == "suspended":
            return f"suspended by {self.title}"
        if row.phase == "running":
            return f"{self.title} has started it, and it has not reported yet"
        if row.phase == "held":
            release = shlex.join(self.build_release_argv(row))
            return (
                f"job {row.id} is held in {self.title} ({row.reason or row.native_state}); release it with `{release}`"
            )
        return self.describe_queued(row)

    def describe_queued(self, row: BatchJobStatus) -> str:
        """Like `describe_wait`, for a job that nobody holds."""
        if not row.reason:
            return f"queued in {self.title}"
        return (
            f"queued in {self.title}, where no node can run it ({row.reason}). Waiting is unlikely to help. "
            "To fix this, lower its `resources` or `timeout`, or change the batch options"
        )

    def is_rate_limited(self, result: HostCommandResult) -> bool:
        """Return whether a command's output shows that the server is rate limiting this client."""
        del result
        return False

    async def check_settings(self, runner: BatchCommandRunner) -> Sequence[DoctorFinding]:
        """Return the faults with which no job could run, while a user waits. A server that is down is no such fault."""
        del runner
        return []

    async def check_limits(self, runner: BatchCommandRunner, slots: int) -> Sequence[DoctorFinding]:
        """Return further findings for `warrener admin doctor`. The worker keeps up to `slots` jobs in the system."""
        del runner, slots
        return []


def _get_template_fields(job: Job) -> TemplateFields:
    resources = job.resources
    cpus = max(1, math.ceil(resources.cpus or 1))
    nodes = resources.nodes or 1
    tasks = resources.tasks or nodes
    memory_mib = math.ceil((resources.memory_bytes or 0) / MIB)
    time_min = compute_time_limit_min(job)
    return TemplateFields(
        cpus=cpus,
        tasks=tasks,
        nodes=nodes,
        slots=cpus * tasks,
        memory_mib=memory_mib,
        memory_mib_per_cpu=math.ceil(memory_mib * nodes / (cpus * tasks)),
        gpus=resources.gpus or 0,
        disk_mib=math.ceil((resources.disk_bytes or 0) / MIB),
        time_s=60 * time_min,
        time_min=time_min,
    )


def compute_time_limit_min(job: Job) -> int:
    """Return the minutes to request for a job, or 0 if it has no timeout."""
    return 0 if job.timeout_s is None else math.ceil((job.timeout_s + compute_extra_time_s(job)) / 60)


def compute_extra_time_s(job: Job) -> float:
    """Return the time that a job needs after its timeout, for its last checkpoint and its `after` command.

    Other jobs need none: their result is the same whether the runner or the batch system stops them.
    """
    if job.after is None and job.checkpoint is None:
        return 0.0
    after_s = 0.0 if job.after is None else job.after.timeout_s or DEFAULT_AFTER_TIMEOUT_S
    checkpoint_s = 0.0 if job.checkpoint is None else job.checkpoint.grace_s
    return checkpoint_s + after_s + 2 * job.grace_s + _TIME_LIMIT_MARGIN_S


def fit_pilot(config: PilotConfig, nodes: Collection[NodeType]) -> PilotSize:
    """Complete the size of a pilot so that it fits any of the nodes. If there are none, its submission explains why."""
    cpus = config.cpus or min((node.cpus for node in nodes), default=1)
    shares_mib = [int(node.memory_mib * _PILOT_MEMORY_SHARE / node.cpus) * cpus for node in nodes if node.cpus >= cpus]
    memory_bytes = config.memory_bytes or min(shares_mib, default=0) * MIB
    time_s = config.time_s or min([_PILOT_TIME_S, *(node.time_s for node in nodes if node.time_s)])
    return PilotSize(cpus, memory_bytes, config.gpus, time_s)


def format_ranges(indexes: Iterable[int]) -> list[str]:
    """Format numbers as sorted ranges, such as `0-3` and `7`."""
    ranges: list[list[int]] = []
    for index in sorted(indexes):
        if ranges and index == ranges[-1][1] + 1:
            ranges[-1][1] = index
        else:
            ranges.append([index, index])
    return [str(first) if first == last else f"{first}-{last}" for first, last in ranges]
