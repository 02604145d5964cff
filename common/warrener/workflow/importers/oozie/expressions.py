"""`${…}` becomes an expression or a template of ours.

The language is the expression language of JSP 2.0 (section JSP.2.3) with the functions of Oozie. Properties are texts,
and an operator turns them into what it needs. Ours turn nothing by themselves, so the filter for it is written out.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

from warrener.core.validation import printable
from warrener.workflow.templates.compiler import compile_expression, compile_template
from warrener.workflow.templates.filters import TemplateProblem

LONGEST = 8_000
"""How many characters an expression may have."""
_DEEPEST = 40
_LONGEST_NUMBER = 18

_TOKEN = re.compile(
    r"""\s*(?:
    (?P<number>\d+(?:\.\d*)?(?:[eE][-+]?\d+)?) | (?P<text>'[^'\\]*+(?:\\.[^'\\]*+)*'|"[^"\\]*+(?:\\.[^"\\]*+)*")
    | (?P<name>[A-Za-z_]\w*(?::[A-Za-z]\w*)?(?:\.[A-Za-z_]\w*)*) | (?P<sign>&&|\|\||[<>=!]=|[-+*/%<>!?:()\[\],])
    )""",
    re.VERBOSE,
)
_PART = re.compile(r"""\$\{([^'"}]*+(?:(?:'[^'\\]*+(?:\\.[^'\\]*+)*'|"[^"\\]*+(?:\\.[^"\\]*+)*")[^'"}]*+)*)\}""")

_WORDS = {
    "eq": "==", "ne": "!=", "lt": "<", "gt": ">", "le": "<=", "ge": ">=", "and": "&&", "or": "||", "not": "!",
    "div": "/", "mod": "%",
}  # fmt: skip
_BINDS = {
    "||": 1, "&&": 2, "==": 3, "!=": 3, "<": 4, ">": 4, "<=": 4, ">=": 4, "+": 5, "-": 5, "*": 6, "/": 6, "%": 6,
}  # fmt: skip
_LITERALS = {"true": "true", "false": "false"}
_SIZES = {name: 1024**n for n, name in enumerate(("KB", "MB", "GB", "TB", "PB"), 1)}
_OF_RUN = {"wf:id": "run.id", "wf:name": "run.workflow", "wf:user": "run.owner"}


class Untranslatable(Exception):
    """Only Oozie can compute this; the text says what."""


class Value(NamedTuple):
    """An expression of ours, in parentheses where it needs them. `sort`: text, number or truth."""

    text: str
    sort: str = "text"


class Names(NamedTuple):
    """Where the values of names come from; each function returns an expression of ours, or raises Untranslatable."""

    parameter: Callable[[str], str]
    output: Callable[[str, str], str]
    """The value of a key that an action wrote."""
    function: Callable[[str, list[Value]], Value | None] | None = None
    """The value of a further function; None for an unknown one."""


def as_template(text: str, names: Names) -> str:
    """Turn a text with `${…}` into one with templates; raises Untranslatable."""
    template = "".join(
        f"{{{{ {part.text} }}}}" if isinstance(part, Value) else re.sub(r"\{(?=[{%]|\Z)", "{{ '{' }}", part)
        for part in _parts(text, names)
    )
    return _checked(template, compile_template) if "{" in template else template


def as_expression(text: str, names: Names) -> str:
    """Turn a text with `${…}` into one expression; raises Untranslatable."""
    parts = (part.text if isinstance(part, Value) else quoted(part) for part in _parts(text, names))
    return _checked(" ~ ".join(parts) or "''", compile_expression)


def as_condition(text: str, names: Names) -> str:
    """Turn the predicate of a case into an expression that is true or false; raises Untranslatable."""
    parts = list(_parts(text.strip(), names))
    if len(parts) == 1 and isinstance(parts[0], Value):
        return _checked(_truth(parts[0]), compile_expression)
    if all(isinstance(part, str) for part in parts):
        return str("".join(map(str, parts)).lower() == "true").lower()
    joined = " ~ ".join(part.text if isinstance(part, Value) else quoted(part) for part in parts)
    return _checked(_truth(Value(f"({joined})")), compile_expression)


def _checked(text: str, compiled: Callable[[str], object]) -> str:
    try:
        compiled(text)
    except TemplateProblem as problem:
        raise Untranslatable(str(problem)) from problem
    return text


def without_expressions(text: str) -> str:
    """Leave the expressions out of a text for people."""
    return _PART.sub("…", text)


def never(reason: str) -> str:
    """Return an expression that fails, and says why: it stands for one that could not be translated."""
    return f"{quoted(reason)} | int"


def _parts(text: str, names: Names) -> Iterator[Value | str]:
    end = 0
    for found in _PART.finditer(text):
        if found.start() > end:
            yield text[end : found.start()]
        yield _Parser(found[1], names).whole()
        end = found.end()
    rest = text[end:]
    if "${" in rest:
        raise Untranslatable(f"'{printable(rest[rest.index('${') :])}' has no end")
    if rest:
        yield rest


class _Parser:
    """Reads one expression from left to right, operators by how strongly they bind."""

    def __init__(self, text: str, names: Names) -> None:
        if len(text) > LONGEST:
            raise Untranslatable(f"an expression has more than {LONGEST:,} characters")
        self._names = names
        self._tokens = list(_tokens(text))
        self._at = 0
        self._depth = 0

    def whole(self) -> Value:
        value = self._choice()
        if self._sort:
            raise Untranslatable(f"'{printable(self._word)}' does not belong into an expression there")
        return value

    @property
    def _sort(self) -> str:
        return self._tokens[self._at][0]

    @property
    def _word(self) -> str:
        return self._tokens[self._at][1]

    def _next(self) -> tuple[str, str]:
        token = self._tokens[self._at]
        if token[0]:
            self._at += 1
        return token

    def _is(self, sign: str) -> bool:
        """Tell whether a sign comes next, and pass over it."""
        is_next = self._tokens[self._at] == ("sign", sign)
        self._at += is_next
        return is_next

    def _expect(self, sign: str) -> None:
        if not self._is(sign):
            raise Untranslatable(f"an expression lacks a '{sign}'")

    def _choice(self) -> Value:
        self._depth += 1
        if self._depth > _DEEPEST:
            raise Untranslatable(f"an expression is more than {_DEEPEST} levels deep")
        value = self._operation(1)
        if self._is("?"):
            yes = self._choice()
            self._expect(":")
            no = self._choice()
            value = Value(
                f"({yes.text} if {_truth(value)} else {no.text})", yes.sort if yes.sort == no.sort else "text"
            )
        self._depth -= 1
        return value

    def _operation(self, least: int) -> Value:
        left = self._operand()
        while self._sort == "sign" and _BINDS.get(self._word, 0) >= least:
            _, sign = self._next()
            left = _combined(left, sign, self._operation(_BINDS[sign] + 1))
        return left

    def _operand(self) -> Value:
        sort, word = self._next()
        if sort == "number":
            return _written_number(word)
        if sort == "text":
            return Value(quoted(re.sub(r"\\(.)", r"\1", word[1:-1])))
        if sort == "name":
            return self._name(word)
        if word == "(":
            value = self._choice()
            self._expect(")")
            return Value(f"({value.text})", value.sort)
        if word in ("!", "-"):
            self._depth += 1
            if self._depth > _DEEPEST:
                raise Untranslatable(f"an expression is more than {_DEEPEST} levels deep")
            value = self._operand()
            self._depth -= 1
            return Value(f"(not {_truth(value)})", "truth") if word == "!" else Value(f"(-{_number(value)})", "number")
        raise Untranslatable(
            f"an expression lacks a value before '{printable(word)}'" if word else "an empty expression"
        )

    def _name(self, word: str) -> Value:
        if word == "empty":
            return Value(f"({self._operand().text} == '')", "truth")
        if word in _LITERALS:
            return Value(word, "truth")
        if not self._is("("):
            if word in _SIZES:
                return Value(str(_SIZES[word]), "number")
            return Value(self._names.parameter(word))
        arguments: list[Value] = []
        while not self._is(")"):
            if arguments:
                self._expect(",")
            arguments.append(self._choice())
        return self._call(word, arguments)

    def _call(self, name: str, arguments: list[Value]) -> Value:
        if self._names.function and (value := self._names.function(name, arguments)):
            return value
        if name in _OF_RUN and not arguments:
            return Value(_OF_RUN[name])
        if name == "concat" and len(arguments) == 2:  # noqa: PLR2004 - so it is defined
            return Value(f"({arguments[0].text} ~ {arguments[1].text})")
        if name == "trim" and len(arguments) == 1:
            return Value(f"({arguments[0].text} | trim)")
        if name == "wf:conf" and (key := _constant(arguments)):
            return Value(self._names.parameter(key))
        if name == "wf:actionData" and (node := _constant(arguments)) and self._is("["):
            sort, key = self._next()
            self._expect("]")
            if sort == "text":
                return Value(self._names.output(node, key[1:-1]))
        raise Untranslatable(f"only Oozie knows {printable(name)}()")


def _tokens(text: str) -> Iterator[tuple[str, str]]:
    """Yield the sort and the text of each token; the last one is empty."""
    at, text = 0, text.rstrip()
    while at < len(text):
        found = _TOKEN.match(text, at)
        if found is None:
            raise Untranslatable(f"'{printable(text[at:].strip())}' cannot be read as an expression")
        sort = found.lastgroup or ""
        word = found[sort]
        yield ("sign", _WORDS[word]) if word in _WORDS else (sort, word)
        at = found.end()
    yield "", ""


def _combined(left: Value, sign: str, right: Value) -> Value:
    if sign in ("&&", "||"):
        word = "and" if sign == "&&" else "or"
        return Value(f"({_truth(left)} {word} {_truth(right)})", "truth")
    if _BINDS[sign] > _BINDS["<"]:
        return Value(f"({_number(left)} {sign} {_number(right)})", "number")
    sorts = {left.sort, right.sort}
    if "number" in sorts:
        return Value(f"({_number(left, 'float')} {sign} {_number(right, 'float')})", "truth")
    if "truth" in sorts and sign in ("==", "!="):
        return Value(f"({_truth(left)} {sign} {_truth(right)})", "truth")
    return Value(f"({left.text} {sign} {right.text})", "truth")


def _written_number(word: str) -> Value:
    if len(word) > _LONGEST_NUMBER:
        raise Untranslatable(f"the number {printable(word)} is too long")
    return Value(str(int(word)) if word.isdecimal() else str(float(word)), "number")


def _truth(value: Value) -> str:
    return value.text if value.sort == "truth" else f"({value.text} | string | lower == 'true')"


def _number(value: Value, filter_: str = "int") -> str:
    return value.text if value.sort == "number" else f"({value.text} | {filter_})"


def _constant(arguments: list[Value]) -> str:
    """Return the text of a single argument that is written out; empty if there is none."""
    found = re.fullmatch(r"'([\w.-]+)'", arguments[0].text) if len(arguments) == 1 else None
    return found[1] if found else ""


def quoted(text: str) -> str:
    """Write a text as a constant of an expression."""
    return "'" + text.encode("unicode_escape").decode().replace("'", "\\'") + "'"
