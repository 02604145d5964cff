"""Determines which values refer to secrets. Only the definition decides this, never run-time data.

A value refers to a secret in exactly two cases: it is the literal `secret://NAME`, or it is exactly `{{ params.NAME }}`
for a parameter of type `secret`. Such variables are moved from a job's `env` to its `secrets` field before any template
is evaluated, and a worker resolves only that field. Any other value is plain text, even if it looks like a reference.

A parameter of type `secret` can in turn be set only by the user who submits the run, or by one of those two forms.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from warrener.formats.json_utils import Json
from warrener.formats.redaction import SECRET_NAME_RULE, SECRET_PREFIX, is_secret_reference
from warrener.formats.validation_messages import JsonPath, ValidationProblem
from warrener.model.task_kinds import TaskKind
from warrener.workflows.spec.params import ParamSpec
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.templates import TEMPLATE_OPEN

_SINGLE_PARAM_PATTERN = re.compile(r"""\{\{\s*params(?:\.(\w+)|\[\s*(?:'([\w-]+)'|"([\w-]+)")\s*\])\s*\}\}""")
_SYNTAX_HINT = 'write the literal secret://NAME, or "{{ params.NAME }}" for a parameter of type secret'


def _is_secret_parameter(value: Json, params: Mapping[str, ParamSpec]) -> bool:
    """Return whether a value is a template that consists of one parameter of type `secret`."""
    found = _SINGLE_PARAM_PATTERN.fullmatch(value) if isinstance(value, str) else None
    param = None if found is None else params.get(found[1] or found[2] or found[3])
    return param is not None and param.type == "secret"


def find_misplaced_secrets(
    used: frozenset[str], path: JsonPath, text: str, params: Mapping[str, ParamSpec], task: TaskSpec
) -> list[ValidationProblem]:
    """Return a problem for each secret parameter that a template uses where no worker would resolve it.

    Args:
        used: The names of the parameters in the template.
        path: The location of the template in the definition.
        text: The template.
        params: The parameters of the workflow.
        task: The task that contains the template.
    """
    if task.kind is TaskKind.JOB and path[:-1] == (*task.spec_path, "env") and _is_secret_parameter(text, params):
        return []
    return [
        _build_misplaced_problem(path, name)
        for name in sorted(used)
        if name in params and params[name].type == "secret"
    ]


def _build_misplaced_problem(path: JsonPath, name: str) -> ValidationProblem:
    return ValidationProblem(
        path,
        f"params.{name} is a secret, which can be used only as a whole value in the env of a job; "
        f'write env: {{NAME: "{{{{ params.{name} }}}}"}}, and read $NAME in the job',
    )


def extract_secrets(spec: dict[str, Json], params: Mapping[str, ParamSpec], path: JsonPath) -> list[ValidationProblem]:
    """Move the variables that refer to secrets from `env` to `secrets`, in place.

    Args:
        spec: The spec of a job, with its templates not yet evaluated.
        params: The parameters of the workflow.
        path: The location of the spec in the definition.

    Returns:
        A problem for each variable that looks like a reference but has neither of the two valid forms.
    """
    env = spec.get("env")
    problems = list[ValidationProblem]()
    if not isinstance(env, dict):
        return problems
    secrets: dict[str, Json] = {}
    for name, value in env.items():
        if not isinstance(value, str):
            continue
        if is_secret_reference(value) or _is_secret_parameter(value, params):
            secrets[name] = value
        elif TEMPLATE_OPEN in value and SECRET_PREFIX in value:
            problems.append(
                ValidationProblem((*path, "env", name), f"a template cannot choose a secret; {_SYNTAX_HINT}")
            )
        elif value.startswith(SECRET_PREFIX):
            problems.append(
                ValidationProblem((*path, "env", name), f"this is not a valid secret name: {SECRET_NAME_RULE}")
            )
    if secrets:
        spec["env"] = {name: value for name, value in env.items() if name not in secrets}
        spec["secrets"] = secrets
    return problems


def validate_secret_params(
    given: Mapping[str, Json], specs: Mapping[str, ParamSpec], path: JsonPath
) -> Iterator[ValidationProblem]:
    """Yield a problem for each `secret` parameter whose value a schedule or a trigger would choose with a template.

    Args:
        given: The values for a run's parameters, with their templates not yet evaluated.
        specs: The parameters of that run's workflow.
        path: The location of `given` in the definition.
    """
    for name, value in given.items():
        if name in specs and specs[name].type == "secret" and isinstance(value, str) and TEMPLATE_OPEN in value:
            yield ValidationProblem(
                (*path, name), f"{name} is a secret, which a template cannot choose; {_SYNTAX_HINT}"
            )
