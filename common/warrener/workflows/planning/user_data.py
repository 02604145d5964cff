"""Keeps the data of an application's user from choosing what a task runs, reads or overwrites.

*User data* is whatever a user can have influenced freely: the text of an exposed parameter, an item variable such as a
cell of a sheet, and the output of a task. Quoting already keeps it from being run as code, and nothing is rendered
twice. But a command would still open `/etc/passwd`, or take `-rf` for an option. Two rules prevent that:

1. User data may appear only in the fields of `_CHECKED_FIELDS` and `_DATA_FIELDS`. This is checked with the definition.
2. In `_CHECKED_FIELDS`, each word that contains user data must stay in the directory that the author has written before
   it. Without such a directory, it must be a plain relative name that is neither a file of the deployment nor an
   output that the author has named, and that no interpreter loads by itself. That leaves the user's own uploads, and
   the outputs that are named after user data. This is checked whenever a task of a launched run is rendered.

A *user's path* is a text whose name a user has chosen, but whose place is known to be harmless: an upload, a URL, a
match of a glob in the author's directory, and `inputs` or `outputs` if they contain user data. It is user data for the
first rule. The second one applies only to what a filter such as `basename` makes of it outside its directory.

What a program does with a variable, or with the content of a file, is up to the application's own code.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

from jinja2 import nodes

from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import LAUNCH_FILES_DIR
from warrener.files.patterns import is_selected, iter_parents, matches_glob
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem, describe_value, has_scheme
from warrener.model.task_kinds import TaskKind
from warrener.workflows.spec.application import is_free_path, is_free_text
from warrener.workflows.spec.declared_paths import list_declared_paths
from warrener.workflows.spec.job_files import FILE_FIELDS, list_written_files
from warrener.workflows.spec.task_kinds import JOB_VARIABLES, LAUNCH_FIELD, LITERAL_FIELDS, SIZED_FIELDS
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import NO_REFERENCES, Template, compile_template, iter_strings
from warrener.workflows.templates.evaluator import evaluate
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget, to_text
from warrener.workflows.templates.shell_scanner import PLACEHOLDER, UnsafeTemplateError, scan_script

if TYPE_CHECKING:
    from warrener.workflows.spec.task import TaskSpec
    from warrener.workflows.spec.workflow import WorkflowSpec

_COMMAND_FIELDS: Final = ("shell", "argv", "args", "before", "after")
_CHECKED_FIELDS: Final = {
    TaskKind.JOB: frozenset({"inputs", "outputs", "log", "kwargs", *_COMMAND_FIELDS}),
    TaskKind.STAGE: frozenset({"items"}),
    TaskKind.CALL: frozenset({"args"}),
}
"""The fields in which a word may be taken for a path, a URL or an option."""
_DATA_FIELDS: Final = {
    TaskKind.JOB: frozenset(
        {
            "env",
            "params",
            "config",
            "value_types",
            "wildcards",
            "resources",
            "timeout",
            "produced",
            "temporary",
            "optional",
        }
    ),
    TaskKind.STAGE: frozenset({"variants"}),
    TaskKind.WAIT: frozenset({"question"}),
}
"""The fields whose values only the application's own code interprets, or that repeat a checked field."""
_NAME_FILTERS: Final = frozenset({"basename", "stem", "suffix", "replace", "split"})
"""The filters that can take the directory off a path."""
_WORD_SEPARATOR_PATTERN = re.compile(r"[\s=<>|;&()]")
_QUOTES_PATTERN = re.compile("['\"]")
_CURRENT_DIRECTORY_PATTERN = re.compile(r"\$PWD\b|\$\{PWD\}")
_LOADED_FILE_PATTERN = re.compile(r"\A\.[A-Za-z]|\.(?:py|pyc|so)(?:\.\w+)?\Z")
"""Matches what an interpreter may load from a job's directory unasked, such as `.Rprofile` or `json.py(.gz)`."""
_URL_PATTERN = re.compile(r"\A(?:[A-Za-z][\w+.-]*://|file:)", re.IGNORECASE)
_OPTION_PATTERN = re.compile(r"\A-(?![0-9.]+(?:[eE][-+]?[0-9]+)?\Z)")
_RESERVED_NAME = "is a name that the application uses itself; choose another"


@dataclass(frozen=True, slots=True)
class _UserData:
    """Tells which expressions of one task use user data.

    Attributes:
        text_params: The parameters that have a text of the user's.
        own_variables: The item variables whose values the author has chosen.
        path_params: The parameters that have a user's path.
        path_variables: The item variables and job variables that have a user's paths.
    """

    text_params: Collection[str]
    own_variables: Collection[str]
    path_params: Collection[str]
    path_variables: Collection[str]

    def is_in(self, template: Template) -> bool:
        """Return whether a template uses user data of any kind."""
        used = template.references
        has_path = _uses_param(template, self.path_params) or not used.names.isdisjoint(self.path_variables)
        return has_path or self.has_free_text(template)

    def has_free_text(self, template: Template) -> bool:
        """Return whether a template uses other user data than a user's path."""
        used = template.references
        variables = used.names.difference(JOB_VARIABLES, self.own_variables, self.path_variables, ["defer_token"])
        return bool(_uses_param(template, self.text_params) or variables or used.tasks)

    def can_leave_run(self, template: Template) -> bool:
        """Return whether a template may give a text of the user's that nothing has confined to a directory."""
        expressions = nodes.Output([piece for piece in template.pieces if not isinstance(piece, str)])
        takes_name = any(node.name in _NAME_FILTERS for node in expressions.find_all(nodes.Filter))
        return self.is_in(template) if takes_name else self.has_free_text(template)


def _uses_param(template: Template, names: Collection[str]) -> bool:
    used = template.references.params
    return any(name in used or "*" in used for name in names)


def _compile(text: str) -> Template:
    """Return the template of a text. An invalid one counts as plain text, and is reported when the graph is built."""
    with suppress(TemplateError):
        if TEMPLATE_OPEN in text:
            return compile_template(text)
    return Template((text,), NO_REFERENCES)


def restrict_user_data(workflow: WorkflowSpec, problems: list[ValidationProblem]) -> tuple[TaskSpec, ...]:
    """Check where an application uses user data. Return its tasks, with what `find_escapes` needs in a launched run."""
    assert workflow.application is not None
    exposed = [name for name in workflow.application.params if name in workflow.params]
    text_params = [name for name in exposed if is_free_text(workflow.params[name])]
    path_params = [name for name in exposed if is_free_path(workflow.params[name])]
    described = [(task, _describe_user_data(task, text_params, path_params)) for task in workflow.tasks]
    outputs = {normalize_path(path.text) for task in workflow.tasks for path in list_declared_paths(task, "outputs")}
    fixed_outputs = {path for text in outputs for path in (text, *iter_parents(text)) if TEMPLATE_OPEN not in path}
    own_outputs = {pattern for task, user_data in described for pattern in _iter_own_outputs(task, user_data)}
    tasks = []
    for task, user_data in described:
        message = (
            "in an application, a user's text or file, an item or a task's output cannot choose this; "
            "write it literally, or use a parameter with choices"
        )
        problems += (ValidationProblem(path, message) for path in _find_chosen_fields(task, user_data))
        problems += _find_evaluated_arguments(task, user_data)
        checked = _iter_checked(task.kind, task.spec)
        if workflow.launch is None or not any(user_data.can_leave_run(_compile(text)) for _, text in checked):
            tasks.append(task)
            continue
        launch = {
            "text_params": [*workflow.launch.text_params],
            "own_variables": [*user_data.own_variables],
            "path_params": path_params,
            "path_variables": [*user_data.path_variables],
            "deployed_names": [*workflow.launch.deployed_names, *list_written_files(task.spec)],
            "fixed_outputs": sorted(fixed_outputs),
            "own_outputs": sorted(own_outputs),
        }
        tasks.append(replace(task, spec={**task.spec, LAUNCH_FIELD: launch}))
    return tuple(tasks)


def _describe_user_data(task: TaskSpec, text_params: Sequence[str], path_params: Sequence[str]) -> _UserData:
    globs = {variable.name: variable.glob for variable in task.item_rule.variables if variable.glob}
    matches = [name for name, glob in globs.items() if _has_directory(glob.partition("*")[0]) and "{" not in glob]
    user_data = _UserData(text_params, _list_own_variables(task), path_params, matches)
    file_fields = [
        field
        for field in FILE_FIELDS
        if any(user_data.is_in(_compile(text)) for _, text in iter_strings(task.spec.get(field), ()))
    ]
    return replace(user_data, path_variables=[*matches, *file_fields])


def _list_own_variables(task: TaskSpec) -> list[str]:
    """Return the variables whose values are written in the task's `for_each`."""
    for_each = task.for_each
    if for_each is None or task.inherits_items or for_each.files or for_each.templated_lists:
        return []
    is_written_out = not any(isinstance(source, str) for source in (for_each.over, *for_each.matrix.values()))
    return [for_each.name, *for_each.columns] if is_written_out else []


def _iter_own_outputs(task: TaskSpec, user_data: _UserData) -> Iterator[str]:
    """Yield a pattern for each output whose name is the author's, unless it would match just any name."""
    for path in list_declared_paths(task, "outputs"):
        template = _compile(normalize_path(path.text))
        pattern = "".join(piece if isinstance(piece, str) else "*" for piece in template.pieces)
        # The names that an author's own `*` stands for may be the user's, as in a split.
        is_open = "*" in path.text.partition("/")[0] or not any(map(str.isalnum, pattern))
        if not is_open and not user_data.is_in(template):
            yield pattern


def _find_chosen_fields(task: TaskSpec, user_data: _UserData) -> Iterator[JsonPath]:
    """Yield the fields of a task that have user data, but must not."""
    # In the fields of a request, `inputs` has only a size.
    in_request = replace(user_data, path_variables={*user_data.path_variables}.difference(FILE_FIELDS))
    open_fields = {*_CHECKED_FIELDS.get(task.kind, ()), *_DATA_FIELDS.get(task.kind, ()), *LITERAL_FIELDS[task.kind]}
    for name, value in task.spec.items():
        for location, text in iter_strings(value, (name,)):
            is_program = location[-2:] == ("argv", 0) or location in (("before",), ("after",))
            is_command = name in _COMMAND_FIELDS and (is_program or location[-1] == "argv")
            in_field = in_request if name in SIZED_FIELDS else user_data
            if (name not in open_fields or is_command) and in_field.is_in(_compile(text)):
                yield (*task.spec_path, *location)
    awaited = iter_strings(task.data.get("awaits"), (*task.task_path, "awaits"))
    yield from (location for location, text in awaited if user_data.is_in(_compile(text)))
    if task.for_each is not None:
        sources = [task.for_each.glob or "", *(file for _, file in task.for_each.files)]
        yield from ((*task.task_path, "for_each") for text in sources if user_data.can_leave_run(_compile(text)))


def _find_evaluated_arguments(task: TaskSpec, user_data: _UserData) -> Iterator[ValidationProblem]:
    """Hold `argv` to the rules for scripts, so that user data is not code for `sh -c`, `python -c` or the like."""
    for location in (("argv",), ("before", "argv"), ("after", "argv")):
        command = task.spec if len(location) == 1 else task.spec.get(location[0])
        argv = command.get("argv") if isinstance(command, dict) else None
        try:
            scan_script(" ".join(_quote_argument(str(argument), user_data) for argument in argv or ()))
        except UnsafeTemplateError as error:
            yield ValidationProblem((*task.spec_path, *location), f"in this application, a user's value {error}")


def _quote_argument(text: str, user_data: _UserData) -> str:
    """Return an argument as a word of a script, with a placeholder for each of its templates if it has user data."""
    template = _compile(text)
    if not user_data.is_in(template):
        return shlex.quote(text)
    return "".join(shlex.quote(piece) if isinstance(piece, str) else PLACEHOLDER for piece in template.pieces)


def _iter_checked(kind: TaskKind, spec: Mapping[str, Json]) -> Iterator[tuple[JsonPath, str]]:
    for name in sorted(_CHECKED_FIELDS.get(kind, frozenset())):
        yield from (pair for pair in iter_strings(spec.get(name), (name,)) if TEMPLATE_OPEN in pair[1])


def find_escapes(
    kind: TaskKind,
    spec: Mapping[str, Json],
    context: Mapping[str, Json],
    gathered: Mapping[str, Sequence[Mapping[str, Json]]],
    path: JsonPath,
) -> Iterator[ValidationProblem]:
    """Yield a problem for each field of a launched task in which user data leads outside the run.

    Args:
        kind: The kind of the task.
        spec: Its unrendered spec, which has the field `launch`.
        context: The values of its templates.
        gathered: For each entry of `inputs` that gathers files, the further values for each file.
        path: The location of the spec in the definition.
    """
    launch = spec[LAUNCH_FIELD]
    user_data = _UserData(
        launch["text_params"], launch["own_variables"], launch["path_params"], launch["path_variables"]
    )
    for location, text in _iter_checked(kind, spec):
        field = str(location[0])
        variants = gathered.get(text, [{}]) if field == "inputs" else [{}]
        words = (word for values in variants for word in _iter_words(text, field, {**context, **values}, user_data))
        # A template that cannot be evaluated either fails the task, or is checked again once its values are known.
        with suppress(TemplateError):
            for word in words:
                if reason := _explain_escape(word, field, launch):
                    yield ValidationProblem((*path, field), f"{describe_value(word.text)} {reason}")
                    break


@dataclass(frozen=True, slots=True)
class _Word:
    """A rendered word that contains user data. Its `prefix` and its `suffix` are the author's."""

    prefix: str
    middle: str
    suffix: str

    @property
    def text(self) -> str:
        return self.prefix + self.middle + self.suffix


def _iter_words(text: str, field: str, context: Mapping[str, Json], user_data: _UserData) -> Iterator[_Word]:
    """Yield the words of a template that contain user data. A list gives one word for each of its items."""
    budget = TemplateOutputBudget()
    # A part of a word is either the author's text, or the alternatives that user data gives.
    words: list[list[str | list[str]]] = [[]]
    for piece in compile_template(text).pieces:
        if isinstance(piece, str):
            first, *others = _split_command(piece) if field in _COMMAND_FIELDS else [piece]
            words[-1].append(first)
            words += ([other] for other in others)
            continue
        value = evaluate(piece, context, budget)
        items = value if isinstance(value, (list, tuple)) else [value]
        texts = [item if isinstance(item, str) else _describe(item) for item in items]
        words[-1].append("".join(texts[-1:]) if _are_harmless(texts, piece, context, user_data) else texts)
    for parts in words:
        positions = [n for n, part in enumerate(parts) if isinstance(part, list)]
        for index in range(max((len(parts[n]) for n in positions), default=0)):
            texts = [part if isinstance(part, str) else part[index % len(part)] for part in parts]
            start = positions[0]
            end = positions[-1] + 1
            yield _Word("".join(texts[:start]), "".join(texts[start:end]), "".join(texts[end:]))


def _split_command(text: str) -> list[str]:
    """Return the words of an author's part of a command."""
    unquoted = _QUOTES_PATTERN.sub("", text)
    return _WORD_SEPARATOR_PATTERN.split(_CURRENT_DIRECTORY_PATTERN.sub(".", unquoted))


def _describe(value: Json) -> str:
    """Return the text of a value that is not a string. It is empty if the value has no text."""
    with suppress(TemplateError):
        return to_text(value, TemplateOutputBudget())
    return ""


def _are_harmless(
    texts: Sequence[str], expression: nodes.Expr, context: Mapping[str, Json], user_data: _UserData
) -> bool:
    """Return whether the results of an expression are the author's texts, or lie beside a user's path that it uses."""
    template = Template.from_expression(expression)
    if not user_data.can_leave_run(template):
        return True
    if user_data.has_free_text(template):
        return _list_own_texts(expression, context, user_data).issuperset(texts)
    paths = [context.get(name) for name in template.references.names.intersection(user_data.path_variables)]
    paths += (context["params"].get(name) for name in template.references.params.intersection(user_data.path_params))
    directories = tuple(f"{posixpath.dirname(path)}/" for _, path in iter_strings(paths, ()) if "/" in path[1:])
    return all(text.startswith(directories) and ".." not in text.split("/") for text in texts)


def _list_own_texts(expression: nodes.Expr, context: Mapping[str, Json], user_data: _UserData) -> set[str]:
    """Return the author's texts among which an expression such as `params.genomes[item.species]` can choose."""
    constants = [node.value for node in nodes.Output([expression]).find_all(nodes.Const)]
    names = Template.from_expression(expression).references.params
    names = names.difference(user_data.text_params, user_data.path_params)
    values = [*constants, *(context["params"].get(name) for name in names)]
    return {text for _, text in iter_strings(values, ()) if text.strip("./")}


def _explain_escape(word: _Word, field: str, launch: Mapping[str, Json]) -> str | None:
    """Return why a word is not allowed, as the rest of a sentence, or None if it is."""
    directory = word.prefix.rpartition("/")[0]
    if any(".." in unquote(text).split("/") for text in (word.text.removeprefix(directory), word.middle + word.suffix)):
        return "leads to a parent directory; remove the '..'"
    if _has_directory(word.prefix):
        return None
    # A program may also strip the prefix, as in `-o/etc` or `@/etc`.
    stripped = replace(word, prefix="")
    return _explain_bare_name(word, field, launch) or _explain_bare_name(stripped, field, launch)


def _has_directory(prefix: str) -> bool:
    """Return whether the start of a path or a URL names a directory other than the root and the current one."""
    directory = prefix.rpartition("/")[0]
    return bool(_URL_PATTERN.sub("", f"{directory}/", count=1).strip("./"))


def _explain_bare_name(word: _Word, field: str, launch: Mapping[str, Json]) -> str | None:
    """Do what `_explain_escape` does, for a word that the author has not confined to a directory."""
    if word.text.startswith("/") or _URL_PATTERN.match(word.text) or (field == "items" and has_scheme(word.text)):
        return "is an absolute path or a URL, which an application does not accept; upload the file, and use its name"
    if _OPTION_PATTERN.match(word.text) and not word.prefix:
        return "starts with '-', so a program would take it for an option; choose another value"
    path = normalize_path(word.text)
    top = path.partition("/")[0]
    is_deployed = any(matches_glob(top, name.partition("/")[0]) for name in launch["deployed_names"])
    is_whole_directory = bool(word.text) and not path
    if is_deployed or is_whole_directory or any(matches_glob(path, name) for name in launch["fixed_outputs"]):
        return _RESERVED_NAME
    return None if word.suffix else _explain_whole_name(path, field, launch)


def _explain_whole_name(path: str, field: str, launch: Mapping[str, Json]) -> str | None:
    """Do what `_explain_escape` does, for a relative path of which a user has also chosen the end."""
    if field in ("outputs", "log"):
        return "would let a user choose the whole name of a file; the application must add a directory or an extension"
    if is_selected(path, LAUNCH_FILES_DIR):
        return None
    if any(is_selected(path, pattern) for pattern in launch["own_outputs"]):
        return _RESERVED_NAME
    if _LOADED_FILE_PATTERN.search(path):
        return "is the name of a file that a program could load as code; choose another"
    return None
