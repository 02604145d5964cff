"""Compiles and renders the templates in a shell script. Every value is quoted, so it is never run as code.

A value is always put in single quotes, even if it looks harmless: an unquoted `2` before `>` would be a file
descriptor, and an unquoted `done` a keyword. `shell_scanner.py` ensures that the quotes take effect where they stand.
Only where they would not, a plain value goes without them; `planning/unquoted_values.py` decides which are plain.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import filterfalse
from pathlib import PurePosixPath

from jinja2 import nodes

from warrener.core.caches import cache_by_text
from warrener.core.shell_and_paths import normalize_path
from warrener.files.patterns import is_recursive
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import describe_value, format_name
from warrener.sdk.encoding import OPTION_STRING_PATTERN
from warrener.workflows.templates.compiler import compile_template
from warrener.workflows.templates.evaluator import evaluate
from warrener.workflows.templates.filters import (
    FilePattern,
    TemplateError,
    TemplateOutputBudget,
    check_cpu_limit,
    to_text,
)
from warrener.workflows.templates.shell_scanner import (
    PLACEHOLDER,
    UNQUOTED_PLACE,
    TemplatePlace,
    UnsafeTemplateError,
    scan_script,
)

_SUPPORTED_SHELLS = frozenset({"sh", "bash", "dash", "ash"})
_PROCESS_FILE_PATTERN = re.compile(r"/dev/(?:std(?:in|out|err)$|fd/)|/proc/(?:self|thread-self|[0-9]+)/")
"""Matches the paths of a process's own input, arguments and variables, which hold other values."""
_ESCAPED_TEXTS = ("{{", "}}", "{%")
"""A string constant that contains one of these, as in `{{ '{{' }}`, is part of the script and not a value."""
_TEMPLATE_PATTERN = re.compile(
    r"""\{\{(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|[^{}'"]|\{(?!\{)|\}(?!\}))*\}\}""", re.DOTALL
)
_MAX_SHOWN_CHARS = 200
_PLAIN_VALUE_PATTERN = re.compile(r"[A-Za-z0-9_./+-]+")


@dataclass(frozen=True, slots=True)
class ScriptTemplate:
    """A shell script whose templates are all at places where a quoted value is safe."""

    source: str
    texts: tuple[str, ...]
    """The script text before, between and after the templates."""
    expressions: tuple[nodes.Expr, ...]
    places: tuple[TemplatePlace, ...]

    @property
    def unquoted(self) -> list[int]:
        """The numbers of the templates whose values go without quotes."""
        return [index for index, place in enumerate(self.places) if place.quotes == "none"]

    def render(self, context: Mapping[str, Json], budget: TemplateOutputBudget) -> str:
        """Return the script with its values. Raise `TemplateError` if a value cannot be computed or inserted."""
        values = []
        for expression in self.expressions:
            check_cpu_limit()
            values.append(evaluate(expression, context, budget))
        words = {index: self._format_plain(index, values[index], budget) for index in self.unquoted}
        for index, place in self._find_quoted_places(words).items():
            words[index] = self._format_quoted(index, place, values[index], budget)
        budget.consume(sum(map(len, self.texts)))
        return self._join(words)

    def _join(self, words: Mapping[int, str]) -> str:
        return self.texts[0] + "".join(words.get(n, PLACEHOLDER) + text for n, text in enumerate(self.texts[1:]))

    def _describe(self, index: int) -> str:
        return _describe_template(self.source, index, self.expressions[index].lineno)

    def _find_quoted_places(self, unquoted: Mapping[int, str]) -> dict[int, TemplatePlace]:
        """Return the places of the other templates. An unquoted value can change them, as the command `eval` would."""
        if not unquoted:
            return dict(enumerate(self.places))
        indexes = [index for index in range(len(self.places)) if index not in unquoted]
        try:
            return dict(zip(indexes, scan_script(self._join(unquoted)), strict=True))
        except UnsafeTemplateError as error:
            raise TemplateError(f"{self._describe(indexes[error.index])} {error}") from error

    def _format_plain(self, index: int, value: Json, budget: TemplateOutputBudget) -> str:
        words = [to_text(item, budget) for item in (value if isinstance(value, (list, tuple)) else [value])]
        for word in filterfalse(_PLAIN_VALUE_PATTERN.fullmatch, words):
            raise TemplateError(
                f"{self._describe(index)} is {describe_value(word)}, but only a number or a simple path can stand there"
            )
        is_program = self.places[index].is_command and _names_declared_file(self.expressions[index])
        if is_program and words and "/" not in words[0]:  # The shell would look for it in PATH.
            words[0] = f"./{words[0]}"
        return budget.consume_text(" ".join(words))

    def _format_quoted(self, index: int, place: TemplatePlace, value: Json, budget: TemplateOutputBudget) -> str:
        if place.is_argument and is_option_string(self.expressions[index], value):
            raise build_option_string_error(self._describe(index), value)
        values = value if isinstance(value, (list, tuple)) else [value]
        if place.quotes == "inside":
            return '"' + _quote(" ".join(budget.consume_text(to_text(item, budget)) for item in values)) + '"'
        if len(values) != 1 and not place.is_argument:
            raise TemplateError(
                f"{self._describe(index)} gives {len(values)} values where the shell needs exactly one; "
                "make it a separate argument, select one value, or combine them with | join(',')"
            )
        words = [budget.consume_text(_quote_value(item, budget, is_argument=place.is_argument)) for item in values]
        if place.starts_script_file:
            self._check_script_file(index, words)
            if words[0].startswith(("'-", "'+", "*")):
                words[0] = f"./{words[0]}"
        return " ".join(words)

    def _check_script_file(self, index: int, words: Sequence[str]) -> None:
        if not words or words[0] == "''":  # Whatever follows would take its place, and could be an option.
            raise TemplateError(f"{self._describe(index)} is empty, but must name the script to run; give it a path")
        path = words[0].strip("'")
        if any(map(_PROCESS_FILE_PATTERN.search, (str(PurePosixPath(path)), posixpath.normpath(path)))):
            message = "would run the command's own input as code; name an ordinary file"
            raise TemplateError(f"{self._describe(index)} {message}")


def _names_declared_file(expression: nodes.Expr) -> bool:
    while isinstance(expression, (nodes.Getattr, nodes.Getitem, nodes.Filter)) and expression.node is not None:
        expression = expression.node
    return isinstance(expression, nodes.Name) and expression.name in ("inputs", "outputs")


def is_option_string(expression: nodes.Expr, value: Json) -> bool:
    """Return whether the value of a whole argument looks like several. Lists and declared files are never in doubt."""
    is_options = isinstance(value, str) and OPTION_STRING_PATTERN.match(value) is not None
    return is_options and not _names_declared_file(expression)


def build_option_string_error(template: str, value: Json) -> TemplateError:
    """Return the error for a template for which `is_option_string` is true."""
    return TemplateError(
        f"{template} is {describe_value(value)}, which looks like several arguments but would be passed as one; "
        "add | split to split it, or | quote to keep it as one word"
    )


def _list_written_templates(script: str) -> list[str]:
    """Return each template that gives a value as its author wrote it. The parser does not keep that text."""
    pieces = [piece for piece in compile_template(script).pieces if not isinstance(piece, str)]
    found = _TEMPLATE_PATTERN.findall(script)
    written = found if len(found) == len(pieces) else ["{{ … }}"] * len(pieces)
    return [text for text, piece in zip(written, _unescape(pieces), strict=True) if not isinstance(piece, str)]


def _describe_template(script: str, index: int, line: int) -> str:
    """Return the words that identify one template of a script in an error message."""
    name = " ".join(_list_written_templates(script)[index].split())
    name = name if len(name) <= _MAX_SHOWN_CHARS else f"{name[:_MAX_SHOWN_CHARS]} … }}}}"
    return f"{name} on line {line} of the script" if "\n" in script.strip() else name


def _describe_correction(script: str, error: UnsafeTemplateError) -> str:
    """Return the end of an error message, with the author's quoted string as it should be written."""
    if error.correction is None:
        return ""
    first, *others = error.correction.text.split(PLACEHOLDER)
    templates = _list_written_templates(script)[error.correction.first :]
    text = first + "".join(template + other for template, other in zip(templates, others, strict=False))
    is_shown = len(text) <= _MAX_SHOWN_CHARS and text.isprintable() and "{{" not in error.correction.text
    return f": {text}" if is_shown else ""


def compile_script(text: str, plain: Collection[int] = ()) -> ScriptTemplate:
    """Compile a shell script with templates. `plain` has the numbers of those whose values may go without quotes.

    Raises:
        TemplateError: If a template is invalid or at an unsafe place.
    """
    return _compile_cached(f"{' '.join(map(str, plain))}\n{text}")


def split_script(text: str) -> tuple[list[str], list[nodes.Expr]]:
    """Return the text around the templates of a script that give values, and their expressions."""
    texts = [""]
    expressions = list[nodes.Expr]()
    for piece in _unescape(compile_template(text).pieces):
        if isinstance(piece, str):
            texts[-1] += piece
        else:
            expressions.append(piece)
            texts.append("")
    return texts, expressions


def _compile(key: str) -> ScriptTemplate:
    numbers, _, text = key.partition("\n")
    plain = {*map(int, numbers.split())}
    texts, expressions = split_script(text)
    if any(PLACEHOLDER in part for part in texts):
        raise TemplateError("a script cannot contain the character NUL")
    if (interpreter := _get_interpreter(texts[0])) not in _SUPPORTED_SHELLS:
        if len(plain) < len(expressions):
            raise TemplateError(
                f"templates can be quoted only for sh and bash, and this script is for '{format_name(interpreter)}'; "
                'pass the value as env: {NAME: "{{ … }}"}, and read that variable in the script'
            )
        return ScriptTemplate(text, tuple(texts), tuple(expressions), (UNQUOTED_PLACE,) * len(expressions))
    try:
        places = scan_script(PLACEHOLDER.join(texts), plain)
    except UnsafeTemplateError as error:
        name = _describe_template(text, error.index, expressions[error.index].lineno)
        raise TemplateError(f"{name} {error}{_describe_correction(text, error)}") from error
    return ScriptTemplate(text, tuple(texts), tuple(expressions), tuple(places))


_compile_cached = cache_by_text(_compile, capacity_chars=256 * 1024)


def _unescape(pieces: Sequence[str | nodes.Expr]) -> Iterator[str | nodes.Expr]:
    for piece in pieces:
        constant = piece.value if isinstance(piece, nodes.Const) else None
        is_escape = isinstance(constant, str) and any(text in constant for text in _ESCAPED_TEXTS)
        yield str(constant) if is_escape else piece


def _get_interpreter(script: str) -> str:
    """Return the name of the program that runs a script, without its directory."""
    if not script.startswith("#!"):
        return "bash"
    names = [word.rpartition("/")[2] for word in script[2:].partition("\n")[0].split()]
    return next((name for name in names if name not in ("env", "-S")), "")


def _quote_value(value: Json, budget: TemplateOutputBudget, *, is_argument: bool) -> str:
    if isinstance(value, FilePattern) and is_argument and value.is_input:
        return _quote_pattern(normalize_path(value.text).split("*") if is_recursive(value.text) else value.parts)
    return _quote(to_text(value, budget))


def replace_pattern(script: str, pattern: str, paths: Iterable[str]) -> str:
    """Return a rendered script with some paths wherever a template has put an input pattern."""
    word = re.escape(_quote_pattern(pattern.split("*")))
    return re.sub(rf"(?<![^\s(]){word}(?![^\s;|&<>)`])", lambda _: " ".join(map(_quote, paths)), script)


def _quote_pattern(parts: Iterable[str]) -> str:
    return "*".join(_quote(part) if part else "" for part in parts)


def _quote(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"
