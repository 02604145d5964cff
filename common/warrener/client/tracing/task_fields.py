"""Converts the options of one call to the fields of a task, and a command with placeholders to a script."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any, cast

from warrener.client.tracing.pending import DeclaredFile, Pending, get_reference
from warrener.client.tracing.placeholders import Placeholders, Text, UsageError, escape, iter_fields, quote
from warrener.core.json_utils import Json
from warrener.core.redaction import SECRET_PREFIX
from warrener.core.validation_messages import has_scheme
from warrener.sdk.options import Dataset, File, TaskOptions
from warrener.workflows.spec.software import SOFTWARE_FIELDS, merge_software
from warrener.workflows.spec.task import merge_defaults

ARGUMENT_NAMES = {"shell": "command", "argv": "command", "kwargs": "arguments"}
"""How errors name the fields that come from the arguments of a call. Every option has the name of its field."""
RESULT_HOOK_SCRIPT = 'printf %s "$1" > "$WARRENER_OUTPUT"'
_HTTP_PREFIXES = ("http://", "https://")
_UNNAMED_FILES, _IMPLIED_FILES = "files_", "results_"
_PROGRAM_PATTERN = re.compile(r"^[ \t]*(?:\w+=\S*[ \t]+)*(?:[\w./-]*/)?([A-Za-z0-9][\w.-]*)", re.MULTILINE | re.ASCII)


def as_list(value: Any) -> list[Any]:
    """Return an option that takes one value or several as a list."""
    return [] if value is None else [*value] if isinstance(value, (list, tuple)) else [value]


def to_json(value: Any) -> Json:
    """Return the value of an option as JSON. Durations become seconds, and entries that are None are left out."""
    if isinstance(value, Pending):
        reference = get_reference(value)
        raise reference.owner.reject(reference, "used for this option", "use a constant")
    if isinstance(value, timedelta):
        return int(seconds) if (seconds := value.total_seconds()).is_integer() else seconds
    if isinstance(value, Mapping):
        return {key: to_json(item) for key, item in value.items() if item is not None}
    return [to_json(item) for item in value] if isinstance(value, (list, tuple)) else value


def drop_empty(fields: Mapping[str, Json]) -> dict[str, Json]:
    """Return the fields that are neither None nor an empty list or mapping."""
    return {name: value for name, value in fields.items() if value not in (None, [], {})}


def apply_defaults(defaults: TaskOptions, options: TaskOptions) -> TaskOptions:
    """Return a task's options, completed with the workflow's defaults."""
    software = dict.fromkeys(SOFTWARE_FIELDS) | merge_software(defaults, options)
    return cast("TaskOptions", merge_defaults(defaults, options) | software)


def build_task_fields(options: TaskOptions, placeholders: Placeholders) -> dict[str, Json]:
    """Return the fields for the options that apply to the task as a whole."""
    cache, limits = to_json(options.get("cache")), to_json(options.get("limits"))
    if isinstance(cache, dict) and "key" in cache:
        cache["key"] = _format(cache["key"], placeholders).template
    units = limits.items() if isinstance(limits, dict) else ((name, 1) for name in as_list(limits))
    return drop_empty({
        **{name: to_json(options.get(name)) for name in ("retries", "timeout", "priority", "deadline", "task_class")},
        "cache": cache if cache is None or isinstance(cache, (bool, dict)) else {"ttl": cache},
        "limits": [{"name": _format(name, placeholders).template, "units": count} for name, count in units],
        "awaits": [_build_condition(condition, placeholders) for condition in as_list(options.get("awaits"))],
        "produces": [_format(dataset, placeholders).template for dataset in as_list(options.get("produces"))],
    })  # fmt: skip


def build_job_fields(options: TaskOptions, placeholders: Placeholders) -> dict[str, Json]:
    """Return the fields for the options that apply to the job, except for its files."""
    env = {
        name: placeholders.to_text(value, label=f"env[{name!r}]").template
        for name, value in (options.get("env") or {}).items()
    }
    secrets = {name: SECRET_PREFIX + secret for name, secret in to_json(options.get("secrets") or {}).items()}
    resources = {
        name: f"{{{{ {placeholders.to_expression(value)} }}}}" if isinstance(value, Pending) else value
        for name in ("cpus", "memory", "gpus", "disk")
        if (value := options.get(name)) is not None
    }
    software = {
        name: os.fspath(value) if isinstance(value, os.PathLike) else to_json(value)
        for name, value in merge_software({}, options).items()
    }
    return software | drop_empty({
        "env": env | secrets,
        "resources": resources,
        **{name: to_json(options.get(name)) for name in ("target", "target_options", "workdir", "input_mode")},
    })  # fmt: skip


def _format(value: Any, placeholders: Placeholders) -> Text:
    """Return a path or a name. Only a string has placeholders, so that a `Path` can contain any character."""
    if isinstance(value, str):
        return placeholders.format(value)
    if isinstance(value, (Pending, os.PathLike)):
        return placeholders.to_text(value)
    raise UsageError(f"expected a string or a path, got {value!r:.60}")


def _build_condition(condition: Any, placeholders: Placeholders) -> Json:
    if isinstance(condition, str) and condition.startswith(_HTTP_PREFIXES):
        condition = File(condition)
    if isinstance(condition, (File, Dataset)):
        path = _format(condition.path, placeholders).template
        kind = "dataset" if isinstance(condition, Dataset) else "http" if path.startswith(_HTTP_PREFIXES) else "file"
        return {kind: path, **to_json(condition.settings)}
    if isinstance(condition, Mapping):
        return {
            name: placeholders.format(value).template if isinstance(value, str) else value
            for name, value in to_json(condition).items()
        }
    raise UsageError(
        f'awaits takes File("path"), Dataset("name/partition") or a URL, got {condition!r:.60}; '
        "to wait for another task, use needs="
    )


def format_files(files: Any, placeholders: Placeholders) -> Any:
    """Return `inputs` or `outputs` in the same shape, with a `Text` for each path."""
    if isinstance(files, Mapping):
        return {name: format_files(group, placeholders) for name, group in files.items()}
    if isinstance(files, (list, tuple)):
        return [text for path in files for text in iter_leaves(format_files(path, placeholders))]
    if isinstance(files, Pending) and (reference := get_reference(files)).files is not None:
        template = f"{{{{ {placeholders.to_expression(files)} }}}}"
        if reference.is_map:
            return [Text(template, template)]
        if not isinstance(reference.files, DeclaredFile):
            return [Text(path, path) for path in list_declared_paths(files)]
    return None if files is None else _format(files, placeholders)


def iter_leaves(tree: Any) -> Iterator[Any]:
    """Yield everything but None in nested lists, tuples and dictionaries."""
    if isinstance(tree, (list, tuple, dict)):
        for child in tree.values() if isinstance(tree, dict) else tree:
            yield from iter_leaves(child)
    elif tree is not None:
        yield tree


def map_leaves(tree: Any, function: Any) -> Any:
    """Apply a function to everything but None in nested lists and dictionaries."""
    if isinstance(tree, dict):
        return {name: map_leaves(child, function) for name, child in tree.items()}
    if isinstance(tree, list):
        return [map_leaves(child, function) for child in tree]
    return None if tree is None else function(tree)


def list_declared_paths(pending: Pending) -> list[str]:
    """Return the inputs that a task needs if it receives the result of a command."""
    reference = get_reference(pending)
    return [
        file.pattern if reference.is_map else file.template or file.pattern for file in iter_leaves(reference.files)
    ]


def list_awaited_inputs(task_fields: Mapping[str, Json]) -> list[str]:
    """Return the files in the workflow's directory that a task waits for, and therefore presumably reads."""
    paths = (condition.get("file", "").rstrip("/") for condition in task_fields.get("awaits", ()))
    # The pattern itself could also match a file that has only begun to arrive.
    return [
        f"{{{{ awaited[{n}].files }}}}" if "*" in path else path
        for n, path in enumerate(paths)
        if path and not (path.startswith(("/", "{{")) or has_scheme(path) or ".." in path.split("/"))
    ]


def get_program_name(command: str) -> str:
    """Return the name of the first program in a script, as a name for its task."""
    found = _PROGRAM_PATTERN.search(command)
    return found[1] if found else "shell"


def build_script(command: str, inputs: Any, outputs: Any, placeholders: Placeholders) -> str:
    """Return the `shell` field for a command. `inputs` and `outputs` come from `format_files`."""
    files = {"inputs": name_files(inputs), "outputs": name_files(outputs)}
    script, previous = "", ""
    for literal, field, spec in iter_fields(command):
        if "{{" in previous[-1:] + literal:
            raise UsageError("a command cannot contain two opening braces in a row; put a space between them")
        script, previous = script + literal, literal
        if field is None:
            continue
        named = [(kind, name) for kind, groups in files.items() for name in groups if field in (name, kind)]
        expressions = [f"{kind}[{quote(name)}]" for kind, name in named]
        if field not in files and len(named) + placeholders.has(field) > 1:
            raise UsageError(f"{{{field}}} is ambiguous; use different names for values, inputs and outputs")
        expressions = expressions or [placeholders.to_expression(placeholders.get(field, files), spec)]
        script, previous = script + " ".join(f"{{{{ {expression} }}}}" for expression in expressions), ""
    return script


def name_files(files: Any, implied: list[str] | None = None) -> dict[str, Json]:
    """Return the result of `format_files` as a field with named groups, and with a group for the `implied` paths."""
    templates = map_leaves(files, lambda text: text.template)
    groups = drop_empty(templates if isinstance(templates, dict) else {_UNNAMED_FILES: templates})
    declared = {*iter_leaves(groups)}
    return drop_empty(
        {**groups, _IMPLIED_FILES: [path for path in dict.fromkeys(implied or ()) if path not in declared]}
    )


def list_temporary(temporary: Any, outputs: Any, placeholders: Placeholders) -> Json:
    """Return the field `temporary`, with the names replaced by paths. `outputs` comes from `format_files`."""
    if temporary is None or isinstance(temporary, bool):
        return temporary or None
    names = outputs if isinstance(outputs, dict) else {}
    groups = [names.get(entry) or format_files(entry, placeholders) for entry in iter_leaves(temporary)]
    return [text.template for text in iter_leaves(groups)]


def build_result_hook(outputs: Any) -> dict[str, Json]:
    """Return the `after` hook with which a command reports the paths of its outputs as its result."""
    expression = _to_expression(outputs)
    return {"argv": ["sh", "-c", RESULT_HOOK_SCRIPT, "sh", f"{{{{ {expression} | tojson }}}}"]}


def _to_expression(files: Any) -> str:
    # The variable `outputs` cannot be used instead, because it rejects globs.
    if isinstance(files, dict):
        return "{ " + ", ".join(f"{quote(name)}: {_to_expression(group)}" for name, group in files.items()) + " }"
    if isinstance(files, list):
        return f"[{', '.join(map(_to_expression, files))}]"
    return "none" if files is None else str(files.expression)


def get_result_type(outputs: Any) -> Any:
    """Return the type of the result of a command with these outputs."""
    return (
        dict[str, list[Path] | Path] if isinstance(outputs, dict) else list[Path] if isinstance(outputs, list) else Path
    )


def describe(function: Any) -> str | None:
    """Return the first line of a function's docstring, as the description of its task or workflow."""
    line = (function.__doc__ or "").strip().partition("\n")[0]
    return line if line and escape(line) == line else None
