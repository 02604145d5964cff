"""Replaces the requests of jobs by their names, so that a shared workflow needs no edits for a site."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Annotated

from pydantic import BeforeValidator, Field

from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.json_utils import Json
from warrener.model.task_kinds import get_function_name, get_map_name
from warrener.workflows.spec.base import SpecModel
from warrener.workflows.spec.batch_options import BatchOptions
from warrener.workflows.spec.resources import ResourcesSpec, drop_auto_memory
from warrener.workflows.spec.task import merge_defaults
from warrener.workflows.spec.task_kinds import is_job
from warrener.workflows.templates.filters import check_cpu_limit

OVERRIDES_FIELD = "overrides"


class JobOverrideSpec(SpecModel):
    """The fields of a job that a site can replace. None of them is a part of its cache key."""

    resources: Annotated[ResourcesSpec | None, BeforeValidator(drop_auto_memory)] = None
    target_options: BatchOptions = Field(default={})
    timeout: PositiveDuration | None = None


def match_overrides(patterns: Iterable[str], name: str, *, is_dynamic: bool = False) -> list[str]:
    """Return the names and `*` patterns that select a task, with the most specific one last."""
    names = {name, get_map_name(name), get_function_name(name)} if is_dynamic else {name}
    found = (text for text in patterns if any(fnmatchcase(one, text.replace("[", "[[]")) for one in names))
    return sorted(found, key=lambda text: (len(text.replace("*", "")), "*" not in text, text))


def apply_overrides(overrides: Mapping[str, Json], name: str, task: Json, *, is_dynamic: bool = False) -> Json:
    """Return a task as it is written, with the overrides that select it if it is a job."""
    if overrides and isinstance(task, dict) and is_job(task) and not task.get("is_workflow_function"):
        check_cpu_limit()
        for pattern in match_overrides(overrides, name, is_dynamic=is_dynamic):
            task = merge_defaults(task, overrides[pattern])
    return task
