"""What an inner run inherits from its task and from the enclosing workflow.

Moving tasks into a sub-workflow must not change the settings that apply to them. So the scheduler starts an inner run
from a definition that already contains the inherited settings. Everything that later reads that definition, such as
added tasks, revisions and deeper levels, sees them without knowing where they came from.

Most settings become `defaults` of the inner workflow, which its own defaults and tasks can override. Constraints that
the calling task names itself (`limits` and `requires`) cannot be overridden, and go into the field `inherited`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from pydantic import Field

from warrener.errors import Cause
from warrener.rules.limits import ATTEMPT, TASK, Use
from warrener.values.json_text import Json
from warrener.workflows.fields.placement import Requires
from warrener.workflows.fields.task_fields import Defaults, Limits, TaskFields
from warrener.workflows.written import Written, listed

INHERITED = "inherited"
"""The top-level field that the scheduler writes into the definition of an inner run."""
_WORKER_FIELDS = (
    "weight",
    "lease",
    "grace",
    "grace_from",
    "on_lost",
    "on_site_lost",
    "prefer",
    "spread",
    "together",
)
"""Fields that only mean something for a task that a worker runs."""
_ONLY_FROM_DEFAULTS = ("timeout", "expect")
"""Fields that describe the whole inner run if the calling task names them itself."""


class Inherited(Written):
    """The settings of an inner run that none of its tasks can override."""

    workflows: tuple[str, ...] = Field(default=(), max_length=100)
    """The names of the enclosing workflows, outermost first."""
    limits: Limits = ()
    requires: Requires = ()
    zone: str | None = Field(default=None, max_length=100)
    """The time zone of the outermost workflow's schedule."""

    def apply_to(self, task: TaskFields) -> TaskFields:
        """Return the fields of a task with the inherited constraints added."""
        if not (self.limits or self.requires):
            return task
        requires = tuple(dict.fromkeys((*self.requires, *task.requires)))
        return task.model_copy(update={"limits": _combined(*self.limits, *task.limits), "requires": requires})


def inner_definition(
    outer: Mapping[str, Any], task: Mapping[str, Any], inner: Mapping[str, Any], resolve: Callable[[Use], Use]
) -> dict[str, Json]:
    """Return the definition of an inner run, including what it inherits.

    Args:
        outer: The valid definition of the enclosing run.
        task: The calling task, as written.
        inner: The valid definition of the sub-workflow.
        resolve: Fills in the templates in the name of a limit, with the parameters of the enclosing run.
    """
    general, above = outer.get("defaults", {}), outer.get(INHERITED, {})

    def limits_of(fields: Mapping[str, Any]) -> list[Use]:
        return [*map(resolve, Defaults.model_validate({"limits": fields.get("limits", [])}).limits)]

    defaults = {name: general[name] for name in (*_WORKER_FIELDS, *_ONLY_FROM_DEFAULTS) if name in general}
    defaults |= {name: task[name] for name in _WORKER_FIELDS if name in task}
    if "limits" in general and "limits" not in task:
        defaults["limits"] = [use._asdict() for use in _combined(*limits_of(general))]
    if "requires" in general and "requires" not in task:
        defaults["requires"] = general["requires"]
    if retries_whole_run(general, task):
        defaults["retry"] = 0  # not even a class adds retries, or the two numbers would multiply
    elif "retry" in general:
        defaults["retry"] = general["retry"]
    schedule = outer.get("schedule")
    inherited = {
        "workflows": [*above.get("workflows", ()), outer["workflow"]],
        "limits": [use._asdict() for use in _combined(*limits_of(above), *limits_of(task))],
        "requires": [*dict.fromkeys((*listed(above.get("requires", [])), *listed(task.get("requires", []))))],
        "zone": schedule.get("zone") if isinstance(schedule, dict) else above.get("zone"),
    }
    result = {**inner, INHERITED: {name: value for name, value in inherited.items() if value}}
    if defaults:
        result["defaults"] = with_defaults(defaults, inner.get("defaults", {}))
    if "on_failure" in outer:
        result.setdefault("on_failure", outer["on_failure"])
    if outer.get("site") and not any("stage" in one and one.get("site") for one in inner["tasks"].values()):
        result.setdefault("site", outer["site"])
    if (maximum := outer.get("max_parallel")) is not None:  # the throttles of the two runs then share their slots
        result["max_parallel"] = min(maximum, inner.get("max_parallel") or maximum)
    return result


def retries_whole_run(defaults: Mapping[str, Json], task: Mapping[str, Json]) -> bool:
    """Return whether `retry` applies to a task with `workflow` itself, rather than to each task of its inner run."""
    general = defaults.get("retry")
    return "retry" in task or (isinstance(general, dict) and not general.keys().isdisjoint(("child", "change")))


def unsupported_fields(task: TaskFields, written: Mapping[str, Json]) -> Iterator[tuple[str, str]]:
    """Yield the fields that cannot take effect on a task with `workflow`, each with its error message."""
    move = "move it to a task of that workflow"
    if "limits" in written and any(use.keep == TASK for use in task.limits):
        says = "each task of the inner run takes the limit for itself, so it cannot be kept for the whole inner run"
        yield "limits", f"{says}; remove keep, or bound the number of inner runs with a group or for_each.max_parallel"
    if task.adds:
        yield "adds", f"the output of a sub-workflow cannot add tasks; {move}"
    if task.abort_on is not None:
        yield "abort_on", f"a sub-workflow has no exit code; {move}"
    if task.together is not None and task.together.tasks:
        yield "together", "the tasks of an inner run cannot be placed with tasks outside of it; remove `with`"
    retry = written.get("retry")
    if isinstance(retry, dict) and retry.get("on") and not any(map(task.retry.covers, (Cause.ERROR, Cause.TIMEOUT))):
        yield "retry", f"a sub-workflow only fails with the causes error and timeout; name these in `on`, or {move}"


def with_defaults(defaults: Mapping[str, Json], fields: Mapping[str, Json]) -> dict[str, Json]:
    """Fill in the defaults; those of `retry` field by field."""
    merged = {**defaults, **fields}
    general, own = (_retry_fields(part.get("retry")) for part in (defaults, fields))
    if general is not None and own is not None:
        merged["retry"] = {**general, **own}
    return merged


def _retry_fields(retry: Json) -> dict[str, Json] | None:
    if isinstance(retry, int) and not isinstance(retry, bool):
        return {"count": retry}
    return retry if isinstance(retry, dict) else None


def _combined(*uses: Use) -> tuple[Use, ...]:
    """Return each limit once, with its greatest weight and its longest `keep`."""
    found: dict[str, Use] = {}
    for use in uses:
        other = found.get(use.name, use)
        found[use.name] = Use(
            use.name, max(use.weight, other.weight), use.keep if other.keep == ATTEMPT else other.keep
        )
    return tuple(found.values())
