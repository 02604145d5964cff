"""Readable error messages for user input, each with a location and, for a misspelled name, a suggestion."""

from __future__ import annotations

import difflib
import math
import re
import typing
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Any

from warrener.formats.json_utils import Json
from warrener.formats.names import NAME_REGEX, NAME_RULE

if TYPE_CHECKING:
    from pydantic import BaseModel, ValidationError

JsonPath = tuple[str | int, ...]
"""The location of a value in a JSON document, as the keys and list indexes that lead to it."""

MAX_DEPTH = 64
"""The maximum nesting depth of a definition or a parameter."""
_MAX_LIST_HINT_LENGTH = 40
_MAX_LISTED_FIELDS = 12
_STAGE_ITEMS_INDEX = 3
"""The position of `items` in a path of the form `("tasks", name, "stage", "items", ...)`."""
_MAX_LISTED_PROBLEMS = 50
MAX_PROBLEMS = 200
"""Problems beyond this number are not examined in detail, because a good explanation is expensive to compute."""
MAX_SUGGESTION_CANDIDATES = 300
_MAX_SUGGESTIONS = 20
_SCHEME_PATTERN = re.compile(r"[a-z][a-z0-9+.-]*:")


@dataclass(frozen=True, slots=True)
class ValidationProblem:
    """One validation error and its location."""

    path: JsonPath
    message: str
    unknown_name: str = ""
    """A name that may be misspelled.

    `format_problems` searches `known_names` for the closest match. Searching for every problem would be too slow.
    """
    known_names: Iterable[object] = field(default=(), repr=False, compare=False)


def format_path(path: Iterable[object]) -> str:
    """Format a path in the usual notation, such as `tasks.plot.argv[2]`."""
    text = ""
    for segment in path:
        text += (
            f"[{segment}]" if isinstance(segment, int) else f".{format_name(segment)}" if text else format_name(segment)
        )
    return text


def to_source_path(path: JsonPath) -> JsonPath:
    """Convert the path of a value in a parsed task to its path in the workflow file, for error messages.

    The two differ only for `stage`, whose list is under `items` after parsing.
    """
    is_item = (
        len(path) > _STAGE_ITEMS_INDEX and path[0] == "tasks" and path[2 : _STAGE_ITEMS_INDEX + 1] == ("stage", "items")
    )
    return path[:_STAGE_ITEMS_INDEX] + path[_STAGE_ITEMS_INDEX + 1 :] if is_item else path


def format_location(path: JsonPath) -> str:
    """Format the path of an invalid value for an error message. An empty path gives "the workflow"."""
    return format_path(path) or "the workflow"


def format_problems(
    problems: Iterable[ValidationProblem], locate: typing.Callable[[JsonPath], str] = format_location
) -> list[str]:
    """Format problems as messages, removing duplicates and truncating a long list."""
    unique = {f"{locate(to_source_path(problem.path))}: {problem.message}": problem for problem in problems}
    messages = [
        message + suggest_name(problem.unknown_name, problem.known_names)
        if problem.unknown_name and n < _MAX_SUGGESTIONS
        else message
        for n, (message, problem) in enumerate(islice(unique.items(), _MAX_LISTED_PROBLEMS))
    ]
    return (
        messages
        if len(unique) <= _MAX_LISTED_PROBLEMS
        else [*messages, f"… and {len(unique) - _MAX_LISTED_PROBLEMS} more problems"]
    )


def sort_problems(problems: Iterable[ValidationProblem], definition: Json) -> list[ValidationProblem]:
    """Sort problems by their position in the input."""
    key_positions: dict[int, dict[object, int]] = {}

    def get_position(problem: ValidationProblem) -> list[int]:
        node = definition
        position = []
        for step in to_source_path(problem.path):
            if isinstance(node, dict):
                if id(node) not in key_positions:
                    key_positions[id(node)] = {name: n for n, name in enumerate(node)}
                position.append(key_positions[id(node)].get(step, -1))
                node = node.get(step)
            elif isinstance(node, list) and isinstance(step, int) and 0 <= step < len(node):
                position.append(step)
                node = node[step]
            else:
                break
        return position

    return sorted(problems, key=get_position)


def suggest_name(unknown: object, known_names: Iterable[object]) -> str:
    """Return `; did you mean 'x'?` if a known name is similar to the unknown one, or else an empty string.

    The suggestion ends with a question mark, so it must be the last part of a message.
    """
    candidates = [str(name) for name in islice(known_names, MAX_SUGGESTION_CANDIDATES)]
    matches = difflib.get_close_matches(str(unknown)[:40], candidates, n=1, cutoff=0.6)
    return f"; did you mean '{format_name(matches[0])}'?" if matches else ""


def format_name(name: object) -> str:
    """Return a name for use in a message, truncated and without terminal control characters."""
    text = str(name)
    cleaned = "".join(char if char.isprintable() else "�" for char in text[:60])
    return cleaned if len(text) <= len(cleaned) else f"{cleaned}…"


def describe_value(value: Json) -> str:
    """Describe a value for use in a message, giving its type and the start of its content."""
    if value is None:
        return "nothing (null)"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return f"the text {value[:40]!r}"
    if isinstance(value, (int, float)):
        return f"the number {str(value)[:40]}" if abs(value) < 10**40 else "a huge number"
    return (
        "a list"
        if isinstance(value, (list, tuple))
        else "a mapping"
        if isinstance(value, Mapping)
        else "a non-JSON value"
    )


def find_non_json(value: Any, path: JsonPath = ()) -> Iterator[ValidationProblem]:
    """Yield a problem for each nested value that cannot be sent or stored.

    This covers values that are not JSON, values that are nested too deeply, and text that a database would reject.
    """
    pending: list[tuple[Any, JsonPath]] = [(value, path)]
    while pending:
        item, item_path = pending.pop()
        if len(item_path) > MAX_DEPTH:
            yield ValidationProblem(item_path[:6], f"nested more than {MAX_DEPTH} levels deep")
        elif isinstance(item, str):
            yield from _find_unstorable_text(item, item_path)
        elif isinstance(item, dict):
            for key in item:
                if isinstance(key, str):
                    yield from _find_unstorable_text(key, item_path)
                else:
                    yield ValidationProblem(
                        item_path, f"{describe_value(key)} is used as a key; keys must be text, so put it in quotes"
                    )
            pending.extend((inner, (*item_path, str(key))) for key, inner in item.items())
        elif isinstance(item, (list, tuple)):
            pending.extend((inner, (*item_path, n)) for n, inner in enumerate(item))
        elif isinstance(item, float) and not math.isfinite(item):
            yield ValidationProblem(item_path, "a number must be finite")
        elif isinstance(item, int) and abs(item) >= 2**63 and not isinstance(item, bool):
            yield ValidationProblem(
                item_path, "a whole number must be between -2^63 and 2^63; write a larger one as text"
            )
        elif item is not None and not isinstance(item, (bool, int, float)):
            yield ValidationProblem(
                item_path, f"a Python {type(item).__name__} is not a JSON value; use text, numbers, lists and mappings"
            )


def _find_unstorable_text(text: str, path: JsonPath) -> Iterator[ValidationProblem]:
    if "\0" in text:
        yield ValidationProblem(path, "text cannot contain the character NUL")
    try:
        text.encode()
    except UnicodeEncodeError:
        yield ValidationProblem(path, "text contains invalid Unicode (a lone surrogate)")


# Conversion of pydantic's validation errors to readable messages.

_EXPECTED_TYPES = {
    "string_type": "text",
    "int_type": "a whole number",
    "int_parsing": "a whole number",
    "int_parsing_size": "a whole number with fewer digits",
    "int_from_float": "a whole number",
    "float_type": "a number",
    "float_parsing": "a number",
    "finite_number": "a finite number",
    "bool_type": "true or false",
    "bool_parsing": "true or false",
    "tuple_type": "a list",
    "list_type": "a list",
    "dict_type": "a mapping",
    "model_type": "a mapping",
    "model_attributes_type": "a mapping",
    "mapping_type": "a mapping",
    "path_type": "a path",
}

_FOREIGN_FIELD_HINTS = {
    "abort_on": "to end a run at its first failure, write on_failure: fail_fast at the top level",
    "until": "to try until a command succeeds, write retries; to wait for something, write awaits; for any other loop, "
    "use a Python workflow",
    **dict.fromkeys(
        ("depends_on", "depends", "dependencies", "after", "upstream", "wait_for"), "write needs: [TASK, …]"
    ),
    **dict.fromkeys(
        ("command", "cmd", "run", "script", "exec", "entrypoint", "bash", "sh"),
        "write shell: SCRIPT or argv: [PROGRAM, ARGUMENT, …]",
    ),
    **dict.fromkeys(
        ("times", "attempts", "max_attempts", "max_retries", "retry", "tries", "limit"), "write retries: 3"
    ),
    **dict.fromkeys(
        ("cwd", "workdir", "working_dir", "chdir", "dir"), "write workdir: project in the task, or use cd in shell"
    ),
    **dict.fromkeys(
        ("gpus", "gpu", "memory", "mem", "ram", "cpus", "cpu", "cores", "ntasks", "nodes", "threads"),
        "write resources: {cpus: 4, memory: 8GiB} next to the command",
    ),
    **dict.fromkeys(
        ("with_items", "with_sequence", "loop", "for_each", "sweep", "array", "scatter", "expand"),
        "write for_each: [ITEM, …] in a task",
    ),
    **dict.fromkeys(
        ("cron", "every", "interval", "schedule_interval", "at"),
        "write schedule: {cron: EXPRESSION} or {every: 1h} at the top level; see docs/reference/schedules.md",
    ),
    **dict.fromkeys(("steps", "jobs", "stages", "dag", "rules", "processes"), "write tasks: {NAME: …}"),
    **dict.fromkeys(
        ("on_failure", "on_success", "on_error", "on_exit", "trigger_rule", "ignore_errors", "allow_failure"),
        "to run a task after a failure, write join: all_done; see docs/reference/branches.md",
    ),
    **dict.fromkeys(("if", "unless", "condition"), "write when: EXPRESSION in a task"),
    "start_date": "write from: DATE in the schedule",
    "catchup": "write misfire: all and catch_up: 3d in the schedule; "
    "use `warrener workflows backfills create` for past dates",
    "sources": "validate a sources file with `warrener admin apply FILE --dry-run`",
    "hold": "to wait for manual approval, write approve: true in the task",
    "switch": "write a separate task with switch: {cases: {EXPRESSION: NAME}}",
    "limits": "write limits: [NAME] in the task",
    **dict.fromkeys(("vars", "variables", "inputs", "parameters", "arguments", "with"), "write params: {NAME: VALUE}"),
    **dict.fromkeys(("time_limit", "walltime", "max_time", "timeout_s", "time"), "write timeout: 10m"),
    **dict.fromkeys(("docker", "singularity", "apptainer"), "write container: IMAGE"),
    "class": "write task_class: NAME",
    **dict.fromkeys(("cleanup", "teardown"), "list the task in finally: [TASK, …] at the top level"),
    "envmodules": "write modules: [NAME/VERSION]",
    **dict.fromkeys(("requirements", "dependencies_file", "pip_install"), "write pip: [PACKAGE==VERSION]"),
    "name": "names are written as workflow: NAME and tasks: {NAME: …}",
    "id": "names are written as workflow: NAME and tasks: {NAME: …}",
}
"""Field names from other workflow systems, each with a hint about Warrener's equivalent."""


_FOREIGN_RESOURCE_HINTS = {
    "threads": "write cpus: 4",
    **dict.fromkeys(("time", "runtime", "walltime"), "write timeout: 2h next to resources"),
    **dict.fromkeys(("mem_mb", "mem_gb"), "write memory with a unit, as in memory: 4GiB"),
    **{
        prefix + option: f"write target_options: {{{option}: NAME}} next to resources"
        for option in ("partition", "account", "qos", "constraint")
        for prefix in ("", "slurm_")
    },
}
"""The same for the fields of `resources`."""


def convert_validation_error(
    error: ValidationError, model: type[BaseModel], path: JsonPath, other_fields: Iterable[str] = ()
) -> Iterator[tuple[ValidationProblem, Json]]:
    """Convert pydantic's errors to readable problems, and yield each problem with the invalid value.

    `other_fields` are suggested for an unknown top-level field, in addition to the fields of the model.
    """
    for detail in error.errors(include_url=False)[:MAX_PROBLEMS]:
        location = tuple(step for step in detail["loc"] if step != "[key]")
        if detail["type"] == "too_short" and detail["input"]:
            continue  # The invalid items are reported separately.
        if detail["type"] == "extra_forbidden":
            message = _format_unknown_field(model, location, other_fields)
            yield ValidationProblem((*path, *location), message), None
        elif detail["type"] == "missing":
            yield ValidationProblem((*path, *location[:-1]), _format_missing_field(str(location[-1]))), None
        else:
            yield ValidationProblem((*path, *location), format_error_detail(detail)), detail["input"]


def _format_unknown_field(model: type[BaseModel], location: JsonPath, other_fields: Iterable[str]) -> str:
    name = str(location[-1])
    section = location[:-1]
    known: list[str] = []
    if owner := _find_nested_model(model, section):
        known += list_public_fields(owner)
    if not section:
        known += other_fields
    hints = _FOREIGN_RESOURCE_HINTS if "resources" in section else _FOREIGN_FIELD_HINTS
    hint = f"; {hints[name]}" if name in hints else suggest_name(name, known) or _format_known_fields(known)
    return f"unknown field '{format_name(name)}'{hint}"


def _format_missing_field(name: str) -> str:
    if name == "argv":
        return "the command is missing; write argv: [PROGRAM, ARGUMENT, …] or shell: SCRIPT"
    return f"the field '{name}' is missing"


def format_error_detail(detail: Mapping[str, Any]) -> str:  # noqa: C901, PLR0911 - one branch per error type
    """Return a readable message for one pydantic error."""
    kind = detail["type"]
    value = detail["input"]
    context = detail.get("ctx", {})
    if kind in _EXPECTED_TYPES:
        quotes = " (put it in quotes)" if kind == "string_type" and isinstance(value, (int, float)) else ""
        list_hint = (
            f"; write [{format_name(', '.join(value.split()))}]"
            if kind == "tuple_type" and isinstance(value, str) and len(value) < _MAX_LIST_HINT_LENGTH
            else ""
        )
        return f"expected {_EXPECTED_TYPES[kind]}, got {describe_value(value)}{quotes}{list_hint}"
    if kind in ("literal_error", "enum"):
        return (
            f"expected {context['expected']}, "
            f"got {describe_value(value)}{suggest_name(value, _parse_choices(context['expected']))}"
        )
    if kind in ("value_error", "assertion_error"):
        return str(context["error"])
    if kind in _BOUND_DESCRIPTIONS:
        return f"must be {_BOUND_DESCRIPTIONS[kind].format_map(context)}, not {format_name(value)}"
    if kind == "string_pattern_mismatch":
        return (
            f"{describe_value(value)} is not valid: "
            f"{_PATTERN_DESCRIPTIONS.get(context['pattern'], 'it contains a character that is not allowed')}"
        )
    if kind in ("too_short", "string_too_short"):
        min_length = context.get("min_length", 1)
        return "must not be empty" if min_length == 1 else f"must have at least {min_length} {_get_length_unit(kind)}"
    if kind in ("too_long", "string_too_long"):
        return f"must have at most {context['max_length']:,} {_get_length_unit(kind)}"
    if kind.startswith(("datetime", "timezone")):
        return f"expected a timestamp with a time zone, such as 2026-11-21T00:00:00Z, got {describe_value(value)}"
    if kind == "instant":
        return str(detail["msg"])
    if kind == "json_invalid":
        return f"cannot be read as JSON: {context['error']}"
    if kind == "extra_forbidden":
        return "there is no such field"
    if kind == "missing":
        return "is missing"
    return f"{describe_value(value)} is not valid here"


_BOUND_DESCRIPTIONS = {
    "greater_than_equal": "at least {ge}",
    "greater_than": "more than {gt}",
    "less_than_equal": "at most {le}",
    "less_than": "less than {lt}",
}
_PATTERN_DESCRIPTIONS = {
    f"^{NAME_REGEX}$": NAME_RULE,
    r"^[^\x00-\x1f\x7f]+$": "it must be one line, without control characters",
    r"^[^\x00-\x08\x0b-\x1f\x7f]*$": "it must be plain text, without control characters",
    r"^[^\x00-\x20\x7f,]{1,64}$": "a tag must have up to 64 characters, without spaces or commas",
    r"^[0-9a-hjkmnp-tv-z]{16}$": "a run ID has 16 letters and digits",
    r"^[A-Za-z_][A-Za-z0-9_]{0,254}$": "a variable name must consist of letters, digits and _, "
    "and must not begin with a digit",
}
"""A human-readable description of each regular expression that validates a field."""


def _get_length_unit(kind: str) -> str:
    return "characters" if kind.startswith("string") else "items"


def _parse_choices(expected: str) -> list[str]:
    return [choice.strip(" '") for choice in expected.replace(" or ", ",").split(",")]


def _format_known_fields(fields: Sequence[str]) -> str:
    """Return a hint that lists the valid fields, or an empty string unless the list is short."""
    return f"; valid fields: {', '.join(fields)}" if 1 < len(fields) <= _MAX_LISTED_FIELDS else ""


def _find_nested_model(model: type[BaseModel], location: JsonPath) -> type[BaseModel] | None:
    """Return the model of the section at the given location."""
    annotation: Any = model
    for step in location:
        if isinstance(step, int):
            continue
        if typing.get_origin(annotation) is dict:  # This step is a key chosen by the user, not a field name.
            annotation = typing.get_args(annotation)[1]
            continue
        found = _find_model(annotation)
        fields = found.model_fields if found else {}
        annotation = next((field.annotation for name, field in fields.items() if step in (name, field.alias)), None)
    return _find_model(annotation)


def list_public_fields(model: type[BaseModel]) -> list[str]:
    """Return the fields that users can write, without the internal ones that the JSON Schema omits."""
    return [
        field.alias or name
        for name, field in model.model_fields.items()
        if not any(type(item).__name__ == "SkipJsonSchema" for item in field.metadata)
    ]


def _find_model(annotation: Any) -> type[BaseModel] | None:
    from pydantic import BaseModel

    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return annotation
    return next((model for part in typing.get_args(annotation) if (model := _find_model(part))), None)


def has_scheme(location: str) -> bool:
    """Return whether a staging location is a URL, that is, whether it starts with a scheme such as `https:`."""
    return _SCHEME_PATTERN.match(location) is not None
