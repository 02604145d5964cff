"""Compiles and renders templates, such as `{{ params.year }}` in the strings of a task spec.

Templates use Jinja's grammar. Jinja parses them but does not run them: `evaluator.py` evaluates a small set of node
types. There are no classes, loops or calls other than `range`, so there is no sandbox to escape from. Sizes are
limited: the length and depth of a template at compile time, and the total number of characters that one task spec
renders to. Jinja's syntax errors are reworded for workflow authors.

A template that makes up a whole value keeps its type, so `"{{ params.year }}"` is a number if the parameter is one. In
a string that contains templates, every line ending is normalized to a line feed.

A short definition can contain templates that take many seconds to parse. Servers therefore parse and render under a
`CpuTimeLimit`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from jinja2 import Environment, TemplateSyntaxError, nodes
from jinja2.visitor import NodeTransformer

from warrener.core.caches import cache_by_text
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
from warrener.model.run_states import RunResultBeforeFinally
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.evaluator import NODE_EVALUATORS, TESTS, evaluate, validate_constant
from warrener.workflows.templates.filters import (
    FILTERS,
    RANGE_FILTER,
    TemplateError,
    TemplateOutputBudget,
    charge_value_size,
    check_cpu_limit,
    to_text,
    validate_date_format,
)

_MAX_EXCERPT_LENGTH = 60
# NUL never occurs in a definition, so these delimiters disable Jinja's blocks and comments. As a result, `${#list}` in
# a shell command is plain text.
_JINJA_ENVIRONMENT = Environment(
    block_start_string="\0%", block_end_string="%\0", comment_start_string="\0#", comment_end_string="#\0",
    keep_trailing_newline=True, autoescape=True,
)  # fmt: skip


class _RangeCalls(NodeTransformer):
    """Replaces each call of `range` with a filter, so that its name is not taken for a variable."""

    def visit_Call(self, node: nodes.Call) -> nodes.Node:  # noqa: N802 - Jinja chooses the name
        self.generic_visit(node)
        match node:
            case nodes.Call(node=nodes.Name(name="range"), args=[_, *_], kwargs=[], dyn_args=None, dyn_kwargs=None):
                return nodes.Filter(nodes.List(node.args), RANGE_FILTER, [], [], None, None, lineno=node.lineno)
        return node


def parse_template(text: str) -> list[nodes.Node]:
    """Parse a string with templates. Raise a `TemplateError` that quotes the first invalid template."""
    try:
        parsed = _JINJA_ENVIRONMENT.parse(text)
        if "range" in text:
            _RangeCalls().visit(parsed)
    except TemplateSyntaxError as error:
        raise TemplateError(
            f"{_format_excerpt(_skip_valid_templates(text))} cannot be parsed: "
            f"{_format_syntax_error(error.message or '')}; for two literal braces, write {{{{ '{{{{' }}}}"
        ) from error
    except SyntaxError as error:  # Jinja takes any Unicode digit for a part of a number, and passes that to Python.
        raise TemplateError(
            f"{_format_excerpt(text)} cannot be parsed: a number can have only the digits 0 to 9"
        ) from error
    except (RecursionError, ValueError, MemoryError) as error:
        raise TemplateError(f"the expression in {_format_excerpt(text)} is too deeply nested or too large") from error
    return parsed.body


def split_tokens(text: str) -> list[tuple[str, str]]:
    """Return the type and the text of each of Jinja's tokens in a string that `parse_template` accepts."""
    return [(kind, value) for _, kind, value in _JINJA_ENVIRONMENT.lex(text)]


def _skip_valid_templates(text: str) -> str:
    """Return the rest of the text, starting at the first `{{ … }}` template that has a syntax error."""
    start = text.find(TEMPLATE_OPEN)
    while (next_start := text.find(TEMPLATE_OPEN, start + len(TEMPLATE_OPEN))) > 0:
        try:
            _JINJA_ENVIRONMENT.parse(text[start:next_start])
        except (TemplateSyntaxError, SyntaxError, RecursionError, ValueError):
            break
        start = next_start
    return text[start:]


def _format_excerpt(text: str) -> str:
    start = max(text.find(TEMPLATE_OPEN), 0)
    return repr(text[start : start + _MAX_EXCERPT_LENGTH] + ("…" if len(text) > start + _MAX_EXCERPT_LENGTH else ""))


_SYNTAX_ERROR_MESSAGES = (
    (r"end of template", "the closing }}}} is missing"),
    (r"unexpected char (?:\"'\"|'\"')", "a quote is not closed"),
    (r", expected '(.)'", "a '{}' is missing"),
    (r"expected name or number", "a name is missing after a dot"),
    (r"Expected an expression, got 'end of print", "the template is empty"),
    (r"(?:got|unexpected) 'end of print", "the expression is incomplete"),
    (r"(?:got|unexpected) '(?:string|integer|float)'", "an operator such as + or ~ is missing before a value"),
    (r"(?:got|unexpected(?: char)?) '(.+?)'", "unexpected '{}'"),
)
"""Patterns for Jinja's messages about common mistakes, each with a clearer replacement."""


def _format_syntax_error(jinja_message: str) -> str:
    for pattern, message in _SYNTAX_ERROR_MESSAGES:
        if found := re.search(pattern, jinja_message, re.DOTALL):
            return message.format(*map(format_name, found.groups()))
    return "invalid expression"


MAX_TEMPLATE_LENGTH = 64 * 1024
"""The maximum number of characters in a string that contains a template."""
MAX_EXPRESSION_DEPTH = 40
"""The maximum nesting depth of an expression."""
RUN_FIELDS = ("id", "logical_time", "owner", "workflow")

_STATEMENT_PATTERN = re.compile(
    r"\{%[-+]?\s*(?:for|if|elif|else|set|macro|block|include|import|from|extends|raw|call|with|end\w+)\b"
)
_BRACES_PATTERN = re.compile(r"\{\{(?:[^{}]|\{[^{}]*+\})*\}\}")
_NAME_PATTERN = re.compile(r"(?<![\w.$])(\w++)([.\[]?)")
_HYPHENATED_TASK_PATTERN = re.compile(r"\btasks\.(\w+-[\w-]+(?:\.\d[\w-]*)*)")


@dataclass(frozen=True, slots=True)
class TemplateReferences:
    """The names that templates refer to. `params` contains `*` if the templates may use any parameter."""

    params: frozenset[str] = frozenset()
    run: frozenset[str] = frozenset()
    tasks: frozenset[str] = frozenset()
    states: frozenset[str] = frozenset()
    """The subset of `tasks` whose state is referenced."""
    names: frozenset[str] = frozenset()
    """The names other than the standard ones, such as the item variable of a map."""
    attempt: bool = False
    """Whether the attempt number is referenced."""
    run_status: frozenset[str] = frozenset()
    """The referenced fields of `run` that describe the run's outcome so far."""

    @property
    def is_deferred(self) -> bool:
        """Whether a referenced value is known only after other tasks have finished, or when the task starts."""
        return bool(self.tasks or self.run_status) or not self.names.isdisjoint(("awaited", "defer_token"))

    def __or__(self, other: TemplateReferences) -> TemplateReferences:
        if self is NO_REFERENCES or other is NO_REFERENCES:
            return other if self is NO_REFERENCES else self
        return TemplateReferences(
            self.params | other.params,
            self.run | other.run,
            self.tasks | other.tasks,
            self.states | other.states,
            self.names | other.names,
            attempt=self.attempt or other.attempt,
            run_status=self.run_status | other.run_status,
        )


NO_REFERENCES = TemplateReferences()


@dataclass(frozen=True, slots=True)
class Template:
    """A compiled template: a string whose `{{ … }}` expressions are parsed and checked for unsupported constructs."""

    pieces: tuple[str | nodes.Expr, ...]
    references: TemplateReferences

    @classmethod
    def from_expression(cls, node: nodes.Expr) -> Template:
        """Return the template that consists of one piece of a compiled template."""
        return cls((node,), _collect_references((node,)))

    def iter_date_formats(self) -> Iterator[str]:
        """Yield the literal format arguments of the `date` filter."""
        for node in nodes.Output([*self.pieces]).find_all(nodes.Filter):
            if node.name == "date":
                yield from (format_node.value for format_node in node.args[:1] if isinstance(format_node, nodes.Const))

    def render(self, context: Mapping[str, Json], budget: TemplateOutputBudget) -> Json:
        """Render the template. Raise `TemplateError` if it cannot be evaluated or exceeds the budget."""
        check_cpu_limit()
        if len(self.pieces) == 1:
            piece = self.pieces[0]
            value = piece if isinstance(piece, str) else evaluate(piece, context, budget)
            charge_value_size(value, budget)
            return value
        return "".join(
            budget.consume_text(piece if isinstance(piece, str) else to_text(evaluate(piece, context, budget), budget))
            for piece in self.pieces
        )


def compile_template(text: str) -> Template:
    """Compile a string with templates. Raise `TemplateError` if it is invalid or uses an unsupported construct."""
    return _compile_cached(text)


def compile_expression(text: str) -> Template:
    """Compile a single expression, with or without `{{ … }}` around it. Raise `TemplateError` if it is invalid."""
    if not text.lstrip().startswith(TEMPLATE_OPEN) and (found := find_template(text)):
        raise TemplateError(
            f"{describe_value(found)} is not rendered within an expression; leave out the braces and quotes"
        )
    wrapped = text if text.lstrip().startswith(TEMPLATE_OPEN) else f"{{{{ {text} }}}}"
    template = compile_template(wrapped.strip())
    if len(template.pieces) != 1 or isinstance(template.pieces[0], str):
        raise TemplateError("expected one expression, such as params.year > 2000, without any text around it")
    return template


def evaluate_condition(text: str, context: Mapping[str, Json], budget: TemplateOutputBudget) -> bool:
    """Evaluate a boolean expression. Raise `TemplateError` if it fails or its value is not a boolean."""
    value = compile_expression(text).render(context, budget)
    if not isinstance(value, bool):
        raise TemplateError(f"expected true or false, got {describe_value(value)}; write a comparison, such as … > 0")
    return value


def _compile(text: str) -> Template:
    if len(text) > MAX_TEMPLATE_LENGTH:
        raise TemplateError(
            f"text with templates can have at most {MAX_TEMPLATE_LENGTH} characters, and this has {len(text)}"
        )
    check_cpu_limit(is_exact=True)  # Parsing one long template can take a tenth of a second.
    pieces = tuple(_split_pieces(parse_template(text)))
    try:
        references = _collect_references(pieces)
    except TemplateError as problem:
        hint = _HYPHENATED_TASK_PATTERN.search(text)
        advice = f"; a name with '-' is written tasks['{hint[1]}']" if hint else ""
        raise TemplateError(f"{problem}{advice}") from problem
    return Template(pieces, references)


_compile_cached = cache_by_text(_compile, capacity_chars=256 * 1024)
"""The cache of compiled templates. A parsed template takes up to 60 times as much memory as its text."""


def find_template(text: str, names: Collection[str] = ()) -> str | None:
    """Return the first `{{ … }}` in a string that looks like a Warrener template, or None.

    Other tools use double braces too, so a match must refer to `params`, `tasks`, `run` or one of `names`.
    """
    for braces, name, has_lookup in iter_names_in_braces(text):
        if name in names or (has_lookup and name in ("params", "tasks", "run")):
            return braces
    return None


def iter_names_in_braces(text: str) -> Iterator[tuple[str, str, bool]]:
    """Yield each name within `{{ … }}`, after that whole text, and with whether a dot or a bracket follows it."""
    for braces in _BRACES_PATTERN.finditer(text):
        yield from ((braces[0], name, bool(lookup)) for name, lookup in _NAME_PATTERN.findall(braces[0]))


def get_statement_error(text: str) -> str | None:
    """Return an error message if `text` contains a statement such as `{% for … %}`, and otherwise None."""
    if _STATEMENT_PATTERN.search(text):
        return "statements such as {% for %} and {% if %} are not supported in templates; write {{ a if b else c }}"
    return None


def _split_pieces(body: list[nodes.Node]) -> Iterator[str | nodes.Expr]:
    for output in body:
        assert isinstance(output, nodes.Output)  # Statements are disabled in the Jinja environment.
        for node in output.nodes:
            yield node.data if isinstance(node, nodes.TemplateData) else node


# ── Collecting references and rejecting unsupported constructs ──────────────────────────────────────────────


def _collect_references(pieces: tuple[str | nodes.Expr, ...]) -> TemplateReferences:
    found = NO_REFERENCES
    for piece in pieces:
        if not isinstance(piece, str):
            found |= _scan(piece, 0)
    return found


def _scan(node: nodes.Node, depth: int) -> TemplateReferences:
    if depth > MAX_EXPRESSION_DEPTH:
        raise TemplateError(f"an expression is nested more than {MAX_EXPRESSION_DEPTH} levels deep")
    if isinstance(node, (nodes.Name, nodes.Getattr, nodes.Getitem)):
        return _scan_path(node, depth)
    if isinstance(node, nodes.Call) and isinstance(node.node, nodes.Getattr) and node.node.attr == "format":
        raise TemplateError("calling a function is not supported in templates; format a number as in '%03d' % seed")
    if type(node) not in NODE_EVALUATORS and not isinstance(node, (nodes.Pair, nodes.Operand)):
        raise TemplateError(
            f"{_UNSUPPORTED_NODES.get(type(node), type(node).__name__.lower())} is not supported in templates"
        )
    if isinstance(node, nodes.Const):
        validate_constant(node.value)
    if isinstance(node, nodes.Filter):
        _validate_filter(node)
    if isinstance(node, nodes.Test) and node.name not in TESTS:
        raise TemplateError(f"unknown test 'is {node.name}'{suggest_name(node.name, TESTS)}")
    if isinstance(node, nodes.CondExpr) and node.expr2 is None:
        raise TemplateError("an 'if' in a template needs an 'else'")
    found = NO_REFERENCES
    for child in node.iter_child_nodes():
        found |= _scan(child, depth + 1)
    return found


def _validate_filter(node: nodes.Filter) -> None:
    if node.name not in FILTERS:
        raise TemplateError(f"unknown filter '{node.name}'{suggest_name(node.name, FILTERS)}")
    if node.kwargs or node.dyn_args or node.dyn_kwargs or len(node.args) not in FILTERS[node.name].arguments:
        raise TemplateError(f"wrong arguments for the filter '{node.name}'; write {FILTERS[node.name].usage}")
    if node.name == "date" and node.args and isinstance(node.args[0], nodes.Const):
        validate_date_format(node.args[0].value)


def _scan_path(node: nodes.Node, depth: int) -> TemplateReferences:
    keys: list[Json] = []
    found = NO_REFERENCES
    while isinstance(node, (nodes.Getattr, nodes.Getitem)):
        if isinstance(node, nodes.Getitem) and not isinstance(node.arg, nodes.Const):
            found |= _scan(node.arg, depth + 1)
            keys.insert(0, _DYNAMIC)
        else:
            keys.insert(0, node.attr if isinstance(node, nodes.Getattr) else node.arg.as_const())
        node = node.node
        depth += 1
    if depth > MAX_EXPRESSION_DEPTH:
        raise TemplateError(f"an expression is nested more than {MAX_EXPRESSION_DEPTH} levels deep")
    if not isinstance(node, nodes.Name):
        return found | _scan(node, depth)
    return found | _scan_root(node.name, keys)


_DYNAMIC = object()


def _scan_run_path(keys: list[Any]) -> TemplateReferences:
    first = keys[0] if keys else None
    if first in RUN_FIELDS:
        return TemplateReferences(run=frozenset([str(first)]))
    if first in RunResultBeforeFinally._fields:
        return TemplateReferences(run_status=frozenset([str(first)]))
    known, finally_fields = (
        ", ".join(f"run.{field}" for field in fields) for fields in (RUN_FIELDS, RunResultBeforeFinally._fields)
    )
    raise TemplateError(
        f"'{format_path(('run', *keys[:1]))}' does not exist; use {known}, or in finally tasks {finally_fields}"
    )


def _scan_root(name: str, keys: list[Any]) -> TemplateReferences:
    first = keys[0] if keys else None
    if name == "params":
        return TemplateReferences(params=frozenset([first if isinstance(first, str) else "*"]))
    if name == "run":
        return _scan_run_path(keys)
    if name == "tasks":
        if isinstance(first, str) and keys[1:2] in (["state"], ["states"]):
            return TemplateReferences(tasks=frozenset([first]), states=frozenset([first]))
        if not isinstance(first, str) or keys[1:2] != ["output"]:
            raise TemplateError("templates can use only tasks.NAME.output, values inside it, and tasks.NAME.state")
        return TemplateReferences(tasks=frozenset([first]))
    if name == "attempt":
        if keys:
            raise TemplateError("'attempt' is a number and has no fields")
        return TemplateReferences(attempt=True)
    return TemplateReferences(names=frozenset([name]))


_UNSUPPORTED_NODES: dict[type[nodes.Node], str] = {
    nodes.Call: "calling a function",
    nodes.Pow: "raising to a power",
    nodes.Slice: "a slice",
}

# ── Rendering JSON values ───────────────────────────────────────────────────────────────────────────────────


def iter_strings(value: Json, path: JsonPath) -> Iterator[tuple[JsonPath, str]]:
    """Yield every string in a JSON value, with its path."""
    if isinstance(value, str):
        yield path, value
    elif isinstance(value, Mapping):
        for key, item in value.items():
            yield from iter_strings(item, (*path, key))
    elif isinstance(value, (list, tuple)):
        for n, item in enumerate(value):
            yield from iter_strings(item, (*path, n))


def render_value(
    value: Json,
    context: Mapping[str, Json],
    budget: TemplateOutputBudget,
    path: JsonPath,
    problems: list[ValidationProblem],
    *,
    keep_deferred: bool = False,
) -> Json:
    """Return the value with all of its templates rendered. Errors are appended to `problems`.

    With `keep_deferred`, templates that refer to task results or to the run's outcome are left unrendered.
    """
    if isinstance(value, str):
        if TEMPLATE_OPEN in value and len(problems) <= MAX_PROBLEMS:
            try:
                template = compile_template(value)
                if not (keep_deferred and template.references.is_deferred):
                    return template.render(context, budget)
            except TemplateError as problem:
                problems.append(ValidationProblem(path, str(problem)))
        return value
    if isinstance(value, Mapping):
        return {
            key: render_value(item, context, budget, (*path, key), problems, keep_deferred=keep_deferred)
            for key, item in value.items()
        }
    if isinstance(value, (list, tuple)):
        return [
            render_value(item, context, budget, (*path, n), problems, keep_deferred=keep_deferred)
            for n, item in enumerate(value)
        ]
    return value
