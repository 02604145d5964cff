"""Checks whether the configuration of a Slurm cluster suits a worker."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from warrener.core.doctor_findings import DoctorFinding, fault, ok, warning
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.submitter import DEFAULT_BATCH_TIMEOUTS

_CONFIG_LINE: Final = re.compile(r"^(\w{1,64}) {1,64}= (\S{1,500})", re.MULTILINE)
_REPORTED_SETTINGS: Final = ("MaxArraySize", "MaxJobCount", "MinJobAge", "MessageTimeout", "JobRequeue")


def parse_slurm_config(result: HostCommandResult) -> dict[str, str]:
    """Return the settings that `scontrol show config` has printed."""
    return dict(_CONFIG_LINE.findall(result.stdout))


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
