"""The kinds of tasks, and their properties."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class TaskKind(StrEnum):
    """The kinds of tasks. The first four have workers of their own; the scheduler sees to the others."""

    ENV = "env"
    STAGE = "stage"
    JOB = "job"
    CALL = "call"
    SWITCH = "switch"
    WORKFLOW = "workflow"
    APPROVE = "approve"  # a person answers, and nothing else happens


WORKERLESS_KINDS = frozenset({TaskKind.SWITCH, TaskKind.WORKFLOW, TaskKind.APPROVE})
"""The kinds whose tasks no worker does."""

MAP_GROUP_SUFFIX = "[]"
"""The items of a map `m` with `max_parallel` form the implicit group `m[]`. The map itself only bounds how many items
it creates, so this group is what bounds the items that a retry or a rerun starts again."""

SERVICE_BY_KIND: Mapping[str, str] = {
    TaskKind.ENV: "env_setup",
    TaskKind.STAGE: "data_staging",
    TaskKind.JOB: "job_submission",
}
"""The program of each kind, for `warrener serve`; users' own programs serve calls."""

SITE_BOUND_KINDS = frozenset({TaskKind.ENV, TaskKind.STAGE, TaskKind.JOB})
"""The kinds whose tasks of one run must share a file system."""

MAX_OUTPUT_BYTES = 64 * 1024
"""The largest output of a task, as JSON; larger data is staged."""

REGISTRATION_ATTRIBUTE = "__warrener__"
"""The attribute of a function of a user's own worker: its name in workflows, and the function itself."""
