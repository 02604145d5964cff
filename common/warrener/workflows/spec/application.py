"""The field `application`, with which a workflow is offered to users who may do nothing else in its project."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from pydantic import Field

from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import ValidationProblem, format_name
from warrener.workflows.spec.base import APPLICATION_FIELD, SpecModel
from warrener.workflows.spec.params import ParamSpec

_EXAMPLE_VALUES: dict[str | None, Json] = {
    "string": "unknown-text", "integer": 1, "number": 1, "boolean": False, "date": "2000-01-01",
    "file": f"{LAUNCH_FILES_DIR}/file", "url": "https://example.org/file", "list": [],
}  # fmt: skip
"""A value of each type that an application can expose."""


class ApplicationSpec(SpecModel):
    """Offers the deployed workflow to all members of its project, including launchers."""

    title: str = Field(min_length=1, max_length=200)
    """The name that users see."""
    params: tuple[str, ...] = Field(default=(), max_length=100)
    """The parameters that users may set, in the order of the form. All others keep their defaults."""
    attachments: str = Field(default="", max_length=200)
    """The label of a field for further files, such as those that the cells of a sheet name."""
    attachments_required: bool = False
    """Whether a run needs at least one such file."""


class LaunchSpec(SpecModel):
    """The field `launch`, which the gateway adds to a run of an application to record what its user has supplied."""

    text_params: tuple[str, ...] = ()
    """The parameters to which the user has given a text of their own."""
    attachments: tuple[str, ...] = ()
    """The names of the further files that the user has uploaded."""
    deployed_names: tuple[str, ...] = ()
    """The names of the files and directories at the top level of the deployment."""


def is_free_text(param: ParamSpec) -> bool:
    """Return whether a user can put any text into the value of an exposed parameter."""
    return param.choices is None and param.type in ("string", "list")


def is_free_path(param: ParamSpec) -> bool:
    """Return whether an exposed parameter is an upload or a URL, whose name its user chooses."""
    return param.choices is None and param.type in ("file", "url")


def list_example_params(params: Mapping[str, ParamSpec], exposed: Sequence[str]) -> list[dict[str, Json]]:
    """Return one set of example parameters with the required ones, and one for each choice of an exposed parameter.

    Planning a run with each set finds the files that the application can read, which a deployment must upload.
    """
    required = {name: _get_example_value(param) for name, param in params.items() if param.required}
    choices = {
        name: params[name].choices or ((True, False) if params[name].type == "boolean" else ()) for name in exposed
    }
    return [required, *(required | {name: choice} for name in exposed for choice in choices[name])]


def _get_example_value(param: ParamSpec) -> Json:
    allowed = (*(param.choices or ()), param.min, param.max)
    return next((value for value in allowed if value is not None), _EXAMPLE_VALUES.get(param.type))


def find_exposure_problems(
    application: ApplicationSpec, params: Mapping[str, ParamSpec]
) -> Iterator[ValidationProblem]:
    """Yield a problem for each parameter that cannot be exposed, and for each that must be."""
    for n, name in enumerate(application.params):
        path = (APPLICATION_FIELD, "params", n)
        param = params.get(name)
        if param is None:
            yield ValidationProblem(path, f"the workflow has no parameter '{format_name(name)}'", name, params)
        elif param.choices is None and param.type not in _EXAMPLE_VALUES:
            types = ", ".join(map(str, _EXAMPLE_VALUES))
            yield ValidationProblem(path, f"{name} cannot be exposed; give it choices, or one of the types {types}")
    for name, param in params.items():
        if param.required and name not in application.params:
            message = f"users could not set the required parameter {name}; list it here, or give it a default"
            yield ValidationProblem((APPLICATION_FIELD, "params"), message)
