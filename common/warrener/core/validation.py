"""Problems in the input of people: each with its place, in plain words, with the nearest known word."""

from __future__ import annotations

import difflib
import math
import typing
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from pydantic import BaseModel, ValidationError

Json = Any
Path = tuple[str | int, ...]
"""The place of a value in JSON: the keys and positions that lead to it."""

MAX_DEPTH = 64
_SHORT = 40
_FEW_FIELDS = 12
_ITEMS_AT = 3
"""The deepest nesting of a definition or a parameter."""
_MAX_LISTED = 50
ENOUGH = 200
"""After this many problems the others are not examined closely, because good explanations take time."""
CANDIDATES = 300
_MAX_HINTS = 20


@dataclass(frozen=True, slots=True)
class Problem:
    """One fault, with its place."""

    path: Path
    says: str
    word: str = ""
    """The possible misspelling. `sentences` looks for the nearest of the `known` words; to do so here would cost too
    much."""
    known: Iterable[object] = field(default=(), repr=False, compare=False)


def join(path: Iterable[object]) -> str:
    """Write a place as people do: `tasks.plot.job.argv[2]`."""
    text = ""
    for step in path:
        text += f"[{step}]" if isinstance(step, int) else f".{printable(step)}" if text else printable(step)
    return text


def as_written(path: Path) -> Path:
    """Turn a place in a section into its place in the workflow: `stage` is the list of its items."""
    is_item = len(path) > _ITEMS_AT and path[0] == "tasks" and path[2 : _ITEMS_AT + 1] == ("stage", "items")
    return path[:_ITEMS_AT] + path[_ITEMS_AT + 1 :] if is_item else path


def dotted(path: Path) -> str:
    """Write the place of a problem, for definitions without lines."""
    return join(path) or "the workflow"


def sentences(problems: Iterable[Problem], place: typing.Callable[[Path], str] = dotted) -> list[str]:
    """Write a bounded number of problems as sentences, without repetitions."""
    unique = {f"{place(as_written(problem.path))}: {problem.says}": problem for problem in problems}
    told = [
        f"{says}{meant(problem.word, problem.known) if problem.word and n < _MAX_HINTS else ''}"
        for n, (says, problem) in enumerate(islice(unique.items(), _MAX_LISTED))
    ]
    return told if len(unique) <= _MAX_LISTED else [*told, f"… and {len(unique) - _MAX_LISTED} more problems"]


def in_order(problems: Iterable[Problem], definition: Json) -> list[Problem]:
    """Sort problems by their places in the input."""
    orders: dict[int, dict[object, int]] = {}

    def place(problem: Problem) -> list[int]:
        here, steps = definition, []
        for step in as_written(problem.path):
            if isinstance(here, dict):
                if id(here) not in orders:
                    orders[id(here)] = {name: n for n, name in enumerate(here)}
                steps.append(orders[id(here)].get(step, -1))
                here = here.get(step)
            elif isinstance(here, list) and isinstance(step, int) and 0 <= step < len(here):
                steps.append(step)
                here = here[step]
            else:
                break
        return steps

    return sorted(problems, key=place)


def meant(word: object, known: Iterable[object]) -> str:
    """Return `; did you mean 'x'?` if one of the known words is near, otherwise an empty text."""
    some = [str(name) for _, name in zip(range(CANDIDATES), known, strict=False)]
    near = difflib.get_close_matches(str(word)[:40], some, n=1, cutoff=0.6)
    return f"; did you mean '{printable(near[0])}'?" if near else ""


def printable(word: object) -> str:
    """Return a name for use in a sentence: bounded, and without signs that steer a terminal."""
    text = str(word)
    shown = "".join(letter if letter.isprintable() else "�" for letter in text[:60])
    return shown if len(text) <= len(shown) else f"{shown}…"


def show(value: Json) -> str:
    """Show a value within a sentence: its type, and its beginning."""
    if value is None:
        return "nothing (null)"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return f"the text {value[:40]!r}"
    if isinstance(value, (int, float)):
        return f"the number {str(value)[:40]}" if abs(value) < 10**40 else "a huge number"
    return "a list" if isinstance(value, (list, tuple)) else "a mapping" if isinstance(value, Mapping) else "no JSON"


def not_json(value: Any, path: Path = ()) -> Iterator[Problem]:
    """Yield values that cannot travel or be stored: no JSON, too deep, or text that no database takes."""
    left: list[tuple[Any, Path]] = [(value, path)]
    while left:
        item, at = left.pop()
        if len(at) > MAX_DEPTH:
            yield Problem(at[:6], f"nested deeper than {MAX_DEPTH}")
        elif isinstance(item, str):
            yield from _unstorable(item, at)
        elif isinstance(item, dict):
            for key in item:
                if isinstance(key, str):
                    yield from _unstorable(key, at)
                else:
                    yield Problem(at, f"{show(key)} is used as a name; names are text, put it in quotes")
            left.extend((inner, (*at, str(key))) for key, inner in item.items())
        elif isinstance(item, (list, tuple)):
            left.extend((inner, (*at, n)) for n, inner in enumerate(item))
        elif isinstance(item, float) and not math.isfinite(item):
            yield Problem(at, "a number must be finite")
        elif isinstance(item, int) and abs(item) >= 2**63 and not isinstance(item, bool):
            yield Problem(at, "a whole number lies between -2^63 and 2^63; write a larger one as text")
        elif item is not None and not isinstance(item, (bool, int, float)):
            yield Problem(at, f"a Python {type(item).__name__} is no JSON value; use text, numbers, lists and mappings")


def _unstorable(text: str, path: Path) -> Iterator[Problem]:
    if "\0" in text:
        yield Problem(path, "text cannot contain the character NUL")
    try:
        text.encode()
    except UnicodeEncodeError:
        yield Problem(path, "text contains half a character (a lone surrogate)")


# ── pydantic's findings in plain words ──────────────────────────────────────────────────────────────────────

_WANTED = {
    "string_type": "text",
    "int_type": "a whole number",
    "int_parsing": "a whole number",
    "int_parsing_size": "a whole number of fewer digits",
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

_OF_OTHERS = {
    **dict.fromkeys(
        ("depends_on", "depends", "dependencies", "after", "upstream", "wait_for"), "write needs: [TASK, …]"
    ),
    **dict.fromkeys(
        ("command", "cmd", "run", "script", "exec", "entrypoint", "bash", "sh"),
        "a command is job: {argv: [PROGRAM, ARGUMENT, …]} or job: {shell: SCRIPT}",
    ),
    **dict.fromkeys(
        ("times", "attempts", "max_attempts", "max_retries", "retries", "tries", "limit"), "write retry: 3"
    ),
    **dict.fromkeys(
        ("cwd", "workdir", "working_dir", "chdir", "dir"), "a job runs in the folder of its run; cd in shell"
    ),
    **dict.fromkeys(
        ("gpus", "gpu", "memory", "mem", "ram", "cpus", "cpu", "cores", "ntasks", "nodes", "threads"),
        "write job: {resources: {cpus: 4, memory: 8GiB}}",
    ),
    **dict.fromkeys(
        ("with_items", "with_sequence", "loop", "for_each", "sweep", "array", "scatter", "expand"),
        "a task has for_each: [ITEM, …]",
    ),
    **dict.fromkeys(
        ("cron", "every", "interval", "schedule_interval", "at"),
        "a workflow has schedule: {cron: LINE} or {every: 1h}; see docs/schedules.md",
    ),
    **dict.fromkeys(("steps", "jobs", "stages", "dag", "rules", "processes"), "write tasks: {NAME: …}"),
    **dict.fromkeys(
        ("on_failure", "on_success", "on_error", "on_exit", "trigger_rule", "ignore_errors", "allow_failure"),
        "a task that follows a failure has join: all_done; see docs/branches.md",
    ),
    **dict.fromkeys(("if", "unless", "condition"), "a task has when: EXPRESSION"),
    "start_date": "a schedule has from: DATE",
    "catchup": "a schedule has misfire: all, and catch_up: 3d; `warrener backfill` runs the past",
    "sources": "a file of sources is checked by `warrener sources apply FILE --dry-run`",
    "hold": "a task that waits for a person has approve: true",
    "switch": "a task of its own is switch: {cases: {EXPRESSION: NAME}}",
    "limits": "a task has limits: [NAME], beside its job:",
    **dict.fromkeys(("vars", "variables", "inputs", "parameters", "arguments", "with"), "write params: {NAME: VALUE}"),
    **dict.fromkeys(("time_limit", "walltime", "max_time", "timeout_s", "time"), "write timeout: 10m"),
    **dict.fromkeys(("docker", "singularity", "apptainer"), "containers are not built yet"),
    **dict.fromkeys(("pip", "dependencies_file", "pip_install"), "write env: {requirements: [PACKAGE==VERSION]}"),
    "name": "a name stands before its colon: workflow: NAME, tasks: {NAME: …}",
    "id": "a name stands before its colon: workflow: NAME, tasks: {NAME: …}",
}
"""Words of other systems, and our words for them."""


def findings(error: ValidationError, model: type[BaseModel], path: Path) -> Iterator[tuple[Problem, Json]]:
    """Yield pydantic's findings in plain words, each with the faulty value."""
    for found in error.errors(include_url=False)[:ENOUGH]:
        where = tuple(step for step in found["loc"] if step != "[key]")
        if found["type"] == "too_short" and found["input"]:
            continue  # the items have problems of their own
        if found["type"] == "extra_forbidden":
            theirs = None if "resources" in where[:-1] else _OF_OTHERS.get(str(where[-1]))
            known = _fields(model, where[:-1])
            hint = f"; {theirs}" if theirs else meant(where[-1], known) or _listed(known)
            says = f"unknown field '{printable(where[-1])}'{hint}"
            yield Problem((*path, *where), says), None
        elif found["type"] == "missing":
            yield Problem((*path, *where[:-1]), _lacking(str(where[-1]))), None
        else:
            yield Problem((*path, *where), in_words(found)), found["input"]


def _lacking(name: str) -> str:
    if name == "argv":
        return "says no command: write argv: [PROGRAM, ARGUMENT, …] or shell: SCRIPT"
    return f"the field '{name}' is missing"


def in_words(found: Mapping[str, Any]) -> str:  # noqa: C901, PLR0911 - one sentence for each sort of fault
    """Return a finding of pydantic in our own words."""
    kind, value, context = found["type"], found["input"], found.get("ctx", {})
    if kind in _WANTED:
        quotes = " (put it in quotes)" if kind == "string_type" and isinstance(value, (int, float)) else ""
        listed = (
            f"; write [{printable(', '.join(value.split()))}]"
            if kind == "tuple_type" and isinstance(value, str) and len(value) < _SHORT
            else ""
        )
        return f"expected {_WANTED[kind]}, got {show(value)}{quotes}{listed}"
    if kind in ("literal_error", "enum"):
        return f"expected {context['expected']}, got {show(value)}{meant(value, _choices(context['expected']))}"
    if kind in ("value_error", "assertion_error"):
        return str(context["error"])
    if kind in _BOUNDS:
        return f"must be {_BOUNDS[kind]} {context[_BOUND_OF[kind]]}, not {printable(value)}"
    if kind == "string_pattern_mismatch":
        return (
            f"{show(value)} cannot be taken: {_PATTERNS.get(context['pattern'], 'some sign in it has no place here')}"
        )
    if kind in ("too_short", "string_too_short"):
        least = context.get("min_length", 1)
        return "must not be empty" if least == 1 else f"must have at least {least} {_items(kind)}"
    if kind in ("too_long", "string_too_long"):
        return f"may have {context['max_length']:,} {_items(kind)} at most"
    if kind.startswith(("datetime", "timezone")):
        return f"expected a moment with its time zone, such as 2026-11-21T00:00:00Z, got {show(value)}"
    if kind == "instant":
        return str(found["msg"])
    if kind == "json_invalid":
        return f"cannot be read as JSON: {context['error']}"
    if kind == "extra_forbidden":
        return "there is no such field"
    if kind == "missing":
        return "is missing"
    return f"{show(value)} cannot be taken here"


_BOUNDS = {
    "greater_than_equal": "at least", "greater_than": "more than",
    "less_than_equal": "at most", "less_than": "less than",
}  # fmt: skip
_BOUND_OF = {"greater_than_equal": "ge", "greater_than": "gt", "less_than_equal": "le", "less_than": "lt"}
_PATTERNS = {
    r"^[a-z0-9](?:[a-z0-9-]{0,62}[a-z0-9])?$": "a name has 1 to 64 of a-z, 0-9 and -, and begins and ends without -",
    r"^[^\x00-\x1f\x7f]+$": "it must be one line, without control characters",
    r"^[^\x00-\x08\x0b-\x1f\x7f]*$": "it must be plain text, without control characters",
    r"^[^\x00-\x20\x7f,]{1,64}$": "a tag is one word of up to 64 characters, without blanks and commas",
    r"^[0-9a-hjkmnp-tv-z]{16}$": "the id of a run has 16 letters and digits",
    r"^[A-Za-z_][A-Za-z0-9_]{0,254}$": "a variable's name has letters, digits and _, and begins with no digit",
}
"""The sentence of each pattern of a field, for people."""


def _items(kind: str) -> str:
    return "characters" if kind.startswith("string") else "items"


def _choices(expected: str) -> list[str]:
    return [word.strip(" '") for word in expected.replace(" or ", ",").split(",")]


def _listed(fields: Sequence[str]) -> str:
    """List the fields that there are, if they are few."""
    return f"; there are {', '.join(fields)}" if 1 < len(fields) <= _FEW_FIELDS else ""


def _fields(model: type[BaseModel], where: tuple[str | int, ...]) -> list[str]:
    """List the fields of the model at a place within a model."""
    here: Any = model
    for step in where:
        if isinstance(step, int):
            continue
        if typing.get_origin(here) is dict:  # the step is a name that people choose
            here = typing.get_args(here)[1]
            continue
        fields = found.model_fields if (found := _model_in(here)) else {}
        here = next((field.annotation for name, field in fields.items() if step in (name, field.alias)), None)
    last = _model_in(here)
    return [field.alias or name for name, field in last.model_fields.items()] if last else []


def _model_in(annotation: Any) -> type[BaseModel] | None:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return annotation
    return next((model for part in typing.get_args(annotation) if (model := _model_in(part))), None)
