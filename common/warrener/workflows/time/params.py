"""The parameters of a fire. Their templates know `logical`, `previous` and `next`, as wall times with an offset."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime

from warrener.errors import InvalidWorkflow
from warrener.rules.time.days import Direction
from warrener.rules.time.schedule import Schedule
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem, not_json, sentences
from warrener.workflows.fields.params import Param, param_problems
from warrener.workflows.secrets import secrets_set_by_data
from warrener.workflows.templates.filters import Budget, Effort, TemplateProblem
from warrener.workflows.templates.grammar import OPEN
from warrener.workflows.templates.templates import References, compile_template, render, texts
from warrener.workflows.templates.times import zoned

_PLACE: Path = ("schedule", "params")
_NAMES = ("logical", "previous", "next")
_KNOWN = References(names=frozenset(_NAMES))
_MOST_CHARACTERS = 128 * 1024


def params_at(schedule: Schedule, logical: datetime, work: Effort) -> dict[str, Json]:
    """Return the parameters for a logical time; raises InvalidWorkflow."""
    if not schedule.params:
        return {}
    endless = schedule.timetable.within()
    moments = logical, endless.seek(logical, Direction.EARLIER), endless.seek(logical)
    known = {name: one and zoned(one, schedule.zone) for name, one in zip(_NAMES, moments, strict=True)}
    problems: list[Problem] = []
    params: dict[str, Json] = render(schedule.params, known, Budget(work, _MOST_CHARACTERS), _PLACE, problems)
    if problems := problems or list(not_json(params, _PLACE)):
        raise InvalidWorkflow(sentences(problems))
    return params


def misfit_params(given: Mapping[str, Json], specs: Mapping[str, Param], path: Path) -> Iterator[Problem]:
    """Yield the problems of parameters, whatever their templates will give."""
    yield from secrets_set_by_data(given, specs, path)
    for name, spec in specs.items():
        if spec.required and name not in given:
            yield Problem(path, f"the parameter {name} is required; give it here, as {name}: VALUE")
    for name, value in given.items():
        if name not in specs:
            yield Problem((*path, name), "the workflow has no such parameter", name, specs)
        elif not any(OPEN in text for _, text in texts(value, ())):
            yield from param_problems(specs[name], value, (*path, name))


def unfit_params(schedule: Schedule, specs: Mapping[str, Param]) -> Iterator[Problem]:
    """Yield the problems that the parameters would have at every fire."""
    yield from misfit_params(schedule.params, specs, _PLACE)
    for path, text in texts(schedule.params, _PLACE):
        try:
            if OPEN in text and compile_template(text).asks | _KNOWN != _KNOWN:
                yield Problem(path, "the templates of a schedule know only logical, previous and next")
        except TemplateProblem as problem:
            yield Problem(path, str(problem))
