"""Slurm support: job arrays, managed with `sbatch`, `squeue`, `sacct` and `scancel`.

Submitting an array costs the controller one request regardless of its size, and `squeue` costs three.

The tables of job states, pending reasons and `sbatch` errors are based on the manual pages of squeue, sacct and sbatch,
and on the actual output of Slurm 22.05, 24.11 and 26.05.

The reason of a pending job is only a hint. Slurm shows the last one that its scheduler met, in any one of the job's
partitions and QOS, and administrators change limits. Such a job is therefore explained, but never given up.
"""

from __future__ import annotations

import math
import os
import re
import secrets
import shlex
from collections.abc import Collection, Mapping, Sequence
from functools import cache, lru_cache, partial
from typing import Final

from warrener.core.doctor_findings import DoctorFinding
from warrener.model.pilots import PilotConfig
from warrener.runner.slurm import is_slurm_memory_kill
from warrener.targets.base import Job, JobStatusUnknown
from warrener.targets.host_checks import NOT_STARTED_EXIT_CODE, HostCommandResult
from warrener_plugins.hpc.batch.base import (
    BatchCommandRunner,
    BatchJobPhase,
    BatchJobStatus,
    BatchSubmitAccepted,
    BatchSubmitDeferred,
    BatchSubmitRejected,
    BatchSubmitTooLarge,
    BatchSubmitUnconfirmed,
    BatchSystemCommand,
    JobArray,
    JobArrayMember,
    JobStatusResult,
    SubmitResult,
    TerminationCause,
    get_cluster,
)
from warrener_plugins.hpc.batch.command_output import describe_failure, get_rejection, parse_ranges, summarize_output
from warrener_plugins.hpc.batch.pilot_script import PilotSize
from warrener_plugins.hpc.batch.slurm_limits import evaluate_slurm_config, parse_slurm_config
from warrener_plugins.hpc.batch.system import (
    MIB,
    BatchSystem,
    NodeType,
    compute_extra_time_s,
    compute_time_limit_min,
    fit_pilot,
    format_ranges,
)

PHASE_BY_STATE: Final[dict[str, BatchJobPhase]] = {
    **dict.fromkeys(("PENDING", "CONFIGURING", "REQUEUED", "REQUEUE_FED", "POWER_UP_NODE"), "waiting"),
    **dict.fromkeys(("REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT"), "held"),
    **dict.fromkeys(("RUNNING", "SIGNALING", "RESIZING", "COMPLETING", "STAGE_OUT", "UPDATE_DB"), "running"),
    **dict.fromkeys(("SUSPENDED", "STOPPED"), "suspended"),
    **dict.fromkeys(
        (
            "COMPLETED", "FAILED", "TIMEOUT", "DEADLINE", "OUT_OF_MEMORY", "NODE_FAIL", "BOOT_FAIL", "LAUNCH_FAILED",
            "RECONFIG_FAIL", "PREEMPTED", "REVOKED", "CANCELLED",
        ),
        "ended",
    ),
}  # fmt: skip
"""The phase for each Slurm state. An unknown state from a newer Slurm version is never treated as finished."""

TERMINATION_CAUSE_BY_STATE: Final[dict[str, TerminationCause]] = {
    "TIMEOUT": "time", "DEADLINE": "time", "OUT_OF_MEMORY": "memory", "CANCELLED": "user",
    **dict.fromkeys(("PREEMPTED", "REVOKED", "RECONFIG_FAIL"), "preempted"),
    **dict.fromkeys(("NODE_FAIL", "BOOT_FAIL", "LAUNCH_FAILED"), "node_failure"),
}  # fmt: skip
"""The termination cause for each Slurm state. In all other final states, the job ended on its own."""

_LASTING_REASONS: Final = (
    ("partitiontimelimit maxwalldurationperjob",
     "it requests more time than allowed", "lower its `timeout`, or use another partition or QOS"),
    ("partitionnodelimit maxnode*perjob",
     "it requests more nodes than allowed", "lower `nodes` in its `resources`, or use another partition"),
    ("maxcpu*perjob", "it requests more CPUs than allowed", "lower `cpus` in its `resources`"),
    ("maxmem*perjob maxmem*pernode maxmemperlimit",
     "it requests more memory than allowed", "lower `memory` in its `resources`"),
    ("maxgres*perjob", "it requests more GPUs than allowed", "lower `gpus` in its `resources`"),
    ("partitionconfig",
     "it exceeds the nodes or limits of its partition", "lower its `resources` or `timeout`, or use another partition"),
    ("badconstraints",
     "no node in its partition has the requested resources", "lower its `resources`, or use another partition"),
    ("invalidaccount invalidqos accountnotallowed qosnotallowed",
     "its account or QOS is not valid there", "use another `--account` or `--qos`"),
    ("dependencyneversatisfied", "it depends on a job that has failed", "remove the dependency"),
)  # fmt: skip
"""Pending reasons that waiting is unlikely to cure: substring patterns, a description of the problem, and the fix."""


def explain_lasting_reason(reason: str) -> tuple[str, str] | None:
    """Return the problem and the fix for a reason that waiting is unlikely to cure, and otherwise `None`."""
    lowered = reason.lower()
    for reasons, problem, change in _LASTING_REASONS:
        if any(all(part in lowered for part in pattern.split("*")) for pattern in reasons.split()):
            return problem, change
    return None


HELD_REASON_PATTERN: Final = re.compile(r"JobHeldUser|JobHeldAdmin")
"""Pending reasons of jobs that must be released manually."""

LAUNCH_FAILED_PATTERN: Final = re.compile(r".*requeued.?held")
"""Pending reasons of jobs that a node failed to launch. Slurm holds these jobs and does not retry them."""

SUBMIT_LIMIT_PATTERN: Final = re.compile(
    r"Max\w*Submit\w*|Grp\w*Submit\w*|job submit limit|Invalid job array specification", re.IGNORECASE
)
"""`sbatch` errors that a smaller array might avoid."""

TEMPORARY_FAILURE_PATTERN: Final = re.compile(
    r"unable to accept job|MaxJobCount|Rate limit exceeded"
    r"|Unable to contact slurm controller|submissions disabled|inactive or drain|in standby mode|Resource temporarily"
    r"|authentication error|failed to fetch config|Unable to process configuration"
    r"|problem talking to the database|failed to open persistent connection",
    re.IGNORECASE,
)
"""`sbatch` errors that are not the job's fault, and that clear up with time or after an administrator acts."""

CONNECTION_FAILURE_PATTERN: Final = re.compile(
    r"Socket timed out|Connection (?:reset|timed out)|Zero Bytes were transmitted|Unexpected (?:message|missing socket)"
    r"|Transport endpoint|Broken pipe|(?:send|receive|shutdown|Communication connection) failure|Insane message"
)
"""`sbatch` errors that indicate a broken connection. The job may have been submitted nevertheless."""

RATE_LIMIT_PATTERN: Final = re.compile(r"RPC rate.?limit|Rate limit exceeded", re.IGNORECASE)
"""Matches the controller's rate limit message, in an error or in the warnings of a command that had to wait."""


_SUBMIT_TIMEOUT_S = 150.0
"""`sbatch` itself retries for 120 s while the controller is not accepting jobs."""
_TIME_LIMIT_REASON_PATTERN = re.compile(r"PartitionTimeLimit|MaxWallDurationPerJob")
_JOB_ID_PATTERN = re.compile(r"(?:Submitted batch job )?(\d+)(?:(?:;| on cluster )([\w.-]+))?")
_TIMESTAMP_PATTERN = re.compile(r"[\d-]+T[\d:]+")
_SUBMIT_FAILED = "Batch job submission failed: "
_LIMIT_NAME_PATTERN = re.compile(r"(?:QOS|Assoc|Max)\w+")
"""Matches the line that names the limit which a rejected job violates."""
_STATUS_HEADER_PATTERN = re.compile(r"jobid\|.*state\|", re.IGNORECASE)
"""The header of valid output. Some sites' `squeue` wrappers print nothing and succeed when Slurm is down."""
_MEMORY_OPTIONS = ("--mem", "--mem-per-cpu", "--mem-per-gpu")
"""`sbatch` accepts only one of these."""
_OPTION_ALIASES = {
    "account": ("-A", "SBATCH_ACCOUNT"), "constraint": ("-C", "SBATCH_CONSTRAINT"), "cpus-per-task": ("-c", ""),
    "mem": ("", "SBATCH_MEM_PER_NODE"), "mem-per-cpu": ("", "SBATCH_MEM_PER_CPU"), "gres": ("", "SBATCH_GRES"),
    "partition": ("-p", "SBATCH_PARTITION"), "qos": ("-q", "SBATCH_QOS"), "time": ("-t", "SBATCH_TIMELIMIT"),
}  # fmt: skip
"""The short forms and environment variables of some options of sbatch(1)."""
_NODE_TYPE_PATTERN = re.compile(r"^([^|*\s]+)(\*?)\|([1-9]\d*)\+?\|(\d+)\+?\|(\S+)$", re.MULTILINE)
_CLUSTERS_ENV = ("SLURM_CLUSTERS",)

_INTERFERING_ENV_PATTERN = re.compile(
    r"(?:SQUEUE|SINFO|SCANCEL|SACCT|SCONTROL)_.*|SBATCH_(?:WAIT|ARRAY_INX|INPUT|DEBUG)"
)
_ALLOCATION_ENV_PATTERN = re.compile(
    r"SLURM_(?!(?:CONF|CONF_SERVER|CLUSTERS|JWT|ACCOUNT|MPI_TYPE|HINT)$).*|SLURMD_.*|PMIX?_.*|SRUN_CPUS_PER_TASK"
    r"|SBATCH_MEM_BIND.*|(?:CUDA|ROCR)_VISIBLE_DEVICES|GPU_DEVICE_ORDINAL|ZE_AFFINITY_MASK|TMPDIR"
)


class SlurmBatchSystem(BatchSystem):
    """Builds Slurm's commands and parses their output."""

    title = "Slurm"
    needed_variables = r"SLURM_.*|SBATCH_.*"
    lists_ended_jobs = True

    @classmethod
    def prepare_env(cls, login_env: Mapping[str, str]) -> dict[str, str]:
        """Return the environment for Slurm's commands, which `sbatch` passes on to the jobs.

        It lacks the user's defaults that would hide jobs or make a command wait. If the worker itself runs in a job,
        it also lacks the variables that describe that job, which would mislead `srun` in other jobs.
        """
        is_in_job = "SLURM_JOB_ID" in login_env
        env = {
            name: value
            for name, value in login_env.items()
            if not _INTERFERING_ENV_PATTERN.fullmatch(name)
            and not (is_in_job and _ALLOCATION_ENV_PATTERN.fullmatch(name))
        }
        if "SBATCH_EXPORT" in env:  # The Python that supervises a job may need any variable in order to start.
            items = [item for item in env["SBATCH_EXPORT"].split(",") if item.upper() not in ("", "ALL", "NONE", "NIL")]
            env["SBATCH_EXPORT"] = ",".join(["ALL", *items])
        return env | {"SLURM_BITSTR_LEN": "0"}  # Otherwise `sacct` truncates long lists of array indexes.

    def build_resource_options(self, job: Job) -> Sequence[str]:
        resources = job.resources
        options = dict(job.options)
        gpu = f"gpu:{options.pop('gpu', self._get_default('gpu'))}".rstrip(":")
        lines = [f"--{name}={value}" if value else f"--{name}" for name, value in sorted(options.items())]
        # Without --nodes, Slurm could spread the tasks over any number of nodes and allocate the full memory on each.
        if resources.nodes or resources.tasks:
            lines += [f"--nodes={resources.nodes or 1}", f"--ntasks={resources.tasks or resources.nodes}"]
        if resources.cpus is not None:
            lines.append(f"--cpus-per-task={math.ceil(resources.cpus)}")
        if resources.memory_bytes is not None and not _get_option(lines, *_MEMORY_OPTIONS):
            lines.append(self._build_memory_option(resources.memory_bytes, lines))
        if resources.gpus:
            others = _get_option([*self.options, *lines], "--gres") or os.environ.get("SBATCH_GRES", "")
            kept = [item for item in others.split(",") if item.partition(":")[0] not in ("", "gpu", "none")]
            lines.append(f"--gres={','.join([*kept, f'{gpu}:{resources.gpus}'])}")
        if resources.disk_bytes is not None:
            lines.append(f"--tmp={math.ceil(resources.disk_bytes / MIB)}M")
        if job.timeout_s is not None:
            lines.append(f"--time={compute_time_limit_min(job)}")
        return lines

    def has_default_options(self, job: Job) -> bool:
        return all(value and self._get_default(name) == value for name, value in job.options.items())

    def _get_default(self, name: str) -> str:
        """Return the value that an option has in every submission, or an empty string."""
        if name == "gpu":
            match = re.search(r"\bgpu:([^:,]+):\d", self._get_default("gres"))
            return match[1] if match else ""
        letter, variable = _OPTION_ALIASES.get(name, ("", ""))
        return _get_option(self.options, f"--{name}", letter) or os.environ.get(variable, "")

    def build_pilot_size_command(self, config: PilotConfig) -> BatchSystemCommand[PilotSize | JobStatusUnknown]:
        """Return the command that completes the size of a pilot from the nodes and limits of its partition."""
        argv = ("sinfo", *_select_cluster(self.get_clusters()), "--all", "--exact", "-h", "-o", "%P|%c|%m|%l")
        return BatchSystemCommand(argv, partial(self._parse_pilot_size, config), unset_env=_CLUSTERS_ENV)

    def _parse_pilot_size(self, config: PilotConfig, result: HostCommandResult) -> PilotSize | JobStatusUnknown:
        """Fill in a pilot's size from the batch options, or else so that it fits any of the partition's nodes."""
        if result.code != NOT_STARTED_EXIT_CODE and not _was_received(result):
            return JobStatusUnknown(_summarize_error(result.stderr) or "timed out")
        chosen = self._get_default("partition")
        given_cpus = self._get_default("cpus-per-task")
        nodes = [
            NodeType(int(cores), int(memory_mib), _parse_time_s(limit))
            for name, is_default, cores, memory_mib, limit in _NODE_TYPE_PATTERN.findall(result.stdout)
            if (name in chosen.split(",") if chosen else is_default)
        ]
        cpus = config.cpus or int(given_cpus if given_cpus.isdecimal() else 0)
        time_s = config.time_s or _parse_time_s(self._get_default("time"))
        size = fit_pilot(config._replace(cpus=cpus, time_s=time_s), nodes)
        memory_mib = _parse_mib(self._get_default("mem")) or _parse_mib(self._get_default("mem-per-cpu")) * size.cpus
        return size._replace(memory_bytes=config.memory_bytes or memory_mib * MIB or size.memory_bytes)

    def _build_memory_option(self, memory_bytes: int, job_options: Sequence[str]) -> str:
        """Request a job's memory per node, or per CPU if the user's defaults do, because some sites allow only that."""
        options = [*self.options, *job_options]
        is_per_cpu = _get_option(options, "--mem-per-cpu") or (
            "SBATCH_MEM_PER_CPU" in os.environ and not _get_option(options, *_MEMORY_OPTIONS)
        )
        if not is_per_cpu or "--exclusive" in options or "SBATCH_EXCLUSIVE" in os.environ:
            return f"--mem={math.ceil(memory_bytes / MIB)}M"

        def count(*names: str) -> int:
            value = _get_option(options, *names)
            return max(1, int(value)) if value.isdecimal() else 1

        tasks_per_node = max(count("--ntasks-per-node"), count("--ntasks", "-n") // count("--nodes", "-N"))
        return f"--mem-per-cpu={math.ceil(memory_bytes / MIB / tasks_per_node / count('--cpus-per-task', '-c'))}M"

    def merge_options(self, resource_options: Sequence[str]) -> Sequence[str]:
        """Return the default options followed by a job's own, without those that conflict or keep `sbatch` waiting."""
        defaults: Sequence[str] = self.options
        if _get_option(resource_options, *_MEMORY_OPTIONS):
            _, defaults = _split_options(defaults, *_MEMORY_OPTIONS)
        excluded, options = _split_options([*defaults, *resource_options], "--exclude", "-x")
        kept = [option for option in options if option not in ("--wait", "-W", "--quiet", "-Q", "--test-only")]
        return [*kept, *self.build_exclude_options(excluded)]

    def get_reduced_time_s(self, job: Job) -> float | None:
        """Return the job's timeout if `build_resource_options` requests more time than that, and otherwise `None`."""
        return job.timeout_s if compute_extra_time_s(job) else None

    def get_clusters(self, resource_options: Sequence[str] = ()) -> str:
        chosen = _get_option([*self.options, *resource_options], "--clusters", "--cluster", "-M")
        return chosen or os.environ.get("SLURM_CLUSTERS") or os.environ.get("SBATCH_CLUSTERS", "")

    def build_submit_command(self, batch: JobArray) -> BatchSystemCommand[SubmitResult]:
        directory = str(batch.directory)
        # Slurm does not expand `%a` in a path with a backslash. The script's own redirection still works there.
        errors = os.devnull if "\\" in directory else f"{directory.replace('%', '%%')}/%a.log"
        # Without --requeue, a node that cannot start the last member of an array makes Slurm cancel all members.
        # Later options take precedence, so users can override only the first two.
        options = [
            f"--job-name={batch.job_name}", "--requeue", *self.merge_options(batch.resource_options),
            f"--array=0-{batch.size - 1}", f"--chdir={directory}", "--output=/dev/null", f"--error={errors}",
            "--open-mode=append",
        ]  # fmt: skip
        if batch.is_time_reduced and batch.reduced_time_s is not None:
            options.append(f"--time={math.ceil(batch.reduced_time_s / 60)}")
        cluster = ";$SLURM_CLUSTER_NAME" if self.get_clusters(batch.resource_options) else ""
        job_id = f"${{SLURM_ARRAY_JOB_ID}}_$SLURM_ARRAY_TASK_ID{cluster}"
        # Other shells than Bash drop exported functions, such as `module`.
        script = "#!/bin/bash\n"
        if _get_option(options, "--export") and (libraries := os.environ.get("LD_LIBRARY_PATH")):
            # A Python from a module cannot start without this variable.
            script += f"export LD_LIBRARY_PATH=${{LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}}{shlex.quote(libraries)}\n"
        script += self.format_member_script(batch, index="$SLURM_ARRAY_TASK_ID", job_id=job_id, node="$SLURMD_NODENAME")
        return BatchSystemCommand(
            ("sbatch", "--parsable", *options),
            _parse_submit_result,
            stdin=script,
            timeout_s=_SUBMIT_TIMEOUT_S,
            rate_class="update",
        )

    async def find_job_over_time_limit(
        self, batch: JobArray, rows: Sequence[BatchJobStatus], runner: BatchCommandRunner
    ) -> BatchJobStatus | None:
        blamed = (row for row in rows if row.phase == "waiting" and _TIME_LIMIT_REASON_PATTERN.search(row.reason))
        if (row := next(blamed, None)) is None:
            return None
        check = self.build_partition_check_command(batch, row)
        return None if check is not None and await runner.run(check) else row

    def build_partition_check_command(self, batch: JobArray, row: BatchJobStatus) -> BatchSystemCommand[bool] | None:
        """Return the command that checks whether a job blames its time limit although one of its partitions allows it.

        There is no such command if the job has only one partition, or if Slurm names the limit of a QOS or an account.
        The command's result is also true if Slurm has not answered.
        """
        partitions = _get_option(batch.resource_options, "--partition") or self._get_default("partition")
        if "," not in partitions or "PartitionTimeLimit" not in row.reason:
            return None
        time_s = _parse_time_s(_get_option(batch.resource_options, "--time"))

        def parse(result: HostCommandResult) -> bool:
            found = re.findall(r"^(\S+)\|(\S+)$", result.stdout, re.MULTILINE)
            limits = [limit for name, limit in found if name in partitions.split(",")]
            return not limits or any(not 0 < _parse_time_s(limit) < time_s for limit in limits)

        argv = ("sinfo", *_select_cluster(get_cluster(row.batch_id)), "--all", "-h", "-o", "%R|%l")
        return BatchSystemCommand(argv, parse, unset_env=_CLUSTERS_ENV)

    def build_time_limit_command(self, row: BatchJobStatus, time_s: float) -> BatchSystemCommand[bool]:
        argv = ("scontrol", *_select_cluster(get_cluster(row.batch_id)), "update",
                f"JobId={_get_number(row.batch_id)}", f"TimeLimit={math.ceil(time_s / 60)}")  # fmt: skip
        return BatchSystemCommand(argv, _was_received, rate_class="update", unset_env=_CLUSTERS_ENV)

    def build_status_command(self, cluster: str = "") -> BatchSystemCommand[JobStatusResult]:
        """Return the command that lists all of this user's pending, running and recently finished jobs."""
        separator = _create_separator()
        fields = ("JobArrayID", "State", "Reason", "NodeList", "WorkDir", "PreemptTime")
        columns = ",".join(f"{field}:{separator}" for field in fields)
        # Without --all, jobs in hidden partitions are not listed.
        argv = ("squeue", *_select_cluster(cluster), "--all", "-r", "-t", "all", "-u", str(self.uid), "-O", columns)
        parse = partial(_parse_status_result, separator=separator, clusters=cluster)
        return BatchSystemCommand(argv, parse, rate_class="query", unset_env=(*_CLUSTERS_ENV, "SLURM_TIME_FORMAT"))

    def build_history_command(
        self, cluster: str = "", *, batch_id: str = "", job_name: str = ""
    ) -> BatchSystemCommand[JobStatusResult]:
        separator = _create_separator()
        which = ("-j", _get_number(batch_id)) if batch_id else ("-S", "now-7days", "--name", job_name)
        argv = ("sacct", *_select_cluster(cluster), "-p", "-X", "-D", *which,
                "-o", "JobID,State,Reason,NodeList,WorkDir,Cluster", f"--delimiter={separator}")  # fmt: skip
        parse = partial(_parse_status_result, separator=separator, clusters=cluster)
        return BatchSystemCommand(argv, parse, unset_env=_CLUSTERS_ENV)

    def build_cancel_command(self, jobs: Mapping[str, Collection[int] | None]) -> BatchSystemCommand[bool]:
        (cluster,) = {get_cluster(batch_id) for batch_id in jobs}
        which = [
            _get_number(batch_id) + ("" if indexes is None else f"_[{','.join(format_ranges(indexes))}]")
            for batch_id, indexes in jobs.items()
        ]
        argv = ("scancel", *_select_cluster(cluster), *which)
        return BatchSystemCommand(argv, _was_received, rate_class="update", unset_env=_CLUSTERS_ENV)

    def format_job_id(self, batch_id: str, index: int) -> str:
        return f"{_get_number(batch_id)}_{index}"

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        return [f"--exclude={','.join(sorted(nodes))}"] if nodes else []

    def is_rate_limited(self, result: HostCommandResult) -> bool:
        return RATE_LIMIT_PATTERN.search(result.stderr) is not None

    def is_memory_kill(self, error_output: bytes) -> bool:
        return is_slurm_memory_kill(error_output)

    def build_version_argv(self) -> Sequence[str]:
        """This also checks the options' names. A test submission would be too strict: a task may add an account."""
        return "sbatch", *self.options, "--version"

    def build_test_command(self, resource_options: Sequence[str]) -> BatchSystemCommand[str]:
        argv = ("sbatch", "--test-only", *self.merge_options(resource_options), "--wrap=true")
        return BatchSystemCommand(argv, get_rejection)

    async def check_limits(self, runner: BatchCommandRunner, slots: int) -> Sequence[DoctorFinding]:
        config = await runner.run(BatchSystemCommand(("scontrol", "show", "config"), parse_slurm_config))
        history = self.build_history_command(job_name="warrener-check")
        sacct_error = await runner.run(BatchSystemCommand(history.argv, get_rejection))
        return list(evaluate_slurm_config(config, slots, sacct_error))

    def build_release_argv(self, row: BatchJobStatus) -> Sequence[str]:
        return "scontrol", *_select_cluster(get_cluster(row.batch_id)), "release", row.id

    def describe_queued(self, row: BatchJobStatus) -> str:
        cluster = get_cluster(row.batch_id)
        reason = row.reason or row.native_state
        queued = f"queued in Slurm ({reason})" + (f" on the cluster {cluster}" if cluster else "")
        if (advice := explain_lasting_reason(row.reason)) is None:
            return queued
        problem, change = advice
        outlook = "Waiting is unlikely to help, unless the job has another partition or QOS that can run it"
        return f"{queued}: {problem}. {outlook}. To fix this, {change}"


def _split_options(options: Sequence[str], *names: str) -> tuple[list[str], list[str]]:
    """Return the values of the named options, and all other arguments. `--a=1`, `--a 1`, `-a1` and `-a 1` are read."""
    values = []
    others = []
    remaining = iter(options)
    for option in remaining:
        name, value = option.partition("=")[::2] if option.startswith("--") else (option[:2], option[2:])
        if name in names:
            values.append(next(remaining, "") if option == name else value)
        else:
            others.append(option)
    return values, others


def _get_option(options: Sequence[str], *names: str) -> str:
    """Return the last value of any of the named options, or an empty string."""
    values, _ = _split_options(options, *names)
    return values[-1] if values else ""


def _parse_time_s(text: str) -> int:
    """Convert a time limit in a format of sbatch(1). The result is 0 for anything else, such as `infinite`."""
    if not (match := re.fullmatch(r"(?:(\d+)-)?(\d+)(?::(\d+))?(?::(\d+))?", text)):
        return 0
    units = (86400, 3600, 60, 1) if match[1] or match[4] else (0, 60, 1, 0)
    return sum(int(number) * unit for number, unit in zip(match.groups("0"), units, strict=True))


def _parse_mib(text: str) -> int:
    match = re.fullmatch(r"(\d+)([KMGT]?)B?", text.upper())
    return int(match[1]) << 10 * "KMGT".index(match[2] or "M") >> 10 if match else 0


def _select_cluster(cluster: str) -> Sequence[str]:
    return [f"--clusters={cluster}"] if cluster else []


def _get_number(batch_id: str) -> str:
    return batch_id.partition(";")[0]


def _create_separator() -> str:
    """Return an unpredictable column separator, so that neither a banner nor the text of a job can pass for a row."""
    return f"|{secrets.token_hex(4)}|"


def _parse_submit_result(result: HostCommandResult) -> SubmitResult:
    output = f"{result.stdout}\n{result.stderr}"
    if result.code is None:
        return BatchSubmitUnconfirmed("sbatch timed out")
    if result.code == 0:
        matches = (_JOB_ID_PATTERN.fullmatch(line.strip()) for line in result.stdout.splitlines())
        ids = {";".join(filter(None, match.groups())) for match in matches if match}
        if len(ids) == 1:  # A site's wrapper may print other numbers.
            return BatchSubmitAccepted(ids.pop())
        return BatchSubmitUnconfirmed(f"sbatch did not print exactly one job ID: {_summarize_error(output)}")
    return _classify_submit_failure(result.code, output)


def _classify_submit_failure(code: int, output: str) -> SubmitResult:
    cause, message = _find_submit_error(output)
    if code == NOT_STARTED_EXIT_CODE:
        return BatchSubmitDeferred(message)
    if code < 0 or CONNECTION_FAILURE_PATTERN.search(cause):
        return BatchSubmitUnconfirmed(f"sbatch may or may not have submitted the job: {message}")
    if SUBMIT_LIMIT_PATTERN.search(cause):
        return BatchSubmitTooLarge(f"Slurm's submission limit is reached: {message}")
    if TEMPORARY_FAILURE_PATTERN.search(cause):
        return BatchSubmitDeferred(f"Slurm is not accepting jobs right now: {message}")
    advice = explain_lasting_reason(cause)
    return BatchSubmitRejected(f"Slurm rejected the job: {message}" + (f". To fix this, {advice[1]}" if advice else ""))


def _find_submit_error(output: str) -> tuple[str, str]:
    """Return the part of `sbatch`'s output that says why it failed, and a message for the user.

    A site's banner may mention limits and outages, so it is judged only if Slurm itself has said nothing.
    """
    lines = [line.rpartition("sbatch: error: ")[2].strip() for line in output.splitlines()]
    for index, line in enumerate(lines):
        if not line.startswith(_SUBMIT_FAILED):
            continue
        # Slurm has one sentence for all limits, whether waiting helps or not. The line before it names the limit.
        if "Job violates" in line and _LIMIT_NAME_PATTERN.fullmatch(limit := lines[index - 1]):
            return limit, _summarize_error(f"{limit}: {line.removeprefix(_SUBMIT_FAILED)}")
        return line, _summarize_error("\n".join(lines[: index + 1]))
    own_lines = [line for line in output.splitlines() if "sbatch: " in line]
    return "\n".join(own_lines) or output, _summarize_error(output)


def _was_received(result: HostCommandResult) -> bool:
    """Return whether the controller has received a request, even if it did not apply to every job."""
    is_unreachable = (
        result.code in (None, NOT_STARTED_EXIT_CODE)
        or CONNECTION_FAILURE_PATTERN.search(result.stderr)
        or TEMPORARY_FAILURE_PATTERN.search(result.stderr)
    )
    return result.code == 0 or not is_unreachable


def _parse_status_result(result: HostCommandResult, *, separator: str, clusters: str) -> JobStatusResult:
    """Parse the array members in the output of `squeue` or `sacct`. `clusters` is the value of `--clusters`."""
    if result.code != 0:
        return JobStatusUnknown(describe_failure(result))
    if not _STATUS_HEADER_PATTERN.search(result.stdout):
        return JobStatusUnknown(f"unexpected output: {_summarize_error(result.stdout + result.stderr) or '(empty)'}")
    intern_text = cache(str)  # Share equal strings, because the members of an array have mostly identical fields.
    is_ambiguous = "," in clusters or clusters == "all"
    heading = ""
    end = re.escape(separator)
    pattern = rf"^CLUSTER: (\S+)$|^(\d+)_(\S+?){end}" + rf"(.*?){end}" * 5
    rows: dict[tuple[str, JobArrayMember], BatchJobStatus] = {}
    for match in re.finditer(pattern, result.stdout, re.MULTILINE | re.DOTALL):
        if match[1]:
            heading = match[1]
            continue
        _, number, indexes, state_text, reason, nodes, directory, last = match.groups()
        # The last column is the cluster for `sacct`, and the time of preemption for `squeue`, which prints headings.
        cluster = (heading or last) if is_ambiguous else clusters
        state, _, by = state_text.partition(" by ")
        if state == "FAILED" and _TIMESTAMP_PATTERN.fullmatch(last):  # Its steps were terminated in the grace time.
            state = "PREEMPTED"
        detail = f"by user {by}" if by else ("" if reason == "None" else reason)
        cause = "node_failure" if LAUNCH_FAILED_PATTERN.fullmatch(reason) else TERMINATION_CAUSE_BY_STATE.get(state, "")
        phase = _get_phase(state, reason)
        node = "" if nodes == "None assigned" else nodes
        name, batch_id, state, detail = map(
            intern_text, (directory.rpartition("/")[2], f"{number};{cluster}" if cluster else number, state, detail)
        )
        for index in parse_ranges(indexes.partition("%")[0]):
            member = JobArrayMember(name, index)
            # A member's own record is newer than that of the pending rest of its array.
            if indexes.isdecimal() or (batch_id, member) not in rows:
                job_id = f"{number}_{index}"
                rows[batch_id, member] = BatchJobStatus(member, batch_id, job_id, phase, state, detail, node, cause)
    return list(rows.values())


@lru_cache
def _get_phase(state: str, reason: str) -> BatchJobPhase:
    phase = PHASE_BY_STATE.get(state, "running")
    return "held" if phase == "waiting" and HELD_REASON_PATTERN.fullmatch(reason) else phase


def _summarize_error(text: str) -> str:
    return summarize_output(text.replace("sbatch: error: ", ""))
