"""Converts the resources of a Snakemake job, which have the names that Snakemake's own Slurm executor uses."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any

from warrener.core.errors import InvalidWorkflowError

_MIN_MEMORY_MIB = 256
"""A job includes a Snakemake process, for which the author of a small rule has not allowed."""
_RESOURCES = {
    "cpus_per_task": "cpus",
    "nvidia_gpu": "gpus",
    "gpus": "gpus",
    "gpu": "gpus",
    "nodes": "nodes",
    "tasks": "tasks",
}
_OPTIONS = {
    "partition": "partition",
    "slurm_partition": "partition",
    "slurm_account": "account",
    "qos": "qos",
    "slurm_qos": "qos",
    "constraint": "constraint",
    "gres": "gres",
    "gpu_model": "gpu",
    "mem_mb_per_cpu": "mem-per-cpu",
}
_UNKNOWN = "<TBD>"
"""Snakemake's value for a resource that depends on files that do not exist yet."""


def convert_resources(rule: str, cpus: int | None, resources: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields `resources`, `target_options` and `timeout` of the task that runs a job.

    `disk_mb` is left out. Snakemake guesses it from the inputs, and Warrener would make it a limit on file sizes.

    Args:
        rule: The name of the job's rule or group.
        cpus: The number of cores to reserve, if any, unless `resources` has `cpus_per_task`.
        resources: The job's resources, with `mem_mb` in megabytes and `runtime` in minutes.

    Raises:
        InvalidWorkflowError: If `slurm_extra` is not a list of long options.
    """
    given = {name: value for name, value in resources.items() if value and str(value) != _UNKNOWN}
    request: dict[str, Any] = {"cpus": cpus} if cpus else {}
    request |= {ours: given[name] for name, ours in _RESOURCES.items() if name in given}
    options: dict[str, Any] = {ours: str(given[name]) for name, ours in _OPTIONS.items() if name in given}
    options |= _parse_slurm_extra(rule, str(given.get("slurm_extra", "")))
    if "mem_mb" in given and options.keys().isdisjoint({"mem-per-cpu", "mem-per-gpu"}):
        # Snakemake's Slurm executor also reads the number as MiB.
        request["memory"] = f"{max(given['mem_mb'], _MIN_MEMORY_MIB)}MiB"
    timeout = {"timeout": f"{given['runtime']}m"} if "runtime" in given else {}
    return {"resources": request, "target_options": options, **timeout}


def drop_cluster_limits(fields: Mapping[str, Any], host_cores: int) -> dict[str, Any]:
    """Return the result of `convert_resources` for a job on this host, where Snakemake would enforce no limits."""
    resources = {name: value for name, value in fields["resources"].items() if name in ("cpus", "gpus")}
    return {"resources": resources | {"cpus": min(resources["cpus"], host_cores)}}  # A profile may promise more.


def _parse_slurm_extra(rule: str, text: str) -> dict[str, Any]:
    error = InvalidWorkflowError([f"rule {rule}: write slurm_extra as long options like --qos=long, got {text!r}"])
    try:
        words = shlex.split(text)
        if len(words) == 1 and text.startswith(("'", '"')):  # Snakemake's profiles need a second level of quotes.
            words = shlex.split(words[0])
    except ValueError:
        raise error from None
    options: dict[str, Any] = {}
    name = ""
    for word in words:
        if word.startswith("--"):
            name, has_value, value = word[2:].partition("=")
            options[name] = value if has_value else True
        elif options.get(name) is True and not word.startswith("-"):
            options[name] = word
        else:
            raise error
    return options
