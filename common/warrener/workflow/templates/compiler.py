"""Templates: `{{ params.year }}` inside the text of a section.

Jinja parses the templates, but does not run them: `expressions` computes the few nodes that exist. So there is no
sandbox to escape from (no calls, no classes, no loops), and every cost has a bound: the length and depth of a template
when it is compiled, and a budget of characters for all that one section renders to.

A template that is a whole value keeps its type: `"{{ params.year }}"` is a number if the parameter is one. In a text
with templates every line end becomes a line feed.

The grammar of templates is that of Jinja. Errors are told in our own words.

The time for reading the templates of a definition, estimated from its text.

Short texts can hold templates that take many seconds to parse. Programs that serve others meanwhile ask here first.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any

from jinja2 import Environment, TemplateSyntaxError, nodes

from warrener.core.lru_cache import Recent
from warrener.core.run_states import SoFar
from warrener.core.validation import ENOUGH, Path, Problem, join, meant, printable, show
from warrener.workflow.templates.evaluator import RULES, TESTS, constant, value_of
from warrener.workflow.templates.filters import (
    FILTERS,
    Budget,
    TemplateProblem,
    as_text,
    check_cpu_limit,
    date_format,
    weigh,
)

if TYPE_CHECKING:
    from warrener.core.json_utils import Json


OPEN = "{{"
_SHOWN = 60
# NUL never occurs in a definition: neither blocks nor comments exist, `${#list}` in a command is only text.
_GRAMMAR = Environment(
    block_start_string="\0%", block_end_string="%\0", comment_start_string="\0#", comment_end_string="#\0",
    keep_trailing_newline=True, autoescape=True,
)  # fmt: skip


def parse(text: str) -> list[nodes.Node]:
    """Parse a text with templates; raises TemplateProblem with the template that cannot be read."""
    try:
        return _GRAMMAR.parse(text).body
    except TemplateSyntaxError as error:
        raise TemplateProblem(
            f"{_excerpt(_from_the_faulty_one(text))} cannot be read: {_in_words(error.message or '')};"
            " for two braces that are only text, write {{ '{{' }}"
        ) from error
    except (RecursionError, ValueError, MemoryError) as error:
        raise TemplateProblem(f"too deep or too large an expression in {_excerpt(text)}") from error


def _from_the_faulty_one(text: str) -> str:
    """Cut off the templates that are readable by themselves."""
    start = text.find(OPEN)
    while (then := text.find(OPEN, start + len(OPEN))) > 0:
        try:
            _GRAMMAR.parse(text[start:then])
        except (TemplateSyntaxError, RecursionError, ValueError):
            break
        start = then
    return text[start:]


def _excerpt(text: str) -> str:
    start = max(text.find(OPEN), 0)
    return repr(text[start : start + _SHOWN] + ("…" if len(text) > start + _SHOWN else ""))


_MISTAKES = (
    (r"end of template", "it has no }}}} at its end"),
    (r"unexpected char (?:\"'\"|'\"')", "a quote in it is not closed"),
    (r", expected '(.)'", "a '{}' is missing in it"),
    (r"expected name or number", "a name is missing after a dot"),
    (r"Expected an expression, got 'end of print", "there is nothing in it"),
    (r"(?:got|unexpected) 'end of print", "something is missing before its }}}}"),
    (r"(?:got|unexpected) '(?:string|integer|float)'", "an operator such as + or ~ is missing before a value"),
    (r"(?:got|unexpected(?: char)?) '(.+?)'", "'{}' does not belong there"),
)
"""Jinja's words for frequent mistakes, and our words for them."""


def _in_words(said: str) -> str:
    for theirs, ours in _MISTAKES:
        if found := re.search(theirs, said, re.DOTALL):
            return ours.format(*map(printable, found.groups()))
    return "it is no expression"


MAX_TEMPLATE = 16 * 1024
"""The longest text that may hold a template, in characters."""
MAX_DEPTH = 40
"""The deepest nesting of one expression."""
RUN_FIELDS = ("id", "logical_time", "owner", "workflow")

_BLOCK = re.compile(
    r"\{%[-+]?\s*(?:for|if|elif|else|set|macro|block|include|import|from|extends|raw|call|with|end\w+)\b"
)
_BRACES = re.compile(r"\{\{(?:[^{}]|\{[^{}]*+\})*\}\}")
_NAME = re.compile(r"(?<![\w.$])(\w++)([.\[]?)")
_HYPHEN = re.compile(r"\btasks\.(\w+-[\w-]+(?:\.\d[\w-]*)*)")


@dataclass(frozen=True, slots=True)
class References:
    """The names in templates. `params` holds `*` if all parameters are used."""

    params: frozenset[str] = frozenset()
    run: frozenset[str] = frozenset()
    tasks: frozenset[str] = frozenset()
    states: frozenset[str] = frozenset()
    """Those of the tasks whose state is asked for."""
    names: frozenset[str] = frozenset()
    """Names besides the usual ones; a template of a map has one for its item."""
    attempt: bool = False
    """Whether the number of the attempt is used."""
    so_far: frozenset[str] = frozenset()
    """The fields of `run` that tell how it went."""

    @property
    def later(self) -> bool:
        """Whether a value is known only once other tasks have ended, or the task begins."""
        return bool(self.tasks or self.so_far) or not self.names.isdisjoint(("awaited", "defer_token"))

    def __or__(self, other: References) -> References:
        return References(
            self.params | other.params,
            self.run | other.run,
            self.tasks | other.tasks,
            self.states | other.states,
            self.names | other.names,
            attempt=self.attempt or other.attempt,
            so_far=self.so_far | other.so_far,
        )


@dataclass(frozen=True, slots=True)
class Template:
    """A text with its expressions parsed and found harmless."""

    pieces: tuple[str | nodes.Expr, ...]
    asks: References

    def date_formats(self) -> Iterator[str]:
        """Yield the formats of the filter `date` that are written out."""
        for node in nodes.Output([*self.pieces]).find_all(nodes.Filter):
            if node.name == "date":
                yield from (form.value for form in node.args[:1] if isinstance(form, nodes.Const))

    def render(self, context: Mapping[str, Json], budget: Budget) -> Json:
        """Compute the value; raises TemplateProblem."""
        check_cpu_limit()
        if len(self.pieces) == 1:
            piece = self.pieces[0]
            value = piece if isinstance(piece, str) else value_of(piece, context, budget)
            weigh(value, budget)
            return value
        return "".join(
            budget.spend(piece if isinstance(piece, str) else as_text(value_of(piece, context, budget), budget))
            for piece in self.pieces
        )


def compile_template(text: str) -> Template:
    """Parse a text with templates; raises TemplateProblem for any forbidden part."""
    return _compiled(text)


def compile_expression(text: str) -> Template:
    """Parse a bare expression; `{{ … }}` around the whole means the same. Raises TemplateProblem."""
    if not text.lstrip().startswith(OPEN) and (found := template_in(text)):
        raise TemplateProblem(f"{show(found)} is not rendered within an expression; leave out the braces and quotes")
    whole = text if text.lstrip().startswith(OPEN) else f"{{{{ {text} }}}}"
    template = compile_template(whole.strip())
    if len(template.pieces) != 1 or isinstance(template.pieces[0], str):
        raise TemplateProblem("expected one expression, such as params.year > 2000, without any text around it")
    return template


def truth(text: str, context: Mapping[str, Json], budget: Budget) -> bool:
    """Compute an expression that must be true or false; raises TemplateProblem."""
    value = compile_expression(text).render(context, budget)
    if not isinstance(value, bool):
        raise TemplateProblem(f"expected true or false, got {show(value)}; write a comparison, such as … > 0")
    return value


def _compile(text: str) -> Template:
    if len(text) > MAX_TEMPLATE:
        raise TemplateProblem(f"a text with templates has at most {MAX_TEMPLATE} characters, this one {len(text)}")
    check_cpu_limit()
    pieces = tuple(_pieces(parse(text)))
    try:
        asks = _references(pieces)
    except TemplateProblem as problem:
        hint = _HYPHEN.search(text)
        also = f"; a name with '-' is written tasks['{hint[1]}']" if hint else ""
        raise TemplateProblem(f"{problem}{also}") from problem
    return Template(pieces, asks)


_compiled = Recent(_compile, characters=256 * 1024)
"""Parsed, a template takes up to sixty times its length."""


def template_in(text: str, names: Collection[str] = ()) -> str | None:
    """Find a template of this language in a text that is not rendered.

    Other programs use double braces too, so only those count that use `params`, `tasks`, `run`, or one of `names`.
    """
    for braces in _BRACES.finditer(text):
        for name, lookup in _NAME.findall(braces[0]):
            if name in names or (lookup and name in ("params", "tasks", "run")):
                return braces[0]
    return None


def refused_block(text: str) -> str | None:
    """Return the problem of a text with a statement such as `{% for … %}`; None without one."""
    if _BLOCK.search(text):
        return "statements such as {% for %} and {% if %} are not part of templates; write {{ a if b else c }}"
    return None


def _pieces(body: list[nodes.Node]) -> Iterator[str | nodes.Expr]:
    for output in body:
        assert isinstance(output, nodes.Output)  # statements have no syntax
        for node in output.nodes:
            yield node.data if isinstance(node, nodes.TemplateData) else node


# ── what an expression asks for, and that nothing else is in it ─────────────────────────────────────────────


def _references(pieces: tuple[str | nodes.Expr, ...]) -> References:
    found = References()
    for piece in pieces:
        if not isinstance(piece, str):
            found |= _scan(piece, 0)
    return found


def _scan(node: nodes.Node, depth: int) -> References:
    if depth > MAX_DEPTH:
        raise TemplateProblem(f"an expression is nested deeper than {MAX_DEPTH}")
    if isinstance(node, (nodes.Name, nodes.Getattr, nodes.Getitem)):
        return _scan_path(node, depth)
    if type(node) not in RULES and not isinstance(node, (nodes.Pair, nodes.Operand)):
        raise TemplateProblem(f"{_REFUSED.get(type(node), type(node).__name__.lower())} is not part of templates")
    if isinstance(node, nodes.Const):
        constant(node.value)
    if isinstance(node, nodes.Filter):
        _check_filter(node)
    if isinstance(node, nodes.Test) and node.name not in TESTS:
        raise TemplateProblem(f"unknown test 'is {node.name}'{meant(node.name, TESTS)}")
    if isinstance(node, nodes.CondExpr) and node.expr2 is None:
        raise TemplateProblem("an 'if' inside a template needs its 'else'")
    found = References()
    for child in node.iter_child_nodes():
        found |= _scan(child, depth + 1)
    return found


def _check_filter(node: nodes.Filter) -> None:
    if node.name not in FILTERS:
        raise TemplateProblem(f"unknown filter '{node.name}'{meant(node.name, FILTERS)}")
    if node.kwargs or node.dyn_args or node.dyn_kwargs or len(node.args) not in FILTERS[node.name].arguments:
        raise TemplateProblem(f"the filter '{node.name}' is written {FILTERS[node.name].usage}")
    if node.name == "date" and node.args and isinstance(node.args[0], nodes.Const):
        date_format(node.args[0].value)


def _scan_path(node: nodes.Node, depth: int) -> References:
    keys: list[Json] = []
    found = References()
    while isinstance(node, (nodes.Getattr, nodes.Getitem)):
        if isinstance(node, nodes.Getitem) and not isinstance(node.arg, nodes.Const):
            found |= _scan(node.arg, depth + 1)
            keys.insert(0, _DYNAMIC)
        else:
            keys.insert(0, node.attr if isinstance(node, nodes.Getattr) else node.arg.as_const())
        node = node.node
        depth += 1
    if depth > MAX_DEPTH:
        raise TemplateProblem(f"an expression is nested deeper than {MAX_DEPTH}")
    if not isinstance(node, nodes.Name):
        return found | _scan(node, depth)
    return found | _root(node.name, keys)


_DYNAMIC = object()


def _of_run(keys: list[Any]) -> References:
    first = keys[0] if keys else None
    if first in RUN_FIELDS:
        return References(run=frozenset([str(first)]))
    if first in SoFar._fields:
        return References(so_far=frozenset([str(first)]))
    known, late = (", ".join(f"run.{field}" for field in fields) for fields in (RUN_FIELDS, SoFar._fields))
    raise TemplateProblem(f"'{join(('run', *keys[:1]))}' is not known here; there are {known}, and in finally {late}")


def _root(name: str, keys: list[Any]) -> References:
    first = keys[0] if keys else None
    if name == "params":
        return References(params=frozenset([first if isinstance(first, str) else "*"]))
    if name == "run":
        return _of_run(keys)
    if name == "tasks":
        if isinstance(first, str) and keys[1:2] in (["state"], ["states"]):
            return References(tasks=frozenset([first]), states=frozenset([first]))
        if not isinstance(first, str) or keys[1:2] != ["output"]:
            raise TemplateProblem("of a task, templates know tasks.NAME.output and its values, and tasks.NAME.state")
        return References(tasks=frozenset([first]))
    if name == "attempt":
        if keys:
            raise TemplateProblem("'attempt' is a number, and has no parts")
        return References(attempt=True)
    return References(names=frozenset([name]))


_REFUSED: dict[type[nodes.Node], str] = {
    nodes.Call: "calling a function",
    nodes.Pow: "raising to a power",
    nodes.Slice: "a slice",
}

# ── sections ────────────────────────────────────────────────────────────────────────────────────────────────


def texts(value: Json, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield every text within a JSON value, with its place."""
    if isinstance(value, str):
        yield path, value
    elif isinstance(value, Mapping):
        for key, item in value.items():
            yield from texts(item, (*path, key))
    elif isinstance(value, (list, tuple)):
        for n, item in enumerate(value):
            yield from texts(item, (*path, n))


def render(
    value: Json,
    context: Mapping[str, Json],
    budget: Budget,
    path: Path,
    problems: list[Problem],
    *,
    later: bool = False,
) -> Json:
    """Return the value with every template in it rendered; failures are appended to `problems`.

    `later`: templates with ends of tasks, or the outcome of the run, stay as they are.
    """
    if isinstance(value, str):
        return _render_text(value, context, budget, path, problems, later=later) if OPEN in value else value
    if isinstance(value, Mapping):
        return {key: render(item, context, budget, (*path, key), problems, later=later) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [render(item, context, budget, (*path, n), problems, later=later) for n, item in enumerate(value)]
    return value


def _render_text(
    text: str,
    context: Mapping[str, Json],
    budget: Budget,
    path: Path,
    problems: list[Problem],
    *,
    later: bool,
) -> Json:
    if len(problems) > ENOUGH:
        return text
    try:
        template = compile_template(text)
        if later and template.asks.later:
            return text
        return template.render(context, budget)
    except TemplateProblem as problem:
        problems.append(Problem(path, str(problem)))
        return text


READ_AT_ONCE_S = 0.3
"""A definition that takes longer is read in a process of its own."""

_AN_EXPRESSION_S, _A_WORD_S = 50e-6, 10e-6
_FEW_CHARACTERS = 4096
_ENOUGH_S = 2.0
"""Nobody asks how much longer it takes."""
_TEXT = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?', re.DOTALL)
"""Also one without an end: else each of its quotation marks would be tried as another beginning."""
_WORD = re.compile(r"\w+|[^\w\s]")


def reading_s(definition: str) -> float:
    """Estimate how long it takes to read the templates in a JSON text; equal ones are read once."""
    return 0.0 if len(definition) <= _FEW_CHARACTERS or "{{" not in definition else _known(definition)


def _estimate(definition: str) -> float:
    """Look at one text after another, so that a thread that does it holds nobody up."""
    seen: set[str] = set()
    seconds = 0.0
    for match in _TEXT.finditer(definition):
        text = match[0]
        if "{{" in text and text not in seen:
            seen.add(text)
            for part in text.split("{{")[1:]:
                seconds += _AN_EXPRESSION_S + _A_WORD_S * _words(part.partition("}}")[0])
                if seconds > _ENOUGH_S:
                    return seconds
    return seconds


def _words(expression: str) -> int:
    """Count words, no further than is enough."""
    return sum(1 for _ in islice(_WORD.finditer(expression), int(_ENOUGH_S / _A_WORD_S)))


_known = Recent(_estimate, characters=4 * 1024 * 1024)
"""A scheduler takes up thousands of runs of one definition."""
