"""Finds the data files of a package that each piece of its code may name.

The names come from `warrener.fs.python_scanner`. A pattern that matches a directory stands for all files below it.
"""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Iterator, Mapping
from functools import cache
from typing import NamedTuple

from warrener.fs.library_calls import Use
from warrener.fs.python_scanner import PythonScanner, Variables
from warrener.fs.python_variables import VariableIndex
from warrener.sdk.watching.path_marks import PACKAGE, PARAMETER, TOKEN, UNKNOWN, strip_database_url


class DataFile(NamedTuple):
    """A file of a package, with its absolute `path`. It has no `content` if it is too large to be packaged."""

    path: str
    origin: str
    content: bytes | None


class Reference(NamedTuple):
    """Says that a top-level statement or a function, the `owner`, may use some files.

    With `has_unknown_arguments`, that holds only if the owner is used in a way that the source does not show.
    """

    module: str
    owner: ast.AST
    use: Use
    files: frozenset[str]
    has_unknown_arguments: bool


class DataReferences:
    """Examines the code of a package."""

    def __init__(self, index: VariableIndex, files: Mapping[str, DataFile]) -> None:
        self._scanner = PythonScanner(index, Variables.CERTAIN)
        self._files = files
        self._parts = {part for name, file in files.items() for part in f"{name}/{file.origin}".split("/")}
        self._suffixes = {os.path.splitext(name)[1].encode() for name in files} - {b""}  # noqa: PTH122
        self._match = cache(self._match_word)

    def find(self) -> Iterator[Reference]:
        """Yield all references to files."""
        for module, statement, (owner, _, pattern, use) in self._scanner.scan():
            is_open = bool(PARAMETER.search(pattern)) or use is Use.NONE
            for found_use, files in self._iter_matches(PARAMETER.sub(UNKNOWN, pattern), use):
                yield Reference(module, statement if is_open else owner, found_use, files, is_open)

    def list_named_in(self, name: str) -> set[str]:
        """Return the files that a data file names, as a template names those that it includes."""
        content = self._files[name].content or b""
        found = set[str]()
        for suffix in self._suffixes:
            for match in re.finditer(re.escape(suffix) + rb"\b", content):
                stem = re.split(rb"[^\w.*-]", content[max(0, match.start() - 255) : match.start()])[-1]
                found |= self._match((stem + suffix).decode(), may_be_directory=False)
        return found - {name}

    def _iter_matches(self, pattern: str, use: Use) -> Iterator[tuple[Use, frozenset[str]]]:
        if use is Use.OUTPUT:
            word = re.sub(r"\{[^{}]*\}", UNKNOWN, pattern)
            yield Use.WRITE, self._match(word, may_be_directory=True) if re.search(r"\w", word) else frozenset()
            return
        words = {(bool(writing), word) for writing, word in TOKEN.findall(pattern) if word != pattern}
        for is_written, word in {(use is Use.WRITE, pattern), *words}:
            is_path = "/" in word or PACKAGE in word or (word == pattern and use not in (Use.MENTION, Use.NONE))
            if not (files := self._match(word, may_be_directory=is_path)):
                continue
            if is_written:  # Only a file with a literal name is certain to be written.
                is_certain = len(files) == 1 and next(iter(files)).rpartition("/")[2] == word.rpartition("/")[2]
                yield Use.WRITE if is_certain else Use.UPDATE, files
            else:
                yield use if use in (Use.SEEN_READ, Use.UPDATE) else Use.READ, files

    def _match_word(self, word: str, *, may_be_directory: bool) -> frozenset[str]:
        """Return the files whose paths end with a pattern, or have a directory that does."""
        is_in_package = PACKAGE in word
        rest = strip_database_url(word).rpartition(PACKAGE)[2]
        parts = [part for part in f"{rest}/".rpartition("../")[2].split("/") if part not in ("", ".", "..")]
        while parts and not parts[0].strip(f"{UNKNOWN}*"):
            del parts[0]
        if not parts:
            return frozenset(self._files if is_in_package else ())
        if not re.search(rf"[{UNKNOWN}*?]", parts[-1]):
            if parts[-1] not in self._parts:
                return frozenset()
        elif not (is_in_package or (len(parts) > 1 and re.search(r"\w", rest)) or re.search(r"\.\w+$", rest)):
            return frozenset()
        text = re.escape("/".join(parts)).replace(r"/\*\*/", "/.*").replace(r"\?", ".")
        text = re.sub(rf"(\\\*|{UNKNOWN})+", ".*", text)
        text = re.sub(r"\\\[.*?\\\]", ".", text)
        search = re.compile(f"(^|/){text}($|/)" if may_be_directory else f"(^|/){text}$", re.DOTALL).search
        is_long = len(parts) > 1  # It may start above the workflow's directory.
        return frozenset(
            name
            for name, file in self._files.items()
            if search(name) or search(file.origin) or (is_long and search(file.path))
        )
