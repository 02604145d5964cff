"""Loads a workflow or an administrator's configuration from YAML, with the line number of every problem.

A workflow can reference files in its directory. Their contents are embedded in the definition:

    include: [mapping.yaml]               the file's tasks and parameters become the workflow's own
    config: config.yaml                   the file has defaults for parameters
    conda: environment.yml                the file lists a job's packages, as it can for `pip`
    templates: {deck.in: deck.tmpl}       the file is rendered for a job

The client that submits the workflow reads these files, and only from within the workflow's directory, because the
workflow may be untrusted. `embedded_files.py` detects later edits.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from itertools import takewhile
from operator import getitem
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    MAX_DEPTH,
    JsonPath,
    ValidationProblem,
    format_problems,
    sort_problems,
)
from warrener.formats.yaml_shorthands import ensure_list
from warrener.fs.confined_reader import ConfinedFileReader, UnreadableFileError
from warrener.workflows.embedded_files import EMBEDDED_FILES_FIELD, RecordingFileReader
from warrener.workflows.param_values import ValueReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.rendered_files import inline_template_files
from warrener.workflows.software_files import SoftwareFileInliner
from warrener.workflows.sources import find_source_paths
from warrener.workflows.spec.base import validate_model
from warrener.workflows.spec.job_files import list_paths
from warrener.workflows.spec.params import parse_params
from warrener.workflows.spec.value_types import ValueType
from warrener.workflows.spec.workflow import IncludeSpec
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import iter_strings
from warrener.workflows.workflow_values import ValuesFile, parse_values_file, read_declarations, read_layers
from warrener.workflows.yaml_reader import Locator, build_locator, parse_spelled, parse_yaml, read_source_file


def inline_software_files(
    definition: dict[str, Json], directory: ConfinedFileReader, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Return the definition with the content of the files that `pip` and `conda` name."""
    inliner = SoftwareFileInliner(directory, lambda name: parse_yaml(directory.read(name), name)[0], problems)
    return inliner.inline(definition)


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
    types = set[ValueType]()
    value, locate = _parse_file(text, name, types)
    if value is None:
        raise InvalidWorkflowError([f"{name}: the file is empty; a workflow needs workflow: and tasks:"])
    if not isinstance(value, dict):
        raise InvalidWorkflowError([f"{name}:1: a workflow must be a mapping with workflow: and tasks:"])
    if isinstance(path_or_text, Path):
        problems: list[ValidationProblem] = []
        directory = RecordingFileReader(path_or_text.parent)
        if "include" in value:
            includer = _Includer(directory, Path(name).parent, value, locate, types)
            value = includer.resolve(path_or_text)
            locate = includer.locate
        config = None
        if isinstance(value.get("config"), (str, list)):
            config = _parse_config(value["config"], directory, Path(name).parent, locate)
            on_config([str(path_or_text.absolute().parent / file) for file in ensure_list(value["config"])])
            locate = _locate_in_config(config, locate)
        value = read_layers(value, config, locate, types)
        value = inline_software_files(value, directory, problems)
        value = inline_template_files(value, directory, problems)
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate))
        if directory.digests:
            value = {**value, EMBEDDED_FILES_FIELD: directory.digests}
        if "directory" not in (overrides or {}):
            value = set_directory({**value, **(overrides or {})}, path_or_text.parent)
    else:
        value = read_layers(value, None, locate, types)
    definition = WorkflowDefinition.parse({**value, **(overrides or {})}, locate=locate)
    if found := list(check(definition)):
        raise InvalidWorkflowError(format_problems(sort_problems(found, value), locate))
    return definition


def _parse_file(text: str, name: str, types: set[ValueType]) -> tuple[Json, Locator]:
    value, lines = parse_spelled(text, name)
    locate = build_locator(name, lines)
    return read_declarations(value, locate, types), locate


_INCLUDED_FIELDS = frozenset({"tasks", "params", "include", "workflow", "version", "description"})
_MAX_INCLUDES = 1_000
"""Files that each include the next one twice would otherwise grow exponentially."""
_PATH_PATTERN = re.compile(r"[\w./+-]+")


class _Entry(NamedTuple):
    """A task or a parameter of a file. `locate` formats a path below it, and `source` is its file and original name."""

    value: Json
    locate: Locator
    source: tuple[str, str]


_Sections = dict[str, dict[str, _Entry]]


class _Includer:
    """Replaces a workflow's `include` with the tasks and parameters of those files, and records their origins."""

    def __init__(
        self,
        reader: RecordingFileReader,
        shown_dir: Path,
        root: dict[str, Json],
        locate: Locator,
        types: set[ValueType],
    ) -> None:
        self._types = types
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
        self, sections: _Sections, added: set[str], body: dict[str, Json], locate: Locator, chain: dict[str, str]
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

    def _parse_includes(self, body: dict[str, Json], locate: Locator) -> list[IncludeSpec]:
        written = body.get("include", [])
        if not isinstance(written, list) or not all(map(_names_file, written)):
            _fail(locate(("include",)), "expected a list of files, such as [mapping.yaml]")
        problems: list[ValidationProblem] = []
        parsed = [validate_model(IncludeSpec, entry, ("include", n), problems) for n, entry in enumerate(written)]
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate))
        return [include for include in parsed if include is not None]

    def _add_adapted(self, sections: _Sections, own: _Sections, include: IncludeSpec, locate: Locator) -> None:
        """Add the content of a file with the prefix and the parameter values of its entry, which `locate` formats."""
        from warrener.workflows.included_tasks import InvalidIncludeError, TaskAdapter, bind_params

        declarations = {name: entry.value for name, entry in own["params"].items() if name in include.params}

        def locate_problem(path: JsonPath) -> str:
            return own["params"][str(path[1])].locate(path[2:]) if path[0] == "params" else locate(path[1:])

        problems: list[ValidationProblem] = []
        reader = ValueReader(parse_params(declarations, []))
        given = reader.read_layer(include.params, lambda path: locate(("params", *path)), has_templates=True)
        reader.check_keys(given, lambda path: locate(("params", *path)))
        values = bind_params(declarations, given, own["params"], problems)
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

    def _read(self, name: str, location: str) -> tuple[dict[str, Json], Locator]:
        self._files_read += 1
        if self._files_read > _MAX_INCLUDES:
            _fail(location, f"a workflow can include files at most {_MAX_INCLUDES:,} times; use for_each instead")
        shown = str(self._shown_dir / name)
        try:
            body, locate = _parse_file(self._reader.read_definition(name), shown, self._types)
        except UnreadableFileError as error:
            _fail(location, str(error))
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
        problems: list[ValidationProblem] = []
        body = inline_template_files(body, self._reader, problems)  # The parameters of its entry apply to them too.
        if problems:
            raise InvalidWorkflowError(format_problems(problems, locate))
        return body, locate


def _names_file(entry: Json) -> bool:
    """Return whether an entry of `include` is a mapping or a file name, and has no control characters in that name."""
    name = entry.get("file", "") if isinstance(entry, dict) else entry
    return isinstance(name, str) and name.isprintable()


def _locate_below(locate: Locator, base: JsonPath) -> Locator:
    return lambda path: locate((*base, *path))


def _locate_renamed(locate: Locator, name: str) -> Locator:
    return lambda path: f"{locate(path)} (in {name})"


def _parse_config(names: Json, reader: RecordingFileReader, shown_dir: Path, locate: Locator) -> list[ValuesFile]:
    files = []
    for name in ensure_list(names):
        if not isinstance(name, str) or not name.isprintable():
            _fail(locate(("config",)), "expected a file, such as config.yaml, or a list of files")
        try:
            files.append(parse_values_file(reader.read_definition(name), str(shown_dir / name)))
        except UnreadableFileError as error:
            _fail(locate(("config",)), str(error))
    return files


def _locate_in_config(files: Sequence[ValuesFile], locate: Locator) -> Locator:
    """Return a locator that finds each value of `config` in the last file that has it."""

    def locate_value(path: JsonPath) -> str:
        keys = [*takewhile(lambda key: isinstance(key, str), path[1:])] if path[:1] == ("config",) else []
        for values, locate_in_file in reversed(files if keys else ()):
            with suppress(LookupError, TypeError):
                reduce(getitem, keys, values)  # type: ignore[arg-type]
                return locate_in_file(path[1:])
        return locate(path)

    return locate_value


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
    sources = [] if definition.get("code") else find_source_paths(definition, directory)
    definition = omit_unused_config(definition, directory)
    return {**definition, "directory": str(directory), **inode, **({"source_paths": sources} if sources else {})}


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
