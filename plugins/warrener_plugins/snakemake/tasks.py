"""Converts Snakemake jobs to tasks."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from warrener.formats.json_utils import Json
from warrener.model.task_kinds import GENERATED_TASK_PREFIX
from warrener.sdk.snakefile.job_resources import convert_resources

DRIVER_TASK = "snakemake"
_MAX_STEM_CHARS = 100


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
    """Return the definition of the task that runs a job with a literal command. See `convert_resources`."""
    return {
        "argv": [re.sub(r"\{(?=[{%#])", "{{ '{' }}", word) for word in argv],
        "group": rule[:_MAX_STEM_CHARS],
        **convert_resources(rule, cpus, resources),
        "cache": False,
        "retries": 0,  # Snakemake retries, because a job's resources can depend on its attempt.
    }
