"""Reading workflows from YAML, with the line of every problem.

The tree is built from YAML's events, without recursion and within bounds, because a file may come from a stranger: no
tags, no duplicate names, a limit on depth, and a limit on what anchors multiply to. Plain words mean what they mean in
YAML 1.2 and JSON: only `true` and `false` are booleans (`on` and `no` are text), a date is text, and so is `007`, which
JSON does not take for a number either. Where a command needs text, numbers stay as they were written: `1.10` is no
`1.1`.

The files that a workflow names beside it: lists of items, and workflows that its tasks run. They travel with it.

    for_each: {lines: days.txt}           each line is an item, as text
    for_each: {json_lines: cities.jsonl}  each line is an item, as JSON
    workflows: {clean: clean.yaml}        a workflow of its own

The program that submits the file of a workflow reads them, and only below its folder: a workflow may come from a
stranger. A gateway never reads any. A file with `made_by` is not there yet: see `item_files.py`.

The mistakes in a text that is not YAML, in our words: its parser speaks of scalars and tokens.

Reading a file that admins apply, with the line of every problem.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from io import StringIO
from itertools import islice
from pathlib import Path
from pathlib import Path as FilePath
from typing import TYPE_CHECKING, Any

import yaml

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json, compact
from warrener.core.validation import MAX_DEPTH, Problem, in_order, join, sentences
from warrener.core.validation import Path as ValidationPath
from warrener.fs.confined import Folder, Unreadable
from warrener.fs.safe_io import read_text
from warrener.workflow.planning.definition import Definition
from warrener.workflow.spec.workflow import too_large
from warrener.workflow.templates.compiler import OPEN

if TYPE_CHECKING:
    import yaml
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from warrener.core.json_utils import Json


LISTS = ("lines", "json_lines")
"""The fields of `for_each` that name a file."""
Read = Callable[[str], Json]


def attached(definition: dict[str, Json], folder: Folder, read: Read, problems: list[Problem]) -> dict[str, Json]:
    """Return a definition with the content of its files, all below `folder`; `read` reads a workflow."""
    workflows = definition.get("workflows")
    if isinstance(workflows, dict) and any(isinstance(one, str) for one in workflows.values()):
        definition = {**definition, "workflows": {
            name: _workflow(one, folder, read, ("workflows", name), problems) if isinstance(one, str) else one
            for name, one in workflows.items()
        }}  # fmt: skip
    lists = dict(_lists(definition.get("tasks"), folder, problems))
    return definition if not lists else {**definition, "tasks": {**definition["tasks"], **lists}}


def _workflow(name: str, folder: Folder, read: Read, path: ValidationPath, problems: list[Problem]) -> Json:
    try:
        found = read(name)
    except Unreadable as error:
        problems.append(Problem(path, str(error)))
        return {}
    if not isinstance(found, dict):
        problems.append(Problem(path, f"{name}: a workflow is a mapping with tasks:"))
        return {}
    return attached(found, folder, lambda inner: _too_deep(inner, path, problems), problems)


def _too_deep(name: str, path: ValidationPath, problems: list[Problem]) -> Json:
    problems.append(Problem(path, f"a workflow in a file of its own cannot name another one; name {name} beside it"))
    return {}


def _lists(tasks: Any, folder: Folder, problems: list[Problem]) -> Iterator[tuple[str, Json]]:
    """Yield the tasks whose items are in a file, with these items."""
    for name, task in tasks.items() if isinstance(tasks, dict) else ():
        each = task.get("for_each") if isinstance(task, dict) else None
        if not isinstance(each, dict) or "over" in each or "made_by" in each:
            continue
        kind = next((kind for kind in LISTS if isinstance(each.get(kind), str)), None)
        if kind is None:
            continue
        items = list(_items(folder, each[kind], kind, ("tasks", name, "for_each", kind), problems))
        rest: Mapping[str, Json] = {field: value for field, value in each.items() if field != kind}
        literal = {"literal": True} if OPEN in compact(items) else {}
        yield name, {**task, "for_each": {**rest, "over": items, **literal}}


def _items(folder: Folder, file: str, kind: str, path: ValidationPath, problems: list[Problem]) -> Iterator[Json]:
    """Yield the items of a file; lines without text are none."""
    try:
        lines = folder.read(file).split("\n")
    except Unreadable as error:
        problems.append(Problem(path, str(error)))
        return
    for number, line in enumerate(lines, start=1):
        if not line.strip():
            continue
        try:
            yield line if kind == "lines" else json.loads(line)
        except (ValueError, RecursionError) as error:
            problems.append(Problem(path, f"{file}, line {number} is not JSON: {error}"))
            return


_TEMPLATE = re.compile(r"""(?:^|[\s,\[:])\{\{(?P<inside>[^{}]{1,200})\}\}""")
_NEVER = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Characters that YAML takes only as escapes."""


def line_of(mark: Any) -> int:
    """Return the line of a mark of the parser, from 1."""
    return int(mark.line) + 1 if mark else 1


def unquoted_template(text: str, line: int) -> str | None:
    """Explain the most frequent mistake: in YAML, `{{` without quotes begins a mapping."""
    written = next(islice(StringIO(text), line - 1, None), "")
    found = _TEMPLATE.search(written)
    if found is None:
        return None
    quote = "'" if '"' in found["inside"] else '"'
    return f"put the template in quotes: {quote}{{{{ {found['inside'].strip()} }}}}{quote}"


def control_character(text: str) -> tuple[int, str]:
    """Return the line of the first character that YAML does not take, and a sentence."""
    found = _NEVER.search(text)
    if found is None:
        return 1, "this is no YAML"
    code = ord(found[0])
    return text.count("\n", 0, found.start()) + 1, f"YAML takes no character U+{code:04X}; remove it"


_FAULTS = (
    (r"expected ',' or '\]'", "a comma or the closing ] is missing in the list that begins on line {}"),
    (r"expected ',' or '\}'", "a comma or the closing }} is missing in the mapping that begins on line {}"),
    (r"unexpected .* quoted", "the text in quotes that begins on line {} has no closing quote"),
    (
        r"expected ':'|mapping values",
        "a colon or the space after it is missing here, or text with a colon needs quotes",
    ),
    (r"escape|hexdecimal", "double quotes take \\ for the beginning of an escape; use single quotes, or write \\\\"),
    (r"an alias|an anchor", "text that begins with * or & needs quotes"),
    (r"\btag\b", "text that begins with ! needs quotes"),
    (
        r"start any token",
        "a tab or a reserved sign begins a word here; indent with spaces, and put text with signs in quotes",
    ),
    (r"sequence entries", "a list of - items begins on a line of its own"),
    (r"block scalar", "after | or > the text begins on the next line"),
    (
        r"expected key|expected '-'|<block end>",
        "this does not fit the part from line {} on: it is indented otherwise, or quotes or brackets end too early",
    ),
)
"""Words of the parsers (libyaml's and Python's) for mistakes of people, and our words for them."""
_OTHERWISE = "a name or a value is expected here; text with signs in it needs quotes"


def in_words(error: yaml.MarkedYAMLError) -> str:
    """Say what the parser found wrong."""
    said = f"{error.problem} {error.context}"
    ours = next((ours for theirs, ours in _FAULTS if re.search(theirs, said)), _OTHERWISE)
    return ours.format(line_of(error.context_mark))


MAX_ALIASED = 16 * 1024 * 1024
"""How many characters aliases may add to a file."""
MAX_NODES = 2_000_000
"""How many values a file may hold, anchors counted as often as they are used."""

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_INTEGER = re.compile(r"[-+]?(?:0|[1-9][0-9]{0,3999})")
_FLOAT = re.compile(r"[-+]?(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*|(?=[eE]))|\.[0-9]+)(?:[eE][-+]?[0-9]{1,4})?")
_MAYBE_TEXT = re.compile(r"[0-9]+\.[0-9]+0|[0-9]+[eE][0-9]+")
"""Numbers that may be versions or labels, and would lose their form: `1.10`, `1e3`."""
_WORDS: dict[str, Json] = {"": None, "~": None, "null": None, "true": True, "false": False}
_STRING_TAGS = {"!", "tag:yaml.org,2002:str"}


def read_workflow(
    path_or_text: FilePath | str,
    source: str | None = None,
    check: Callable[[Definition], Iterable[Problem]] = lambda _: (),
    top: Mapping[str, Json] | None = None,
) -> Definition:
    """Read a workflow from a file (a Path) or from the text itself (a str).

    Raises InvalidWorkflow with all problems as `source:line: where: what`; `source` defaults to the path as
    given. `check` may find problems of a workflow that is right by itself. `top` replaces fields at its top.
    """
    if isinstance(path_or_text, FilePath):
        name = source or str(path_or_text)
        text = file_text(path_or_text, name)
    else:
        name, text = source or "workflow", path_or_text
    value, lines = read_yaml(text, name)
    if value is None:
        raise InvalidWorkflow([f"{name}: is empty; a workflow has workflow: and tasks:"])
    if not isinstance(value, dict):
        raise InvalidWorkflow([f"{name}:1: a workflow is a mapping with workflow: and tasks:"])
    place = places(name, lines)
    if isinstance(path_or_text, FilePath):
        problems: list[Problem] = []
        folder = Folder(path_or_text.parent)
        value = attached(value, folder, lambda other: read_yaml(folder.read(other), other)[0], problems)
        if problems:
            raise InvalidWorkflow(sentences(problems, place))
    definition = Definition.parse({**value, **(top or {})}, place=place)
    if found := list(check(definition)):
        raise InvalidWorkflow(sentences(in_order(found, value), place))
    return definition


def file_text(path: FilePath, name: str) -> str:
    """Return the text of a file; raises InvalidWorkflow."""
    try:
        return read_text(path)
    except OSError as error:
        if "\n" in name:
            several = "a text is the name of a file, and this one has several lines"
            raise InvalidWorkflow([f"workflow: {several}; write it to a file, or give a mapping"]) from error
        raise InvalidWorkflow([f"{name}: cannot be read: {error.strerror or error}"]) from error
    except UnicodeDecodeError as error:
        raise InvalidWorkflow([f"{name}: is no text in UTF-8 (byte {error.start})"]) from error


def places(name: str, lines: dict[ValidationPath, int]) -> Callable[[ValidationPath], str]:
    """Return what writes a place as `name:line: where`."""

    def place(path: ValidationPath) -> str:
        known = next((path[:end] for end in range(len(path), -1, -1) if path[:end] in lines), ())
        where = f"{name}:{lines.get(known, 1)}"
        return f"{where}: {join(path)}" if path else where

    return place


def read_yaml(text: str, name: str, *, is_params: bool = False) -> tuple[Json, dict[ValidationPath, int]]:
    """Parse a YAML document.

    Args:
        text: The document.
        name: What error messages call the document.
        is_params: The document holds parameter values. List items have no declared type, so an item that may be a
            label, such as `1.10`, is rejected.

    Returns:
        The value, and the line of every place in it.

    Raises:
        InvalidWorkflow: The text is not plain YAML.
    """
    if says := too_large(text):
        raise InvalidWorkflow([f"{name}: {says}"])
    tree = _Tree(_is_list_item if is_params else _is_parameter_or_item)
    try:
        for event in _events(text):
            tree.take(event)
    except _NotPlain as fault:
        says = unquoted_template(text, fault.line) or str(fault)
        raise InvalidWorkflow([f"{name}:{fault.line}: {says}"]) from fault
    except yaml.MarkedYAMLError as error:
        line = line_of(error.problem_mark)
        raise InvalidWorkflow([f"{name}:{line}: {unquoted_template(text, line) or in_words(error)}"]) from error
    except (yaml.YAMLError, ValueError) as error:
        line, says = control_character(text)
        raise InvalidWorkflow([f"{name}:{line}: {says}"]) from error
    return tree.value, tree.lines


def _events(text: str) -> Iterator[yaml.Event]:
    loader = _LOADER(text)
    try:
        yield from iter(loader.get_event, None)
    finally:
        loader.dispose()


class _NotPlain(Exception):
    def __init__(self, event: yaml.Event, message: str) -> None:
        super().__init__(message)
        self.line = line_of(event.start_mark)


@dataclass(slots=True)
class _Open:
    """A mapping or list whose end has not come. `key` is the name that waits for its value."""

    value: dict[str, Json] | list[Json]
    path: ValidationPath
    anchor: str | None
    first_node: int
    first_character: int
    key: str | None = None
    merging: bool = False
    merged: list[dict[str, Json]] = field(default_factory=list)


_MERGE = "<<"


class _Tree:
    """Builds the value of one document from its events."""

    def __init__(self, may_be_label: Callable[[ValidationPath], bool]) -> None:
        self._may_be_label = may_be_label
        self.value: Json = None
        self.lines: dict[ValidationPath, int] = {}
        self._open: list[_Open] = []
        self._anchors: dict[str, tuple[Json, int, int]] = {}
        self._nodes = 0
        self._characters = 0
        self._aliased = 0
        self._documents = 0

    def take(self, event: yaml.Event) -> None:
        if isinstance(event, yaml.ScalarEvent):
            self._scalar(event)
        elif isinstance(event, (yaml.MappingStartEvent, yaml.SequenceStartEvent)):
            self._begin(event)
        elif isinstance(event, (yaml.MappingEndEvent, yaml.SequenceEndEvent)):
            self._end(event)
        elif isinstance(event, yaml.AliasEvent):
            self._alias(event)
        elif isinstance(event, yaml.DocumentStartEvent):
            self._documents += 1
            if self._documents > 1:
                raise _NotPlain(event, "a second document begins here; keep one workflow in a file")

    def _scalar(self, event: yaml.ScalarEvent) -> None:
        inside = self._open[-1] if self._open else None
        self._count(event, 1)
        self._characters += len(event.value)
        if inside and isinstance(inside.value, dict) and inside.key is None:
            self._name(event, inside, inside.value)
            return
        value = self._scalar_value(event, self._place(event))
        if event.anchor:
            self._anchors[event.anchor] = (value, 1, len(event.value))
        self._put(event, value)

    def _name(self, event: yaml.ScalarEvent, inside: _Open, mapping: dict[str, Json]) -> None:
        key: str = event.value
        if event.anchor:
            self._anchors[event.anchor] = (key, 1, len(key))
        if key in mapping:
            first = self.lines[(*inside.path, key)]
            raise _NotPlain(event, f"'{key[:60]}' is here a second time (first on line {first}); remove one")
        inside.key = key
        inside.merging = key == _MERGE and event.implicit[0]
        self.lines[(*inside.path, key)] = line_of(event.start_mark)

    def _scalar_value(self, event: yaml.ScalarEvent, path: ValidationPath) -> Json:
        if event.tag is not None and event.tag not in _STRING_TAGS:
            raise _NotPlain(event, f"the tag {event.tag[:60]} is not part of workflows; remove it")
        if event.tag is not None or not event.implicit[0]:
            return event.value
        value = plain_value(event.value)
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            if _is_text_of_a_command(path):
                return event.value
            if _MAYBE_TEXT.fullmatch(event.value) and self._may_be_label(path):
                says = f"{event.value[:40]} would become {value}; put it in quotes if it is text, or write {value}"
                raise _NotPlain(event, says)
        return value

    def _begin(self, event: yaml.MappingStartEvent | yaml.SequenceStartEvent) -> None:
        if event.tag is not None and not event.implicit:
            raise _NotPlain(event, f"the tag {event.tag[:60]} is not part of workflows; remove it")
        inside = self._open[-1] if self._open else None
        if inside and isinstance(inside.value, dict) and inside.key is None:
            raise _NotPlain(event, "a list or mapping cannot be a name; put names in quotes if they begin with { or [")
        if len(self._open) >= MAX_DEPTH:
            raise _NotPlain(event, f"nested deeper than {MAX_DEPTH}")
        self._count(event, 1)
        path = self._place(event)
        value: dict[str, Json] | list[Json] = {} if isinstance(event, yaml.MappingStartEvent) else []
        self._open.append(_Open(value, path, event.anchor, self._nodes, self._characters))

    def _end(self, event: yaml.Event) -> None:
        done = self._open.pop()
        if isinstance(done.value, dict):
            for merged in done.merged:
                for name, value in merged.items():
                    done.value.setdefault(name, value)
        if done.anchor:
            size = self._nodes - done.first_node + 1, self._characters - done.first_character
            self._anchors[done.anchor] = (done.value, *size)
        self._put(event, done.value)

    def _alias(self, event: yaml.AliasEvent) -> None:
        name = event.anchor or ""
        if name not in self._anchors:
            raise _NotPlain(event, f"*{name[:60]}: there is no finished anchor &{name[:60]} before this line")
        value, nodes, characters = self._anchors[name]
        inside = self._open[-1] if self._open else None
        if inside and isinstance(inside.value, dict) and inside.key is None:
            raise _NotPlain(event, "an alias cannot be a name; write the name")
        self._count(event, nodes)
        self._characters += characters
        self._aliased += characters
        if self._aliased > MAX_ALIASED:
            raise _NotPlain(
                event, f"aliases such as *{name[:60]} add more than {MAX_ALIASED:,} characters to this file"
            )
        self._place(event)
        self._put(event, value)

    def _count(self, event: yaml.Event, nodes: int) -> None:
        self._nodes += nodes
        if self._nodes > MAX_NODES:
            raise _NotPlain(event, f"more than {MAX_NODES} values, anchors counted as often as they are used")

    def _place(self, event: yaml.Event) -> ValidationPath:
        """Return the place of the value that begins now, and note its line."""
        if not self._open:
            path: ValidationPath = ()
        else:
            inside = self._open[-1]
            step = inside.key if isinstance(inside.value, dict) else len(inside.value)
            assert step is not None
            path = (*inside.path, step)
        self.lines.setdefault(path, line_of(event.start_mark))
        return path

    def _put(self, event: yaml.Event, value: Json) -> None:
        if not self._open:
            self.value = value
            return
        inside = self._open[-1]
        if isinstance(inside.value, list):
            inside.value.append(value)
            return
        assert inside.key is not None
        if inside.merging:
            inside.merged.extend(_mappings(event, value))
        else:
            inside.value[inside.key] = value
        inside.key = None


def _within_workflow(path: ValidationPath) -> ValidationPath:
    """Return a path relative to the innermost workflow, so that sub-workflows are read by the same rules."""
    while path[:1] == ("workflows",):
        path = path[2:]
    return path


def _is_text_of_a_command(path: ValidationPath) -> bool:
    match _within_workflow(path):
        case ("tasks", _, "job", "argv" | "args" | "env", _) | ("tasks", _, "job", "before" | "after", "argv", _):
            return True
    return False


def _is_list_item(path: ValidationPath) -> bool:
    return bool(path) and isinstance(path[-1], int)


def _is_parameter_or_item(path: ValidationPath) -> bool:
    """Return whether a number at this place of a workflow may be meant as text, and no declared type would tell."""
    match _within_workflow(path):
        case ("params", _) | ("params", _, "default" | "choices", *_):
            return True
        case ("params" | "values", *_) | ("tasks", _, "for_each" | "params", *_) | ("schedule", "params", *_):
            return _is_list_item(path)
    return False


def _mappings(event: yaml.Event, value: Json) -> list[dict[str, Json]]:
    found = value if isinstance(value, list) else [value]
    if not all(isinstance(item, dict) for item in found):
        raise _NotPlain(event, "<<: takes a mapping, or a list of mappings")
    return found


def plain_value(text: str) -> Json:
    """Return what a word without quotes means: null, true, false, a number, or text."""
    if text in _WORDS:
        return _WORDS[text]
    if _INTEGER.fullmatch(text):
        return int(text)
    if _FLOAT.fullmatch(text):
        return float(text)
    return text


def read_admin_file(path: Path, check: Callable[[Json, Callable[[Any], str]], object]) -> dict[str, Json]:
    """Read a file and check it; raises InvalidWorkflow with all problems as `file:line: where: what`."""
    name = str(path)
    value, lines = read_yaml(file_text(path, name), name)
    check(value, places(name, lines))
    return dict(value or {})
