"""Converts Snakemake jobs to tasks. Resources have the names that Snakemake's own Slurm executor uses."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.model.task_kinds import GENERATED_TASK_PREFIX

DRIVER_TASK = "snakemake"
_MAX_STEM_CHARS = 100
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


class TaskNamer:
    """Gives each attempt of each job a valid task name that is unique in its run, such as `align.sample-A`."""

    def __init__(self) -> None:
        self._counts = {DRIVER_TASK: 1}

    def create_name(self, rule: str, wildcards: Mapping[str, str], attempt: int) -> str:
        text = ".".join([rule, *(f"{key}-{value}" for key, value in wildcards.items())])
        stem = re.sub(r"[^A-Za-z0-9._-]+", "_", text)[:_MAX_STEM_CHARS].strip("._-") or "job"
        if f"{stem}.".startswith(GENERATED_TASK_PREFIX):
            stem = f"rule-{stem}"
        name = stem = stem if attempt == 1 else f"{stem}.attempt-{attempt}"
        while name in self._counts:
            self._counts[stem] += 1
            name = f"{stem}.{self._counts[stem]}"
        self._counts[name] = 1
        return name


def build_task(argv: Sequence[str], rule: str, cpus: int | None, resources: Mapping[str, Any]) -> dict[str, Json]:
    """Return the definition of the task that runs a job.

    `disk_mb` is left out. Snakemake guesses it from the inputs, and Warrener would make it a limit on file sizes.

    Args:
        argv: The command, which is passed on literally.
        rule: The name of the job's rule or group.
        cpus: The number of cores to reserve, if any, unless `resources` has `cpus_per_task`.
        resources: The job's resources, with `mem_mb` in megabytes and `runtime` in minutes.

    Raises:
        InvalidWorkflowError: If `slurm_extra` is not a list of long options.
    """
    given = {name: value for name, value in resources.items() if value and str(value) != _UNKNOWN}
    request: dict[str, Any] = {"cpus": cpus} if cpus else {}
    request |= {ours: given[name] for name, ours in _RESOURCES.items() if name in given}
    options: dict[str, Json] = {ours: str(given[name]) for name, ours in _OPTIONS.items() if name in given}
    options |= _parse_slurm_extra(rule, str(given.get("slurm_extra", "")))
    if "mem_mb" in given and options.keys().isdisjoint({"mem-per-cpu", "mem-per-gpu"}):
        # Snakemake's Slurm executor also reads the number as MiB.
        request["memory"] = f"{max(given['mem_mb'], _MIN_MEMORY_MIB)}MiB"
    return {
        "argv": [re.sub(r"\{(?=[{%#])", "{{ '{' }}", word) for word in argv],
        "group": rule[:_MAX_STEM_CHARS],
        "resources": request,
        "target_options": options,
        **({"timeout": f"{given['runtime']}m"} if "runtime" in given else {}),
        "cache": False,
        "retries": 0,  # Snakemake retries, because a job's resources can depend on its attempt.
    }


def _parse_slurm_extra(rule: str, text: str) -> dict[str, Json]:
    error = InvalidWorkflowError([f"rule {rule}: write slurm_extra as long options like --qos=long, got {text!r}"])
    try:
        words = shlex.split(text)
        if len(words) == 1 and text.startswith(("'", '"')):  # Snakemake's profiles need a second level of quotes.
            words = shlex.split(words[0])
    except ValueError:
        raise error from None
    options: dict[str, Json] = {}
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
