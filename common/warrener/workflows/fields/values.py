"""Values for each place where a workflow is used, such as prod: they replace the defaults of its parameters."""

from __future__ import annotations

from collections.abc import Mapping

from warrener.values.json_text import Json
from warrener.values.problems import Problem, printable
from warrener.workflows.fields.params import Param, param_problems


def with_values(
    params: dict[str, Param], values: Mapping[str, Mapping[str, Json]], chosen: str | None, problems: list[Problem]
) -> dict[str, Param]:
    """Return the parameters with the chosen values. All are checked: a mistake for prod shows on a laptop."""
    for env, given in values.items():
        for name, value in given.items():
            if name in params:
                problems.extend(param_problems(params[name], value, ("values", env, name)))
            else:
                problems.append(Problem(("values", env, name), "the workflow has no such parameter", name, params))
    if chosen is None:
        return params
    if chosen not in values:
        problems.append(Problem(("values",), f"the workflow has no values for '{printable(chosen)}'", chosen, values))
        return params
    return params | {
        name: params[name].model_copy(update={"default": value, "required": False})
        for name, value in values[chosen].items()
        if name in params
    }
