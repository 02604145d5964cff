"""Adapts the tasks of an included file to the `prefix` and the `params` of its entry in `include`.

The result is what an author would have written after copying the file: tasks with other names, and with values in place
of parameters. Nothing after the loader knows about includes. Templates are changed token by token, so that text which
merely looks like a reference stays as it is.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from jinja2 import nodes

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem
from warrener.workflows.spec.globs import is_glob
from warrener.workflows.spec.params import fill_defaults, find_missing_params, parse_params, validate_templated_layer
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_expression, compile_template, iter_strings, split_tokens
from warrener.workflows.templates.filters import TemplateError

_Token = tuple[str, str]
_ENTRY_PATH: JsonPath = ("include", "params")


class InvalidIncludeError(ValueError):
    """A task cannot be adapted. `path` is the location of the cause in the task."""

    def __init__(self, path: JsonPath, message: str) -> None:
        super().__init__(message)
        self.path = path


def bind_params(
    declarations: Mapping[str, Json],
    given: Mapping[str, Json],
    known: Collection[str],
    problems: list[ValidationProblem],
) -> dict[str, Json]:
    """Validate the `params` of an entry of `include`, and return them merged with their defaults.

    Args:
        declarations: The declarations of those parameters in the included file.
        given: The values. Those with templates are not validated.
        known: The names of all parameters of the file.
        problems: Gets the problems. Their paths start with `params` for a declaration, and else with `include`.
    """
    specs = parse_params(declarations, problems)
    problems.extend(
        ValidationProblem((*_ENTRY_PATH, name), "the file declares no such parameter", name, known)
        for name in given
        if name not in specs
    )
    for path, text in iter_strings(given, _ENTRY_PATH):
        try:
            if TEMPLATE_OPEN in text:
                compile_template(text)
        except TemplateError as error:
            problems.append(ValidationProblem(path, str(error)))
    if problems:
        return {}
    values = fill_defaults(specs, given)
    problems.extend(validate_templated_layer(specs, given, _ENTRY_PATH))
    problems.extend(find_missing_params(specs, values, _ENTRY_PATH))
    return values


class _Lookup(NamedTuple):
    """A `.key` or a `['key']`. `end` is the position of the next token."""

    key: str
    end: int


class _Expression(NamedTuple):
    """An adapted expression. `values` has the value of the parameter if the expression was nothing else."""

    text: str
    values: Sequence[Json] = ()


class TaskAdapter:
    """Adapts the tasks of one included file.

    Args:
        names: The new name of each of its tasks. References to other tasks stay as they are.
        values: The values that replace some of its parameters. They may have templates of the including file.
    """

    def __init__(self, names: Mapping[str, str], values: Mapping[str, Json]) -> None:
        self._names = names
        self._values = values

    def adapt(self, task: Json) -> Json:
        """Return a task as it is written, but adapted. Invalid parts are kept, and reported with the whole workflow.

        Raises:
            InvalidIncludeError: If a template uses the parameters without naming one.
        """
        adapted = self._adapt_value(task, ())
        switch = adapted.get("switch") if isinstance(adapted, dict) else None
        if isinstance(switch, dict) and "on" not in switch and isinstance(switch.get("cases"), dict):
            cases = switch["cases"].items()
            switch["cases"] = {self._adapt_expression(text, ("switch", "cases")).text: case for text, case in cases}
        return adapted

    def _adapt_value(self, value: Json, path: JsonPath) -> Json:
        if isinstance(value, dict):
            if path == ("for_each",) and value.get("literal"):
                return {
                    key: self._adapt_value(item, (*path, key)) if key == "key" else item for key, item in value.items()
                }
            return {key: self._adapt_value(item, (*path, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [self._adapt_value(item, (*path, n)) for n, item in enumerate(value)]
        return self._adapt_string(value, path) if isinstance(value, str) else value

    def _adapt_string(self, text: str, path: JsonPath) -> Json:
        match path:
            case ("description",) | ("files", *_):
                return text
            case ("needs", _) | ("needs", _, "task") | ("together", "with", *_):
                return self._names.get(text, text)
            case ("for_each",) | ("for_each", "over") | ("for_each", "matrix", _) if not is_glob(text):
                adapted = self._adapt_expression(text, path)
                is_literal = adapted.values and isinstance(adapted.values[0], (list, dict))
                return list(adapted.values[0]) if is_literal else adapted.text
            case ("when",) | ("switch", "on") | ("for_each", "key") | ("awaits", "match") | ("awaits", _, "match"):
                return self._adapt_expression(text, path).text
        return self._adapt_template(text, path)

    def _adapt_expression(self, text: str, path: JsonPath) -> _Expression:
        try:
            compile_expression(text)
        except TemplateError:
            return _Expression(text)
        [tokens] = _split_template(text.strip() if text.lstrip().startswith(TEMPLATE_OPEN) else _add_braces(text))
        assert not isinstance(tokens, str)
        adapted = self._adapt_tokens(tokens, path)
        is_changed = adapted.text != _join(tokens)
        return _Expression(f"{{{{{adapted.text}}}}}", adapted.values) if is_changed else _Expression(text)

    def _adapt_template(self, text: str, path: JsonPath) -> Json:
        if TEMPLATE_OPEN not in text:
            return text
        try:
            compile_template(text)
        except TemplateError:
            return text
        pieces = []
        for piece in _split_template(text):
            if isinstance(piece, str):
                pieces.append(piece)
                continue
            adapted = self._adapt_tokens(piece, path)
            # A script needs the template, which quotes the value. In a path, plain text can be matched with others.
            is_plain = (
                adapted.values and isinstance(adapted.values[0], str) and path[-1] != "shell" and path[0] != "templates"
            )
            pieces.append(adapted.values[0] if is_plain else f"{{{{{adapted.text}}}}}")
        return "".join(pieces)

    def _adapt_tokens(self, tokens: Sequence[_Token], path: JsonPath) -> _Expression:
        """Adapt the tokens between a pair of braces."""
        parts = []
        values = []
        position = 0
        previous = ""
        operands = 0
        while position < len(tokens):
            kind, text = tokens[position]
            position += 1
            is_variable = kind == "name" and previous != "."
            lookups = [*_iter_lookups(tokens, position)] if is_variable else []
            first = lookups[0].key if lookups else None
            if is_variable and text == "tasks" and first in self._names:
                text = f"tasks[{self._names[lookups[0].key]!r}]"
                position = lookups[0].end
            elif is_variable and text == "params" and first in self._values:
                value: Json = self._values
                for lookup in lookups:
                    if not isinstance(value, Mapping) or lookup.key not in value:
                        break
                    value = value[lookup.key]
                    position = lookup.end
                values.append(value)
                text = _format_value(value)
            elif is_variable and text == "params" and first is None and self._values:
                message = "in a file that is included with params, each use must name a parameter, as in params.NAME"
                raise InvalidIncludeError(path, message)
            parts.append(text)
            if kind != "whitespace":
                previous = text
                operands += 1
        return _Expression("".join(parts), values if operands == 1 else ())


def _add_braces(expression: str) -> str:
    return f"{{{{ {expression} }}}}"


def _join(tokens: Sequence[_Token]) -> str:
    return "".join(text for _, text in tokens)


def _split_template(text: str) -> Iterator[str | list[_Token]]:
    """Yield the plain parts of a valid template, and the tokens between each pair of braces."""
    tokens: list[_Token] = []
    for kind, value in split_tokens(text):
        if kind == "data":
            yield value
        elif kind == "variable_begin":
            tokens = []
        elif kind == "variable_end":
            yield tokens
        else:
            tokens.append((kind, value))


def _iter_lookups(tokens: Sequence[_Token], start: int) -> Iterator[_Lookup]:
    """Yield the lookups of constant keys that begin at a position."""
    rest = ((kind, text, n + 1) for n, (kind, text) in enumerate(tokens[start:], start) if kind != "whitespace")
    while True:
        match [*islice(rest, 2)]:
            case [("operator", ".", _), ("name", key, end)]:
                yield _Lookup(key, end)
            case [("operator", "[", _), ("string", quoted, _)]:
                _, closing, end = next(rest)
                if closing != "]":
                    return
                [constant] = compile_expression(_add_braces(quoted)).pieces
                assert isinstance(constant, nodes.Const)
                yield _Lookup(constant.value, end)
            case _:
                return


def _format_value(value: Json) -> str:
    """Return an expression for a value whose strings may have templates."""
    if isinstance(value, dict):
        return "({" + ", ".join(f"{key!r}: {_format_value(item)}" for key, item in value.items()) + "})"
    if isinstance(value, list):
        return f"[{', '.join(map(_format_value, value))}]"
    if not isinstance(value, str):
        return f"({value!r})"
    pieces = [repr(piece) if isinstance(piece, str) else _format_operand(piece) for piece in _split_value(value)]
    # In a command, a constant is taken as its author's own text, and is not treated as the value of a parameter is.
    if TEMPLATE_OPEN not in value and (value.startswith("-") or not {*"{}"}.isdisjoint(value)):
        pieces.append("''")
    return pieces[0] if len(pieces) == 1 else f"({' ~ '.join(pieces)})"


def _split_value(value: str) -> list[str | list[_Token]]:
    return [*_split_template(value)] if TEMPLATE_OPEN in value else [value]


def _format_operand(tokens: Sequence[_Token]) -> str:
    return f"({_join(tokens).strip()})"
