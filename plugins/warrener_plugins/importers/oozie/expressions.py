"""Translates Oozie's `${…}` expressions to Warrener expressions and templates.

The source language is the JSP 2.0 expression language (section JSP.2.3), plus Oozie's functions. Its properties are
strings, and its operators coerce them to the required type. Warrener's operators do not coerce, so the translation
inserts explicit conversion filters.
"""

# ruff: noqa: S105 - the tokens here come from the lexer; they are not credentials

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

from warrener.core.validation_messages import format_name
from warrener.workflows.templates.compiler import compile_expression, compile_template
from warrener.workflows.templates.filters import TemplateError

MAX_EXPRESSION_LENGTH = 8_000
"""The maximum number of characters in an expression."""
_MAX_DEPTH = 40
_MAX_NUMBER_LENGTH = 18

_TOKEN_PATTERN = re.compile(
    r"""\s*(?:
    (?P<number>\d+(?:\.\d*)?(?:[eE][-+]?\d+)?) | (?P<text>'[^'\\]*+(?:\\.[^'\\]*+)*'|"[^"\\]*+(?:\\.[^"\\]*+)*")
    | (?P<name>[A-Za-z_]\w*(?::[A-Za-z]\w*)?(?:\.[A-Za-z_]\w*)*) | (?P<sign>&&|\|\||[<>=!]=|[-+*/%<>!?:()\[\],])
    )""",
    re.VERBOSE,
)
_EXPRESSION_PATTERN = re.compile(
    r"""\$\{([^'"}]*+(?:(?:'[^'\\]*+(?:\\.[^'\\]*+)*'|"[^"\\]*+(?:\\.[^"\\]*+)*")[^'"}]*+)*)\}"""
)

_OPERATOR_KEYWORDS = {
    "eq": "==", "ne": "!=", "lt": "<", "gt": ">", "le": "<=", "ge": ">=", "and": "&&", "or": "||", "not": "!",
    "div": "/", "mod": "%",
}  # fmt: skip
_PRECEDENCE = {
    "||": 1, "&&": 2, "==": 3, "!=": 3, "<": 4, ">": 4, "<=": 4, ">=": 4, "+": 5, "-": 5, "*": 6, "/": 6, "%": 6,
}  # fmt: skip
_LITERALS = {"true": "true", "false": "false"}
_SIZE_CONSTANTS = {name: 1024**n for n, name in enumerate(("KB", "MB", "GB", "TB", "PB"), 1)}
_RUN_FUNCTIONS = {"wf:id": "run.id", "wf:name": "run.workflow", "wf:user": "run.owner"}


class UntranslatableError(Exception):
    """An Oozie construct has no equivalent in Warrener. The message gives the details."""


class TranslatedExpression(NamedTuple):
    """A Warrener expression, parenthesized where necessary. `value_type` is `text`, `number` or `truth`."""

    text: str
    value_type: str = "text"


class OozieExpressionNameResolver(NamedTuple):
    """Callbacks that translate the properties, action outputs and functions in an Oozie expression.

    Each returns a Warrener expression or raises `UntranslatableError`.
    """

    parameter: Callable[[str], str]
    output: Callable[[str, str], str]
    """Resolves a key in the captured output of an action."""
    function: Callable[[str, list[TranslatedExpression]], TranslatedExpression | None] | None = None
    """Resolves a call of an additional function. It returns None if the function is unknown."""


def translate_template(text: str, resolver: OozieExpressionNameResolver) -> str:
    """Convert text with `${…}` to a template. Raise `UntranslatableError` if that is not possible."""
    template = "".join(
        f"{{{{ {part.text} }}}}"
        if isinstance(part, TranslatedExpression)
        else re.sub(r"\{(?=[{%]|\Z)", "{{ '{' }}", part)
        for part in _split_text(text, resolver)
    )
    return _validate_compiles(template, compile_template) if "{" in template else template


def translate_expression(text: str, resolver: OozieExpressionNameResolver) -> str:
    """Convert text with `${…}` to a single expression. Raise `UntranslatableError` if that is not possible."""
    parts = (
        part.text if isinstance(part, TranslatedExpression) else quote_literal(part)
        for part in _split_text(text, resolver)
    )
    return _validate_compiles(" ~ ".join(parts) or "''", compile_expression)


def translate_condition(text: str, resolver: OozieExpressionNameResolver) -> str:
    """Convert the condition of an Oozie `<case>` to a boolean Warrener expression, or raise `UntranslatableError`."""
    parts = list(_split_text(text.strip(), resolver))
    if len(parts) == 1 and isinstance(parts[0], TranslatedExpression):
        return _validate_compiles(_to_boolean(parts[0]), compile_expression)
    if all(isinstance(part, str) for part in parts):
        return str("".join(map(str, parts)).lower() == "true").lower()
    joined = " ~ ".join(part.text if isinstance(part, TranslatedExpression) else quote_literal(part) for part in parts)
    return _validate_compiles(_to_boolean(TranslatedExpression(f"({joined})")), compile_expression)


def _validate_compiles(text: str, compile_text: Callable[[str], object]) -> str:
    try:
        compile_text(text)
    except TemplateError as problem:
        raise UntranslatableError(str(problem)) from problem
    return text


def strip_expressions(text: str) -> str:
    """Replace each expression in a human-readable text with an ellipsis."""
    return _EXPRESSION_PATTERN.sub("…", text)


def build_failing_expression(reason: str) -> str:
    """Return an expression that fails with `reason`. It replaces an expression that could not be translated."""
    return f"{quote_literal(reason)} | int"


def _split_text(text: str, resolver: OozieExpressionNameResolver) -> Iterator[TranslatedExpression | str]:
    end = 0
    for found in _EXPRESSION_PATTERN.finditer(text):
        if found.start() > end:
            yield text[end : found.start()]
        yield _OozieExpressionParser(found[1], resolver).parse()
        end = found.end()
    rest = text[end:]
    if "${" in rest:
        raise UntranslatableError(f"'{format_name(rest[rest.index('${') :])}' is not closed")
    if rest:
        yield rest


class _OozieExpressionParser:
    """Parses and translates one expression, using precedence climbing."""

    def __init__(self, text: str, resolver: OozieExpressionNameResolver) -> None:
        if len(text) > MAX_EXPRESSION_LENGTH:
            raise UntranslatableError(f"an expression has more than {MAX_EXPRESSION_LENGTH:,} characters")
        self._resolver = resolver
        self._tokens = list(_tokenize(text))
        self._position = 0
        self._depth = 0

    def parse(self) -> TranslatedExpression:
        value = self._parse_ternary()
        if self._token_type:
            raise UntranslatableError(f"unexpected '{format_name(self._token_text)}' in an expression")
        return value

    @property
    def _token_type(self) -> str:
        return self._tokens[self._position][0]

    @property
    def _token_text(self) -> str:
        return self._tokens[self._position][1]

    def _advance(self) -> tuple[str, str]:
        token = self._tokens[self._position]
        if token[0]:
            self._position += 1
        return token

    def _accept(self, operator: str) -> bool:
        """Consume the next token if it is the given operator, and return whether it was."""
        is_next = self._tokens[self._position] == ("sign", operator)
        self._position += is_next
        return is_next

    def _expect(self, operator: str) -> None:
        if not self._accept(operator):
            raise UntranslatableError(f"expected '{operator}' in an expression")

    def _parse_ternary(self) -> TranslatedExpression:
        self._depth += 1
        if self._depth > _MAX_DEPTH:
            raise UntranslatableError(f"an expression is more than {_MAX_DEPTH} levels deep")
        value = self._parse_binary(1)
        if self._accept("?"):
            yes = self._parse_ternary()
            self._expect(":")
            no = self._parse_ternary()
            value = TranslatedExpression(
                f"({yes.text} if {_to_boolean(value)} else {no.text})",
                yes.value_type if yes.value_type == no.value_type else "text",
            )
        self._depth -= 1
        return value

    def _parse_binary(self, min_precedence: int) -> TranslatedExpression:
        left = self._parse_operand()
        while self._token_type == "sign" and _PRECEDENCE.get(self._token_text, 0) >= min_precedence:
            _, operator = self._advance()
            left = _translate_binary(left, operator, self._parse_binary(_PRECEDENCE[operator] + 1))
        return left

    def _parse_operand(self) -> TranslatedExpression:
        token_type, token_text = self._advance()
        if token_type == "number":
            return _parse_number(token_text)
        if token_type == "text":
            return TranslatedExpression(quote_literal(re.sub(r"\\(.)", r"\1", token_text[1:-1])))
        if token_type == "name":
            return self._parse_name(token_text)
        if token_text == "(":
            value = self._parse_ternary()
            self._expect(")")
            return TranslatedExpression(f"({value.text})", value.value_type)
        if token_text in ("!", "-"):
            self._depth += 1
            if self._depth > _MAX_DEPTH:
                raise UntranslatableError(f"an expression is more than {_MAX_DEPTH} levels deep")
            value = self._parse_operand()
            self._depth -= 1
            return (
                TranslatedExpression(f"(not {_to_boolean(value)})", "truth")
                if token_text == "!"
                else TranslatedExpression(f"(-{_to_number(value)})", "number")
            )
        raise UntranslatableError(
            f"expected a value before '{format_name(token_text)}' in an expression"
            if token_text
            else "an expression is empty or incomplete"
        )

    def _parse_name(self, token_text: str) -> TranslatedExpression:
        if token_text == "empty":
            return TranslatedExpression(f"({self._parse_operand().text} == '')", "truth")
        if token_text in _LITERALS:
            return TranslatedExpression(token_text, "truth")
        if not self._accept("("):
            if token_text in _SIZE_CONSTANTS:
                return TranslatedExpression(str(_SIZE_CONSTANTS[token_text]), "number")
            return TranslatedExpression(self._resolver.parameter(token_text))
        arguments: list[TranslatedExpression] = []
        while not self._accept(")"):
            if arguments:
                self._expect(",")
            arguments.append(self._parse_ternary())
        return self._translate_call(token_text, arguments)

    def _translate_call(self, name: str, arguments: list[TranslatedExpression]) -> TranslatedExpression:
        if self._resolver.function and (value := self._resolver.function(name, arguments)):
            return value
        if name in _RUN_FUNCTIONS and not arguments:
            return TranslatedExpression(_RUN_FUNCTIONS[name])
        if name == "concat" and len(arguments) == 2:  # noqa: PLR2004 - concat takes two arguments
            return TranslatedExpression(f"({arguments[0].text} ~ {arguments[1].text})")
        if name == "trim" and len(arguments) == 1:
            return TranslatedExpression(f"({arguments[0].text} | trim)")
        if name == "wf:conf" and (key := _get_literal_argument(arguments)):
            return TranslatedExpression(self._resolver.parameter(key))
        if name == "wf:actionData" and (node := _get_literal_argument(arguments)) and self._accept("["):
            token_type, key = self._advance()
            self._expect("]")
            if token_type == "text":
                return TranslatedExpression(self._resolver.output(node, key[1:-1]))
        raise UntranslatableError(f"the function {format_name(name)}() is not supported")


def _tokenize(text: str) -> Iterator[tuple[str, str]]:
    """Yield the type and text of each token, followed by an empty token that marks the end."""
    offset, text = 0, text.rstrip()
    while offset < len(text):
        found = _TOKEN_PATTERN.match(text, offset)
        if found is None:
            raise UntranslatableError(f"'{format_name(text[offset:].strip())}' is not a valid expression")
        token_type = found.lastgroup or ""
        token_text = found[token_type]
        yield ("sign", _OPERATOR_KEYWORDS[token_text]) if token_text in _OPERATOR_KEYWORDS else (token_type, token_text)
        offset = found.end()
    yield "", ""


def _translate_binary(left: TranslatedExpression, operator: str, right: TranslatedExpression) -> TranslatedExpression:
    if operator in ("&&", "||"):
        keyword = "and" if operator == "&&" else "or"
        return TranslatedExpression(f"({_to_boolean(left)} {keyword} {_to_boolean(right)})", "truth")
    if _PRECEDENCE[operator] > _PRECEDENCE["<"]:
        return TranslatedExpression(f"({_to_number(left)} {operator} {_to_number(right)})", "number")
    types = {left.value_type, right.value_type}
    if "number" in types:
        return TranslatedExpression(f"({_to_number(left, 'float')} {operator} {_to_number(right, 'float')})", "truth")
    if "truth" in types and operator in ("==", "!="):
        return TranslatedExpression(f"({_to_boolean(left)} {operator} {_to_boolean(right)})", "truth")
    return TranslatedExpression(f"({left.text} {operator} {right.text})", "truth")


def _parse_number(token_text: str) -> TranslatedExpression:
    if len(token_text) > _MAX_NUMBER_LENGTH:
        raise UntranslatableError(f"the number {format_name(token_text)} is too long")
    return TranslatedExpression(str(int(token_text)) if token_text.isdecimal() else str(float(token_text)), "number")


def _to_boolean(value: TranslatedExpression) -> str:
    return value.text if value.value_type == "truth" else f"({value.text} | string | lower == 'true')"


def _to_number(value: TranslatedExpression, filter_: str = "int") -> str:
    return value.text if value.value_type == "number" else f"({value.text} | {filter_})"


def _get_literal_argument(arguments: list[TranslatedExpression]) -> str:
    """Return the value of the only argument if it is a string literal, and otherwise an empty string."""
    found = re.fullmatch(r"'([\w.-]+)'", arguments[0].text) if len(arguments) == 1 else None
    return found[1] if found else ""


def quote_literal(text: str) -> str:
    """Quote text as a string literal for a Warrener expression."""
    return "'" + text.encode("unicode_escape").decode().replace("'", "\\'") + "'"
