"""Finds the files that a call's code names, which a compiled library or another program may open unseen.

The package's graph has a pattern for each such path; see `warrener.packaging.project_references`. `list_for_call` fills
in the call's arguments and variables when the call is made. `find_files` looks at the disk when it can start, and
gives the entry `files` of its `CODE_ARGUMENT`. That has paths and glob patterns by their use:

    read      inputs
    pass      inputs, unless the call's previous execution has written them
    write     no inputs; the journal records what the call does to them
    update    the same, for databases

One that ends with `/` may be a directory. A variable may hold a password, so what comes from one is listed only if
it exists as a file.

A cached call gets every file that it may read, because a stale result is worse than a wasted one. Any other call gets
only those that it certainly reads: it would be repeated in a rerun, with its side effects, if one of them has changed.
"""

from __future__ import annotations

import glob
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import PurePath
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Any, NamedTuple

from warrener.sdk.code_references import unwrap
from warrener.sdk.conversion import get_module_name
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.watching.audit_events import unwatched
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.watching.path_marks import (
    ANY_MARK,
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

_VALUE = re.compile(f"(?:{PARAMETER.pattern}|{VARIABLE.pattern})((?:\6[^\2-\7]*\7)*)(?!\6)")
"""A parameter or a variable with all of its steps, once these have no further marks."""
_ROOT = "\1"
"""Precedes an absolute path inside another, which replaces what it is joined to."""
_QUOTED = re.compile(r"""(?<![Tt][Oo] )(?<!> )['"]([^'"\n]+)['"]""")
_APPENDING = re.compile(r">>\s*\S+")
"""A log is neither an input nor a result."""
_FILE_NAME = re.compile(r"\.[A-Za-z]\w{0,9}$")
_WILDCARD = re.compile(r"[*?\[]")
_DATABASE_SUFFIXES = (".db", ".duckdb", ".ddb", ".sqlite", ".sqlite3")
_VIRTUAL_DIRECTORIES = ("/dev/", "/proc/", "/sys/")
_MAX_PATH_LENGTH = 4_096
_MAX_LISTED_PATHS = 200
"""A call with more paths of one use gets their directories instead."""
_MISSING = object()


class PathName(NamedTuple):
    """A text that may be a path. It has `UNKNOWN` where it is computed.

    Attributes:
        use: One of the uses in `warrener.sdk.watching.path_marks`. It is empty if the text only serves to complete
            others.
        may_be_directory: Whether a reader gets it as a path, and so reads all files below it if it is a directory.
        is_private: Whether a part of it comes from a variable.
    """

    text: str
    use: str
    may_be_directory: bool = False
    is_private: bool = False


class PathNames:
    """Lists the possible paths of a package's calls. `directory` is the workflow's, if this host has it."""

    def __init__(self, graph: CodeGraph, directory: str | None) -> None:
        self._graph = graph
        self._directory = directory
        self._packaged = {*graph.origins.values()}
        """These count as code."""
        self._patterns: dict[int, list[tuple[str, str]]] = {}
        for number, use, pattern in graph.paths:
            self._patterns.setdefault(number, []).append((use, pattern))
        self._by_call: dict[tuple[frozenset[int], str], tuple[list[tuple[str, str]], list[tuple[str, str]]]] = {}
        self._shared: tuple[object, frozenset[PathName]] = (None, frozenset())

    def list_for_call(
        self, roots: frozenset[int], function: Any, arguments: Mapping[str, Any], *, is_cached: bool, group: str = ""
    ) -> frozenset[PathName]:
        """Return the possible paths of a call. Those of one `group` are made together, and so have equal variables."""
        function = unwrap(function)
        module = get_module_name(str(getattr(function, "__module__", "")))
        name = f"{module}:{getattr(function, '__qualname__', '')}"
        if (roots, name) not in self._by_call:
            self._by_call[roots, name] = self._split_patterns(roots, name)
        shared, own = self._by_call[roots, name]
        key = roots, name, is_cached, group
        if not group or self._shared[0] != key:
            found = {*self._fill_all(shared, {}, is_cached=is_cached)}
            found.update(_iter_code_names(function) if is_cached and module not in self._graph.names else ())
            self._shared = key, frozenset(found)
        names = self._shared[1].union(self._fill_all(own, arguments, is_cached=is_cached))
        if any(name.text.startswith((UNKNOWN, f"./{UNKNOWN}")) for name in names):  # An argument may be its directory.
            names |= {PathName(text, "", is_private=True) for text in _iter_texts(arguments)}
        return names

    def find_files(
        self, names: Iterable[PathName], declared: Iterable[str] = (), *, is_cached: bool
    ) -> dict[str, list[str]]:
        """Return the entry `files` for a result of `list_for_call`. This reads the disk.

        If one of the call's `declared` inputs has a placeholder, it tells which file a computed name means.
        """
        templates = [one for one in declared if "{" in one]
        found: dict[str, set[str]] = {READ: set(), PASS: set(), WRITE: set(), UPDATE: set()}
        with unwatched():
            for name in _place_unknown_starts([*names]):
                pattern = _to_pattern(name.text, self._directory)
                is_declared = UNKNOWN in name.text and any(fnmatchcase(one, pattern) for one in templates)
                if not pattern or is_declared or pattern in self._packaged:
                    continue
                if listed := _check_on_disk(pattern, name, self._directory):
                    for use in _list_uses(name.use, is_exact=not _WILDCARD.search(pattern), is_cached=is_cached):
                        found[use].add(listed if use in (READ, PASS) else listed.rstrip("/"))
        found[PASS] = {one for one in found[PASS] - found[READ] if one.rstrip("/") not in found[WRITE]}
        return {use: _shorten(paths, use) for use, paths in found.items() if paths}

    def _split_patterns(self, roots: frozenset[int], name: str) -> tuple[Any, Any]:
        """Return the patterns that a call can reach: those without the parameters of its function, and the others."""
        function = self._graph.names.get(name, ())
        by_call, by_imports = self._graph.reach_executed(roots)
        found = {
            ((use, pattern), number in function and bool(PARAMETER.search(pattern)))
            for number in by_call | by_imports
            for use, pattern in self._patterns.get(number, ())
            if number in by_call or use in (READ, UPDATE, PASS)
        }
        return [one for one, is_own in found if not is_own], [one for one, is_own in found if is_own]

    def _fill_all(
        self, patterns: Iterable[tuple[str, str]], arguments: Mapping[str, Any], *, is_cached: bool
    ) -> Iterator[PathName]:
        for use, pattern in patterns:
            if is_cached or use != MENTION:
                yield from (one for one in self._fill(pattern, use, arguments) if is_cached or UNKNOWN not in one.text)

    def _fill(self, pattern: str, use: str, arguments: Mapping[str, Any]) -> list[PathName]:
        """Return the possible paths in a pattern, and in the values in it that are no texts."""
        names: list[PathName] = []
        is_private = False

        def substitute(match: re.Match[str]) -> str:
            nonlocal is_private
            start = arguments.get(match[1], _MISSING) if match[1] else self._read_variable(match[2])
            value, is_complete = _take_steps(start, STEP.findall(match[3]))
            before, after = match.string[: match.start()][-1:], match.string[match.end() :][:1]
            is_sum = ANY_MARK.search((before + after).replace("\6", "").replace("\7", ""))
            if is_complete and (isinstance(value, (str, PurePath)) or (_is_scalar(value) and not is_sum)):
                text = ANY_MARK.sub("", str.__str__(value) if isinstance(value, str) else str(value))
                text = f"./{text}" if isinstance(value, PurePath) and match[0] == pattern and "/" not in text else text
                is_private |= bool(match[2]) and text not in self._graph.definitions.get(match[2], ())
                return _ROOT + text if before == "/" and text.startswith("/") else text
            is_whole = match[0] == pattern
            inner_use = use if is_whole and is_complete else PASS if is_whole and use == READ else MENTION
            for text in _iter_texts(value) if inner_use == use or use != WRITE else ():
                if inner_use == READ or type(value) is _Definition or _FILE_NAME.search(text) or "/" in text:
                    names.extend(_iter_names(text, inner_use, is_private=True))
            return UNKNOWN

        text = pattern
        while text != (text := _VALUE.sub(substitute, text)):
            pass
        if "\6" in text:  # A step follows a text, as in `path.stem` of a function that gets a literal.
            text = "".join(text.partition("\6")[0].rpartition("/")[:2]) + UNKNOWN + text.rpartition("\7")[2]
        return [*names, *_iter_names(text, use, is_private=is_private)]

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
    """Return an attribute or an item, if getting it executes none of the user's code."""
    number = int(name) if re.fullmatch(r"-?\d{1,18}", name, re.ASCII) else None
    with suppress(LookupError, AttributeError):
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
    text = _APPENDING.sub("", text)
    words = {(WRITE if writing else use, word) for writing, word in TOKEN.findall(text) if word != text}
    for own_use, word in {(use, text), *words, *((use, word) for word in _QUOTED.findall(text))}:
        for name in {word.replace(_ROOT, ""), word.rpartition(_ROOT)[2]} if len(word) <= _MAX_PATH_LENGTH else ():
            name = strip_database_url(name)  # noqa: PLW2901
            if "://" in name or "\n" in name or not re.search(r"\w", name):
                continue
            is_database = own_use in (READ, PASS) and name.endswith(_DATABASE_SUFFIXES)
            may_be_directory = own_use == READ and (word == text or "/" in name)
            yield PathName(name, UPDATE if is_database else own_use, may_be_directory, is_private)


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
            if _FILE_NAME.search(text):  # It may be the end of a computed path.
                start = f"{UNKNOWN}/" if text[0].isalnum() else UNKNOWN
                yield from _iter_names(start + text, MENTION, is_private=True)


def _list_uses(use: str, *, is_exact: bool, is_cached: bool) -> list[str]:
    """Return the entries of `files` that get a path with some use."""
    noted = [UPDATE if use == UPDATE else WRITE] if is_exact else []
    if use in (READ, WRITE):
        return [READ] if use == READ else noted
    if not is_cached:
        return [] if use == MENTION else noted
    return [READ, *noted] if use == UPDATE else [PASS]


def _place_unknown_starts(names: list[PathName]) -> Iterator[PathName]:
    """Yield the names with a use. One in an unknown directory may be in any directory that the call names."""
    directories: set[str] | None = None
    for name in (name for name in names if name.use):
        parts = os.path.normpath(name.text.replace(UNKNOWN, "\1")).replace("\1", UNKNOWN).split("/")
        if not parts[0].startswith(UNKNOWN):
            yield name
            continue
        if directories is None:
            known = {os.path.normpath(os.path.expanduser(one.text)) for one in names if UNKNOWN not in one.text}
            directories = {".", os.path.expanduser("~"), *filter(os.path.isdir, known)}
        while len(parts) > 1 and not parts[0].strip(UNKNOWN):
            del parts[0]
        rest = "/".join(parts)
        for start in directories if _FILE_NAME.search(rest) or (UNKNOWN not in rest and name.use == READ) else ():
            if start != os.path.expanduser("~") or UNKNOWN not in rest:
                yield name._replace(text=f"{start}/{rest}", is_private=True)


def _to_pattern(text: str, directory: str | None) -> str:
    """Return a glob pattern that is relative if it is in the workflow's directory, or nothing if it is too vague."""
    pattern = os.path.expanduser(re.sub(f"{UNKNOWN}+", "*", text))
    fixed_directory = os.path.dirname(_WILDCARD.split(pattern)[0])
    if _WILDCARD.search(pattern) and not (_FILE_NAME.search(pattern) or re.search(r"\w", fixed_directory)):
        return ""
    if directory is None:
        return os.path.normpath(pattern) if pattern.startswith("/") else ""
    path = os.path.abspath(pattern)
    roots = (directory, os.path.realpath(directory))
    is_whole = any(f"{root}/".startswith(f"{path.removesuffix('*').rstrip('/')}/") for root in roots)
    if is_whole or f"{path}/".startswith(_VIRTUAL_DIRECTORIES):
        return ""
    return next((path[len(root) + 1 :] for root in roots if path.startswith(f"{root}/")), path)


def _check_on_disk(pattern: str, name: PathName, directory: str | None) -> str:
    """Return a pattern as `files` lists it, or nothing if it means no file."""
    path = os.path.join(directory or "/", pattern)
    is_inner = not pattern.startswith("/")
    may_be_directory = name.may_be_directory or (name.use == PASS and is_inner and "/" in name.text)
    if pattern.endswith(".log") and name.use != READ:
        return ""
    with suppress(OSError, ValueError):
        if os.path.lexists(path):
            is_directory = os.path.isdir(path)
            return "" if is_directory and not may_be_directory else pattern + "/" * is_directory
        if _WILDCARD.search(pattern):
            matches = glob.iglob(os.path.join(glob.escape(directory or "/"), pattern), recursive=True)
            if (is_inner or name.use != MENTION) and next(matches, None):
                return pattern + "/" * may_be_directory
    # The job's host may have an absolute path that this one lacks, and the job may create a file.
    is_expected = name.use != MENTION and (_FILE_NAME.search(pattern) or (name.use == READ and not is_inner))
    is_listed = is_expected and not name.is_private and not re.search(r"\s", pattern) and pattern.isprintable()
    return pattern + "/" * may_be_directory if is_listed else ""


def _shorten(paths: set[str], use: str) -> list[str]:
    """Return some paths in order. If there are many inputs, return patterns that cover them instead."""
    while len(paths) > _MAX_LISTED_PATHS and use in (READ, PASS):
        wider = {_widen(path) for path in paths}
        if wider == paths:
            return ["*/"]
        paths = wider
    return sorted(paths)[:_MAX_LISTED_PATHS]


def _widen(path: str) -> str:
    parent, name = os.path.split(path.rstrip("/"))
    if not name.startswith("*"):
        return os.path.join(parent, "*" + "".join(_FILE_NAME.findall(name))) + "/" * path.endswith("/")
    return f"{parent}/" if parent.strip("/") else path
