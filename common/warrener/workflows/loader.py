"""Loads workflows and administrators' configuration files from YAML, and reports the line of every problem.

A file may be untrusted, so the tree is built from YAML parser events, without recursion and within limits. Tags and
duplicate keys are rejected, and both the nesting depth and the expansion of aliases are limited. Syntax errors are
reworded, because the parser's own messages speak of scalars and tokens.

Unquoted scalars follow YAML 1.2 and JSON. Only `true` and `false` are booleans, so `on` and `no` are strings. Dates are
strings, and so is `007`, which is not a JSON number either. In command arguments, numbers keep their original spelling,
so that `1.10` does not become `1.1`.

A workflow can reference files in its directory. Their contents are embedded in the definition:

    include: [mapping.yaml]               the file's tasks and parameters become the workflow's own
    config: config.yaml                   the file has defaults for parameters
    conda: environment.yml                the file lists a job's packages, as it can for `pip`

The client that submits the workflow reads these files, and only from within the workflow's directory, because the
workflow may be untrusted. `embedded_files.py` detects later edits.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from io import StringIO
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import yaml

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import (
    MAX_DEPTH,
    JsonPath,
    ValidationProblem,
    format_path,
    format_problems,
    sort_problems,
)
from warrener.core.yaml_shorthands import ensure_list
from warrener.fs.confined_reader import ConfinedFileReader, UnreadableFileError
from warrener.fs.safe_io import read_text_limited
from warrener.workflows.embedded_files import EMBEDDED_FILES_FIELD, RecordingFileReader
from warrener.workflows.param_layers import build_layer, get_nested_value, merge_params
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.software_files import SoftwareFileInliner
from warrener.workflows.sources import find_source_paths
from warrener.workflows.spec.base import validate_model
from warrener.workflows.spec.directory import MAX_SOURCE_PATHS
from warrener.workflows.spec.job_files import list_paths
from warrener.workflows.spec.params import STRING_PARAM_TYPES, ParamSpec, fill_defaults, find_param
from warrener.workflows.spec.workflow import IncludeSpec, get_size_error
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import iter_strings


def inline_software_files(
    definition: dict[str, Json], directory: ConfinedFileReader, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Return the definition with the content of the files that `pip` and `conda` name."""
    inliner = SoftwareFileInliner(directory, lambda name: parse_yaml(directory.read(name), name)[0], problems)
    return inliner.inline(definition)


_UNQUOTED_TEMPLATE_PATTERN = re.compile(r"""(?:^|[\s,\[:])\{\{(?P<inside>[^{}]{1,200})\}\}""")
_COLON_IN_VALUE_PATTERN = re.compile(r"""[ -]*(?P<key>[\w.-]{1,100}): +[^\s"'{\[].*:(?:\s|$)""")
_FORBIDDEN_CHAR_PATTERN = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Matches the characters that YAML accepts only as escape sequences."""


def get_mark_line(mark: Any) -> int:
    """Return the 1-based line number of a position (a mark) that the YAML parser reported."""
    return int(mark.line) + 1 if mark else 1


def explain_unquoted_template(text: str, line: int) -> str | None:
    """Return advice to add quotes if a YAML line has an unquoted `{{ … }}` template, and otherwise None.

    This is the most common mistake. YAML reads an unquoted `{{` as the start of a mapping.
    """
    source_line = next(islice(StringIO(text), line - 1, None), "")
    found = _UNQUOTED_TEMPLATE_PATTERN.search(source_line)
    if found is None:
        return None
    quote = "'" if '"' in found["inside"] else '"'
    return f"put the template in quotes: {quote}{{{{ {found['inside'].strip()} }}}}{quote}"


def explain_colon_in_value(text: str, error: yaml.MarkedYAMLError) -> str | None:
    """Return advice if a syntax error comes from a colon in an unquoted value, and otherwise None."""
    source_line = next(islice(StringIO(text), get_mark_line(error.problem_mark) - 1, None), "")
    found = _COLON_IN_VALUE_PATTERN.match(source_line)
    if found is None or "mapping values" not in str(error.problem):
        return None
    if error.problem_mark is not None and error.problem_mark.column <= found.end("key"):
        return None  # The parser has rejected the key's own colon, because the line is indented too far.
    return (
        "YAML takes a colon before a space or at the end of a line for the end of a key; "
        f"write `{found['key']}: |` and put the text on the next line, indented, or quote the whole text"
    )


def find_control_character(text: str) -> tuple[int, str]:
    """Return the line number of the first character that YAML forbids, and an error message."""
    found = _FORBIDDEN_CHAR_PATTERN.search(text)
    if found is None:
        return 1, "invalid YAML"
    code = ord(found[0])
    return text.count("\n", 0, found.start()) + 1, f"the character U+{code:04X} is not allowed in YAML; remove it"


_YAML_ERROR_MESSAGES = (
    (r"expected ',' or '\]'", "a comma or the closing ] is missing in the list that begins on line {}"),
    (r"expected ',' or '\}'", "a comma or the closing }} is missing in the mapping that begins on line {}"),
    (r"unexpected .* quoted", "the quoted text that begins on line {} has no closing quote"),
    (
        r"expected ':'|mapping values",
        "a colon or the space after it is missing here, or text with a colon needs quotes",
    ),
    (r"escape|hexdecimal", "in double quotes, \\ starts an escape sequence; use single quotes, or write \\\\"),
    (r"an alias|an anchor", "text that begins with * or & needs quotes"),
    (r"\btag\b", "text that begins with ! needs quotes"),
    (
        r"start any token",
        "a tab or a reserved character is not allowed here; indent with spaces, and quote text with special characters",
    ),
    (r"sequence entries", "a list of - items must begin on a new line"),
    (r"block scalar", "after | or >, the text must begin on the next line"),
    (
        r"expected key|expected '-'|<block end>",
        "unexpected content in the block that begins on line {}; check the indentation, quotes and brackets",
    ),
)
"""Patterns for the error messages of libyaml and of the Python parser, each with a clearer replacement."""
_DEFAULT_YAML_ERROR = "expected a key or a value; quote text that contains special characters"


def format_yaml_error(error: yaml.MarkedYAMLError) -> str:
    """Return a user-friendly message for a YAML syntax error."""
    parser_message = f"{error.problem} {error.context}"
    message = next(
        (message for pattern, message in _YAML_ERROR_MESSAGES if re.search(pattern, parser_message)),
        _DEFAULT_YAML_ERROR,
    )
    return message.format(get_mark_line(error.context_mark))


MAX_ALIAS_CHARS = 16 * 1024 * 1024
"""The maximum number of characters that aliases may add to a file."""
MAX_NODES = 2_000_000
"""The maximum number of values in a file. An anchored value counts each time it is used."""

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_INTEGER_PATTERN = re.compile(r"[-+]?(?:0|[1-9][0-9]{0,3999})")
_FLOAT_PATTERN = re.compile(r"[-+]?(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*|(?=[eE]))|\.[0-9]+)(?:[eE][-+]?[0-9]{1,4})?")
_AMBIGUOUS_NUMBER_PATTERN = re.compile(r"[0-9]+\.[0-9]+0|[0-9]+[eE][0-9]+")
"""Matches numbers that may be versions or labels and would lose their spelling, such as `1.10` and `1e3`."""
_SCALAR_KEYWORDS: dict[str, Json] = {"": None, "~": None, "null": None, "true": True, "false": False}
_AMBIGUOUS_WORDS = {"yes": "true", "on": "true", "no": "false", "off": "false"}
"""The words that are text in YAML 1.2, with their values in YAML 1.1."""
_STRING_TAGS = {"!", "tag:yaml.org,2002:str"}


def load_workflow(
    path_or_text: Path | str,
    source: str | None = None,
    check: Callable[[WorkflowDefinition], Iterable[ValidationProblem]] = lambda _: (),
    overrides: Mapping[str, Json] | None = None,
    on_config: Callable[[list[str]], None] = lambda _: None,
) -> WorkflowDefinition:
    """Load and validate a workflow.

    Args:
        path_or_text: The path of a YAML file as a `Path`, or the YAML text as a `str`.
        source: The file name to use in error messages. Defaults to the path as given.
        check: An additional check, which is applied only if the workflow is otherwise valid.
        overrides: Values that replace top-level fields of the workflow.
        on_config: Receives the absolute paths of the files in `config`.

    Raises:
        InvalidWorkflowError: If the workflow is invalid. The error lists all problems in the form `source:line: field:
            message`.
    """
    if isinstance(path_or_text, Path):
        name = source or str(path_or_text)
        text = read_source_file(path_or_text, name)
    else:
        name = source or "workflow"
        text = path_or_text
    value, lines = parse_yaml(text, name)
    if value is None:
        raise InvalidWorkflowError([f"{name}: the file is empty; a workflow needs workflow: and tasks:"])
    if not isinstance(value, dict):
        raise InvalidWorkflowError([f"{name}:1: a workflow must be a mapping with workflow: and tasks:"])
    locate = build_locator(name, lines)
    if isinstance(path_or_text, Path):
        problems: list[ValidationProblem] = []
        directory = RecordingFileReader(path_or_text.parent)
        if "include" in value:
            includer = _Includer(directory, Path(name).parent, value, locate)
            value = includer.resolve(path_or_text)
            locate = includer.locate
        if isinstance(value.get("config"), (str, list)):
            config, locate = _read_config(value["config"], directory, Path(name).parent, locate)
            on_config([str(path_or_text.absolute().parent / file) for file in ensure_list(value["config"])])
            value = {**value, "config": config}
        value = inline_software_files(value, directory, problems)
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate))
        if directory.digests:
            value = {**value, EMBEDDED_FILES_FIELD: directory.digests}
        if "directory" not in (overrides or {}):
            value = set_directory({**value, **(overrides or {})}, path_or_text.parent)
    definition = WorkflowDefinition.parse({**value, **(overrides or {})}, locate=locate)
    if found := list(check(definition)):
        raise InvalidWorkflowError(format_problems(sort_problems(found, value), locate))
    return definition


_INCLUDED_FIELDS = frozenset({"tasks", "params", "include", "workflow", "version", "description"})
_MAX_INCLUDES = 1_000
"""Files that each include the next one twice would otherwise grow exponentially."""
_PATH_PATTERN = re.compile(r"[\w./+-]+")
_Locator = Callable[[JsonPath], str]


class _Entry(NamedTuple):
    """A task or a parameter of a file. `locate` formats a path below it, and `source` is its file and original name."""

    value: Json
    locate: _Locator
    source: tuple[str, str]


_Sections = dict[str, dict[str, _Entry]]


class _Includer:
    """Replaces a workflow's `include` with the tasks and parameters of those files, and records their origins."""

    def __init__(self, reader: RecordingFileReader, shown_dir: Path, root: dict[str, Json], locate: _Locator) -> None:
        self._reader = reader
        self._shown_dir = shown_dir
        self._root = root
        self._locate_in_root = locate
        self._sections: _Sections = {"params": {}, "tasks": {}}
        self._files_read = 0

    def resolve(self, file: Path) -> dict[str, Json]:
        """Return the whole definition of the workflow in `file`, or raise `InvalidWorkflowError`."""
        self._add(self._sections, set(), self._root, self._locate_in_root, {os.path.realpath(file): file.name})
        self._check_outputs()
        definition = {name: value for name, value in self._root.items() if name != "include"}
        for section, entries in self._sections.items():
            if entries:
                definition[section] = {name: entry.value for name, entry in entries.items()}
        return definition

    def locate(self, path: JsonPath) -> str:
        """Format a field of the whole definition with the file and the line that it comes from."""
        match path:
            case (str(section), str(name), *rest) if name in self._sections.get(section, ()):
                return self._sections[section][name].locate(tuple(rest))
        return self._locate_in_root(path)

    def _add(
        self, sections: _Sections, added: set[str], body: dict[str, Json], locate: _Locator, chain: dict[str, str]
    ) -> None:
        """Add a file to `sections`, after those that it includes.

        `added` has the real paths of the files that are in `sections` unchanged. `chain` has the names of the open
        files, by their real paths.
        """
        includes = self._parse_includes(body, locate)
        for section in sections:
            if not isinstance(body.get(section, {}), dict):
                _fail(locate((section,)), "expected a mapping of names")
        for n, include in enumerate(includes):
            location = locate(("include", n))
            name = include.file
            file = os.path.realpath(self._reader.path / name)
            if file in chain:
                _fail(location, f"the files include each other: {' → '.join([*chain.values(), name])}; remove one")
            if len(chain) > MAX_DEPTH:
                _fail(location, f"nested more than {MAX_DEPTH} levels deep")
            if include.prefix or include.params:
                own: _Sections = {"params": {}, "tasks": {}}
                self._add(own, set(), *self._read(name, location), chain | {file: name})
                self._add_adapted(sections, own, include, _locate_below(locate, ("include", n)))
            elif file not in added:
                added.add(file)
                self._add(sections, added, *self._read(name, location), chain | {file: name})
        file = next(reversed(chain))
        for section in sections:
            for name, value in body.get(section, {}).items():
                entry = _Entry(value, _locate_below(locate, (section, name)), (file, name))
                self._add_entry(sections, section, name, entry)

    def _parse_includes(self, body: dict[str, Json], locate: _Locator) -> list[IncludeSpec]:
        written = body.get("include", [])
        if not isinstance(written, list) or not all(map(_names_file, written)):
            _fail(locate(("include",)), "expected a list of files, such as [mapping.yaml]")
        problems: list[ValidationProblem] = []
        parsed = [validate_model(IncludeSpec, entry, ("include", n), problems) for n, entry in enumerate(written)]
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate))
        return [include for include in parsed if include is not None]

    def _add_adapted(self, sections: _Sections, own: _Sections, include: IncludeSpec, locate: _Locator) -> None:
        """Add the content of a file with the prefix and the parameter values of its entry, which `locate` formats."""
        from warrener.workflows.included_tasks import InvalidIncludeError, TaskAdapter, bind_params

        declarations = {name: entry.value for name, entry in own["params"].items() if name in include.params}

        def locate_problem(path: JsonPath) -> str:
            return own["params"][str(path[1])].locate(path[2:]) if path[0] == "params" else locate(path[1:])

        problems: list[ValidationProblem] = []
        values = bind_params(declarations, include.params, own["params"], problems)
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate_problem))
        for name, entry in own["params"].items():
            if name not in values:
                self._add_entry(sections, "params", name, entry)
        adapter = TaskAdapter({name: include.prefix + name for name in own["tasks"]}, values)
        for name, entry in own["tasks"].items():
            try:
                task = adapter.adapt(entry.value)
            except InvalidIncludeError as error:
                _fail(entry.locate(error.path), str(error))
            new_name = include.prefix + name
            adapted = _Entry(
                task, _locate_renamed(entry.locate, new_name) if include.prefix else entry.locate, entry.source
            )
            self._add_entry(sections, "tasks", new_name, adapted)

    def _add_entry(self, sections: _Sections, section: str, name: str, entry: _Entry) -> None:
        other = sections[section].get(name)
        if other is not None and section == "tasks":
            is_repeated = other.source == entry.source
            advice = "give each entry of include its own prefix" if is_repeated else "rename one of them"
            _fail(entry.locate(()), f"another task has this name ({other.locate(())}); {advice}")
        if other is not None and other.value != entry.value and name not in self._root.get("params", ()):
            advice = "declare it in the top-level workflow, which takes precedence"
            _fail(entry.locate(()), f"this differs from another declaration ({other.locate(())}); {advice}")
        sections[section][name] = entry

    def _check_outputs(self) -> None:
        """Fail if two copies of one task would write the same path."""
        writers: dict[str, str] = {}
        for name, entry in self._sections["tasks"].items():
            task = entry.value if isinstance(entry.value, dict) else {}
            for path in (path for path in list_paths(task.get("outputs")) if isinstance(path, str)):
                items = task.get("for_each") if TEMPLATE_OPEN in path else None
                first = writers.setdefault(repr((entry.source, path, items, task.get("when"))), name)
                if first != name:
                    advice = "put a parameter into the path, and give it another value in each entry of include"
                    _fail(entry.locate(("outputs",)), f"'{first}' and '{name}' would both write {path}; {advice}")

    def _read(self, name: str, location: str) -> tuple[dict[str, Json], _Locator]:
        self._files_read += 1
        if self._files_read > _MAX_INCLUDES:
            _fail(location, f"a workflow can include files at most {_MAX_INCLUDES:,} times; use for_each instead")
        shown = str(self._shown_dir / name)
        try:
            body, lines = parse_yaml(self._reader.read_definition(name), shown)
        except UnreadableFileError as error:
            _fail(location, str(error))
        locate = build_locator(shown, lines)
        if not isinstance(body, dict):
            _fail(locate(()), "an included file must be a mapping with tasks:")
        for other in sorted(body.keys() - _INCLUDED_FIELDS):
            _fail(
                locate((other,)), "an included file can add only tasks and params; move this to the top-level workflow"
            )
        # A script cannot be rewritten, so no path starts at the included file. Its author may expect that it does.
        parent = os.path.relpath((self._reader.path / name).parent, self._reader.path)
        for path, text in iter_strings(body, ()) if parent != "." else ():
            for word in _PATH_PATTERN.findall(text) if path[-1] != "description" else ():
                if "." in word and word[0] != "/" and os.path.isfile(self._reader.path / parent / word):  # noqa: PTH113
                    beside = os.path.normpath(f"{parent}/{word}")
                    advice = f"write {beside} if you mean that file, or else rename it"
                    _fail(locate(path), f"{word} is relative to the top-level workflow, not to this file; {advice}")
        return body, locate


def _names_file(entry: Json) -> bool:
    """Return whether an entry of `include` is a mapping or a file name, and has no control characters in that name."""
    name = entry.get("file", "") if isinstance(entry, dict) else entry
    return isinstance(name, str) and name.isprintable()


def _locate_below(locate: _Locator, base: JsonPath) -> _Locator:
    return lambda path: locate((*base, *path))


def _locate_renamed(locate: _Locator, name: str) -> _Locator:
    return lambda path: f"{locate(path)} (in {name})"


def _read_config(
    names: Json, reader: RecordingFileReader, shown_dir: Path, locate: _Locator
) -> tuple[dict[str, Json], _Locator]:
    """Return the merged content of the files in `config`, and a locator that finds the lines of its values."""
    layers = []
    origins: dict[JsonPath, _Locator] = {}
    for name in ensure_list(names):
        if not isinstance(name, str) or not name.isprintable():
            _fail(locate(("config",)), "expected a file, such as config.yaml, or a list of files")
        label = str(shown_dir / name)
        try:
            values, lines = parse_params_file(reader.read_definition(name), label)
        except UnreadableFileError as error:
            _fail(locate(("config",)), str(error))
        layers.append(values)
        origins |= dict.fromkeys((("config", *path) for path in lines if path), build_locator(label, lines))
    return merge_params(*layers), lambda path: origins[path](path[1:]) if path in origins else locate(path)


def _fail(location: str, message: str) -> NoReturn:
    raise InvalidWorkflowError([f"{location}: {message}"])


def set_directory(definition: Mapping[str, Json], directory: Path) -> dict[str, Json]:
    """Return a definition with the fields that tell workers about the local directory that it was loaded from.

    If the definition has a relative `directory`, that is resolved against `directory`. An absolute one is kept as it
    is, because it names a path on the workers, which need not exist here.
    """
    from warrener.workflows.script_config import omit_unused_config

    written = definition.get("directory", ".")
    if not isinstance(written, str) or written.startswith("/") or "\0" in written:
        return dict(definition)
    directory = (directory / written).resolve()
    inode = {"directory_inode": directory.stat().st_ino} if directory.is_dir() else {}
    # With an upload, a file of the same name may come from there instead.
    sources = [] if definition.get("code") else find_source_paths(definition, directory)[:MAX_SOURCE_PATHS]
    definition = omit_unused_config(definition, directory)
    return {**definition, "directory": str(directory), **inode, **({"source_paths": sources} if sources else {})}


def read_source_file(path: Path, name: str) -> str:
    """Return the text of a file. Raise `InvalidWorkflowError` if it cannot be read."""
    try:
        return read_text_limited(path)
    except OSError as error:
        if "\n" in name:
            reason = "expected a file name, got text with several lines"
            raise InvalidWorkflowError([f"workflow: {reason}; write it to a file, or pass a mapping"]) from error
        raise InvalidWorkflowError([f"{name}: cannot be read: {error.strerror or error}"]) from error
    except UnicodeDecodeError as error:
        raise InvalidWorkflowError([f"{name}: is not valid UTF-8 (byte {error.start})"]) from error


def build_locator(name: str, lines: dict[JsonPath, int]) -> Callable[[JsonPath], str]:
    """Return a function that formats a field path as `name:line: field`."""

    def locate(path: JsonPath) -> str:
        nearest = next((path[:end] for end in range(len(path), -1, -1) if path[:end] in lines), ())
        location = f"{name}:{lines.get(nearest, 1)}"
        return f"{location}: {format_path(path)}" if path else location

    return locate


def parse_yaml(text: str, name: str, *, is_params: bool = False) -> tuple[Json, dict[JsonPath, int]]:
    """Parse a YAML document.

    Args:
        text: The document.
        name: The name of the document in error messages.
        is_params: Whether the document holds parameter values. List items have no declared type, so an item that may be
            a label, such as `1.10`, is rejected.

    Returns:
        The parsed value, and the line number of every path in it.

    Raises:
        InvalidWorkflowError: If the text is not valid YAML, or uses a YAML feature that is not supported.
    """
    return _parse_document(text, name, _YamlTreeBuilder(_is_list_item if is_params else _is_parameter_or_item))


def parse_params_file(text: str, name: str) -> tuple[dict[str, Json], dict[JsonPath, int]]:
    """Like `parse_yaml`, for a file of parameter values, which may have been written for another program.

    `True` and `False` are booleans there. An unquoted `yes`, `no`, `on` or `off` is rejected, because programs differ.
    """
    value, lines = _parse_document(text, name, _YamlTreeBuilder(_is_list_item, is_foreign=True))
    if not isinstance(value, dict | None):
        raise InvalidWorkflowError([f"{name}: expected a mapping of names to values"])
    return value or {}, lines


def _parse_document(text: str, name: str, builder: _YamlTreeBuilder) -> tuple[Json, dict[JsonPath, int]]:
    if message := get_size_error(text):
        raise InvalidWorkflowError([f"{name}: {message}"])
    try:
        for event in yaml.parse(text, _LOADER):
            builder.handle_event(event)
    except _UnsupportedYamlError as unsupported:
        message = explain_unquoted_template(text, unsupported.line) or str(unsupported)
        raise InvalidWorkflowError([f"{name}:{unsupported.line}: {message}"]) from unsupported
    except yaml.MarkedYAMLError as error:
        line = get_mark_line(error.problem_mark)
        message = explain_colon_in_value(text, error) or explain_unquoted_template(text, line)
        raise InvalidWorkflowError([f"{name}:{line}: {message or format_yaml_error(error)}"]) from error
    except (yaml.YAMLError, ValueError) as error:
        line, message = find_control_character(text)
        raise InvalidWorkflowError([f"{name}:{line}: {message}"]) from error
    return builder.value, builder.lines


class _UnsupportedYamlError(Exception):
    def __init__(self, event: yaml.Event, message: str) -> None:
        super().__init__(message)
        self.line = get_mark_line(event.start_mark)


@dataclass(slots=True)
class _OpenYamlContainer:
    """A YAML mapping or list that is still being parsed. `key` is the mapping key whose value comes next."""

    value: dict[str, Json] | list[Json]
    path: JsonPath
    anchor: str | None
    first_node: int
    first_character: int
    key: str | None = None
    merging: bool = False
    merged: list[dict[str, Json]] = field(default_factory=list)


_MERGE_KEY = "<<"


class _YamlTreeBuilder:
    """Builds the value of one YAML document from parser events."""

    def __init__(self, may_be_label: Callable[[JsonPath], bool], *, is_foreign: bool = False) -> None:
        self._may_be_label = may_be_label
        self._is_foreign = is_foreign
        self.value: Json = None
        self.lines: dict[JsonPath, int] = {}
        self._stack: list[_OpenYamlContainer] = []
        self._anchors: dict[str, tuple[Json, int, int]] = {}
        self._nodes = 0
        self._characters = 0
        self._alias_chars = 0
        self._documents = 0

    def handle_event(self, event: yaml.Event) -> None:
        if isinstance(event, yaml.ScalarEvent):
            self._handle_scalar(event)
        elif isinstance(event, (yaml.MappingStartEvent, yaml.SequenceStartEvent)):
            self._handle_start(event)
        elif isinstance(event, (yaml.MappingEndEvent, yaml.SequenceEndEvent)):
            self._handle_end(event)
        elif isinstance(event, yaml.AliasEvent):
            self._handle_alias(event)
        elif isinstance(event, yaml.DocumentStartEvent):
            self._documents += 1
            if self._documents > 1:
                raise _UnsupportedYamlError(event, "a second YAML document begins here; a file can contain only one")

    def _expects_key(self) -> bool:
        return bool(self._stack) and self._stack[-1].key is None and isinstance(self._stack[-1].value, dict)

    def _handle_scalar(self, event: yaml.ScalarEvent) -> None:
        self._count_nodes(event, 1)
        self._characters += len(event.value)
        if self._expects_key():
            self._handle_key(event, self._stack[-1])
            return
        value = self._parse_scalar(event, self._record_path(event))
        if event.anchor:
            self._anchors[event.anchor] = (value, 1, len(event.value))
        self._store_value(event, value)

    def _handle_key(self, event: yaml.ScalarEvent, container: _OpenYamlContainer) -> None:
        key: str = event.value
        if event.anchor:
            self._anchors[event.anchor] = (key, 1, len(key))
        if key in container.value:
            first = self.lines[(*container.path, key)]
            raise _UnsupportedYamlError(event, f"duplicate key '{key[:60]}' (first on line {first}); remove one")
        container.key = key
        container.merging = key == _MERGE_KEY and event.implicit[0]
        self.lines[(*container.path, key)] = get_mark_line(event.start_mark)

    def _parse_scalar(self, event: yaml.ScalarEvent, path: JsonPath) -> Json:
        if event.tag is not None and event.tag not in _STRING_TAGS:
            raise _UnsupportedYamlError(event, f"the YAML tag {event.tag[:60]} is not supported; remove it")
        if event.tag is not None or not event.implicit[0]:
            return event.value
        if self._is_foreign and event.value.lower() in _SCALAR_KEYWORDS:
            return _SCALAR_KEYWORDS[event.value.lower()]
        if self._is_foreign and event.value.lower() in _AMBIGUOUS_WORDS:
            boolean = _AMBIGUOUS_WORDS[event.value.lower()]
            raise _UnsupportedYamlError(event, f"{event.value} is ambiguous; write {boolean}, or put it in quotes")
        value = parse_plain_scalar(event.value)
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            if _is_command_argument(path):
                return event.value
            if _AMBIGUOUS_NUMBER_PATTERN.fullmatch(event.value) and self._may_be_label(path):
                message = f"{event.value[:40]} would become {value}; put it in quotes if it is text, or write {value}"
                raise _UnsupportedYamlError(event, message)
        return value

    def _handle_start(self, event: yaml.MappingStartEvent | yaml.SequenceStartEvent) -> None:
        if event.tag is not None and not event.implicit:
            raise _UnsupportedYamlError(event, f"the YAML tag {event.tag[:60]} is not supported; remove it")
        if self._expects_key():
            raise _UnsupportedYamlError(event, "a list or mapping cannot be a key; quote keys that begin with { or [")
        if len(self._stack) >= MAX_DEPTH:
            raise _UnsupportedYamlError(event, f"nested more than {MAX_DEPTH} levels deep")
        self._count_nodes(event, 1)
        path = self._record_path(event)
        value: dict[str, Json] | list[Json] = {} if isinstance(event, yaml.MappingStartEvent) else []
        self._stack.append(_OpenYamlContainer(value, path, event.anchor, self._nodes, self._characters))

    def _handle_end(self, event: yaml.Event) -> None:
        container = self._stack.pop()
        if isinstance(container.value, dict):
            for merged in container.merged:
                for name, value in merged.items():
                    container.value.setdefault(name, value)
        if container.anchor:
            size = self._nodes - container.first_node + 1, self._characters - container.first_character
            self._anchors[container.anchor] = (container.value, *size)
        self._store_value(event, container.value)

    def _handle_alias(self, event: yaml.AliasEvent) -> None:
        name = event.anchor or ""
        if name not in self._anchors:
            raise _UnsupportedYamlError(
                event, f"*{name[:60]}: there is no complete anchor &{name[:60]} before this line"
            )
        value, nodes, characters = self._anchors[name]
        if self._expects_key():
            raise _UnsupportedYamlError(event, "an alias cannot be a key; write the key itself")
        self._count_nodes(event, nodes)
        self._characters += characters
        self._alias_chars += characters
        if self._alias_chars > MAX_ALIAS_CHARS:
            raise _UnsupportedYamlError(
                event, f"aliases such as *{name[:60]} add more than {MAX_ALIAS_CHARS:,} characters to this file"
            )
        self._record_path(event)
        self._store_value(event, value)

    def _count_nodes(self, event: yaml.Event, nodes: int) -> None:
        self._nodes += nodes
        if self._nodes > MAX_NODES:
            raise _UnsupportedYamlError(event, f"the file has more than {MAX_NODES} values after expanding aliases")

    def _record_path(self, event: yaml.Event) -> JsonPath:
        """Return the path of the value that starts at this event, and record its line number."""
        if not self._stack:
            path: JsonPath = ()
        else:
            container = self._stack[-1]
            segment = container.key if isinstance(container.value, dict) else len(container.value)
            assert segment is not None
            path = (*container.path, segment)
        self.lines.setdefault(path, get_mark_line(event.start_mark))
        return path

    def _store_value(self, event: yaml.Event, value: Json) -> None:
        if not self._stack:
            self.value = value
            return
        container = self._stack[-1]
        if isinstance(container.value, list):
            container.value.append(value)
            return
        assert container.key is not None
        if container.merging:
            container.merged.extend(_get_merge_sources(event, value))
        else:
            container.value[container.key] = value
        container.key = None


def _is_command_argument(path: JsonPath) -> bool:
    """Return whether a path leads to an argument or an environment variable of a job."""
    match path:
        case ("tasks", _, "argv" | "args" | "env", _) | ("tasks", _, "before" | "after", "argv", _):
            return True
    return False


def _is_list_item(path: JsonPath) -> bool:
    return bool(path) and isinstance(path[-1], int)


def _is_parameter_or_item(path: JsonPath) -> bool:
    """Return whether a path leads to a parameter value or an item of a parameter or `for_each` list.

    A number such as `1.10` in these places may be meant as a string, and no declared type settles that.
    """
    match path:
        case ("params", _, "fields", *nested) if nested:
            return _is_parameter_or_item(("params", *nested))
        case ("params", _) | ("params", _, "default" | "choices", *_):
            return True
        case ("params" | "values", *_) | ("tasks", _, "for_each", *_) | ("schedule", "params", *_):
            return _is_list_item(path)
    return False


def _get_merge_sources(event: yaml.Event, value: Json) -> list[dict[str, Json]]:
    found = value if isinstance(value, list) else [value]
    if not all(isinstance(item, dict) for item in found):
        raise _UnsupportedYamlError(event, "<<: takes a mapping, or a list of mappings")
    return found


def parse_plain_scalar(text: str) -> Json:
    """Return the value of an unquoted YAML scalar: None, a boolean, a number or a string."""
    if text in _SCALAR_KEYWORDS:
        return _SCALAR_KEYWORDS[text]
    if _INTEGER_PATTERN.fullmatch(text):
        return int(text)
    if _FLOAT_PATTERN.fullmatch(text):
        return float(text)
    return text


def load_config_file(path: Path, validate: Callable[[Json, Callable[[Any], str]], object]) -> dict[str, Json]:
    """Load a YAML configuration file and check it with `validate`.

    Raises:
        InvalidWorkflowError: If the file is invalid. The error lists all problems in the form `file:line: field:
            message`.
    """
    name = str(path)
    value, lines = parse_yaml(read_source_file(path, name), name)
    validate(value, build_locator(name, lines))
    return dict(value or {})


def parse_param_text(param: ParamSpec | None, text: str, name: str) -> Json:
    """Parse the text that a user has typed as a parameter's value. A string is kept as it is, and other types are YAML.

    Args:
        param: The declaration of the parameter, or `None` if there is none.
        text: The text.
        name: The name of the value in error messages.

    Raises:
        InvalidWorkflowError: If the text is not valid YAML.
    """
    if param is not None and param.type in STRING_PARAM_TYPES:
        return text
    try:
        return parse_yaml(text, "value", is_params=True)[0]
    except InvalidWorkflowError as error:
        reason = "; ".join(problem.partition(": ")[2] for problem in error.problems)
        raise InvalidWorkflowError([f"{name}: invalid YAML value: {reason}"]) from error


class ParamTextParser:
    """Parses values that a user has typed for dotted names, such as `trim.quality`, into layers."""

    def __init__(self, specs: Mapping[str, ParamSpec]) -> None:
        self._specs = specs
        self._defaults = fill_defaults(specs, {})

    def parse(self, name: str, text: str, label: str) -> dict[str, Json]:
        """Return the layer that sets one value. `label` and the errors are as for `parse_param_text`."""
        param = find_param(self._specs, name)
        value = parse_param_text(param, text, label)
        if param is None or param.type is None:
            default = get_nested_value(self._defaults, name)
            if isinstance(default, bool) and text in ("True", "False"):
                value = text == "True"
            elif isinstance(default, str) and isinstance(value, float) and str(value) != text:
                value = text  # It is a version, such as 1.10.
        return build_layer(name, value)


def format_param_text(param: ParamSpec, value: Json) -> str:
    """Return the text from which `parse_param_text` gets a valid value of a parameter back."""
    if param.type in STRING_PARAM_TYPES:
        return str(value)
    if isinstance(value, str):
        with suppress(InvalidWorkflowError):
            if value and parse_param_text(param, value, "value") == value:
                return value
    # JSON is YAML, except that YAML needs more characters escaped.
    text = json.dumps(value, ensure_ascii=False)
    return "".join(character if character.isprintable() else f"\\U{ord(character):08x}" for character in text)
