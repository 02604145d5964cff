"""The base model and the validation helpers that all workflow fields share."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Annotated, Any, NamedTuple, TypeVar

from pydantic import BaseModel, ConfigDict, StringConstraints, TypeAdapter, ValidationError, ValidationInfo

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem, convert_validation_error
from warrener.workflows.templates import TEMPLATE_OPEN

APPLICATION_FIELD = "application"
MAX_WORKFLOW_BYTES = 64 * 1024 * 1024
"""The maximum size of a definition in UTF-8, whether it is YAML or JSON."""
_IMAGE_MESSAGES = dict.fromkeys(("image", "containers"), "write container, as in container: debian:12")
_MISPLACED_FIELD_MESSAGES = {
    "workflow": {
        name: f"'{name}' belongs in defaults or in a task"
        for name in ("on_site_lost", "requires", "prefer", "spread", "together")
    },
    "task": {
        **_IMAGE_MESSAGES,
        **{name: f"'{name}' belongs at the top level, next to tasks:" for name in ("concurrency", "schedule")},
        "job": "unknown field 'job'; write shell or argv, and the other fields of the job, directly on the task",
        "setup": "can be set only in the targets file; see `warrener admin get targets`",
        "notice": "cannot be set; use description",
        "companion_outputs": "cannot be set; Warrener finds the outputs of other tasks",
        "index_hint": "cannot be set; use description",
        "produced": "cannot be set; Warrener finds the inputs that other tasks produce",
        "secrets": "declare secrets in env, as in env: {KEY: secret://NAME}",
        **dict.fromkeys(("file_layout", "file_groups"), "is set by Warrener; write the names in inputs and outputs"),
        "rendered_files": "is set by Warrener; write templates",
        "rule": "cannot be set; a script gets the name of its task",
        "wildcards": "cannot be set; a script gets the variables in the task's outputs",
        **dict.fromkeys(
            (
                "directory",
                "directory_inode",
                "needs_directory",
                "results_dir",
                "published",
                "awaited_files",
                "workflow_outputs",
            ),
            "cannot be set per job; a workflow has one directory, which is set at its top level",
        ),
        "code": "cannot be set per job; submit the code for all jobs with --dir",
    },
    "target": {
        name: f"'{name}' belongs in the settings of this target's workers (WARRENER_TARGET); remove it"
        for name in ("reach", "ssh", "queue", "root", "python", "at_once", "asks_per_minute", "host_keys")
    },
    "env": {
        "site": "'site' belongs in the task, next to environment:",
        **dict.fromkeys(("init", "config", "pinned", "pinned_digest"), "is set by Warrener"),
    },
}
"""Fields that are often written in the wrong place, each with a message that says where it belongs."""
_TEMPLATED_FIELDS = frozenset({"limits", "produces", "cache"})
"""The fields that all kinds of tasks share and in which templates are allowed."""
UNRENDERED_CONTEXT = {"unrendered": True}
"""The validation context for a spec whose templates have not been rendered yet."""
M = TypeVar("M", bound=BaseModel)


class NameSyntaxRule(NamedTuple):
    """A pattern for valid names, and a description of it for error messages."""

    pattern: re.Pattern[str]
    description: str


def validate_model(
    model: type[M],
    fields: Mapping[str, Json],
    path: JsonPath,
    problems: list[ValidationProblem],
    other_fields: Collection[str] = (),
) -> M | None:
    """Validate `fields` as a model. On failure, add the errors to `problems` and return None.

    `other_fields` are valid in the same place but belong to another model. They are suggested for misspelled names.
    """
    try:
        return model.model_validate(fields)
    except ValidationError as error:
        for problem, value in convert_validation_error(error, model, path, other_fields):
            is_template = isinstance(value, str) and TEMPLATE_OPEN in value
            is_misplaced = is_template and _TEMPLATED_FIELDS.isdisjoint(problem.path[len(path) :])
            hint = (
                "; templates are allowed only in the fields of a job, environment, stage and call"
                if is_misplaced
                else ""
            )
            problems.append(ValidationProblem(problem.path, problem.message + hint))
        return None


def reject_misplaced_fields(
    fields: Mapping[str, Json], level: str, path: JsonPath, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Remove misplaced fields, and add a problem for each. Return the remaining fields."""
    messages = _MISPLACED_FIELD_MESSAGES.get(level, {})
    problems.extend(ValidationProblem((*path, name), messages[name]) for name in fields if name in messages)
    return {name: value for name, value in fields.items() if name not in messages}


def validate_name(name: str, rule: NameSyntaxRule, path: JsonPath, problems: list[ValidationProblem]) -> None:
    """Add a problem if a name does not match its rule."""
    if not rule.pattern.fullmatch(name):
        problems.append(ValidationProblem(path, f"{name[:80]!r} is not a valid name: {rule.description}"))


def is_unrendered(info: ValidationInfo, *values: str | None) -> bool:
    """Return whether one of the values has a template that is still to be rendered, and cannot be checked yet."""
    unrendered = bool(info.context and info.context.get("unrendered"))
    return unrendered and any(value is not None and TEMPLATE_OPEN in value for value in values)


class SpecModel(BaseModel):
    """The base class for the models of user-written YAML sections. An unknown field is an error.

    The docstring of each field is its description in the JSON Schema, which editors show to workflow authors.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)


NON_TEMPLATE_FIELDS = frozenset(
    {
        "function",
        "once",
        "program",
        "target",
        "target_options",
        "files",
        "templates",
        "cases",
        "kwargs",
        "temporary",
        "optional",
    }
)
"""The fields that cannot be given as a template. In other fields, a template is validated once it is rendered."""


TemplateText = Annotated[str, StringConstraints(pattern=r"\{\{")]
"""A string that contains a template."""


def allow_templates(schema: dict[str, Any]) -> None:
    """Change the JSON Schema of a model so that a template can stand for the value of a field."""
    for name, field in schema["properties"].items():
        if name not in NON_TEMPLATE_FIELDS:
            default = {"default": field.pop("default")} if "default" in field else {}
            schema["properties"][name] = {"anyOf": [field, TypeAdapter(TemplateText).json_schema()], **default}


class TaskKindSpec(SpecModel):
    """The base class for the section that says what a task does, such as `stage` or `call`, and for its parts."""

    model_config = ConfigDict(json_schema_extra=allow_templates)

    def to_payload(self) -> dict[str, Json]:
        """Return the spec in the JSON form that is sent to a worker, omitting fields with default values."""
        return self.model_dump(mode="json", by_alias=True, exclude_defaults=True)


def get_size_error(text: str) -> str | None:
    """Return an error message if the YAML or JSON text of a definition is too large, and otherwise None."""
    size_bytes = len(text.encode(errors="replace"))
    return (
        f"has {size_bytes:,} bytes, and the maximum is {MAX_WORKFLOW_BYTES:,}"
        if size_bytes > MAX_WORKFLOW_BYTES
        else None
    )
