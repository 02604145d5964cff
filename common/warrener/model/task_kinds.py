"""Task kinds and the constants that describe them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import StrEnum


class TaskKind(StrEnum):
    """The kind of a task. Workers run the first four kinds, and the scheduler handles the others itself."""

    ENV = "env"
    STAGE = "stage"
    JOB = "job"
    CALL = "call"
    SWITCH = "switch"
    APPROVE = "approve"  # The task only waits for a person's decision.
    WAIT = "wait"  # The task only waits for its `delay`, its `awaits` or its approval.
    DRIVER = "driver"  # The task stands for an outside program that supplies the other tasks of its run.


WORKERLESS_KINDS = frozenset({TaskKind.SWITCH, TaskKind.APPROVE, TaskKind.WAIT, TaskKind.DRIVER})
"""The kinds of tasks that run without a worker."""

MAP_GROUP_SUFFIX = "[]"
"""The suffix of the implicit group `m[]`, which contains the items of a map `m` with `max_parallel`.

The map itself limits only how many items it creates. The group also limits the items that a retry restarts.
"""

SERVICE_BY_KIND: Mapping[str, str] = {
    TaskKind.ENV: "env_setup",
    TaskKind.STAGE: "data_staging",
    TaskKind.JOB: "job_submission",
}
"""The name of the service for each kind, as passed to `warrener serve`. Users' own workers run `call` tasks."""

SITE_BOUND_KINDS = frozenset({TaskKind.ENV, TaskKind.STAGE, TaskKind.JOB})
"""The kinds of tasks that must share a file system within a run."""

MAX_OUTPUT_BYTES = 64 * 1024
"""The maximum size of a task's output as JSON. Larger data must be staged as files."""


PUBLISH_TASK_NAME = "warrener.publish"
"""The name of the stage task that is added to a workflow with `publish`."""

GENERATED_TASK_PREFIX = "warrener."
"""Starts the names of the tasks that Warrener adds to a workflow."""


def get_map_name(call: str) -> str:
    """Return the name that a workflow function's call shares with the other items of its map: `fit` for `fit[7]`."""
    return re.sub(r"\[[^\]]*\]?", "", call)


def get_function_name(call: str) -> str:
    """Return a call's name without what tells the calls of one function apart: `fit` for `fit-2[7]`."""
    return re.sub(r"-\d+(?=$|\.)", "", get_map_name(call))
