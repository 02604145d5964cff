"""Finds the data files of a package that each piece of its code may name.

Each expression that builds a text or a path is reduced to a *pattern*. That has the literal parts, and marks for the
parts that are computed, for a directory of the package, and for the parameters of the enclosing function. So
`Path(__file__).parent / "sql" / f"{name}.sql"` stands for all `.sql` files in a directory `sql`, and a call with a
literal `name` for one of them. A pattern that matches a directory stands for all files below it.
"""

from __future__ import annotations

import ast
import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from functools import cache
from typing import NamedTuple

from warrener.packaging.inert_statements import get_open_mode
from warrener.packaging.module_names import (
    FunctionNode,
    ModuleNames,
    Target,
    get_called_name,
    get_chain,
    iter_scope,
    list_children,
    list_header,
    list_nodes,
    list_parameters,
)

_UNKNOWN = "\0"
_PACKAGE = "\1"
"""Any directory of the package, or one above it."""
_PARAMETER = re.compile("\2(\\w+)\3")
_TOKEN = re.compile(r"""(>\s*|\b(?i:to)\s+(?=['"]))?['"]?([^\s'"`(),;=<>|\[\]]+)""")
"""A word of a command or a query, after what says that it is written to."""
_JOINING_CALLS = frozenset({"Path", "PurePath", "abspath", "realpath", "normpath", "fspath", "as_file", "expanduser"})
_SAME_PATH_METHODS = frozenset({"resolve", "absolute", "as_posix", "expanduser"})
_RESOURCE_CALLS = frozenset(
    {"get_data", "read_text", "read_binary", "open_text", "open_binary", "path", "resource_filename", "PackageLoader"}
)
"""These take a package and the name of a file in it."""
_WRITERS = re.compile(r"(write|to|sink)_(csv|parquet|json|ndjson|ipc|feather|excel|pickle|hdf|table)|save(txt|z|fig)?")
_MOVERS = re.compile(r"(os\.(replace|rename)|shutil\.(copy|copy2|copyfile|move))")
_LABELLING_CALLS = frozenset({"getLogger", "print", "get", "task", "workflow", "import_module", "info", "debug"})
"""A plain word among their arguments is not the name of a directory."""


class Use(Enum):
    """How code uses a path. Python's audit events show a seen use."""

    SEEN_READ = auto()
    UNSEEN_READ = auto()
    UNSEEN_UPDATE = auto()
    WRITE = auto()
    OUTPUT = auto()
    """It is a declared output, which may have placeholders."""
    MENTION = auto()
    """It is no argument of a call, so a plain word is not taken for a directory."""
    NONE = auto()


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


class _Scope(NamedTuple):
    """The values of the local variables that are assigned once, and the parameters that are never assigned."""

    values: Mapping[str, ast.expr]
    parameters: frozenset[str]


_TOP_LEVEL = _Scope({}, frozenset())
_Found = tuple[ast.AST, str, Use]
"""An owner, a pattern, and its use."""


class DataReferences:
    """Examines the code of a package. `targets` says what its global names refer to."""

    def __init__(self, names: ModuleNames, targets: Mapping[ast.AST, Target], files: Mapping[str, DataFile]) -> None:
        self._names = names
        self._targets = targets
        self._files = files
        self._found = dict[ast.AST, list[_Found] | None]()
        self._evaluating = set[ast.AST]()
        self._recursive = set[ast.AST]()
        """The functions that call themselves, directly or not. Their arguments count as unknown."""
        self._parts = {part for name, file in files.items() for part in f"{name}/{file.origin}".split("/")}
        self._suffixes = {os.path.splitext(name)[1].encode() for name in files} - {b""}  # noqa: PTH122
        self._directories = {
            node: module.package.replace(".", "/")
            for module in (names.modules.values() if files else ())
            for node in list_nodes(module.tree)
            if isinstance(node, ast.Name) and node.id == "__file__"
        }
        self._match = cache(self._match_word)

    def find(self) -> Iterator[Reference]:
        """Yield all references to files."""
        for module in self._names.modules.values():
            for statement in module.tree.body:
                for owner, pattern, use in self._scan_statement(statement) or ():
                    is_open = bool(_PARAMETER.search(pattern)) or use is Use.NONE
                    for found_use, files in self._iter_matches(_PARAMETER.sub(_UNKNOWN, pattern), use):
                        yield Reference(module.name, statement if is_open else owner, found_use, files, is_open)

    def list_named_in(self, name: str) -> set[str]:
        """Return the files that a data file names, as a template names those that it includes."""
        content = self._files[name].content or b""
        found = set[str]()
        for suffix in self._suffixes:
            for match in re.finditer(re.escape(suffix) + rb"\b", content):
                stem = re.split(rb"[^\w.*-]", content[max(0, match.start() - 255) : match.start()])[-1]
                found |= self._match((stem + suffix).decode(), may_be_directory=False)
        return found - {name}

    # ── From code to patterns ──

    def _scan_statement(self, statement: ast.AST) -> list[_Found] | None:
        """Return the patterns in a top-level statement, or None while it is being scanned."""
        if statement not in self._found:
            self._found[statement] = None
            found = list[_Found]()
            value = _get_assigned_value(statement)
            leaves = list[ast.AST]()
            if (
                value is not None
                and self._is_constant(statement)
                and (pattern := self._evaluate(value, _TOP_LEVEL, leaves))
            ):
                found.append((statement, pattern, Use.NONE))  # The code that names the variable has the pattern.
                self._scan(leaves, statement, _TOP_LEVEL, found)
            else:
                self._scan([statement], statement, _TOP_LEVEL, found)
            if statement in self._recursive:
                found = [(owner, _PARAMETER.sub(_UNKNOWN, pattern), use) for owner, pattern, use in found]
            self._found[statement] = found
        return self._found[statement]

    def _is_constant(self, statement: ast.AST) -> bool:
        """Return whether a statement is the only one that binds a variable, which holds a path and not a text."""
        name = _get_assigned_name(statement)
        is_only = any(module.bindings.get(name) == [statement] for module in self._names.modules.values())
        value = _get_assigned_value(statement)
        return is_only and value is not None and _PACKAGE in (self._evaluate(value, _TOP_LEVEL, []) or "")

    def _scan(self, nodes: Iterable[ast.AST], owner: ast.AST, scope: _Scope, found: list[_Found]) -> None:
        pending = [(node, Use.MENTION) for node in nodes]
        while pending:
            node, use = pending.pop()
            leaves = list[ast.AST]()
            if isinstance(node, FunctionNode | ast.Lambda):
                leaves += list_header(node)
                inner = _enter(node, is_top_level=node is owner) if scope is _TOP_LEVEL else scope
                self._scan(node.body if isinstance(node.body, list) else [node.body], node, inner, found)
            elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                pass  # It is a docstring.
            elif (value := scope.values.get(_get_assigned_name(node))) is not None:
                leaves += [value] if self._evaluate(value, scope, leaves) is None else []
            elif (pattern := self._evaluate(node, scope, leaves)) is not None:
                is_bare = use is Use.MENTION and _PARAMETER.fullmatch(pattern)
                found += [] if use is Use.NONE or is_bare else [(owner, pattern, use)]
            elif isinstance(node, ast.Call):
                pending += self._list_operands(node)
                found += ((owner, *one) for one in self._substitute(node, scope))
            elif isinstance(node, ast.List | ast.Tuple | ast.Dict | ast.Starred):
                pending += ((child, use) for child in list_children(node))
            elif not get_chain(node):
                leaves += list_children(node)
            else:  # It may be an attribute of a path that is not known here.
                leaves += [node.value] if isinstance(node, ast.Attribute) else []
            pending += ((leaf, Use.MENTION) for leaf in leaves)

    def _list_operands(self, call: ast.Call) -> list[tuple[ast.AST, Use]]:
        """Return the receiver and the arguments of a call, each with how the call would use it as a path."""
        name = get_called_name(call)
        target = self._targets.get(call.func) or Target([], [], [], [])
        mode = get_open_mode(call) if name == "open" else None
        opening = Use.UNSEEN_READ if mode is None else Use.SEEN_READ if "r" in mode else Use.WRITE
        receiver = Use.UNSEEN_READ
        first = other = Use.MENTION if name in _LABELLING_CALLS or target.definitions else Use.UNSEEN_READ
        if get_chain(call.func)[:2] == ("sys", "path") or name == "getLogger":
            first = other = Use.NONE
        elif name == "open":
            receiver, first = (
                (opening, Use.MENTION) if isinstance(call.func, ast.Attribute) and mode else (receiver, opening)
            )
        elif name in ("read_text", "read_bytes"):
            receiver = Use.SEEN_READ
        elif name in ("write_text", "write_bytes", "touch"):
            receiver = Use.WRITE
        elif name == "mkdir":
            receiver = Use.NONE
        elif name == "connect":
            is_read_only = any(keyword.arg == "read_only" for keyword in call.keywords) or "mode=ro" in ast.dump(call)
            first = Use.UNSEEN_READ if is_read_only else Use.UNSEEN_UPDATE
        elif _WRITERS.fullmatch(name) and not target.definitions:
            first = other = Use.WRITE
        elif any(map(_MOVERS.fullmatch, target.external)):
            other = Use.WRITE
        operands: list[tuple[ast.AST, Use]] = [(node, other if n else first) for n, node in enumerate(call.args)]
        for keyword in call.keywords:
            is_first = not call.args and keyword is call.keywords[0]
            use = Use.OUTPUT if keyword.arg == "outputs" else first if is_first else other
            operands.append((keyword.value, use))
        return [
            *operands,
            (call.func.value, receiver) if isinstance(call.func, ast.Attribute) else (call.func, receiver),
        ]

    def _substitute(self, call: ast.Call, scope: _Scope) -> Iterator[tuple[str, Use]]:
        """Yield the patterns of a local function that have its parameters, with the arguments of a call."""
        definition = self._targets[call.func].get_only_definition() if call.func in self._targets else None
        if definition is None or definition.attributes or not isinstance(function := definition.node, FunctionNode):
            return
        if (found := self._scan_statement(function)) is None:
            self._recursive.add(function)
            return
        names = [parameter.arg for parameter in (*function.args.posonlyargs, *function.args.args)]
        plain = [] if any(isinstance(node, ast.Starred) for node in call.args) else call.args
        given = dict(zip(names, plain, strict=False)) | {one.arg: one.value for one in call.keywords if one.arg}
        values = {name: self._evaluate(node, scope, []) for name, node in given.items()}
        for pattern, use in {(pattern, use) for _, pattern, use in found if _PARAMETER.search(pattern)}:
            yield _PARAMETER.sub(lambda match: values.get(match[1]) or _UNKNOWN, pattern), use

    def _evaluate(self, node: ast.AST, scope: _Scope, leaves: list[ast.AST]) -> str | None:  # noqa: C901, PLR0911
        """Return the pattern of an expression, if it has one, and then add its other parts to `leaves`."""

        def join(separator: str, nodes: Iterable[ast.AST]) -> str:
            return separator.join(self._evaluate_part(one, scope, leaves) for one in nodes)

        match node:
            case ast.Constant(value=str(text)):
                return re.sub("[\0-\3]", "", text)
            case ast.JoinedStr(values=parts):
                return join("", (part.value if isinstance(part, ast.FormattedValue) else part for part in parts))
            case ast.BinOp(op=ast.Div() | ast.Add()):
                operands = list[ast.AST]()
                first: ast.AST = node
                while isinstance(first, ast.BinOp) and type(first.op) is type(
                    node.op
                ):  # A long sum needs no recursion.
                    operands.append(first.right)
                    first = first.left
                return join("/" if isinstance(node.op, ast.Div) else "", [first, *reversed(operands)])
            case ast.BinOp(op=ast.Mod(), left=left, right=right):
                leaves.append(right)
                return re.sub(r"%(\(\w+\))?[\d.]*\w", _UNKNOWN, join("", [left]))
            case ast.Name(id="__file__"):  # Code that gets it may use any file beside it.
                return f"{_PACKAGE}/{self._directories[node]}/{_UNKNOWN}"
            case ast.Name(id="__package__" | "__path__") | ast.Attribute(attr="__file__" | "__path__"):
                return _PACKAGE
            case ast.Attribute(attr="parent", value=path):
                return _get_parent(join("", [path]))
            case ast.Subscript(value=ast.Attribute(attr="parents", value=path)):
                return _PACKAGE if _PACKAGE in join("", [path]) else _UNKNOWN
            case ast.Attribute(attr="name" | "stem" | "suffix", value=path) if self._evaluate(path, scope, leaves):
                return _UNKNOWN
            case ast.Call():
                return self._evaluate_call(node, scope, leaves)
            case ast.Name(ctx=ast.Load()) | ast.Attribute(ctx=ast.Load()):
                return self._evaluate_variable(node, scope)
        return None

    def _evaluate_part(self, node: ast.AST, scope: _Scope, leaves: list[ast.AST]) -> str:
        pattern = self._evaluate(node, scope, leaves)
        leaves += [node] if pattern is None else []
        return _UNKNOWN if pattern is None else pattern

    def _evaluate_call(self, call: ast.Call, scope: _Scope, leaves: list[ast.AST]) -> str | None:  # noqa: PLR0911
        def evaluate(node: ast.AST) -> str:
            return self._evaluate_part(node, scope, leaves)

        name = get_called_name(call)
        target = self._targets.get(call.func) or Target([], [], [], [])
        receiver = call.func.value if isinstance(call.func, ast.Attribute) and not target.external else None
        if any(not definition.attributes for definition in target.definitions):
            return None
        if target.external and (name in _RESOURCE_CALLS or name == "files"):
            anchor = getattr(call.args[0], "value", None) if call.args else None
            module = self._names.modules.get(anchor) if isinstance(anchor, str) else None
            package = module.package if module else anchor if isinstance(anchor, str) else ""
            return "/".join([_PACKAGE, *package.split("."), *map(evaluate, call.args[1:2])])
        if call.keywords and name not in ("format", "resolve"):
            return None
        if receiver is None and (name in _JOINING_CALLS or "os.path.join" in target.external):
            return "./" + "/".join(map(evaluate, call.args))
        if receiver is None:
            is_same = name in ("str", "dirname") and len(call.args) == 1
            return (_get_parent if name == "dirname" else str)(evaluate(call.args[0])) if is_same else None
        if name in _SAME_PATH_METHODS or name in ("joinpath", "glob", "rglob"):
            return "/".join([evaluate(receiver), *(["**"] if name == "rglob" else []), *map(evaluate, call.args)])
        if name in ("with_name", "with_suffix") and len(call.args) == 1:
            path = evaluate(receiver)
            last = evaluate(call.args[0])
            return f"{_get_parent(path)}/{_UNKNOWN if name == 'with_suffix' else ''}{last}"
        if name == "format":
            leaves += [*call.args, *call.keywords]
            return re.sub(r"\{[^{}]*\}", _UNKNOWN, evaluate(receiver))
        return None

    def _evaluate_variable(self, node: ast.Name | ast.Attribute, scope: _Scope) -> str | None:
        value = None
        if node in self._targets:
            definition = self._targets[node].get_only_definition()
            value = _get_assigned_value(definition.node) if definition and not definition.attributes else None
            scope = _TOP_LEVEL
        elif isinstance(node, ast.Name):
            if node.id in scope.parameters:
                return f"\2{node.id}\3"
            value = scope.values.get(node.id)
        if value is None or value in self._evaluating:
            return None
        self._evaluating.add(value)
        try:
            return self._evaluate(value, scope, [])
        finally:
            self._evaluating.remove(value)

    # ── From patterns to files ──

    def _iter_matches(self, pattern: str, use: Use) -> Iterator[tuple[Use, frozenset[str]]]:
        if use is Use.OUTPUT:
            word = re.sub(r"\{[^{}]*\}", _UNKNOWN, pattern)
            yield Use.WRITE, self._match(word, may_be_directory=True) if re.search(r"\w", word) else frozenset()
            return
        words = {(bool(writing), word) for writing, word in _TOKEN.findall(pattern) if word != pattern}
        for is_written, word in {(use is Use.WRITE, pattern), *words}:
            is_path = "/" in word or _PACKAGE in word or (word == pattern and use not in (Use.MENTION, Use.NONE))
            if not (files := self._match(word, may_be_directory=is_path)):
                continue
            if is_written:  # Only a file with a literal name is certain to be written.
                is_certain = len(files) == 1 and next(iter(files)).rpartition("/")[2] == word.rpartition("/")[2]
                yield Use.WRITE if is_certain else Use.UNSEEN_UPDATE, files
            else:
                yield use if use in (Use.SEEN_READ, Use.UNSEEN_UPDATE) else Use.UNSEEN_READ, files

    def _match_word(self, word: str, *, may_be_directory: bool) -> frozenset[str]:
        """Return the files whose paths end with a pattern, or have a directory that does."""
        is_in_package = _PACKAGE in word
        rest = re.sub(r"^(file|sqlite|duckdb):(///)?|\?mode=.*", "", word).rpartition(_PACKAGE)[2]
        parts = [part for part in f"{rest}/".rpartition("../")[2].split("/") if part not in ("", ".", "..")]
        while parts and not parts[0].strip(f"{_UNKNOWN}*"):
            del parts[0]
        if not parts:
            return frozenset(self._files if is_in_package else ())
        if not re.search(rf"[{_UNKNOWN}*?]", parts[-1]):
            if parts[-1] not in self._parts:
                return frozenset()
        elif not (is_in_package or (len(parts) > 1 and re.search(r"\w", rest)) or re.search(r"\.\w+$", rest)):
            return frozenset()
        text = re.escape("/".join(parts)).replace(r"/\*\*/", "/.*").replace(r"\?", ".")
        text = re.sub(rf"(\\\*|{_UNKNOWN})+", ".*", text)
        text = re.sub(r"\\\[.*?\\\]", ".", text)
        search = re.compile(f"(^|/){text}($|/)" if may_be_directory else f"(^|/){text}$", re.DOTALL).search
        is_long = len(parts) > 1  # It may start above the workflow's directory.
        return frozenset(
            name
            for name, file in self._files.items()
            if search(name) or search(file.origin) or (is_long and search(file.path))
        )


def _get_parent(pattern: str) -> str:
    head, _, last = pattern.rstrip("/").rpartition("/")
    if _PACKAGE in last:
        return _PACKAGE
    return head if head.strip(".") and last != ".." else f"{pattern}/.."


def _get_assigned_name(node: ast.AST) -> str:
    match node:
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr()):
            return name
    return ""


def _get_assigned_value(node: ast.AST) -> ast.expr | None:
    return node.value if isinstance(node, ast.Assign | ast.AnnAssign) and _get_assigned_name(node) else None


def _enter(function: FunctionNode | ast.Lambda, *, is_top_level: bool) -> _Scope:
    """Return the scope of a function, which is also that of the functions inside it."""
    nodes = [*list_nodes(function)]
    counts = Counter(node.id for node in nodes if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load))
    counts.update(node.arg for node in nodes if isinstance(node, ast.arg))
    counts.update(name for node in nodes if isinstance(node, ast.Global | ast.Nonlocal) for name in node.names)
    body = function.body if isinstance(function.body, list) else ()
    assignments = (node for node in iter_scope(body) if isinstance(node, ast.stmt))
    values = {_get_assigned_name(node): value for node in assignments if (value := _get_assigned_value(node))}
    is_plain = is_top_level and not any(
        "cache" not in ast.unparse(decorator).partition("(")[0] for decorator in getattr(function, "decorator_list", ())
    )
    parameters = (parameter.arg for parameter in list_parameters(function) if is_plain)
    return _Scope(
        {name: value for name, value in values.items() if counts[name] == 1},
        frozenset(name for name in parameters if counts[name] == 1),
    )
