"""Checks and renders the templates of a job, whose commands can refer to its files and resources.

`inputs`, `outputs` and `resources` are rendered first. The results are then values for the commands, like any
parameter, so nothing is rendered twice.

In `resources`, `timeout` and `target_options`, `inputs` has only the total size of the inputs. A worker measures it
once the job is known to run. Until then, the job is rendered without the values that use it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from jinja2 import nodes

from warrener.core.shell_and_paths import get_input_path
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    MAX_PROBLEMS,
    JsonPath,
    ValidationProblem,
    describe_value,
    format_name,
    format_path,
    suggest_name,
)
from warrener.model.resources import MIB
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.resource_suggestions import FIRST_MEMORY_BYTES
from warrener.workflows.planning.item_paths import ItemPath, has_empty_name
from warrener.workflows.spec.job_files import FILE_FIELDS, FILE_LAYOUT_FIELD, list_file_locations
from warrener.workflows.spec.paths import check_declared_path
from warrener.workflows.spec.resources import ResourcesSpec
from warrener.workflows.spec.task_kinds import JOB_VARIABLES, LITERAL_FIELDS, SIZED_FIELDS
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import (
    Template,
    TemplateReferences,
    compile_template,
    iter_strings,
    render_value,
)
from warrener.workflows.templates.evaluator import evaluate
from warrener.workflows.templates.filters import FileList, FilePattern, TemplateError, TemplateOutputBudget, to_text
from warrener.workflows.templates.shell_scripts import (
    ScriptTemplate,
    build_option_string_error,
    compile_script,
    is_option_string,
)

_PATH_LISTS: Final = {"produced": "inputs", "temporary": "outputs", "optional": "outputs"}
_HOOK_FIELDS: Final = ("before", "after")
GATHERED_KEY: Final = "gathered inputs"
"""The entry of a job's context that holds `SelectedInputs.gathered`."""
GRANTED_KEY: Final = "granted resources"
"""The entry of a job's context that holds the resources of an attempt. No template can name it."""
INPUT_SIZE_KEY: Final = "input size"
"""The entry of a job's context that holds the total size of its inputs in bytes, once that is known."""
_SIZE_NAME: Final = "size_mib"
_RESOURCE_NAMES: Final = ("cpus", "memory", "memory_mib")
_FIELDS_WITH_JOB_VARIABLES: Final = frozenset({"shell", "argv", "args", "env", "templates", *_HOOK_FIELDS})
UNQUOTED_FIELD: Final = "unquoted"
"""The field of a parsed job that says which values of its scripts go without quotes; see `unquoted_values.py`."""
SCRIPT_LOCATIONS: Final = frozenset({("shell",), *((hook, "shell") for hook in _HOOK_FIELDS)})


def can_use_job_variables(location: JsonPath) -> bool:
    """Return whether a template at a location in the job section can use `inputs`, `outputs` and `resources`."""
    return location[0] in _FIELDS_WITH_JOB_VARIABLES


def compile_command_template(
    job: Mapping[str, Json], location: JsonPath, text: str, *, has_auto_memory: bool
) -> Template:
    """Compile a template in a command or an environment variable of a job.

    Args:
        job: The parsed job.
        location: The location of the template in the job section.
        text: The template.
        has_auto_memory: Whether the job has `memory: auto`, which is not among its fields.

    Raises:
        TemplateError: If the template is invalid, is unsafe in a script, or names a file that the job does not have.
    """
    template = compile_template(text)
    if location in SCRIPT_LOCATIONS:
        _compile_job_script(job, location, text)
    if template.references.names.isdisjoint(JOB_VARIABLES):
        return template
    expressions = nodes.Output([piece for piece in template.pieces if not isinstance(piece, str)])
    for variable in FILE_FIELDS:
        if variable in template.references.names and variable not in job:
            raise TemplateError(f"the task has no {variable}; declare them, as in {variable}: [PATH, …]")
    for node in expressions.find_all((nodes.Getattr, nodes.Getitem)):
        match node:
            case (
                nodes.Getattr(node=nodes.Name(name=variable), attr=name)
                | nodes.Getitem(node=nodes.Name(name=variable), arg=nodes.Const(value=str(name)))
            ) if variable in JOB_VARIABLES:
                _check_name(job, variable, name, has_auto_memory=has_auto_memory)
    return template


def _compile_job_script(job: Mapping[str, Json], location: JsonPath, text: str) -> ScriptTemplate:
    plain = job[UNQUOTED_FIELD]["scripts"].get(location[0], ()) if UNQUOTED_FIELD in job else ()
    return compile_script(text, plain)


def is_number(value: Json) -> bool:
    """Return whether a value is a number, which true and false are not."""
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def look_up(value: Json, keys: Sequence[str | int]) -> Json:
    """Return the part of a value to which some keys lead, or None. In a list of rows, a name gives a column."""
    for key in keys:
        if isinstance(value, Mapping):
            value = value.get(str(key))
        elif isinstance(value, list) and isinstance(key, str):
            value = [look_up(row, [key]) for row in value]
        else:
            value = value[key] if isinstance(value, list) and isinstance(key, int) and key < len(value) else None
    return value


def compile_request_template(job: Mapping[str, Json], text: str) -> Template:
    """Compile a template in one of the `SIZED_FIELDS` of a job. Raise `TemplateError` if it is invalid."""
    template = compile_template(text)
    if "inputs" not in template.references.names:
        return template
    if not job.get("inputs"):
        raise TemplateError("the task has no inputs; declare them, as in inputs: [PATH, …]")
    expressions = nodes.Output([piece for piece in template.pieces if not isinstance(piece, str)])
    sizes = {id(node.node) for node in expressions.find_all(nodes.Getattr) if node.attr == _SIZE_NAME}
    if any(node.name == "inputs" and id(node) not in sizes for node in expressions.find_all(nodes.Name)):
        raise TemplateError(f"only inputs.{_SIZE_NAME}, the total size of the inputs, is available here")
    return template


def reads_input_size(job: Mapping[str, Json]) -> bool:
    """Return whether a valid job needs the size of its inputs."""
    return any(_uses_inputs(text) for name in SIZED_FIELDS for _, text in iter_strings(job.get(name), ()))


def _uses_inputs(value: Json) -> bool:
    if not isinstance(value, str) or TEMPLATE_OPEN not in value or "inputs" not in value:
        return False
    with suppress(TemplateError):  # It is reported when the value is rendered.
        return "inputs" in compile_template(value).references.names
    return False


def _check_name(job: Mapping[str, Json], variable: str, name: str, *, has_auto_memory: bool) -> None:
    if variable == "resources":
        if name not in _RESOURCE_NAMES:
            raise TemplateError(
                f"a command can read only resources.cpus, memory and memory_mib, not resources.{format_name(name)}; "
                "write the value itself, or use a parameter in both places"
            )
        if name != "cpus" and not has_auto_memory and "memory" not in (job.get("resources") or ()):
            raise TemplateError("the command uses the task's memory, but it requests none; set memory, such as 4GiB")
        return
    known = job.get(FILE_LAYOUT_FIELD, {}).get(variable)
    if variable == "inputs" and name == _SIZE_NAME and not (isinstance(known, Mapping) and name in known):
        raise TemplateError(f"inputs.{_SIZE_NAME} is available only in resources, timeout and target_options")
    if not known:
        raise TemplateError(
            f"{variable} has no '{format_name(name)}'; to name the files, write {variable}: "
            f"{{{format_name(name)}: PATH}}"
        )
    if name not in known:
        hint = suggest_name(name, known) or f"; it has {', '.join(map(format_name, list(known)[:8]))}"
        raise TemplateError(f"{variable} has no '{format_name(name)}'{hint}")


@dataclass(slots=True)
class JobRenderer:
    """Renders the templates of one job, and adds their errors to `problems`."""

    job: Mapping[str, Json]
    context: Mapping[str, Json]
    budget: TemplateOutputBudget
    path: JsonPath
    problems: list[ValidationProblem]
    keep_deferred: bool
    """Whether to leave the templates that need the results of other tasks as they are."""
    hides_resources: bool = False
    """Whether a text that reads `resources` is described instead of rendered; see `describe_commands`."""
    _unavailable: set[str] = field(default_factory=set)
    """The job variables that have no value, because their own templates are deferred or have failed."""
    _entries: dict[str, dict[str, Json]] = field(default_factory=dict)
    """The rendered entries of `inputs` and of `outputs`, by their text. The `_PATH_LISTS` refer to them."""

    def render(self) -> dict[str, Json]:
        """Return the job with its templates rendered, and with `inputs` and `outputs` as flat lists."""
        rendered: dict[str, Json] = {}
        variables: dict[str, Json] = {}
        for name, value in self.job.items():
            if name in FILE_FIELDS:
                files = self._render_files(name)
                variables[name] = _to_local_paths(files)
                rendered[name] = [file.text if isinstance(file, FilePattern) else file for file in files]
            elif name in LITERAL_FIELDS[TaskKind.JOB] or name in _PATH_LISTS:
                rendered[name] = value
            elif name in SIZED_FIELDS:
                rendered[name] = self._render_request(name, value)
            elif name not in _FIELDS_WITH_JOB_VARIABLES:
                rendered[name] = render_value(
                    value,
                    self.context,
                    self.budget,
                    (*self.path, name),
                    self.problems,
                    keep_deferred=self.keep_deferred,
                )
        for text in (text for text, files in self.context.get(GATHERED_KEY, {}).items() if not files):
            self._entries["inputs"][text] = ItemPath(text, self.context).render(self.context)  # No leftover stands in.
        for name in _PATH_LISTS.keys() & self.job.keys():
            files = _flatten([self._entries.get(_PATH_LISTS[name], {}).get(text, text) for text in self.job[name]])
            rendered[name] = [file.text if isinstance(file, FilePattern) else file for file in files]
        resources = _to_resource_variables(self.context.get(GRANTED_KEY, rendered.get("resources")))
        self.context = {**self.context, **variables, "resources": resources}
        job = {
            name: rendered[name] if name in rendered else self._render_command_field(value, (name,))
            for name, value in self.job.items()
        }
        job.pop(UNQUOTED_FIELD, None)
        if templates := job.pop("templates", None):
            job |= {"files": {**job.get("files", {}), **templates}, "rendered_files": [*templates]}
        if "script" in job:
            job["file_groups"] = {name: _list_groups(files) for name, files in variables.items()}
        return job

    def _render_request(self, name: str, value: Json) -> Json:
        context = self.context
        if INPUT_SIZE_KEY in context:
            context = {**context, "inputs": {_SIZE_NAME: math.ceil(context[INPUT_SIZE_KEY] / MIB)}}
        elif isinstance(value, Mapping):
            value = {key: item for key, item in value.items() if not _uses_inputs(item)}
        elif _uses_inputs(value):
            return None
        path = (*self.path, name)
        return render_value(value, context, self.budget, path, self.problems, keep_deferred=self.keep_deferred)

    def _render_text(self, text: Json, location: JsonPath, render: Callable[[str], Json]) -> Json:
        """Return `render(text)` if the text has templates that can be rendered now, and otherwise the text."""
        if not isinstance(text, str) or TEMPLATE_OPEN not in text:
            return text
        if len(self.problems) <= MAX_PROBLEMS:
            try:
                references = compile_template(text).references
                if self.hides_resources and "resources" in references.names:
                    return {"text": text, "values": _list_values(text, self.context, self.budget)}
                if not (self.keep_deferred and references.is_deferred) and references.names.isdisjoint(
                    self._unavailable
                ):
                    return render(text)
            except TemplateError as problem:
                self.problems.append(ValidationProblem((*self.path, *location), str(problem)))
        if location[0] in FILE_FIELDS:
            self._unavailable.add(str(location[0]))
        return text

    def _render_files(self, variable: str) -> FileList:
        is_input = variable == "inputs"
        entries: list[Json] = []
        for text, location in zip(self.job[variable], list_file_locations(self.job, variable), strict=True):
            if is_input and (files := self.context.get(GATHERED_KEY, {}).get(text)) is not None:
                entries.append(
                    self._render_text(text, location, partial(self._render_gathered, files)) if files else FileList(())
                )
            elif TEMPLATE_OPEN in text:
                entries.append(
                    self._render_text(text, location, partial(self._render_path, self.context, is_input=is_input))
                )
            else:
                entries.append(FilePattern(tuple(text.split("*")), is_input) if "*" in text else text)
        self._entries[variable] = dict(zip(self.job[variable], entries, strict=True))
        layout = self.job.get(FILE_LAYOUT_FIELD, {}).get(variable)
        names = {
            name: entries[group] if isinstance(group, int) else _flatten([entries[n] for n in group])
            for name, group in (layout.items() if isinstance(layout, Mapping) else ())
        }
        return FileList(_flatten(entries), names)

    def _render_gathered(self, files: Sequence[Mapping[str, Json]], text: str) -> FileList:
        return _flatten([self._render_path({**self.context, **values}, text, is_input=True) for values in files])

    def _render_path(self, context: Mapping[str, Json], text: str, *, is_input: bool) -> str | FilePattern | FileList:
        """Render an entry of `inputs` or `outputs`. It is a pattern only if its author wrote a `*` in it."""
        template = compile_template(text)
        if is_input and len(self.job["inputs"]) > 1 and has_empty_name(template, context):
            return FileList(())
        if any(isinstance(piece, str) and "*" in piece for piece in template.pieces):
            parts = [""]
            for piece in template.pieces:
                first, *rest = (
                    piece.split("*")
                    if isinstance(piece, str)
                    else [to_text(evaluate(piece, context, self.budget), self.budget)]
                )
                parts[-1:] = [parts[-1] + first, *rest]
            pattern = FilePattern(tuple(parts), is_input)
            _check_path(self.budget.consume_text(pattern.text), is_input=is_input)
            return pattern
        value = template.render(context, self.budget)
        if isinstance(value, (list, tuple)):
            return FileList(_check_path(path, is_input=is_input) for path in value)
        return _check_path(value, is_input=is_input)

    def _render_command_field(self, value: Json, location: JsonPath) -> Json:
        if location in SCRIPT_LOCATIONS:
            return self._render_text(value, location, partial(self._render_script, location))
        if location == ("templates",):
            render_file = self._render_file
            return {name: self._render_text(text, (*location, name), render_file) for name, text in value.items()}
        if isinstance(value, Mapping):
            return {name: self._render_command_field(item, (*location, name)) for name, item in value.items()}
        if isinstance(value, (list, tuple)):  # These are arguments. A template that gives a list adds all its items.
            words = (self._render_text(item, (*location, n), self._render_argument) for n, item in enumerate(value))
            return list(_flatten(list(words)))
        is_variable = location[0] == "env" and len(location) > 1
        is_hook = location[-1] in _HOOK_FIELDS and not is_variable
        render = self._render_variable if is_variable else self._render_hook if is_hook else self._render_value
        return self._render_text(value, location, render)

    def _render_script(self, location: JsonPath, text: str) -> str:
        for lookup in self.job[UNQUOTED_FIELD]["numbers"] if UNQUOTED_FIELD in self.job else ():
            value = look_up(self.context, lookup)
            for part in value if isinstance(value, list) else [value]:
                if part is not None and not is_number(part):
                    raise TemplateError(
                        f"{format_path(tuple(lookup))} is {describe_value(part)}, but must be a number, because it "
                        "stands in the script where text could run as code"
                    )
        return _compile_job_script(self.job, location, text).render(self.context, self.budget)

    def _render_file(self, text: str) -> str:
        return to_text(self._render_value(text), self.budget)

    def _render_value(self, text: str) -> Json:
        return compile_template(text).render(self.context, self.budget)

    def _render_argument(self, text: str) -> Json:
        value = self._render_value(text)
        (first, *others) = compile_template(text).pieces
        if not others and not isinstance(first, (str, nodes.Const)) and is_option_string(first, value):
            raise build_option_string_error(format_name(text), value)
        return value

    def _render_variable(self, text: str) -> Json:
        value = self._render_value(text)
        return to_text(value, self.budget) if isinstance(value, FileList) else value

    def _render_hook(self, text: str) -> Json:
        value = self._render_value(text)
        if isinstance(value, Mapping) and "shell" in value:
            raise TemplateError(
                "a script cannot come from a value; write {shell: SCRIPT}, with templates in the script"
            )
        return value


def describe_commands(
    job: Mapping[str, Json], context: Mapping[str, Json], budget: TemplateOutputBudget
) -> dict[str, Json]:
    """Return the commands and variables of a job that renders without errors, in a form for its cache key.

    A text that reads `resources` stays as it is written, beside the other values that it uses. Rendering it with
    fixed amounts instead would hide an edit of a branch that those amounts do not select.
    """
    rendered = JobRenderer(job, context, budget, (), [], keep_deferred=False, hides_resources=True).render()
    return {name: value for name, value in rendered.items() if name in _FIELDS_WITH_JOB_VARIABLES}


def _list_values(text: str, context: Mapping[str, Json], budget: TemplateOutputBudget) -> list[Json]:
    """Return the value of each template in a text, or for one that reads `resources`, the other values that it uses."""
    return [
        _select_values(references, context)
        if "resources" in (references := Template.from_expression(piece).references).names
        else _describe_files(evaluate(piece, context, budget))
        for piece in compile_template(text).pieces
        if not isinstance(piece, str)
    ]


def _select_values(references: TemplateReferences, context: Mapping[str, Json]) -> dict[str, Json]:
    values = {name: _describe_files(context.get(name)) for name in references.names - {"resources"}}
    fields = {"params": references.params, "run": references.run | references.run_status, "tasks": references.tasks}
    for variable, used in fields.items():
        values[variable] = context[variable] if "*" in used else {name: context[variable].get(name) for name in used}
    return values


def _describe_files(value: Json) -> Json:
    if isinstance(value, FileList):
        return [[*map(_describe_files, value)], {name: _describe_files(one) for name, one in value.names.items()}]
    if isinstance(value, (list, tuple)):
        return [*map(_describe_files, value)]
    return value.parts if isinstance(value, FilePattern) else value


def _to_local_paths(files: Json) -> Json:
    """Replace the URLs in a job's files with the paths of their downloads."""
    if isinstance(files, FileList):
        return FileList(map(_to_local_paths, files), {name: _to_local_paths(one) for name, one in files.names.items()})
    if isinstance(files, FilePattern):
        return FilePattern((get_input_path(files.parts[0]), *files.parts[1:]), files.is_input)
    return get_input_path(files)


def _list_groups(files: FileList) -> list[Json]:
    """Return an entry of `JobSpec.file_groups`."""
    return [[name, len(group) if isinstance(group, list) else None] for name, group in files.names.items()]


def _flatten(entries: list[Json]) -> FileList:
    return FileList(item for entry in entries for item in (entry if isinstance(entry, (list, tuple)) else [entry]))


def _check_path(value: Json, *, is_input: bool) -> str:
    if not isinstance(value, str):
        raise TemplateError(f"expected a path or a list of paths, got {describe_value(value)}")
    try:
        check_declared_path(value, is_input=is_input)
    except ValueError as error:
        raise TemplateError(str(error)) from error
    return value


def _to_resource_variables(resources: Json) -> dict[str, Json]:
    """Return the variable `resources`. An invalid request is reported with the job."""
    cpus = memory_bytes = None
    with suppress(ValueError):
        if resources:
            request = ResourcesSpec.model_validate(resources)
            cpus = request.cpus
            memory_bytes = request.memory
    memory_mib = (memory_bytes or FIRST_MEMORY_BYTES) // MIB  # `memory: auto` has an amount only in an attempt.
    return {"cpus": math.ceil(cpus or 1), "memory": f"{memory_mib}M", "memory_mib": memory_mib}
