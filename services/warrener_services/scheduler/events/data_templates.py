"""Renders the templates in a task's data fields: wait conditions and produced data sets."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json
from warrener.formats.timezones import SUPPORTED_YEARS, get_timezone
from warrener.formats.validation_messages import describe_value
from warrener.model.dataset_partitions import validate_partition_path
from warrener.scheduling.timetables.relative_windows import parse_window
from warrener.workflows.spec.data_fields import CONDITION_TEMPLATE_FIELDS, SELF_WORKFLOW, get_condition_type
from warrener.workflows.templates.compiler import Template, compile_expression, compile_template
from warrener.workflows.templates.filters import TemplateOutputBudget, to_text
from warrener.workflows.templates.time_filters import to_zoned_time
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.events.wait_conditions import (
    CallbackCondition,
    Condition,
    DatasetCondition,
    EventCondition,
    RunWindowCondition,
    SensorCondition,
    dump_conditions,
    parse_condition,
)

TemplateContext = Mapping[str, Json]
_MAX_FIELD_LENGTHS = {"key": 200, "digest": 200}
_MAX_TEXT_LENGTH = 2_000
_MAX_CONDITIONS_LENGTH = 256 * 1024
_MAX_SUMMARY_LENGTH = 120


@contextmanager
def wrap_template_errors(location: str) -> Iterator[None]:
    """Convert a template or value error to a `TaskFailedError` with the cause `TEMPLATE` and the given location."""
    try:
        yield
    except ValueError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"{location}: {problem}") from problem


def render_line(template: Template, context: TemplateContext, budget: TemplateOutputBudget, field: str) -> str:
    """Render a template that must produce one short line of text. Otherwise raise `ValueError`."""
    value = template.render(context, budget)
    max_length = _MAX_FIELD_LENGTHS.get(field, _MAX_TEXT_LENGTH)
    if value is None or len(text := to_text(value, budget)) > max_length or not text.isprintable():
        raise ValueError(f"expected a line of at most {max_length:,} characters, got {describe_value(value)}")
    return validate_partition_path(text) if field == "dataset" else text


def render_conditions(awaits: Json, context: TemplateContext, run: RunRow) -> list[Condition]:
    """Render wait conditions for the event processor. Raise `TaskFailedError` if a template fails."""
    found = []
    budget = TemplateOutputBudget()
    for n, condition in enumerate(awaits):
        with wrap_template_errors(f"awaits[{n}].{get_condition_type(condition)}"):
            rendered = _render_condition(condition, context, run, budget)
            found.append(parse_condition({"type": get_condition_type(condition), **condition, **rendered}))
    if len(dump_conditions(found)) > _MAX_CONDITIONS_LENGTH:
        raise TaskFailedError(
            FailureCause.TEMPLATE, f"awaits: the rendered conditions exceed {_MAX_CONDITIONS_LENGTH:,} characters"
        )
    return found


def _render_condition(
    condition: Json, context: TemplateContext, run: RunRow, budget: TemplateOutputBudget
) -> dict[str, Json]:
    """Return the fields of an `awaits` condition that are computed for this run, such as paths and intervals."""
    if "workflow" in condition:
        workflow = run.workflow if condition["workflow"] == SELF_WORKFLOW else condition["workflow"]
        window = parse_window(condition["runs"])
        interval = (
            (_get_logical_time(run),) * 2
            if window.counts_runs
            else window.get_interval(_get_logical_time(run), get_timezone(condition.get("zone", "UTC")))
        )
        if workflow == run.workflow:  # A run waits only for earlier runs of its own workflow.
            interval = interval[0], min(interval[1], _get_logical_time(run))
        return {
            "workflow": workflow,
            "is_own": workflow == run.workflow,
            "interval": [entry.isoformat() for entry in interval],
            "before_first": condition.get("before_first", "ignore" if workflow == run.workflow else "fail"),
        }
    if "dataset" in condition:
        template = compile_template(condition["dataset"])
        steps = _list_partition_contexts(condition, run)
        paths = [*dict.fromkeys(render_line(template, {**context, **step}, budget, "dataset") for step in steps)]
        if condition.get("at_least", 0) > len(paths):
            raise ValueError(
                f"the condition can never be met: at_least is {condition['at_least']}, "
                f"but the window contains only {len(paths)}"
            )
        return {"paths": paths, "is_window": "days" in condition or "times" in condition}
    filled: dict[str, Json] = {
        field_name: render_line(compile_template(condition[field_name]), context, budget, field_name)
        for field_name in CONDITION_TEMPLATE_FIELDS
        if field_name in condition
    }
    if "event" not in condition:
        return {**filled, "location": filled["file" if "file" in condition else "http"]}
    if "match" in condition:
        references = compile_expression(condition["match"]).references
        filled["variables"] = {
            **{name: value for name, value in context.items() if name in references.names or name == "run"},
            "params": {name: value for name, value in context["params"].items() if references.params & {name, "*"}},
            "tasks": {name: entry for name, entry in context["tasks"].items() if name in references.tasks},
        }
    return {**filled, "names": condition["event"]}


def _get_logical_time(run: RunRow) -> datetime:
    time = run.nominal_time
    if time.year not in SUPPORTED_YEARS:
        raise ValueError(
            f"windows support the years {SUPPORTED_YEARS[0]} to {SUPPORTED_YEARS[-1]}, "
            f"and the logical time is in {time.year}"
        )
    return time


def _list_partition_contexts(condition: Json, run: RunRow) -> list[TemplateContext]:
    """Return the template variable (`day` or `time`) for each partition in the window of a data set condition."""
    zone = get_timezone(condition.get("zone", "UTC"))
    if "days" in condition:
        return [
            {"day": day.isoformat()}
            for day in parse_window(condition["days"]).list_days(_get_logical_time(run), zone)[:: condition["step"]]
        ]
    if "times" not in condition:
        return [{}]
    window = parse_window(condition["times"])
    start, end = window.get_interval(_get_logical_time(run), zone)
    times = (start + (end - start) // window.size * n for n in range(0, window.size, condition["step"]))
    return [{"time": to_zoned_time(time, zone)} for time in times]


def render_announcement(
    output_spec: Json, context: TemplateContext, budget: TemplateOutputBudget, location: str
) -> dict[str, Json]:
    """Render the templates that describe a produced data set version.

    Raises:
        TaskFailedError: If a template fails.
    """
    found: dict[str, Json] = {}
    for field in ("dataset", "digest", "uri"):
        with wrap_template_errors(f"{location}.{field}"):
            found[field] = (
                render_line(compile_template(output_spec[field]), context, budget, field)
                if field in output_spec
                else ""
            )
    return found


def describe_conditions(conditions: Sequence[Condition]) -> str:
    """Summarize rendered conditions in one short line."""
    line = f"waiting for {', '.join(map(_describe_condition, conditions))}"
    return line if len(line) <= _MAX_SUMMARY_LENGTH else f"{line[: _MAX_SUMMARY_LENGTH - 1]}…"


def _describe_condition(condition: Condition) -> str:
    match condition:
        case RunWindowCondition():
            return f"{condition.workflow} in {condition.runs}"
        case DatasetCondition():
            return _name_first(condition.paths)
        case EventCondition():
            return f"the event {_name_first(condition.names)}"
        case SensorCondition():
            return condition.display_location
        case CallbackCondition():
            return f"the job {condition.job.id}" if condition.job else "the deferred result"


def _name_first(names: Sequence[str]) -> str:
    return f"{names[0]} and more" if len(names) > 1 else "".join(names)
