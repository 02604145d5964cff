"""Says what a script names, from its text alone: files, the patterns that it lists, variables and modules.

For Python this sorts the findings of `warrener.fs.python_scanner`. R follows the same rules. A relative path starts at
the job's directory. This module also runs on the hosts of jobs, where it can import only the standard library.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from warrener.fs.library_calls import Lookup, Use
from warrener.fs.module_names import FunctionNode, get_dotted_name, is_main_block, list_nodes
from warrener.fs.python_imports import LocalModule, parse_any_source
from warrener.fs.python_scanner import PythonScanner, create_scanner
from warrener.sdk.watching.path_marks import PACKAGE, TOKEN, UNKNOWN, list_sql_paths

_READING_USES = (Use.SEEN_READ, Use.READ, Use.UPDATE, Use.CHECK)
_EXPANSION_PATTERN = re.compile(r"\$\{?([A-Za-z_]\w*)")
_GLOB_PATTERN = re.compile(r"[\w./~\0*-]+")
_R_STRING = r""""(?:[^"\\]|\\.)*(?:"|\\?\Z)|'(?:[^'\\]|\\.)*(?:'|\\?\Z)"""
_R_TOKEN_PATTERN = re.compile(rf"#[^\n]*|file\.path\((?:\s*(?:{_R_STRING})\s*,?)+\)|{_R_STRING}", re.DOTALL)
_R_WRITER_PATTERN = re.compile(r"\b(?:f?write[\w.]*|save\w*|ggsave|pdf|png|svg|jpeg|sink)\((?:[^()]|\([^()]*\))*$")
_R_LOOKUP_PATTERN = re.compile(
    r"(?<![\w.])(list\.files|list\.dirs|dir|dir_ls|Sys\.glob|Sys\.getenv|setwd)\(((?:[^()]|\([^()]*\)){0,1000})\)"
)
_R_SUFFIX_PATTERN = re.compile(r"[^|]{0,100}\.\]?\(?(\w[\w|]{0,100})\)?\$")
"""Matches a regular expression that selects files by their suffixes."""
_R_CONTEXT_CHARS = 300
_MAX_R_CALLS = 50


class Source(NamedTuple):
    """The file of a module. `name` is the one by which it is imported."""

    name: str
    path: str
    content: bytes


class ScriptNames(NamedTuple):
    """What a script and its modules name. Texts and patterns have `UNKNOWN` where they are computed.

    Attributes:
        texts: By the path of each file, its texts that may be the paths of files that are read.
        written: The paths to which the code only writes.
        listings: For each place at which the code lists files, the patterns that it may list there.
        variables: The names of the environment variables that it reads.
        imports: The modules that it imports by a call.
        search_path: What it adds to `sys.path`.
        commands: The command lines that it starts, or their words.
    """

    texts: Mapping[str, Iterable[str]]
    written: Iterable[str] = ()
    listings: Sequence[Sequence[str]] = ()
    variables: Iterable[str] = ()
    imports: Iterable[str] = ()
    search_path: Iterable[str] = ()
    commands: Iterable[str] = ()


@lru_cache(maxsize=32)
def find_python_names(script: Source, *imported: Source) -> ScriptNames:
    """Return what some Python code names. The many jobs of a map share the result."""
    modules = {one.name: LocalModule(Path(one.path), one.content, frozenset()) for one in (*imported, script)}
    trees = {name: parse_any_source(module.source) for name, module in modules.items()}
    main = trees[script.name]
    main.body = [one for node in main.body for one in (vars(node)["body"] if is_main_block(node) else [node])]
    scanner = create_scanner(modules, trees)
    executed = _list_executed(scanner, trees, script.name)
    found = defaultdict[Lookup, list[list[str]]](list)
    for statement in (statement for tree in trees.values() for statement in tree.body):
        for lookup, _, patterns in scanner.list_lookups(statement):
            if statement in executed or lookup not in (Lookup.LISTING, Lookup.NEW_DIRECTORY):
                found[lookup].append([*map(_expand, patterns)])
    texts = defaultdict[str, set[str]](set)
    by_use = defaultdict[Use, set[str]](set)
    for module, place, (_, _, pattern, use) in scanner.scan():
        words = [*_iter_words(_expand(pattern), use)]
        by_use[use].update(map(posixpath.normpath, words))
        texts[str(modules[module].path)].update(piece for word in words for piece in _split_known(word))
        if place in executed and use in (Use.READ, Use.COMMAND):  # A library or a shell expands such a word.
            found[Lookup.LISTING] += ([word] for word in words if "*" in word[:-1] and _GLOB_PATTERN.fullmatch(word))
    written = by_use[Use.WRITE].difference(*(by_use[use] for use in _READING_USES))
    all_texts = {text for one in texts.values() for text in one}
    variables = {name for names in found[Lookup.VARIABLE] for name in names}
    variables.update(name for text in all_texts for name in _EXPANSION_PATTERN.findall(text))
    variables.update(_iter_settings(trees.values()))
    if UNKNOWN in variables:
        variables.update(_iter_spelled_variables(trees.values()))
    return ScriptNames(
        {path: one - written for path, one in texts.items()},
        written,
        _drop_relative(found[Lookup.LISTING]) if found[Lookup.NEW_DIRECTORY] else found[Lookup.LISTING],
        _complete_variables(variables, all_texts),
        {name for names in found[Lookup.MODULE] for name in names},
        {entry for entries in found[Lookup.SEARCH_PATH] for entry in entries},
        by_use[Use.COMMAND],
    )


def _list_executed(scanner: PythonScanner, trees: Mapping[str, ast.Module], script: str) -> set[ast.AST]:
    """Return the top-level statements, without those functions and classes of modules that nothing uses."""
    pending: list[ast.AST] = [
        statement
        for name, tree in trees.items()
        for statement in tree.body
        if name == script or not (isinstance(statement, FunctionNode | ast.ClassDef) or is_main_block(statement))
    ]
    found = {*pending}
    for statement in pending:  # The list grows.
        targets = filter(None, map(scanner.targets.get, list_nodes(statement)))
        new = {definition.node for target in targets for definition in target.definitions} - found
        found |= new
        pending += new
    return found


def _expand(pattern: str) -> str:
    pattern = pattern.replace(PACKAGE, UNKNOWN)
    return posixpath.expanduser("~") + pattern[1:] if f"{pattern}/".startswith("~/") else pattern


def _iter_words(pattern: str, use: Use) -> Iterator[str]:
    """Yield a pattern, and the possible paths in it if it is a command or a query."""
    yield pattern
    if use is Use.COMMAND:
        yield from (word for writing, word in TOKEN.findall(pattern) if not writing)
    elif use is Use.READ:
        yield from list_sql_paths(pattern)


def _split_known(pattern: str) -> list[str]:
    """Return the literal parts of a pattern. One after a computed directory may name a file beside the script."""
    first, *others = pattern.split(UNKNOWN)
    return [posixpath.normpath(text) for text in (first, *(other.lstrip("/") for other in others)) if text]


def _drop_relative(listings: Iterable[Sequence[str]]) -> list[Sequence[str]]:
    """Return the listings of code that changes its directory, so that a relative pattern may mean anything."""
    return [[pattern for pattern in patterns if pattern.startswith("/")] for patterns in listings]


def _iter_settings(trees: Iterable[ast.Module]) -> Iterator[str]:
    """Yield the variables from which pydantic may fill a class of settings, with any prefix or alias."""
    for node in (node for tree in trees for node in tree.body if isinstance(node, ast.ClassDef)):
        if any(get_dotted_name(base)[-1:] == ("BaseSettings",) for base in node.bases):
            keywords = (
                one.value for one in list_nodes(node) if isinstance(one, ast.keyword) and one.arg == "env_prefix"
            )
            prefix = next((str(getattr(value, "value", UNKNOWN)) for value in keywords), "")
            fields = (ast.unparse(one.target) for one in node.body if isinstance(one, ast.AnnAssign))
            yield from (f"{prefix}{field}{end}".upper() for field in fields for end in ("", f"__{UNKNOWN}"))
            yield UNKNOWN


def _iter_spelled_variables(trees: Iterable[ast.Module]) -> Iterator[str]:
    """Yield the names that code may get from its templates, or by turning its texts and fields into upper case."""
    nodes = [node for tree in trees for node in list_nodes(tree)]
    texts = [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    yield from (name for text in texts for name in re.findall(r"\{([A-Z][A-Z0-9_]*)\}", text))
    if any(isinstance(node, ast.Attribute) and node.attr == "upper" for node in nodes):
        fields = (ast.unparse(node.target) for node in nodes if isinstance(node, ast.AnnAssign))
        yield from (name.upper() for name in (*texts, *fields) if name.isidentifier())


def _complete_variables(names: set[str], texts: Iterable[str]) -> set[str]:
    """Replace a name that is wholly computed by all texts that look like names of variables, or like their start."""
    known = {name for name in names if name.strip(f"_{UNKNOWN}") and re.fullmatch(r"[\w\0]+", name)}
    found = (text for text in texts if known != names and re.fullmatch(r"[A-Z][A-Z0-9_]*", text))
    return known | {name + UNKNOWN if name.endswith("_") else name for name in found}


def find_r_names(script: str, code: str) -> ScriptNames:
    """Return what an R script names by strings, by `file.path` of strings, and by variables that hold those."""
    texts = set[str]()
    values = defaultdict[str, list[str]](list, {".": ["."]})

    def replace(token: re.Match[str]) -> str:
        """Record a text, and return a name that stands for it."""
        if token[0].startswith("#"):
            return ""
        text = "/".join(string[1:-1] for string in re.findall(_R_STRING, token[0], re.DOTALL))
        if not _R_WRITER_PATTERN.search(code[max(0, token.start() - _R_CONTEXT_CHARS) : token.start()]):
            texts.add(text)
        values[f"_{token.start()}"].append(text)
        return f"_{token.start()}"

    def evaluate(expression: str) -> list[str]:
        joined = re.fullmatch(r"(file\.path|paste0)\((.*)\)", expression.strip(), re.DOTALL)
        if joined and expression.count("(") < _MAX_R_CALLS:
            parts = [evaluate(part)[-1] for part in joined[2].split(",")]
            return [("/" if joined[1] == "file.path" else "").join(parts)]
        return values.get(expression.strip()) or [UNKNOWN]

    plain = _R_TOKEN_PATTERN.sub(replace, code)
    plain = re.sub(r"(?<![\w.])([\w.]+)\s*(?:\|>|%>%)\s*([\w.]+)\(", r"\2(\1,", plain)
    for name, expression in re.findall(r"(?m)^[ \t]*([\w.]+)[ \t]*(?:<-|=)(.*)", plain):
        values[name] = [*dict.fromkeys((*values[name], *evaluate(expression)))]
    found = defaultdict[str, list[list[str]]](list)
    for function, arguments in _R_LOOKUP_PATTERN.findall(plain):
        given = [one.rpartition("=") for one in re.findall(r"(?:[^(),]|\([^()]*\))+", arguments)]
        named = [value for name, _, value in given if name.strip() in ("path", "paths", "x")]
        paths = evaluate([*named, *(value for name, _, value in given if not name), ""][0] or ".")
        if function not in ("Sys.glob", "Sys.getenv"):
            depth = "**/*" if re.search(r"recurs(?:iv)?e\s*=\s*T", arguments) else "*"
            selectors = [evaluate(value)[-1] for name, _, value in given if name.strip() == "pattern"]
            found_suffixes = "ignore" not in arguments and _R_SUFFIX_PATTERN.fullmatch("".join(selectors))
            suffixes = [f".{one}" for one in found_suffixes[1].split("|")] if found_suffixes else [""]
            paths = [f"{path}/{depth}{suffix}" for path in paths for suffix in suffixes]
        found[function if function in ("Sys.getenv", "setwd") else ""].append([*map(_expand, paths)])
    variables = _complete_variables({name for names in found["Sys.getenv"] for name in names}, texts)
    listings = _drop_relative(found[""]) if found["setwd"] else found[""]
    return ScriptNames({script: texts}, listings=listings, variables=variables, commands=texts)
