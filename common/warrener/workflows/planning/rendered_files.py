"""The files that a job renders from its `templates`, such as the input deck of a simulation.

A value stands in such a file as it is, because no quoting suits every format. The file is therefore data, and a command
that would run it as code is refused.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import dropwhile, pairwise
from typing import Final

from warrener.core.shell_and_paths import normalize_path
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import ValidationProblem, format_name
from warrener.fs.confined_reader import ConfinedFileReader, UnreadableFileError
from warrener.workflows.command_words import list_argument_words, split_pipelines
from warrener.workflows.spec.directory import to_wildcards
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.spec.task_kinds import prefers_project_dir
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.shell_scanner import LAUNCHERS

_INTERPRETER_PATTERN: Final = re.compile(
    r"(?:ba|da|a|k|z|t?c|fi)?sh|source|python[0-9.]*|perl|ruby|node|R|Rscript|julia|sbatch|qsub"
)
_FILE_OPTION_PATTERN: Final = re.compile(r"[gm]?awk|sed|g?make")
"""Matches the programs that run the file after `-f`."""
_PREFIX_PATTERN: Final = re.compile(
    r"\w+=.*|if|then|elif|else|while|until|do|[!{]|command|exec|time|env|nohup", re.DOTALL
)
_LOADED_NAME_PATTERN: Final = re.compile(r".*\.py|(?:GNUm|[Mm])akefile|\.Rprofile")
"""Matches the files that a program runs although its command does not name them."""


def names_template_file(text: str) -> bool:
    """Return whether an entry of `templates` is the name of a file. A text has a template or a line break."""
    return TEMPLATE_OPEN not in text and "\n" not in text


def inline_template_files(
    definition: dict[str, Json], directory: ConfinedFileReader, problems: list[ValidationProblem]
) -> dict[str, Json]:
    """Return a definition, which need not be valid, with the text of each file that `templates` names."""
    if not isinstance(definition.get("tasks"), dict):
        return definition
    tasks = dict(definition["tasks"])
    for task_name, task in tasks.items():
        if isinstance(task, dict) and isinstance(task.get("templates"), dict):
            templates = dict(task["templates"])
            for name, text in templates.items():
                try:
                    templates[name] = _read_template(text, directory) if isinstance(text, str) else text
                except UnreadableFileError as error:
                    problems.append(ValidationProblem(("tasks", task_name, "templates", name), str(error)))
            tasks[task_name] = {**task, "templates": templates}
    return {**definition, "tasks": tasks}


def _read_template(text: str, directory: ConfinedFileReader) -> str:
    if names_template_file(text):
        content = directory.read(text)
        return "{{ '' }}" + content if names_template_file(content) else content
    pattern = to_wildcards(text)
    is_path = re.fullmatch(r"[\w*][\w*./-]*", pattern) and re.search(r"[A-Za-z]", pattern) and "**" not in pattern
    if is_path and any(directory.path.glob(pattern)):
        raise UnreadableFileError(
            f"{format_name(text)} looks like the name of a template file, which cannot vary; write one task for each "
            "file, or end the value with a line break if it is the text itself"
        )
    return text


def check_rendered_files(task: TaskSpec) -> Iterator[ValidationProblem]:
    """Yield the problems of a parsed task's `templates`."""
    job = task.spec
    others = {normalize_path(name): field for field in ("files", "inputs") for name in job.get(field, ())}
    for name, text in job.get("templates", {}).items():
        path = normalize_path(name)
        if names_template_file(text):
            message = f"{format_name(text)} is the name of a file, which is read only when the workflow is a file too"
        elif path in others:
            message = f"{name} is also in {others[path]}; keep one of them"
        elif prefers_project_dir(job.get("workdir"), job.get("function")):
            message = f"in the project, other items and runs would overwrite {name}; set workdir: private"
        elif _is_executed(job, path):
            message = (
                f"{name} would be run as code, and a value in it could become a command; put the code into files, and "
                "pass it the values as arguments or in env"
            )
        else:
            continue
        yield ValidationProblem((*task.spec_path, "templates", name), message)


def _is_executed(job: Mapping[str, Json], path: str) -> bool:
    if _LOADED_NAME_PATTERN.fullmatch(posixpath.basename(path)) or normalize_path(job.get("script", "")) == path:
        return True
    for command in (one for one in (job, job.get("before"), job.get("after")) if isinstance(one, Mapping)):
        argv = command.get("argv")
        pipelines = [[[*map(str, argv)]]] if isinstance(argv, list) else []
        pipelines += split_pipelines(to_wildcards(command.get("shell") or ""))
        if any(_runs_file(pipeline, path) for pipeline in pipelines):
            return True
    return False


def _runs_file(pipeline: Sequence[Sequence[str]], path: str) -> bool:
    """Return whether one of the commands of a pipeline runs a file as code."""
    is_mentioned = any(_to_path(word.text) == path for argv in pipeline for word in list_argument_words(argv))
    for argv in pipeline if is_mentioned else ():
        words = [*dropwhile(_PREFIX_PATTERN.fullmatch, argv)]
        if words and (_to_path(words[0]) == path or words[0] == "eval"):
            return True
        if words[:1] == ["chmod"] and path in map(_to_path, words):
            return True
        for n, word in enumerate(words):
            program = "source" if word == "." and not n else posixpath.basename(word)
            arguments = words[n + 1 :]
            is_command = not n or words[0] in LAUNCHERS
            if _FILE_OPTION_PATTERN.fullmatch(program) and ("-f", path) in pairwise(map(_to_path, arguments)):
                return True
            if _INTERPRETER_PATTERN.fullmatch(program) and _is_given_as_code(
                program, arguments, path, is_command=is_command
            ):
                return True
    return False


def _is_given_as_code(program: str, arguments: Sequence[str], path: str, *, is_command: bool) -> bool:
    """Return whether an interpreter runs a file that its pipeline mentions, as its script or as its standard input."""
    is_shell = program.endswith("sh")
    for n, word in enumerate(arguments):
        if is_shell and re.fullmatch(r"-[a-z]*c", word):
            script = "".join(arguments[n + 1 : n + 2])
            return script.startswith("$(") or any(_runs_file(one, path) for one in split_pipelines(script))
        if word in ("-", "-s") or _to_path(word) == path:
            return True
        if (not is_shell and word in ("-c", "-e", "-m")) or re.fullmatch(r"[^-].*[./].*|[*$].*", word):
            return False  # It has other code to run.
    return is_command  # Otherwise the word is more likely a value, such as `node`.


def _to_path(word: str) -> str:
    return normalize_path(word.removeprefix("$PWD/").removeprefix("${PWD}/"))
