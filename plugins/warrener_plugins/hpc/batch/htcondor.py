"""HTCondor support: clusters of jobs, managed with `condor_submit`, `condor_q`, `condor_history` and `condor_rm`.

The states and messages are based on the manual and the actual output of HTCondor 23.9. Jobs use the shared file system,
and not HTCondor's file transfer. They are recognized by two attributes of Warrener's own.

HTCondor holds a job that has failed, instead of ending it. Such a job is given up, unlike one that a person has held.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar, Final

from warrener.core.doctor_findings import DoctorFinding, fault
from warrener.model.pilots import PilotConfig
from warrener.targets.base import JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.base import (
    BatchCommandRunner,
    BatchJobPhase,
    BatchJobStatus,
    BatchSystemCommand,
    JobArray,
    JobArrayMember,
    JobStatusResult,
    SubmitResult,
    TerminationCause,
)
from warrener_plugins.hpc.batch.command_output import OutputPatterns, describe_failure, get_rejection, summarize_output
from warrener_plugins.hpc.batch.pilot_script import PilotSize
from warrener_plugins.hpc.batch.system import CHECK_SUBJECT, BatchSystem, NodeType, fit_pilot

_OUTPUT: Final = OutputPatterns(
    "HTCondor",
    accepted=r"(\d+)\.0 - \d+\.\d+",
    too_large=r"MAX_JOBS_",
    unavailable=r"(?i:Can't find address|Failed to connect|Unable to (?:connect|locate)|Error communicating)",
    # A further error after a failed commit is the site's reason for refusing the job.
    interrupted=r"Failed to (?:create cluster|create proc|queue job)|into the queue\.$|CEDAR:",
)
_STATES: Final[dict[int, tuple[str, BatchJobPhase]]] = {
    1: ("idle", "waiting"),
    2: ("running", "running"),
    3: ("removed", "ended"),
    4: ("completed", "ended"),
    5: ("held", "held"),
    6: ("transferring output", "running"),
    7: ("suspended", "suspended"),
}
_CAUSE_BY_HOLD_CODE: Final[dict[int, TerminationCause]] = {1: "", 15: "", 34: "memory", 46: "time", 47: "time"}
"""The cause for some values of `HoldReasonCode`. With 1 and 15, a person has held the job."""
_ATTRIBUTES: Final = (
    "ClusterId,ProcId,WarrenerBatch,JobStatus,HoldReason,HoldReasonCode,RemoveReason,NumJobStarts,RemoteHost,"
    "LastRemoteHost"
)
_MAX_SCANNED_RECORDS: Final = "100000"
_SHARED_COMMANDS: Final = "executable = /bin/bash\ntransfer_executable = false\nshould_transfer_files = NO\n"
_THREAD_VARIABLES: Final = (
    "CUBACORES", "GOMAXPROCS", "JULIA_NUM_THREADS", "MKL_NUM_THREADS", "NUMEXPR_NUM_THREADS", "OMP_THREAD_LIMIT",
    "OPENBLAS_NUM_THREADS", "PYTHON_CPU_COUNT", "ROOT_MAX_THREADS", "TF_LOOP_PARALLEL_ITERATIONS", "TF_NUM_THREADS",
)  # fmt: skip


class HtCondor(BatchSystem):
    """Builds HTCondor's commands and parses their output. Its options are submit commands, written `name=value`."""

    title = _OUTPUT.title
    default_templates: ClassVar[Mapping[str, str]] = {
        "cpus": "request_cpus={cpus}",
        "memory": "request_memory={memory_mib}",
        "gpus": "request_gpus={gpus}",
        "disk": "request_disk={disk_mib}M",
        "time": "allowed_execute_duration={time_s}",
        "account": "accounting_group={value}",
    }
    needed_variables = r"CONDOR_CONFIG|_(?i:CONDOR)_.*"
    job_variables = r"_CONDOR_(?:SLOT|SCRATCH|JOB|MACHINE|CHIRP|BIN|ANCESTOR|WRAPPER|Assigned|INHERIT).*|BATCH_SYSTEM"
    cpu_variables = _THREAD_VARIABLES

    def build_exclude_options(self, nodes: Collection[str]) -> Sequence[str]:
        others = "".join(f' && Machine != "{node}"' for node in sorted(nodes))
        return ["-append", f"requirements = ($(requirements:true)){others}"] if nodes else []

    def build_submit_command(self, batch: JobArray) -> BatchSystemCommand[SubmitResult]:
        # The description takes precedence over the options.
        description = (
            f"{_SHARED_COMMANDS}"
            "arguments = job.sh $(Process) $(Cluster).$(Process) $$(Machine)\n"
            f"initialdir = {str(batch.directory).replace('$', '$(DOLLAR)')}\n"
            f"batch_name = {batch.job_name}\n"
            f'MY.WarrenerName = "{batch.job_name}"\n'
            f'MY.WarrenerBatch = "{batch.name}"\n'
            f"queue {batch.size}\n"
        )
        return BatchSystemCommand(
            ("condor_submit", "-terse", *self.merge_options(batch.resource_options), "-"),
            _OUTPUT.parse_submission,
            stdin=description,
            rate_class="update",
            files={batch.directory / "job.sh": self.format_member_script(batch, index="$1", job_id="$2", node="$3")},
            env_for=batch,
        )

    def build_status_command(self, cluster: str = "") -> BatchSystemCommand[JobStatusResult]:
        del cluster
        argv = ("condor_q", "-constraint", "WarrenerBatch isnt undefined", "-json", "-attributes", _ATTRIBUTES)
        return BatchSystemCommand(argv, _parse_jobs, rate_class="query")

    def build_history_command(
        self, cluster: str = "", *, batch_id: str = "", job_name: str = ""
    ) -> BatchSystemCommand[JobStatusResult]:
        del cluster
        which = f"ClusterId == {batch_id}" if batch_id else f'WarrenerName == "{job_name}"'
        argv = ("condor_history", "-constraint", which, "-scanlimit", _MAX_SCANNED_RECORDS)
        return BatchSystemCommand((*argv, "-json", "-attributes", _ATTRIBUTES), _parse_jobs)

    def build_cancel_command(self, jobs: Mapping[str, Collection[int] | None]) -> BatchSystemCommand[bool]:
        which = []
        for batch_id, indexes in jobs.items():
            which += [batch_id] if indexes is None else [self.format_job_id(batch_id, index) for index in indexes]
        return BatchSystemCommand(("condor_rm", *which), _OUTPUT.was_received, rate_class="update")

    def format_job_id(self, batch_id: str, index: int) -> str:
        return f"{batch_id}.{index}"

    def build_release_argv(self, row: BatchJobStatus) -> Sequence[str]:
        return "condor_release", row.id

    def build_reason_command(self, row: BatchJobStatus) -> BatchSystemCommand[str] | None:
        if row.phase != "waiting":
            return None

        def parse(result: HostCommandResult) -> str:
            return f"see `condor_q -better-analyze {row.id}`" if "No machines matched" in result.stdout else ""

        return BatchSystemCommand(("condor_q", "-analyze", row.id), parse)

    def build_version_argv(self) -> Sequence[str]:
        return ("condor_version",)

    def build_test_command(self, resource_options: Sequence[str]) -> BatchSystemCommand[str]:
        argv = ("condor_submit", "-dry-run", os.devnull, *self.merge_options(resource_options), "-")
        return BatchSystemCommand(argv, _parse_dry_run, stdin=f"{_SHARED_COMMANDS}queue\n")

    async def check_settings(self, runner: BatchCommandRunner) -> Sequence[DoctorFinding]:
        reason = await runner.run(self.build_test_command(()))
        if reason and not _OUTPUT.is_outage(reason):
            remedy = "correct the batch options, which are submit commands such as `accounting_group=lab`"
            return [fault(CHECK_SUBJECT, f"HTCondor rejects every job: {reason}", remedy)]
        own = await runner.run(BatchSystemCommand(("condor_config_val", "FILESYSTEM_DOMAIN"), _parse_words))
        nodes = await runner.run(BatchSystemCommand(("condor_status", "-af", "FileSystemDomain"), _parse_words))
        if own and nodes and not own & nodes:
            message = (
                f"no machine of this pool shares the file system of the submit host (FILESYSTEM_DOMAIN is {min(own)} "
                f"there, and {min(nodes)} on a machine), and Warrener's jobs need one"
            )
            return [fault(CHECK_SUBJECT, message, "submit from a host that shares it, or use another target")]
        return []

    def build_pilot_size_command(self, config: PilotConfig) -> BatchSystemCommand[PilotSize | JobStatusUnknown]:
        argv = ("condor_status", "-constraint", 'SlotType != "Dynamic"', "-af", "TotalSlotCpus", "TotalSlotMemory")
        return BatchSystemCommand(argv, partial(_parse_pilot_size, config))


def _parse_words(result: HostCommandResult) -> set[str]:
    return set(result.stdout.lower().split()) if result.code == 0 else set()


def _parse_dry_run(result: HostCommandResult) -> str:
    is_misused = result.code != 0 and "Usage: condor_submit" in result.stderr + result.stdout
    return "condor_submit does not know one of the options" if is_misused else get_rejection(result)


def _parse_jobs(result: HostCommandResult) -> JobStatusResult:
    if result.code != 0:
        return JobStatusUnknown(describe_failure(result))
    try:
        jobs = json.loads(result.stdout.strip() or "[]")  # Nothing is printed if no job matches.
        return [_parse_job(job) for job in jobs if "WarrenerBatch" in job]
    except (ValueError, KeyError, TypeError):
        return JobStatusUnknown(f"unexpected output: {summarize_output(result.stdout + result.stderr)}")


def _parse_job(job: Mapping[str, Any]) -> BatchJobStatus:
    # An unknown state is never treated as finished.
    state, phase = _STATES.get(job["JobStatus"], (f"state {job['JobStatus']}", "running"))
    reason = ""
    cause: TerminationCause = ""
    if state == "held":
        reason = job.get("HoldReason", "")
        cause = _CAUSE_BY_HOLD_CODE.get(job.get("HoldReasonCode", 0), "parked")
    elif state == "removed":
        reason = job.get("RemoveReason", "")
        cause = "user"
    elif state == "completed" and job.get("NumJobStarts", 0) > 1:  # Its second start has found the attempt claimed.
        cause = "preempted"
    node = job.get("RemoteHost", job.get("LastRemoteHost", "")).rpartition("@")[2]
    batch_id = str(job["ClusterId"])
    member = JobArrayMember(job["WarrenerBatch"], job["ProcId"])
    job_id = f"{batch_id}.{job['ProcId']}"
    return BatchJobStatus(member, batch_id, job_id, phase, state, summarize_output(reason), node, cause)


def _parse_pilot_size(config: PilotConfig, result: HostCommandResult) -> PilotSize | JobStatusUnknown:
    if result.code != 0:
        return JobStatusUnknown(describe_failure(result))
    slots = re.findall(r"^([1-9]\d*)(?:\.0)? (\d+)$", result.stdout, re.MULTILINE)
    return fit_pilot(config, [NodeType(int(cpus), int(memory_mib), 0) for cpus, memory_mib in slots])
