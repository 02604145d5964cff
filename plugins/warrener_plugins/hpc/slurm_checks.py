"""Check that Slurm responds on the target, that its limits are suitable, and that it accepts the job options."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from warrener.core.doctor_findings import DoctorFinding, fault, ok, warning
from warrener.targets.base import Job, JobStatusUnknown
from warrener.targets.host_checks import NOT_STARTED_EXIT_CODE
from warrener.targets.provider import format_command_error
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.submitter import DEFAULT_BATCH_TIMEOUTS
from warrener_plugins.hpc.host_probe import TargetProbe

_SUBJECT: Final = "batch system"
_CONFIG_LINE: Final = re.compile(r"^(\w{1,64}) {1,64}= (\S{1,500})", re.MULTILINE)
_REPORTED_SETTINGS: Final = ("MaxArraySize", "MaxJobCount", "MinJobAge", "MessageTimeout", "JobRequeue")


async def check_sbatch(probe: TargetProbe, batch_options: Sequence[str]) -> DoctorFinding:
    """Check that `sbatch` runs and understands the options, without a request to the controller.

    A test submission would be too strict, because a task may add what the cluster requires, such as an account.
    """
    result = await probe.run(("sbatch", *batch_options, "--version"))
    if result.code == 0:
        return ok(_SUBJECT, result.stdout.strip())
    if result.code != NOT_STARTED_EXIT_CODE and "option" in result.stderr:
        remedy = "correct the batch options"
    elif probe.channel is None:
        remedy = "run this command on a login node of the cluster, or use the target slurm+ssh://HOST"
    else:
        remedy = "check that `ssh HOST sbatch --version` works, or use the target ssh://HOST for a host without Slurm"
    return fault(_SUBJECT, format_command_error(result), remedy)


async def check_slurm(probe: TargetProbe, uid: int, slots: int) -> AsyncIterator[DoctorFinding]:
    """Query Slurm for this user's jobs, its configuration and its job accounting, and yield the findings."""
    query = SlurmBatchSystem(uid=uid).build_status_command()
    rows = query.parse(await probe.run(query.argv))
    if isinstance(rows, JobStatusUnknown):
        yield fault(
            _SUBJECT,
            f"Slurm is not responding: {rows.reason}",
            "`squeue` must work on that host without a login shell; check PATH and SLURM_CONF",
        )
        return
    config = dict(_CONFIG_LINE.findall((await probe.run(("scontrol", "show", "config"))).stdout))
    slurm = f"Slurm {config.get('SLURM_VERSION', '')}".strip()
    yield ok(
        _SUBJECT, f"{slurm} responds; {sum(row.phase != 'ended' for row in rows)} Warrener jobs are queued or running"
    )
    history = await probe.run(SlurmBatchSystem().build_history_command(job_name="warrener-check").argv)
    for finding in evaluate_slurm_config(config, slots, "" if history.code == 0 else format_command_error(history)):
        yield finding


def evaluate_slurm_config(config: Mapping[str, str], slots: int, sacct_error: str) -> Iterator[DoctorFinding]:
    """Evaluate the output of `scontrol show config`. `sacct_error` is why `sacct` failed, or empty if it works."""
    subject = "Slurm limits"
    numbers = {name: int(config[name]) for name in _REPORTED_SETTINGS if config.get(name, "").isdecimal()}
    if numbers:
        rate = "; RPC rate limiting is enabled" if "rl_enable" in config.get("SlurmctldParameters", "") else ""
        yield ok(subject, ", ".join(f"{name} {number}" for name, number in numbers.items()) + rate)
    if numbers.get("MaxArraySize") == 0:
        yield fault(
            subject,
            "job arrays are disabled, but Warrener submits every job in an array",
            "ask the cluster's administrators to raise MaxArraySize",
        )
    if numbers.get("MaxJobCount", slots) < slots:
        yield warning(
            subject,
            f"this worker's {slots:,} jobs would exceed MaxJobCount and leave no room for other users",
            "lower WARRENER_SLOTS",
        )
    if not sacct_error:
        yield ok("accounting", "sacct works")
    elif 0 < numbers.get("MinJobAge", 0) < 2 * DEFAULT_BATCH_TIMEOUTS.queue_poll_s:
        message = (
            f"{sacct_error}, and Slurm forgets finished jobs quickly, "
            "so a job that it kills is reported as lost without a reason"
        )
        yield warning(
            "accounting", message, "ask the cluster's administrators to enable accounting, or to set MinJobAge to 300"
        )
    else:
        yield ok("accounting", f"{sacct_error}; jobs can run without accounting")


async def check_slurm_options(
    probe: TargetProbe, default_job: Job, offered: Mapping[str, Sequence[str]], batch_options: Sequence[str]
) -> AsyncIterator[DoctorFinding]:
    """Check whether Slurm would accept a job with the defaults, and one with each option. No job is submitted."""

    async def get_rejection(job: Job) -> str:
        system = SlurmBatchSystem(batch_options)
        options = system.merge_options(system.build_resource_options(job))
        result = await probe.run(("sbatch", "--test-only", *options, "--wrap=true"))
        return "" if result.code == 0 else format_command_error(result)

    if reason := await get_rejection(default_job):
        remedy = "correct WARRENER_BATCH_OPTIONS, or the `defaults` in the targets file"
        yield fault("options", f"Slurm rejects a job with the default options: {reason}", remedy)
    else:
        yield ok("options", "Slurm accepts a job with the default options")
    for name, value in ((name, value) for name, values in offered.items() for value in values):
        resources = default_job.resources._replace(gpus=1) if name == "gpu" else default_job.resources
        if reason := await get_rejection(replace(default_job, options={name: value}, resources=resources)):
            remedy = "remove it from the targets file, unless it works in combination with another option"
            yield warning("options", f"Slurm rejects the {name} {value}: {reason}", remedy)
        else:
            yield ok("options", f"Slurm accepts the {name} {value}")
