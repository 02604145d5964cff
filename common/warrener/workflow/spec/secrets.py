"""Which values name a secret. Only the definition decides that, and never data.

A value names a secret in two cases: it is the literal `secret://NAME`, or it is exactly `{{ params.NAME }}` for a
parameter of type `secret`. Such variables move from a job's `env` to its field `secrets` before any template is
evaluated, and a worker resolves that field only. Any other value is plain text, even if it looks like a reference.

A parameter of type `secret` can in turn only be set by the person who submits a run, or by one of those two forms.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from warrener.core.credentials import REFERENCE, SECRET_RULE, is_reference
from warrener.core.json_utils import Json
from warrener.core.validation import Path, Problem
from warrener.workflow.spec.params import Param
from warrener.workflow.templates.compiler import OPEN, texts

_ONLY_A_PARAMETER = re.compile(r"""\{\{\s*params(?:\.(\w+)|\[\s*(?:'([\w-]+)'|"([\w-]+)")\s*\])\s*\}\}""")
_TWO_FORMS = 'write the literal secret://NAME, or "{{ params.NAME }}" for a parameter of type secret'


def is_secret_parameter(value: Json, params: Mapping[str, Param]) -> bool:
    """Return whether a value is a template that consists of one parameter of type `secret`."""
    found = _ONLY_A_PARAMETER.fullmatch(value) if isinstance(value, str) else None
    param = None if found is None else params.get(found[1] or found[2] or found[3])
    return param is not None and param.type == "secret"


def misplaced_secrets(used: frozenset[str], path: Path, text: str, params: Mapping[str, Param]) -> list[Problem]:
    """Return a problem for each secret parameter that a template uses where no worker would resolve it.

    Args:
        used: The names of the parameters in the template.
        path: The location of the template in the definition.
        text: The template.
        params: The parameters of the workflow.
    """
    if path[2:-1] in (("job", "env"), ("workflow", "params")) and is_secret_parameter(text, params):
        return []
    return [_misplaced(path, name) for name in sorted(used) if name in params and params[name].type == "secret"]


def _misplaced(path: Path, name: str) -> Problem:
    return Problem(
        path,
        f"params.{name} is a secret, which is read for a job's env alone: write env: {{NAME: "
        f'"{{{{ params.{name} }}}}"}}, with nothing beside it, and the job finds it in $NAME',
    )


def separate_secrets(section: dict[str, Json], params: Mapping[str, Param], path: Path) -> list[Problem]:
    """Move the variables that name secrets from `env` to `secrets`, in place.

    Args:
        section: The section of a job, with its templates not yet evaluated.
        params: The parameters of the workflow.
        path: The location of the section in the definition.

    Returns:
        A problem for each variable that looks like a reference, but is neither of the two valid forms.
    """
    env, problems = section.get("env"), list[Problem]()
    if not isinstance(env, dict):
        return problems
    secrets: dict[str, Json] = {}
    for name, value in env.items():
        if not isinstance(value, str):
            continue
        if is_reference(value) or is_secret_parameter(value, params):
            secrets[name] = value
        elif OPEN in value and REFERENCE in value:
            problems.append(Problem((*path, "env", name), f"a template cannot choose a secret; {_TWO_FORMS}"))
        elif value.startswith(REFERENCE):
            problems.append(Problem((*path, "env", name), f"this is not a valid secret name: {SECRET_RULE}"))
    if secrets:
        section["env"] = {name: value for name, value in env.items() if name not in secrets}
        section["secrets"] = secrets
    return problems


def secrets_set_by_data(
    given: Mapping[str, Json], specs: Mapping[str, Param], path: Path, own: Mapping[str, Param] | None = None
) -> Iterator[Problem]:
    """Yield a problem for each parameter of type `secret` that a template would set from data.

    Args:
        given: The values for another run's parameters, with their templates not yet evaluated.
        specs: The parameters of that run's workflow.
        path: The location of `given`.
        own: The parameters of the calling workflow, if there is one. Its secrets can be passed on.
    """
    for name, value in given.items():
        if name not in specs:
            continue
        is_passed_on = is_secret_parameter(value, own or {})
        if specs[name].type != "secret":
            if is_passed_on:
                says = f"the value is a secret, and the parameter {name} is not; give that parameter the type secret"
                yield Problem((*path, name), says)
        elif isinstance(value, str) and OPEN in value and not is_passed_on:
            yield Problem((*path, name), f"{name} is a secret, which a template cannot choose; {_TWO_FORMS}")


def references_in(value: Json) -> set[str]:
    """Return all literal secret references anywhere in a JSON value."""
    return {text for _, text in texts(value, ()) if is_reference(text)}
