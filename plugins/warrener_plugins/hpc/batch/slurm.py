"""Slurm support: job arrays, managed with `sbatch`, `squeue`, `sacct` and `scancel`.

The same commands work on Slurm 22.05, 24.11 and 26.05. Submitting an array costs the controller one request regardless
of its size, and `squeue` costs three.

The tables of job states, pending reasons and `sbatch` errors are based on the manual pages of squeue, sacct and sbatch,
and on the actual output of those three versions.
"""

from __future__ import annotations

import math
import os
import re
import shlex
from collections.abc import Callable, Collection, Sequence
from functools import cache
from typing import Final

from warrener.targets.base import DEFAULT_AFTER_TIMEOUT_S, Job, JobStatusUnknown
from warrener.targets.host_checks import NOT_STARTED_EXIT_CODE, HostCommandResult
from warrener_plugins.hpc.batch.base import (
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
)

PHASE_BY_STATE: Final[dict[str, BatchJobPhase]] = {
    **dict.fromkeys(("PENDING", "CONFIGURING", "REQUEUED", "REQUEUE_FED", "POWER_UP_NODE"), "waiting"),
    **dict.fromkeys(("REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT"), "held"),
    **dict.fromkeys(
        ("RUNNING", "SUSPENDED", "STOPPED", "SIGNALING", "RESIZING", "COMPLETING", "STAGE_OUT", "UPDATE_DB"), "running"
    ),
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

_UNSCHEDULABLE_REASONS: Final = (
    ("partitiontimelimit maxwalldurationperjob",
     "it requests more time than allowed", "lower its `timeout`, or use another partition or QOS"),
    ("partitionnodelimit maxnode*perjob",
     "it requests more nodes than allowed", "lower `nodes` in its `resources`, or use another partition"),
    ("maxcpu*perjob", "it requests more CPUs than allowed", "lower `cpus` in its `resources`"),
    ("maxmem*perjob", "it requests more memory than allowed", "lower `memory` in its `resources`"),
    ("maxgres*perjob", "it requests more GPUs than allowed", "lower `gpus` in its `resources`"),
    ("partitionconfig badconstraints",
     "no node in its partition has the requested resources", "lower its `resources`, or use another partition"),
    ("invalidaccount invalidqos",
     "its account or QOS is not valid", "use another `--account` or `--qos`"),
    ("dependencyneversatisfied", "it depends on a job that has failed", "remove the dependency"),
)  # fmt: skip
"""Pending reasons that waiting cannot resolve: substring patterns, a description of the problem, and the fix."""


def explain_unschedulable(reason: str) -> tuple[str, str] | None:
    """If Slurm's reason for a pending job means that it can never start, return the problem and the fix, else None."""
    lowered = reason.lower()
    for reasons, problem, change in _UNSCHEDULABLE_REASONS:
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
    r"|authentication error|failed to fetch config|Unable to process configuration",
    re.IGNORECASE,
)
"""`sbatch` errors that are not the job's fault, and that clear up with time or after an administrator acts."""

CONNECTION_FAILURE_PATTERN: Final = re.compile(
    r"Socket timed out|Connection (?:reset|timed out)|Zero Bytes were transmitted|Unexpected (?:message|missing socket)"
    r"|Transport endpoint|Broken pipe|(?:send|receive|shutdown|Communication connection) failure|Insane message"
)
"""`sbatch` errors that indicate a broken connection. The job may have been submitted nevertheless."""

RATE_LIMIT_PATTERN: Final = re.compile(r"rate.?limit", re.IGNORECASE)
"""Matches the controller's rate limit message, in an error or in the warnings of a command that had to wait."""


_SUBMIT_TIMEOUT_S = 150.0
"""`sbatch` itself retries for 120 s while the controller is not accepting jobs."""
_TIME_LIMIT_MARGIN_S = 60.0
"""Added to Slurm's time limit, so that the runner enforces the job's timeout first and can report the result."""
_MIB = 1024 * 1024
_JOB_ID_PATTERN = re.compile(r"(\d+)(;\S+)?")
_ARRAY_TASK_PATTERN = re.compile(r"(\d+)_(\d+)")
_STATUS_HEADER = "jobid|state|reason|nodelist|"
"""The header of valid output. Some sites' `squeue` wrappers print nothing and succeed when Slurm is down."""
_MAX_ERROR_CHARS = 300


class SlurmBatchSystem:
    """The `BatchSystem` for Slurm. Jobs are submitted as the current user.

    Args:
        options: Extra `sbatch` options, such as a partition.
        uid: The user's numeric ID, if the commands run on another host.
    """

    def __init__(self, options: Sequence[str] = (), uid: int | None = None) -> None:
        self._options, self._uid = tuple(options), os.getuid() if uid is None else uid

    def build_resource_options(self, job: Job) -> Sequence[str]:
        resources, options = job.resources, dict(job.options)
        gpu = f"gpu:{options.pop('gpu')}" if "gpu" in options else "gpu"
        lines = [f"--{name}={value}" for name, value in sorted(options.items())]
        # Without --nodes, Slurm could spread the tasks over any number of nodes and allocate the full memory on each.
        if resources.nodes or resources.tasks:
            lines += [f"--nodes={resources.nodes or 1}", f"--ntasks={resources.tasks or resources.nodes}"]
        if resources.cpus is not None:
            lines.append(f"--cpus-per-task={math.ceil(resources.cpus)}")
        if resources.memory_bytes is not None:
            lines.append(f"--mem={math.ceil(resources.memory_bytes / _MIB)}M")
        if resources.gpus:
            lines.append(f"--gres={gpu}:{resources.gpus}")
        if resources.disk_bytes is not None:
            lines.append(f"--tmp={math.ceil(resources.disk_bytes / _MIB)}M")
        if job.timeout_s is not None:
            lines.append(f"--time={math.ceil(_compute_time_limit_s(job, job.timeout_s) / 60)}")
        return lines

    def build_submit_command(self, batch: JobArray) -> BatchSystemCommand[SubmitResult]:
        # Without --requeue, a node that cannot start the last member of an array makes Slurm cancel all members.
        options = [
            f"--job-name={batch.name}", f"--array=0-{batch.size - 1}", "--output=/dev/null",
            f"--chdir={batch.directory}", "--requeue", *self._options, *batch.resource_options,
        ]  # fmt: skip
        member = '"$SLURM_ARRAY_TASK_ID" "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"'
        # The shell does the redirection, because Slurm would expand any `%` in an --output path.
        log = shlex.quote(f"{batch.directory}/log")
        script = f"#!/bin/sh\nexec {batch.command} {member} >>{log} 2>&1\n"
        return BatchSystemCommand(
            ("sbatch", "--parsable", *options),
            _parse_submit_result,
            stdin=script,
            timeout_s=_SUBMIT_TIMEOUT_S,
            rate_class="update",
        )

    def build_status_command(self) -> BatchSystemCommand[JobStatusResult]:
        # Another job's name can contain anything, even a newline. It is the only free-text column requested, and it is
        # truncated to one character more than our own names, which is too short to hold a forged line.
        argv = ("squeue", "-r", "-t", "all", "-u", str(self._uid), "-o", "%i|%T|%r|%N|%15j")
        return BatchSystemCommand(argv, _parse_status_result, rate_class="query")

    def build_history_command(self, batches: Collection[str]) -> BatchSystemCommand[JobStatusResult]:
        argv = ("sacct", "-P", "-X", "-D", "-S", "now-7days", "--name", ",".join(sorted(batches)),
                "-o", "JobID,State,Reason,NodeList,JobName")  # fmt: skip
        return BatchSystemCommand(argv, _parse_status_result)

    def build_cancel_command(self, batch_id: str, indexes: Collection[int] | None = None) -> BatchSystemCommand[bool]:
        which = batch_id if indexes is None else f"{batch_id}_[{_format_ranges(sorted(indexes))}]"
        return BatchSystemCommand(("scancel", which), _parse_cancel_result, rate_class="update")

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        return [f"--exclude={','.join(sorted(nodes))}"] if nodes else []

    def is_rate_limited(self, result: HostCommandResult) -> bool:
        return RATE_LIMIT_PATTERN.search(result.stderr) is not None

    def describe_pending(self, row: BatchJobStatus) -> str:
        if row.phase == "held":
            return (
                f"job {row.id} is held in Slurm ({row.reason or row.native_state}); release it with `scontrol release`"
            )
        if row.phase == "unschedulable":
            problem, change = explain_unschedulable(row.reason) or ("", "")
            return f"job {row.id} will never start in Slurm: {problem} ({row.reason}). To fix this, {change}"
        return f"job {row.id} is pending in Slurm ({row.reason or row.native_state})"


def _format_ranges(indexes: Sequence[int]) -> str:
    """Format sorted indexes in Slurm's range syntax, for example `0-3,7`."""
    ranges: list[list[int]] = []
    for index in indexes:
        if ranges and index == ranges[-1][1] + 1:
            ranges[-1][1] = index
        else:
            ranges.append([index, index])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges)


def _compute_time_limit_s(job: Job, timeout_s: float) -> float:
    """Return the time limit to request from Slurm: a job's timeout plus its checkpoint, `after` and grace periods.

    A margin is added, so that the result can still be reported after a timeout.
    """
    after_s = 0.0 if job.after is None else job.after.timeout_s or DEFAULT_AFTER_TIMEOUT_S
    checkpoint_s = 0.0 if job.checkpoint is None else job.checkpoint.grace_s
    return timeout_s + checkpoint_s + after_s + 2 * job.grace_s + _TIME_LIMIT_MARGIN_S


def _parse_submit_result(result: HostCommandResult) -> SubmitResult:
    message = _summarize_error(result.stderr or result.stdout)
    if result.code is None:
        return BatchSubmitUnconfirmed("sbatch timed out")
    if result.code == 0:
        last = result.stdout.strip().rpartition("\n")[2]  # A site's wrapper may print its own messages first.
        found = _JOB_ID_PATTERN.fullmatch(last.strip())
        return (
            BatchSubmitAccepted(found[1]) if found else BatchSubmitUnconfirmed(f"sbatch printed no job ID: {message}")
        )
    if result.code == NOT_STARTED_EXIT_CODE:
        return BatchSubmitDeferred(message)
    if result.code < 0 or CONNECTION_FAILURE_PATTERN.search(message):
        return BatchSubmitUnconfirmed(f"sbatch may or may not have submitted the job: {message}")
    if SUBMIT_LIMIT_PATTERN.search(message):
        return BatchSubmitTooLarge(f"Slurm's submission limit is reached: {message}")
    return (
        BatchSubmitDeferred(f"Slurm is not accepting jobs right now: {message}")
        if TEMPORARY_FAILURE_PATTERN.search(message)
        else BatchSubmitRejected(f"Slurm rejected the job: {message}")
    )


def _parse_cancel_result(result: HostCommandResult) -> bool:
    is_unreachable = (
        result.code is None
        or CONNECTION_FAILURE_PATTERN.search(result.stderr)
        or TEMPORARY_FAILURE_PATTERN.search(result.stderr)
    )
    return result.code == 0 or not is_unreachable


def _parse_status_result(result: HostCommandResult) -> JobStatusResult:
    if result.code != 0:
        return JobStatusUnknown(f"Slurm is not responding: {_summarize_error(result.stderr) or 'timed out'}")
    if _STATUS_HEADER not in result.stdout.lower():
        return JobStatusUnknown(
            f"unexpected output from Slurm: {_summarize_error(result.stdout + result.stderr) or '(empty)'}"
        )
    intern_text = cache(str)  # Share equal strings, because the members of an array have mostly identical fields.
    return [row for line in result.stdout.splitlines() if (row := _parse_status_line(line, intern_text)) is not None]


def _parse_status_line(line: str, intern_text: Callable[[str], str]) -> BatchJobStatus | None:
    """Parse one line of `squeue` or `sacct` output. Returns `None` if it does not describe an array member."""
    fields = line.split("|", 4)
    match = _ARRAY_TASK_PATTERN.fullmatch(fields[0])
    if match is None or len(fields) < 5:  # noqa: PLR2004 - the number of requested columns
        return None
    _, state_text, reason, node, name = fields
    state, _, by = state_text.partition(" by ")
    detail = f"by user {by}" if by else ("" if reason == "None" else reason)
    termination_cause: TerminationCause = (
        "node_failure" if LAUNCH_FAILED_PATTERN.fullmatch(reason) else TERMINATION_CAUSE_BY_STATE.get(state, "")
    )
    phase = _get_phase(state, reason)
    name, batch_id, state, detail = map(intern_text, (name.rstrip(), match[1], state, detail))
    return BatchJobStatus(
        JobArrayMember(name, int(match[2])), batch_id, fields[0], phase, state, detail, node, termination_cause
    )


def _get_phase(state: str, reason: str) -> BatchJobPhase:
    phase = PHASE_BY_STATE.get(state, "running")
    if phase != "waiting":
        return phase
    if HELD_REASON_PATTERN.fullmatch(reason):
        return "held"
    return "unschedulable" if explain_unschedulable(reason) else "waiting"


def _summarize_error(text: str) -> str:
    """Join the first lines of an error output into one short, printable line."""
    summary = " ".join(line.strip().removeprefix("sbatch: error: ") for line in text.strip().splitlines()[:3])
    return "".join(character for character in summary if character.isprintable())[:_MAX_ERROR_CHARS]
