"""The data of a task with its templates filled in: conditions, products, and the key of the cache."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json, compact
from warrener.core.timezones import YEARS, zone_of
from warrener.core.validation import show
from warrener.db.rows.runs import RunRow
from warrener.scheduling.partitions import check_path
from warrener.scheduling.timetables.windows import MOST_MEMBERS, read_window
from warrener.workflow.spec.data import SELF, TEMPLATES, sort_of
from warrener.workflow.templates.compiler import OPEN, Template, compile_expression, compile_template, truth
from warrener.workflow.templates.filters import Budget, Effort, as_text
from warrener.workflow.templates.time_filters import zoned

Context = Mapping[str, Json]
_LONGEST = {"key": 200, "digest": 200}
_LONGEST_TEXT, _LONGEST_CONDITIONS = 2_000, 256 * 1024
_LONGEST_LINE = 120
_A_PATH, _MOST_WORK = 5_000, 200_000_000
_TERMS = ("resources", "options", "checkpoint", "once")
"""The fields of a section that do not change its result."""


@contextmanager
def placed(place: str) -> Iterator[None]:
    """Turn the problem of a template, or of its value, into TaskFailed(TEMPLATE) with its place."""
    try:
        yield
    except ValueError as problem:
        raise TaskFailed(Cause.TEMPLATE, f"{place}: {problem}") from problem


def text_of(template: Template, context: Context, budget: Budget, field: str) -> str:
    """Compute a template that gives a short line of text; raises ValueError."""
    value, most = template.render(context, budget), _LONGEST.get(field, _LONGEST_TEXT)
    if value is None or len(text := as_text(value, budget)) > most or not text.isprintable():
        raise ValueError(f"expected a line of at most {most:,} characters, got {show(value)}")
    return check_path(text) if field == "dataset" else text


def conditions_of(awaits: Json, context: Context, run: RunRow, work: Effort) -> list[Json]:
    """Return conditions as the dispatcher takes them; raises TaskFailed(TEMPLATE)."""
    found, budget = [], Budget(work=work)
    for n, one in enumerate(awaits):
        with placed(f"awaits[{n}].{sort_of(one)}"):
            found.append({"sort": sort_of(one), **one, **_filled(one, context, run, budget)})
    if len(compact(found)) > _LONGEST_CONDITIONS:
        raise TaskFailed(Cause.TEMPLATE, f"awaits: with their values they exceed {_LONGEST_CONDITIONS:,} characters")
    return found


def _filled(one: Json, context: Context, run: RunRow, budget: Budget) -> dict[str, Json]:
    if "workflow" in one:
        workflow, window = run.workflow if one["workflow"] == SELF else one["workflow"], read_window(one["runs"])
        ends = (_time(run),) * 2 if window.counts_runs else window.interval(_time(run), zone_of(one.get("zone", "UTC")))
        if workflow == run.workflow:  # a run waits only for those before it
            ends = ends[0], min(ends[1], _time(run))
        return {
            "workflow": workflow,
            "is_own": workflow == run.workflow,
            "interval": [end.isoformat() for end in ends],
            "before_first": one.get("before_first", "ignore" if workflow == run.workflow else "fail"),
        }
    if "dataset" in one:
        template, steps = compile_template(one["dataset"]), _steps(one, run, context, budget)
        budget.work.take(_A_PATH * len(steps))
        paths = [*dict.fromkeys(_path(template, {**context, **step}, budget) for step in steps)]
        if one.get("at_least", 0) > len(paths):
            raise ValueError(f"it can never be met: at_least is {one['at_least']}, and there are {len(paths)}")
        return {"dataset": paths}
    filled: dict[str, Json] = {
        at: text_of(compile_template(one[at]), context, budget, at) for at in TEMPLATES if at in one
    }
    if "match" in one:
        asks = compile_expression(one["match"]).asks
        filled["known"] = {
            **{name: value for name, value in context.items() if name in asks.names or name == "run"},
            "params": {name: value for name, value in context["params"].items() if asks.params & {name, "*"}},
            "tasks": {name: end for name, end in context["tasks"].items() if name in asks.tasks},
        }
    return filled


def _path(template: Template, context: Context, budget: Budget) -> str:
    if budget.work.done > _MOST_WORK:
        raise ValueError("its paths take too long to compute; write a shorter template, or a shorter window")
    return text_of(template, context, budget, "dataset")


def _time(run: RunRow) -> datetime:
    if (time := run.logical_time or run.accepted_at).year not in YEARS:
        raise ValueError(f"windows know the years {YEARS[0]} to {YEARS[-1]}, and the logical time is of {time.year}")
    return time


def _steps(one: Json, run: RunRow, context: Context, budget: Budget) -> list[Context]:
    """Return the name that the template of a data set has for each partition of its window."""
    zone = zone_of(one.get("zone", "UTC"))
    if "days" in one:
        return [{"day": day.isoformat()} for day in read_window(one["days"]).days(_time(run), zone)[:: one["step"]]]
    if "times" not in one:
        return [{}]
    if OPEN in one["times"]:
        listed = compile_template(one["times"]).render(context, budget)
        if not isinstance(listed, (list, tuple)) or len(listed) > MOST_MEMBERS:
            raise ValueError(f"times: expected a list of at most {MOST_MEMBERS:,} times, got {show(listed)}")
        return [{"time": time} for time in listed[:: one["step"]]]
    window = read_window(one["times"])
    begins, ends = window.interval(_time(run), zone)
    times = (begins + (ends - begins) // window.size * n for n in range(0, window.size, one["step"]))
    return [{"time": zoned(time, zone)} for time in times]


def product_of(one: Json, context: Context, budget: Budget, place: str) -> dict[str, Json]:
    """Return the fields of an announcement; raises TaskFailed(TEMPLATE)."""
    found: dict[str, Json] = {"checks": {}}
    for field in ("dataset", "digest", "uri"):
        with placed(f"{place}.{field}"):
            found[field] = text_of(compile_template(one[field]), context, budget, field) if field in one else ""
    for field, otherwise in (("warn", "warned"), ("checks", "failed")):
        for name, text in one[field].items():
            with placed(f"{place}.{field}.{name}"):
                found["checks"][name] = "passed" if truth(text, context, budget) else otherwise
    return found


def cache_key(
    packed: Json, body: Context, context: Context, run: RunRow, *, callers: Sequence[Json], budget: Budget
) -> str:
    """Compute the cache key of a task.

    Args:
        packed: The packed section of the task, with the digest of its input files if it has any.
        body: Its rendered section.
        context: The values for the template of an explicit key.
        run: The outermost run.
        callers: The workflow tasks and items between that run and this task. Only the scope `task` uses them.
        budget: The budget for the template.

    Raises:
        TaskFailed: The template of the key has no usable value.
    """
    cache, item = packed["data"]["cache"], packed.get("item", {})
    if cache["key"] == "auto":
        section = {name: value for name, value in body.items() if name not in _TERMS}
        if "environment" in section:
            section["environment"] = section["environment"]["digest"]
        work: Json = [section, packed["passed"].get("inputs"), context.get("awaited")]
    else:
        with placed("cache.key"):
            template = compile_template(cache["key"])
            if not (key := text_of(template, context, budget, "text")):
                raise ValueError("it is empty, and work that has nothing alike would share it")
        # Whatever the scope, the items of a map share a result only if the key says which of them are alike.
        work = [key, body.get("outputs"), {} if template.asks.names & item.keys() else item]
    scopes: dict[str, Json] = {
        "project": [],
        "owner": [run.owner],
        "workflow": [run.owner, run.workflow],
        "task": [run.owner, run.workflow, callers, packed["task"], item],
    }
    named = [run.project, cache["scope"], scopes[cache["scope"]], cache["version"], work]
    return hashlib.sha256(json.dumps(named, sort_keys=True).encode()).hexdigest()


def waits_for(conditions: Json) -> str:
    """Name filled conditions in a short line."""
    line = f"it waits for {', '.join(map(_named, conditions))}"
    return line if len(line) <= _LONGEST_LINE else f"{line[: _LONGEST_LINE - 1]}…"


def _named(one: Json) -> str:
    match sort := one["sort"]:
        case "workflow":
            return f"{one['workflow']} in {one['runs']}"
        case "dataset" | "event":
            return f"{'the event ' * (sort == 'event')}{''.join(one[sort][:1])}{' and more' * (len(one[sort]) > 1)}"
        case "cache":
            return "the cache"
        case "answer":
            return f"the job {one['id']}" if "id" in one else "its answer"
    return str(one[sort]).partition("?")[0]
