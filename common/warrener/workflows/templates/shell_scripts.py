"""Compiles and renders the templates in a shell script. Every value is quoted, so it is never run as code.

A value is always put in single quotes, even if it looks harmless: an unquoted `2` before `>` would be a file
descriptor, and an unquoted `done` a keyword. `shell_scanner.py` ensures that the quotes take effect where they stand.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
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
from warrener.workflows.templates.shell_scanner import PLACEHOLDER, TemplatePlace, UnsafeTemplateError, scan_script

_SUPPORTED_SHELLS = frozenset({"sh", "bash", "dash", "ash"})
_PROCESS_FILE_PATTERN = re.compile(r"/dev/(?:std(?:in|out|err)$|fd/)|/proc/(?:self|thread-self|[0-9]+)/")
"""Matches the paths of a process's own input, arguments and variables, which hold other values."""
_ESCAPED_TEXTS = ("{{", "}}", "{%")
"""A string constant that contains one of these, as in `{{ '{{' }}`, is part of the script and not a value."""
_TEMPLATE_PATTERN = re.compile(
    r"""\{\{(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|[^{}'"]|\{(?!\{)|\}(?!\}))*\}\}""", re.DOTALL
)
_MAX_SHOWN_CHARS = 200


@dataclass(frozen=True, slots=True)
class ScriptTemplate:
    """A shell script whose templates are all at places where a quoted value is safe."""

    source: str
    texts: tuple[str, ...]
    """The script text before, between and after the templates."""
    expressions: tuple[nodes.Expr, ...]
    places: tuple[TemplatePlace, ...]

    def render(self, context: Mapping[str, Json], budget: TemplateOutputBudget) -> str:
        """Return the script with quoted values. Raise `TemplateError` if a value cannot be computed or inserted."""
        parts = [budget.consume_text(self.texts[0])]
        places = zip(self.expressions, self.places, self.texts[1:], strict=True)
        for index, (expression, (is_argument, starts_script_file), text) in enumerate(places):
            check_cpu_limit()
            value = evaluate(expression, context, budget)
            if is_argument and is_option_string(expression, value):
                raise build_option_string_error(_describe_template(self.source, index, expression.lineno), value)
            values = value if isinstance(value, (list, tuple)) else [value]
            if len(values) != 1 and not is_argument:
                raise TemplateError(
                    f"{_describe_template(self.source, index, expression.lineno)} gives {len(values)} values "
                    "where the shell needs exactly one; "
                    "make it a separate argument, select one value, or combine them with | join(',')"
                )
            words = [budget.consume_text(_quote_value(item, budget, is_argument=is_argument)) for item in values]
            if starts_script_file:
                if not words or words[0] == "''":  # Whatever follows would take its place, and could be an option.
                    name = _describe_template(self.source, index, expression.lineno)
                    raise TemplateError(f"{name} is empty, but must name the script to run; give it a path")
                path = words[0].strip("'")
                if any(map(_PROCESS_FILE_PATTERN.search, (str(PurePosixPath(path)), posixpath.normpath(path)))):
                    name = _describe_template(self.source, index, expression.lineno)
                    raise TemplateError(f"{name} would run the command's own input as code; name an ordinary file")
                if words[0].startswith(("'-", "'+", "*")):
                    parts.append("./")
            parts += [" ".join(words), budget.consume_text(text)]
        return "".join(parts)


def is_option_string(expression: nodes.Expr, value: Json) -> bool:
    """Return whether the value of a whole argument looks like several. Lists and declared files are never in doubt."""
    while isinstance(expression, (nodes.Getattr, nodes.Getitem, nodes.Filter)) and expression.node is not None:
        expression = expression.node
    is_file = isinstance(expression, nodes.Name) and expression.name in ("inputs", "outputs")
    return not is_file and isinstance(value, str) and OPTION_STRING_PATTERN.match(value) is not None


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
    templates = _list_written_templates(script)[error.index :]
    text = first + "".join(template + other for template, other in zip(templates, others, strict=False))
    is_shown = len(text) <= _MAX_SHOWN_CHARS and text.isprintable() and "{{" not in error.correction.text
    return f": {text}" if is_shown else ""


def compile_script(text: str) -> ScriptTemplate:
    """Compile a shell script with templates. Raise `TemplateError` if a template is invalid or at an unsafe place."""
    return _compile_cached(text)


def _compile(text: str) -> ScriptTemplate:
    texts = [""]
    expressions = list[nodes.Expr]()
    for piece in _unescape(compile_template(text).pieces):
        if isinstance(piece, str):
            texts[-1] += piece
        else:
            expressions.append(piece)
            texts.append("")
    if any(PLACEHOLDER in part for part in texts):
        raise TemplateError("a script cannot contain the character NUL")
    if expressions and (interpreter := _get_interpreter(texts[0])) not in _SUPPORTED_SHELLS:
        raise TemplateError(
            f"templates can be quoted only for sh and bash, and this script is for '{format_name(interpreter)}'; "
            'pass the value as env: {NAME: "{{ … }}"}, and read that variable in the script'
        )
    try:
        places = scan_script(PLACEHOLDER.join(texts))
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
