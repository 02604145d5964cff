"""Fills a call's arguments and variables into the patterns for the paths that its code names.

The patterns are in the package's graph; see `warrener.packaging.reachability`. This happens when the call is
made, and executes none of the user's code. `named_files.py` then looks for the paths.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import PurePath
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Any, NamedTuple

from warrener.sdk.code_references import unwrap
from warrener.sdk.conversion import get_module_name
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.watching.path_marks import (
    ANY_MARK,
    APPEND,
    CALL,
    COMMAND,
    MENTION,
    PARAMETER,
    PASS,
    READ,
    STEP,
    TOKEN,
    UNKNOWN,
    UPDATE,
    VARIABLE,
    WRITE,
    strip_database_url,
)
from warrener.sdk.watching.write_log import exists

_VALUE = re.compile(f"(?:{PARAMETER.pattern}|{VARIABLE.pattern})((?:\6[^\2-\7]*\7)*)(?!\6)")
"""A parameter or a variable with all of its steps, once these have no further marks."""
_ROOT = "\1"
"""Precedes an absolute path inside another, which replaces what it is joined to."""
_QUOTED = re.compile(r"""(?<![Tt][Oo] )(?<!> )['"]([^'"\n]+)['"]""")
_APPENDING = re.compile(r">>\s*\S+")
"""A log is neither an input nor a result."""
FILE_NAME = re.compile(r"\.[A-Za-z]\w{0,9}$")
_SHELL_OPERATORS = "();<>|&`\n"
_NON_READING_PROGRAMS = ("mkdir", "echo", "printf", "rm", "rmdir")
_DATABASE_SUFFIXES = (".db", ".duckdb", ".ddb", ".sqlite", ".sqlite3")
_DATA_SUFFIXES = (".csv", ".tsv", ".txt", ".json", ".parquet", ".arrow", ".feather", ".gz", ".h5", *_DATABASE_SUFFIXES)
_MAX_PATH_LENGTH = 4_096
_MISSING = object()


class PathName(NamedTuple):
    """A text that may be a path. It has `UNKNOWN` where it is computed.

    Attributes:
        use: One of the uses in `warrener.sdk.watching.path_marks`. It is empty if the text only serves to complete
            others.
        may_be_directory: Whether it stands for all files below it, if it is a directory.
        is_private: Whether a part of it comes from a variable that may hold a password.
    """

    text: str
    use: str
    may_be_directory: bool = False
    is_private: bool = False


class PathNames:
    """Lists the possible paths of a package's calls."""

    def __init__(self, graph: CodeGraph) -> None:
        self._graph = graph
        self._patterns: dict[int, list[tuple[str, str]]] = {}
        for number, use, pattern in graph.paths:
            self._patterns.setdefault(number, []).append((use, pattern))
        self._by_call: dict[tuple[frozenset[int], str], tuple[list[tuple[str, str]], list[tuple[str, str]]]] = {}
        self._shared: tuple[object, frozenset[PathName]] = (None, frozenset())

    def list_for_call(
        self, roots: frozenset[int], function: Any, arguments: Mapping[str, Any], *, group: str = ""
    ) -> frozenset[PathName]:
        """Return the possible paths of a call. Those of one `group` are made together, and so have equal variables."""
        function = unwrap(function)
        module = get_module_name(str(getattr(function, "__module__", "")))
        name = f"{module}:{getattr(function, '__qualname__', '')}"
        if (roots, name) not in self._by_call:
            self._by_call[roots, name] = self._split_patterns(roots, name)
        shared, own = self._by_call[roots, name]
        key = roots, name, group
        if not group or self._shared[0] != key:
            found = {*self._fill_all(shared, {})}
            found.update(_iter_code_names(function) if module not in self._graph.names else ())
            self._shared = key, frozenset(found)
        names = self._shared[1].union(self._fill_all(own, arguments))
        if any(name.text.startswith((UNKNOWN, f"./{UNKNOWN}")) for name in names):  # An argument may be its directory.
            names |= {PathName(text, "", is_private=True) for text in _iter_texts(arguments)}
        return names

    def _split_patterns(self, roots: frozenset[int], name: str) -> tuple[Any, Any]:
        """Return the patterns that a call can reach: those without the parameters of its function, and the others."""
        function = self._graph.names.get(name, ())
        by_call, by_imports = self._graph.reach_executed(roots)
        found = {
            ((use, pattern), number in function and bool(PARAMETER.search(pattern)))
            for number in by_call | by_imports
            for use, pattern in self._patterns.get(number, ())
            if number in by_call or use in (READ, UPDATE, PASS, COMMAND)
        }
        return [one for one, is_own in found if not is_own], [one for one, is_own in found if is_own]

    def _fill_all(self, patterns: Iterable[tuple[str, str]], arguments: Mapping[str, Any]) -> Iterator[PathName]:
        return (name for use, pattern in patterns for name in self._fill(pattern, use, arguments))

    def _fill(self, pattern: str, use: str, arguments: Mapping[str, Any]) -> list[PathName]:
        """Return the possible paths in a pattern, and in the values in it that are no texts."""
        names: list[PathName] = []
        is_private = False

        def substitute(match: re.Match[str]) -> str:
            nonlocal is_private
            start = arguments.get(match[1], _MISSING) if match[1] else self._read_variable(match[2])
            value, is_complete = _take_steps(start, STEP.findall(match[3]))
            before = match.string[: match.start()][-1:]
            after = match.string[match.end() :][:1]
            is_sum = ANY_MARK.search((before + after).replace("\6", "").replace("\7", ""))
            if is_complete and (isinstance(value, (str, PurePath)) or (_is_scalar(value) and not is_sum)):
                text = ANY_MARK.sub("", str.__str__(value) if isinstance(value, str) else str(value))
                text = f"./{text}" if isinstance(value, PurePath) and match[0] == pattern and "/" not in text else text
                is_private |= bool(match[2]) and not self._is_public(match[2], value)
                return _ROOT + text if before == "/" and text.startswith("/") else text
            is_whole = match[0] == pattern
            inner_use = use if is_whole and is_complete else PASS if is_whole and use == READ else MENTION
            for text in _iter_texts(value) if inner_use == use or use != WRITE else ():
                if inner_use in (READ, COMMAND) or type(value) is _Definition or FILE_NAME.search(text) or "/" in text:
                    names.extend(_iter_names(text, inner_use, is_private=True))
            return UNKNOWN

        text = pattern
        while text != (text := _VALUE.sub(substitute, text)):
            pass
        if "\6" in text:  # A step follows a text, as in `path.stem` of a function that gets a literal.
            text = "".join(text.partition("\6")[0].rpartition("/")[:2]) + UNKNOWN + text.rpartition("\7")[2]
        return [*names, *_iter_names(text, use, is_private=is_private)]

    def _is_public(self, variable: str, value: Any) -> bool:
        """Return whether a value from a variable is no password, because it is in the source or is clearly a path."""
        if not isinstance(value, str):
            return isinstance(value, PurePath) or type(value).__module__ == "datetime"
        return value in self._graph.definitions.get(variable, ()) or value.endswith(_DATA_SUFFIXES) or exists(value)

    def _read_variable(self, variable: str) -> Any:
        """Return a variable. If only tasks import its module, return the texts in its definition."""
        name, _, attribute = variable.partition(":")
        module = sys.modules.get("__main__" if name == get_module_name("__main__") else name)
        if module is not None and attribute in vars(module):
            return vars(module)[attribute]
        if attribute == "__file__":
            base = name.replace(".", "/")
            return self._graph.origins.get(f"{base}.py") or self._graph.origins.get(f"{base}/__init__.py", _MISSING)
        patterns = self._graph.definitions.pop(variable, [])  # A definition may refer to itself.
        try:
            return _Definition(one.text for pattern in patterns for one in self._fill(pattern, MENTION, {}))
        finally:
            self._graph.definitions[variable] = patterns


class _Definition(frozenset):  # type: ignore[type-arg]
    """The texts from which an unknown value is made."""


def _is_scalar(value: Any) -> bool:
    return type(value) in (int, float) or type(value).__module__ in ("datetime", "uuid")


def _take_steps(value: Any, steps: Iterable[str]) -> tuple[Any, bool]:
    """Return an attribute or item of a value and True, or else the last value on the way and False."""
    for step in steps:
        if (inner := _get_member(value, step)) is _MISSING:
            return value, False
        value = inner
    return value, value is not _MISSING


def _get_member(value: Any, name: str) -> Any:  # noqa: PLR0911 - one for each kind of value
    """Return an attribute, an item or the result of a method, if getting it executes none of the user's code."""
    number = int(name) if re.fullmatch(r"-?\d{1,18}", name, re.ASCII) else None
    method, *arguments = name.split(CALL)
    with suppress(LookupError, AttributeError, TypeError, ValueError):
        if arguments:
            is_known = type(value) is str or isinstance(value, PurePath) or _is_scalar(value)
            is_pure = not isinstance(value, PurePath) or method.startswith("with_")  # `Path.replace` renames a file.
            return getattr(value, method)(*arguments[1:]) if is_known and is_pure else _MISSING
        if isinstance(value, dict):
            return dict.get(value, name, dict.get(value, number, _MISSING) if number is not None else _MISSING)
        if value is os.environ or (type(value).__name__ == "Series" and name in getattr(value, "index", ())):
            return value[name]
        if isinstance(value, (list, tuple)) and number is not None:
            return value[number]
        if isinstance(value, (PurePath, tuple)) or _is_scalar(value):
            return getattr(value, name)
        from inspect import getattr_static

        found = getattr_static(value, name)
        if isinstance(found, MemberDescriptorType):
            return found.__get__(value)
        return _MISSING if hasattr(type(found), "__get__") else found
    return _MISSING


def _iter_texts(root: Any) -> Iterator[str]:
    """Yield the texts and the paths in some containers, records and objects of the user's classes."""
    pending = [root]
    seen = set[int]()
    while pending:
        value = pending.pop()
        if isinstance(value, (str, PurePath)):
            text = f"./{value}" if isinstance(value, PurePath) and "/" not in str(value) else str(value)
            yield text if type(root) is _Definition else ANY_MARK.sub("", text)
        elif not _is_scalar(value) and id(value) not in seen:
            seen.add(id(value))
            if isinstance(value, (dict, list, tuple, set, frozenset)):
                pending += [*value, *value.values()] if isinstance(value, dict) else value
            elif _is_record(type(value)):
                slots = (_get_member(value, name) for name in getattr(type(value), "__slots__", ()))
                pending += [*getattr(value, "__dict__", {}).values(), *slots]


def _is_record(kind: type) -> bool:
    return kind.__name__ in ("Namespace", "SimpleNamespace") or is_user_module(sys.modules.get(kind.__module__))


def _iter_names(text: str, use: str, *, is_private: bool) -> Iterator[PathName]:
    """Yield a text, and the words in it, in case it is a command or a query."""
    for redirection in _APPENDING.finditer(text):
        yield PathName(redirection[0].lstrip("> \t").strip("'\"").rpartition(_ROOT)[2], APPEND, is_private=True)
    text = _APPENDING.sub("", text)
    words = set[tuple[str, str]]()
    if use == COMMAND:
        use = PASS
        arguments = {*_iter_shell_arguments(text)}
        words = arguments if "\\" in text else words  # The patterns below know quotes, but no escapes.
        for own_use, word in arguments:
            if own_use == PASS and re.fullmatch(r"\w[\w .+-]*", word):  # With a slash, it may be a directory anyway.
                yield PathName(word, PASS, may_be_directory=True, is_private=True)
    words |= {(WRITE if writing else use, word) for writing, word in TOKEN.findall(text) if word != text}
    for own_use, word in {(use, text), *words, *((use, word) for word in _QUOTED.findall(text))}:
        for name in {word.replace(_ROOT, ""), word.rpartition(_ROOT)[2]} if len(word) <= _MAX_PATH_LENGTH else ():
            is_joined = name != word.rpartition(_ROOT)[2]  # This reading is unlikely, so its file has to exist.
            name = strip_database_url(name)  # noqa: PLW2901
            if "://" in name or "\n" in name or not re.search(r"\w", name):
                continue
            is_database = own_use in (READ, PASS) and name.endswith(_DATABASE_SUFFIXES)
            may_be_directory = own_use == WRITE or (own_use == READ and (word == text or "/" in name))
            yield PathName(name, UPDATE if is_database else own_use, may_be_directory, is_private or is_joined)


def _iter_shell_arguments(command: str) -> Iterator[tuple[str, str]]:
    """Yield the use and the unquoted text of each argument in a command line. The text may be one argument itself."""
    yield PASS, command
    lexer = shlex.shlex(command.replace("\\\n", ""), posix=True, punctuation_chars=_SHELL_OPERATORS)
    lexer.whitespace = " \t\r"
    lexer.whitespace_split = True
    lexer.commenters = ""
    program = operator = ""
    with suppress(ValueError):  # A quote is not closed.
        for word in lexer:
            if word and not word.strip(_SHELL_OPERATORS):
                operator = word
                program = program if ">" in word or "<" in word else ""
                continue
            if ">" in operator:
                yield WRITE, word
            elif not program:
                program = word
            elif program not in _NON_READING_PROGRAMS:
                yield PASS, word.partition("=")[2] if word.startswith("-") else word
            operator = ""


def _iter_code_names(function: Any) -> Iterator[PathName]:
    """Yield the possible paths of a function whose source is unknown, from its constants and its variables."""
    functions = [function] if isinstance(function, FunctionType) else []
    for one in functions:  # The lists grow.
        codes = [one.__code__]
        values: list[Any] = [one.__defaults__, one.__kwdefaults__]
        for code in codes:
            codes += (constant for constant in code.co_consts if isinstance(constant, CodeType))
            values += [code.co_consts, *map(one.__globals__.get, code.co_names)]
        for cell in one.__closure__ or ():
            with suppress(ValueError):  # It is empty.
                values.append(cell.cell_contents)
        members = (member for value in values if isinstance(value, type) for member in vars(value).values())
        for other in map(unwrap, [*values, *members]):
            if isinstance(other, FunctionType) and other.__globals__ is one.__globals__ and other not in functions:
                functions.append(other)
        for text in _iter_texts(values):
            yield from _iter_names(text, PASS, is_private=True)
            if FILE_NAME.search(text):  # It may be the end of a computed path.
                start = f"{UNKNOWN}/" if text[0].isalnum() else UNKNOWN
                yield from _iter_names(start + text, MENTION, is_private=True)
