"""Converts the options of one call to the fields of a task, and a command with placeholders to a script.

Placeholders have the syntax of `str.format`, and give the text of the value as plain JSON. The scheduler treats the
fields as templates, so everything that could be mistaken for one is escaped.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, timedelta
from difflib import get_close_matches
from functools import partial
from string import Formatter
from typing import Any

from warrener.sdk.encoding import OPTION_STRING_PATTERN
from warrener.sdk.futures import Future, replace_futures
from warrener.sdk.options import Dataset, File, TaskOptions
from warrener.sdk.values.secret_arguments import ArgumentSecrets, is_secret_name
from warrener.sdk.values.serialization import to_plain_json

ENVIRONMENT_OPTIONS = ("pip", "conda", "packages", "container")
SOFTWARE_OPTIONS = (*ENVIRONMENT_OPTIONS, "modules")
_FIELD_PATTERN = re.compile(r"([^\W\d]\w*)((?:\.\w+|\[[^\[\]]+\])*)")
_ACCESSOR_PATTERN = re.compile(r"\.(\w+)|\[([^\[\]]+)\]")
_PROGRAM_PATTERN = re.compile(r"^[ \t]*(?:\w+=\S*[ \t]+)*(?:[\w./-]*/)?([A-Za-z0-9][\w.-]*)", re.MULTILINE | re.ASCII)
_WORD_PATTERN = re.compile(r"""[^\s'"<>|;&=(),`]+""")
_BRACES_ADVICE = "write {{ and }} for literal braces"
_HTTP_PREFIXES = ("http://", "https://")
_UNNAMED_FILES = "files_"


def quote(value: Any) -> str:
    """Return a template expression for a JSON value."""
    if isinstance(value, str):
        return "'" + "".join(c if c.isalnum() or c in " _-./,=+@%*" else _escape_character(c) for c in value) + "'"
    if isinstance(value, list):
        return f"[{', '.join(map(quote, value))}]"
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{quote(key)}: {quote(item)}" for key, item in value.items()) + " }"
    return "none" if value is None else json.dumps(value)


def _escape_character(character: str) -> str:
    return f"\\x{ord(character):02x}" if character.isascii() else f"\\U{ord(character):08x}"


def escape(text: str) -> str:
    """Return a template that renders to exactly this text."""
    return f"{{{{ {quote(text)} }}}}" if "{" in text or "\r" in text or text.startswith("secret:") else text


def iter_fields(text: str) -> Iterator[tuple[str, str | None, str]]:
    """Yield each piece of literal text, with the name and the format of the placeholder after it, if there is one."""
    try:
        pieces = [*Formatter().parse(text)]
    except ValueError as error:
        raise ValueError(f"{text[:60]!r} is not valid: {str(error).lower()}; {_BRACES_ADVICE}") from None
    for literal, field, spec, conversion in pieces:
        if field is not None and (conversion or not _FIELD_PATTERN.fullmatch(field)):
            raise ValueError(f"{{{field[:40]}}} is not a placeholder such as {{name}}; {_BRACES_ADVICE}")
        yield literal, field, spec or ""


def as_list(value: Any) -> list[Any]:
    """Return an option that takes one value or several as a list."""
    return [] if value is None else [*value] if isinstance(value, (list, tuple)) else [value]


def to_json(value: Any) -> Any:
    """Return the value of an option as JSON. Durations become seconds, and entries that are None are left out."""
    if value is None:
        return None
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
        return int(seconds) if seconds.is_integer() else seconds
    if isinstance(value, Mapping):
        return {key: to_json(item) for key, item in value.items() if item is not None}
    return [to_json(item) for item in value] if isinstance(value, (list, tuple)) else to_plain_json(value)


def drop_empty(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that are neither None nor an empty list or mapping."""
    return {name: value for name, value in fields.items() if value not in (None, [], {})}


def iter_leaves(tree: Any) -> Iterator[Any]:
    """Yield everything but None in nested lists, tuples and dictionaries."""
    if isinstance(tree, (list, tuple, dict)):
        for child in tree.values() if isinstance(tree, dict) else tree:
            yield from iter_leaves(child)
    elif tree is not None:
        yield tree


def map_leaves(tree: Any, function: Callable[[Any], Any]) -> Any:
    """Return a copy of nested lists and dictionaries, with a function applied to everything else but None."""
    if type(tree) is dict:
        return {name: map_leaves(child, function) for name, child in tree.items()}
    if type(tree) is list:
        return [map_leaves(child, function) for child in tree]
    return None if tree is None else function(tree)


def has_pattern(outputs: Any) -> bool:
    """Return whether some of a command's outputs are known only when it has run."""
    return any("*" in path for path in iter_leaves(outputs))


def expand_patterns(outputs: Any, match: Callable[[str], list[str]]) -> Any:
    """Return a command's outputs with the sorted matches in place of each pattern. A list stays flat."""
    if isinstance(outputs, dict):
        return {name: expand_patterns(group, match) for name, group in outputs.items()}
    found = map_leaves(outputs, lambda path: sorted(match(path)) if "*" in path else path)
    return [*iter_leaves(found)] if isinstance(found, list) else found


def apply_defaults(defaults: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a call, completed with defaults. Its own environment replaces the whole default one."""
    has_environment = any(options.get(name) not in (None, False) for name in ENVIRONMENT_OPTIONS)
    merged = {**defaults, **dict.fromkeys(ENVIRONMENT_OPTIONS if has_environment else ()), **options}
    for name in ("retries", "target_options"):
        parts = [part.get(name) for part in (defaults, options)]
        if None not in parts:
            first, second = (part if isinstance(part, Mapping) else {"count": part} for part in parts)
            merged[name] = {**first, **second}
    return merged


def get_program_name(command: str) -> str:
    """Return the name of the first program in a script, as a name for its task."""
    found = _PROGRAM_PATTERN.search(command)
    return found[1] if found else "shell"


def describe(function: Any) -> str | None:
    """Return the first line of a function's docstring, as the description of its task or workflow."""
    line = (function.__doc__ or "").strip().partition("\n")[0]
    return line if line and escape(line) == line else None


def get_software_key(name: str, value: Any) -> str:
    """Return the text under which a code package has the contents of the files that a software option names."""
    return json.dumps([name, to_json(value)], sort_keys=True)


class FieldBuilder:
    """Builds the fields of one call. The methods raise `ValueError` if a placeholder or an option is invalid.

    Args:
        options: The options of the call, with their defaults.
        values: The arguments that placeholders can name.
        resolve: Returns the value of a future.

    Attributes:
        words: The possible paths in the fields that have been built.
    """

    def __init__(
        self, options: Mapping[str, Any], values: Mapping[str, Any], resolve: Callable[[Future[Any]], Any]
    ) -> None:
        self._options = options
        self._values = values
        self._resolve = resolve
        self._used_names: set[str] = set()
        self.words: set[str] = set()

    def get_files(self, option: str) -> Any:
        """Return `inputs` or `outputs` in the same shape, with the text of each path."""

        def convert(files: Any) -> Any:
            if isinstance(files, Mapping):
                return {name: convert(group) for name, group in files.items()}
            if isinstance(files, (list, tuple)):
                return [path for item in files for path in iter_leaves(convert(item))]
            return None if files is None else self._format(files)

        return convert(self._get_option(option))

    def build_task_fields(self) -> dict[str, Any]:
        """Return the fields for the options that apply to every kind of task."""
        get = self._get_option
        cache = to_json(get("cache"))
        limits = to_json(get("limits"))
        if isinstance(cache, dict) and "key" in cache:
            cache["key"] = escape(self._format(cache["key"]))
        units = limits.items() if isinstance(limits, dict) else ((name, 1) for name in as_list(limits))
        return drop_empty({
            **{name: to_json(get(name)) for name in ("timeout", "priority", "deadline", "task_class", "rate_limit")},
            "delay": to_json(get("delay")),
            "retries": to_json(_name_exception_classes(get("retries"))),
            "on_lost": get("on_lost"),
            "cache": cache if cache is None or isinstance(cache, (bool, dict)) else {"ttl": cache},
            "limits": [{"name": escape(self._format(name)), "units": count} for name, count in units],
            "awaits": [self._build_condition(condition) for condition in as_list(get("awaits"))],
            "produces": [escape(self._format(dataset)) for dataset in as_list(get("produces"))],
        })  # fmt: skip

    def build_call_fields(self, function: str) -> dict[str, Any]:
        """Return the fields of a call to a long-running worker, without its arguments."""
        get = self._get_option
        call = drop_empty({"function": f"{get('worker')}.{function}", "is_encoded": True, "once": get("once")})
        return {**self.build_task_fields(), "call": call}

    def build_job_fields(self, software: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields of a job, without its command. `software` has the contents of requirements files."""
        get = self._get_option
        fields = self.build_task_fields()
        env = {name: _to_text(value, "", f"env[{name!r}]") for name, value in (get("env") or {}).items()}
        secrets = {name: f"secret://{secret}" for name, secret in (get("secrets") or {}).items()}
        files = {kind: _name_files(self.get_files(kind)) for kind in ("inputs", "outputs")}
        self.words.update(env.values(), iter_leaves(files))
        files = map_leaves(files, escape)
        files["inputs"] |= drop_empty({"awaited_": _list_awaited_inputs(fields)})
        return fields | drop_empty({
            **files,
            **{name: software.get(get_software_key(name, value), to_json(value))
               for name in SOFTWARE_OPTIONS if (value := get(name))},
            **{name: False for name in ENVIRONMENT_OPTIONS if get(name) is False},
            "env": map_leaves(env, escape) | secrets,
            "resources": to_json({name: get(name) for name in ("cpus", "memory", "gpus", "disk", "nodes", "tasks")}),
            **{name: to_json(get(name)) for name in ("target", "target_options", "workdir", "input_mode")},
            "old_outputs": get("old_outputs"),
        })  # fmt: skip

    def build_script(self, command: str, secrets: ArgumentSecrets | None = None) -> str:
        """Return the `shell` field for a command, without its `secrets`. Call this after `build_job_fields`."""
        files = {kind: _name_files(self.get_files(kind)) for kind in ("inputs", "outputs")}
        script = previous = plain = ""
        for literal, field, spec in iter_fields(command):
            if "{{" in previous[-1:] + literal:
                raise ValueError("a command cannot contain two opening braces in a row; put a space between them")
            script = script + literal
            plain = plain + literal
            previous = literal
            if field is None:
                continue
            named = [(kind, name) for kind, groups in files.items() for name in groups if field in (name, kind)]
            if field not in files and len(named) + (field in self._values) > 1:
                raise ValueError(f"{{{field}}} is ambiguous; use different names for values, inputs and outputs")
            if field in ("cpus", "memory", "memory_mib") and not (named or spec or field in self._values):
                script = f"{script}{{{{ resources.{field} }}}}"
                plain = f"{plain}1"
                previous = ""
                continue
            value = [files[kind][name] for kind, name in named] or _to_plain(self._get_value(field, files), spec)
            if isinstance(value, str) and OPTION_STRING_PATTERN.match(value):
                if plain[-1:].isspace() and not spec and isinstance(self._get_value(field), str):
                    raise ValueError(
                        f"{{{field}}} is {value!r:.60}, which looks like several arguments but would be passed as one; "
                        f"pass shlex.split(…) of it to split it, or write {{{field}:s}} to keep it as one word"
                    )
                value = [value]
            shown = value
            if secrets is not None and not named:
                shown = map_leaves(value, partial(secrets.replace_word, is_named=is_secret_name(field)))
            expressions = [f"{kind}[{quote(name)}]" for kind, name in named] or [_to_expression(shown)]
            texts = [str(leaf) for leaf in iter_leaves(value)]
            self.words.update(texts)
            script += " ".join(f"{{{{ {expression} }}}}" for expression in expressions)
            plain = plain + " ".join(texts)
            previous = ""
        for unused in sorted(self._values.keys() - self._used_names - {"item"}):
            is_option = unused in TaskOptions.__annotations__
            advice = f"write shell.options({unused}=…)(…) for the option" if is_option else "remove it"
            raise ValueError(f"there is no placeholder {{{unused}}} for the value {unused}; {advice}")
        self.words.update(_WORD_PATTERN.findall(plain))
        return script

    def _get_option(self, name: str) -> Any:
        return replace_futures(self._options[name], self._resolve) if name in self._options else None

    def _get_value(self, field: str, files: Mapping[str, Mapping[str, Any]] | None = None) -> Any:
        """Return the value of a placeholder such as `sample` or `sample.name`. The names in `files` are for errors."""
        found = _FIELD_PATTERN.fullmatch(field)
        assert found is not None
        if (name := found[1]) not in self._values:
            known = [*self._values, *(one for groups in (files or {}).values() for one in groups if one[-1] != "_")]
            similar = "".join(f"; did you mean {one!r}?" for one in get_close_matches(name, known, 1))
            available = ", ".join(known) or "none"
            raise ValueError(f"there is no value for {{{name}}} (available: {available}); {_BRACES_ADVICE}{similar}")
        self._used_names.add(name)
        value = replace_futures(self._values[name], self._resolve)
        for attribute, index in _ACCESSOR_PATTERN.findall(found[2]):
            key = attribute or (int(index) if index.removeprefix("-").isdecimal() else index)
            try:
                value = getattr(value, attribute) if attribute and not isinstance(value, Mapping) else value[key]
            except (LookupError, AttributeError, TypeError):
                raise ValueError(f"{{{field}}}: the {type(value).__name__} has no part {key!r}") from None
        return value

    def _format(self, value: Any) -> str:
        """Return a path or a name. Only a string has placeholders, so that a `Path` can contain any character."""
        if isinstance(value, os.PathLike):
            return str(value)
        if not isinstance(value, str):
            raise ValueError(f"expected a string or a path, got {value!r:.60}")  # noqa: TRY004
        return "".join(
            literal + ("" if field is None else _to_text(self._get_value(field), spec, f"{{{field}}}"))
            for literal, field, spec in iter_fields(value)
        )

    def _build_condition(self, condition: Any) -> Any:
        if isinstance(condition, str) and condition.startswith(_HTTP_PREFIXES):
            condition = File(condition)
        if isinstance(condition, (File, Dataset)):
            path = escape(self._format(condition.path))
            kind = (
                "dataset" if isinstance(condition, Dataset) else "http" if path.startswith(_HTTP_PREFIXES) else "file"
            )
            return {kind: path, **to_json(condition.settings)}
        if isinstance(condition, Mapping):
            fields = to_json(condition).items()
            return {name: escape(self._format(value)) if isinstance(value, str) else value for name, value in fields}
        raise ValueError(
            f'a condition is File("path"), Dataset("name/partition") or a URL, got {condition!r:.60}; '
            "to wait for another task, use needs="
        )


def _name_exception_classes(retries: Any) -> Any:
    """Return a retry policy in which the classes in `on` and `not_on` are names in `on_classes` and `not_on_classes`.

    A class also stands for the causes for which the workflow function would get such an exception.
    """
    if not isinstance(retries, Mapping):
        return retries
    from warrener.sdk.exceptions import CLASSES_BY_CAUSE, list_class_names

    policy = dict(retries)
    for option in ("on", "not_on"):
        causes = [one for one in as_list(retries.get(option)) if not isinstance(one, type)]
        classes = tuple(one for one in as_list(retries.get(option)) if isinstance(one, type))
        if not classes:
            continue
        if wrong := [cls.__name__ for cls in classes if not issubclass(cls, BaseException)]:
            raise ValueError(f"retries.{option}: {wrong[0]} is not an exception; list exception classes or causes")
        policy[f"{option}_classes"] = [list_class_names(cls)[0] for cls in classes]
        causes += (cause for cause, raised in CLASSES_BY_CAUSE.items() if issubclass(raised, classes))
        policy[option] = [*dict.fromkeys(causes)]
    return policy


def _to_plain(value: Any, spec: str) -> Any:
    if isinstance(value, (list, tuple)) and not spec:
        return [_to_plain(item, "") for item in value]
    if not (spec := spec or ("%Y-%m-%dT%H:%M:%S" if isinstance(value, datetime) else "")):
        return to_plain_json(value)
    try:
        is_date_text = isinstance(value, str) and "%" in spec
        return format(datetime.fromisoformat(value) if is_date_text else value, spec)
    except (TypeError, ValueError) as error:
        raise ValueError(f"{value!r:.60} cannot be formatted with :{spec}: {error}") from None


def _to_text(value: Any, spec: str, label: str) -> str:
    if (plain := _to_plain(value, spec)) is None:
        raise ValueError(f"{label} is None, which has no form as text; give it a value")
    return plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False)


def _to_expression(plain: Any) -> str:
    if isinstance(plain, list):
        return f"[{', '.join(map(_to_expression, plain))}]"
    # In a script, a bare string with braces would be part of the script instead of a value.
    return f"({quote(plain)} | string)" if isinstance(plain, str) and {"{", "}"} & {*plain} else quote(plain)


def restore_words(script: str, words: Mapping[str, str]) -> str:
    """Return the result of `build_script` with the words for which it has stand-ins."""
    for stand_in, word in words.items():
        script = script.replace(quote(stand_in), _to_expression(word))
    return script


def _name_files(files: Any) -> dict[str, Any]:
    return drop_empty(files if isinstance(files, dict) else {_UNNAMED_FILES: files})


def _list_awaited_inputs(task_fields: Mapping[str, Any]) -> list[str]:
    """Return the files in the workflow's directory that a task waits for, and therefore presumably reads."""
    paths = (condition.get("file", "").rstrip("/") for condition in task_fields.get("awaits", ()))
    # The pattern itself could also match a file that has only begun to arrive.
    return [
        f"{{{{ awaited[{n}].files }}}}" if "*" in path else path
        for n, path in enumerate(paths)
        if path and not (path.startswith(("/", "{{")) or re.match(r"\w+:", path) or ".." in path.split("/"))
    ]
