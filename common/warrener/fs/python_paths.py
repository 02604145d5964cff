"""Finds the paths that one Python file names, and the directories that it adds to `sys.path`. Nothing is run.

Expressions such as `Path(__file__).parent / "conf" / "a.json"` are evaluated as far as they consist of literals.
Scopes and the order of statements are ignored, so a variable has all the values that are ever assigned to its name.
A relative result starts at the job's directory.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, product
from typing import NamedTuple

from warrener.fs.python_imports import iter_imports, parse_source

UNKNOWN = "\0"
"""Stands for a part of a text that is known only when the code runs."""
_MAX_VALUES = 64
_MAX_LENGTH = 4_096
_JOINING_CALLS = frozenset({"join", "joinpath", "Path", "PurePath", "PosixPath", "PurePosixPath"})
_NEUTRAL_CALLS = frozenset({"str", "fspath", "abspath", "realpath", "normpath", "resolve", "absolute", "as_posix"})
_WRITER_PATTERN = re.compile(
    r"(to|write)_(csv|json|parquet|excel|pickle|hdf|netcdf|feather|html|text|bytes)|save(fig|txt|z\w*)?"
    r"|\w*FileHandler|basicConfig"
)
_READER_PATTERN = re.compile(r"exists|is_?file|open|connect|(read|load)\w*")
_WRITE_MODE_PATTERN = re.compile(r"[bt]?[wax][bt]?")
_STRING_PATTERN = re.compile(r""""([^"\n]*)"|'([^'\n]*)'""")


class PythonPaths(NamedTuple):
    """What a Python file refers to.

    Attributes:
        imports: The names of the modules that it may import. They may contain `UNKNOWN`.
        search_path: What it adds to `sys.path`. The entries may contain `UNKNOWN`.
        texts: Its literals, and the paths that it builds from them, except those to which it only writes.
    """

    imports: frozenset[str]
    search_path: frozenset[str]
    texts: frozenset[str]


def find_python_paths(source: bytes, path: str, package: str) -> PythonPaths:
    """Return what some code refers to, given the value of its `__file__` and the name of its package."""
    tree = parse_source(source)
    tree = tree if tree.body else _parse_lines(source)
    nodes = [*ast.walk(tree)]
    values = _Evaluator(nodes, path)
    imports = {*iter_imports(tree, package)}
    search_path = set[str]()
    texts = set[str]()
    read = set[str]()
    written = set[str]()
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)}
    for node in nodes:
        if isinstance(node, (ast.Constant, ast.BinOp, ast.Call, ast.JoinedStr)) and node not in docstrings:
            texts.update(values.evaluate(node))
        search_path.update(value for entry in _list_added_paths(node) for value in values.evaluate(entry))
        if not isinstance(node, ast.Call):
            continue
        name = _get_last_name(node.func)
        if name in ("import_module", "__import__") and node.args:
            imports.update(package * text.startswith(".") + text for text in values.evaluate(node.args[0]))
        operands = [values.evaluate(operand) for operand in _list_operands(node)]
        has_mode = any(len(found) == 1 and _WRITE_MODE_PATTERN.fullmatch(found[0]) for found in operands)
        if _WRITER_PATTERN.fullmatch(name) or (name == "open" and has_mode):
            targets = operands[:1] if name.endswith(("_text", "_bytes")) else operands
            written.update(posixpath.normpath(found[0]) for found in targets if len(found) == 1)
        elif _READER_PATTERN.fullmatch(name):
            read.update(posixpath.normpath(text) for found in operands for text in found)
    paths = {posixpath.normpath(text) for text in texts if text and UNKNOWN not in text and "\n" not in text}
    return PythonPaths(frozenset(imports), frozenset(search_path), frozenset(paths - (written - read)))


def _parse_lines(source: bytes) -> ast.Module:
    """Return those statements of a file that this Python understands, because the job's may be a newer one."""
    body = list[ast.stmt]()
    text = re.sub(r"\bimport\s*\([^)]*\)", _join_lines, source.decode(errors="replace"))
    for line in map(str.strip, text.replace("\\\n", " ").splitlines()):
        statements = parse_source(line.encode()).body or parse_source(f"{line} pass".encode()).body
        strings = (ast.Constant(double or single) for double, single in _STRING_PATTERN.findall(line))
        body += statements or ([] if line.startswith("#") else [ast.Expr(ast.Tuple([*strings], ast.Load()))])
        if not statements and re.match(r"sys\.path\b", line):
            body += parse_source(b"sys.path.append(...)").body
    return ast.Module(body, [])


def _join_lines(found: re.Match[str]) -> str:
    return re.sub(r"#.*|\n", " ", found[0])


def _get_last_name(node: ast.AST) -> str:
    return str(getattr(node, "attr", None) or getattr(node, "id", ""))


def _list_operands(call: ast.Call) -> list[ast.expr]:
    receiver = [call.func.value] if isinstance(call.func, ast.Attribute) else []
    return [*receiver, *call.args, *(keyword.value for keyword in call.keywords)]


def _is_sys_path(node: ast.AST) -> bool:
    node = node.value if isinstance(node, ast.Subscript) else node
    return isinstance(node, ast.Attribute) and node.attr == "path" and _get_last_name(node.value).endswith("sys")


def _list_added_paths(node: ast.AST) -> Iterable[ast.expr]:
    """Return the expressions for the directories that a call or an assignment adds to `sys.path`."""
    if isinstance(node, ast.Call) and node.args:
        name = _get_last_name(node.func)
        owner = getattr(node.func, "value", node)
        is_path = _is_sys_path(owner) or (isinstance(owner, ast.Name) and owner.id == "path")  # `from sys import path`
        if name == "addsitedir" or (is_path and name in ("insert", "append", "extend")):
            return _iter_entries(node.args[-1 if is_path else 0])
    if isinstance(node, (ast.Assign, ast.AugAssign)):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        return _iter_entries(node.value) if any(map(_is_sys_path, targets)) else ()
    return ()


def _iter_entries(node: ast.expr) -> Iterator[ast.expr]:
    """Yield the entries of a list or of a sum of lists, other than those of `sys.path`, or else the expression."""
    if isinstance(node, (ast.List, ast.Tuple)):
        yield from (entry for entry in node.elts if not _is_sys_path(getattr(entry, "value", entry)))
    elif isinstance(node, ast.BinOp) and (_is_sys_path(node.left) or _is_sys_path(node.right)):
        yield from _iter_entries(node.right if _is_sys_path(node.left) else node.left)
    else:
        yield node


def _get_parent(path: str, levels: int = 1) -> str:
    return UNKNOWN if UNKNOWN in path else posixpath.normpath(posixpath.join(path, *[".."] * levels))


class _Evaluator:
    """Computes the texts that the expressions of one file may have."""

    def __init__(self, nodes: Sequence[ast.AST], path: str) -> None:
        self._path = path
        self._known: dict[ast.AST | str, list[str]] = {"__file__": [path]}
        assigned: dict[ast.AST, ast.expr] = {}
        for node in nodes:
            if isinstance(node, ast.Assign):
                assigned.update(dict.fromkeys(node.targets, node.value))
            elif isinstance(node, ast.AnnAssign) and node.value is not None:
                assigned[node.target] = node.value
        self._bindings = defaultdict[str, list[ast.AST]](list)
        for node in nodes:
            if isinstance(node, ast.arg):
                self._bindings[node.arg].append(node)
            elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                self._bindings[node.id].append(assigned.get(node, node.ctx))

    def evaluate(self, node: ast.AST) -> list[str]:
        key = node.id if isinstance(node, ast.Name) else node
        if key not in self._known:
            self._known[key] = [UNKNOWN]  # It stays if the value depends on itself.
            try:
                found = [*islice(self._compute(node), _MAX_VALUES + 1)]
            except RecursionError:
                return [UNKNOWN]
            found[_MAX_VALUES:] = [UNKNOWN] * len(found[_MAX_VALUES:])
            self._known[key] = [*dict.fromkeys(text if len(text) <= _MAX_LENGTH else UNKNOWN for text in found)]
        return self._known[key]

    def _combine(self, function: Callable[..., str], operands: Iterable[ast.AST]) -> Iterator[str]:
        return (function(*texts) for texts in product(*map(self.evaluate, operands)))

    def _compute(self, node: ast.AST) -> Iterable[str]:  # noqa: PLR0911 - one return per kind of expression
        if isinstance(node, ast.Constant):
            return [node.value if isinstance(node.value, str) else UNKNOWN]
        if isinstance(node, ast.Name):
            return [text for value in self._bindings[node.id] for text in self.evaluate(value)] or [UNKNOWN]
        if isinstance(node, ast.FormattedValue):
            return self.evaluate(node.value)
        if isinstance(node, ast.JoinedStr):
            return self._combine(lambda *texts: "".join(texts), node.values)
        if isinstance(node, ast.BinOp) and isinstance(node.op, (ast.Add, ast.Div)):
            return self._combine(
                str.__add__ if isinstance(node.op, ast.Add) else posixpath.join, (node.left, node.right)
            )
        if isinstance(node, ast.Attribute) and node.attr == "parent":
            return map(_get_parent, self.evaluate(node.value))
        if isinstance(node, ast.Attribute) and node.attr in ("scriptdir", "pardir"):
            return [_get_parent(self._path) if node.attr == "scriptdir" else ".."]
        if isinstance(node, ast.Subscript) and isinstance(node.value, ast.Attribute) and node.value.attr == "parents":
            index = node.slice.value if isinstance(node.slice, ast.Constant) else None
            if isinstance(index, int) and index < _MAX_VALUES:
                return (_get_parent(text, index + 1) for text in self.evaluate(node.value.value))
        return self._compute_call(node) if isinstance(node, ast.Call) else [UNKNOWN]

    def _compute_call(self, call: ast.Call) -> Iterable[str]:
        name = _get_last_name(call.func)
        receiver = [call.func.value] if isinstance(call.func, ast.Attribute) else []
        if name in ("getcwd", "cwd", "home"):
            return [posixpath.expanduser("~") if name == "home" else "."]
        if name in _JOINING_CALLS and not (name == "join" and receiver and isinstance(receiver[0], ast.Constant)):
            operands = [*receiver * (name == "joinpath"), *call.args]
            return self._combine(lambda *texts: posixpath.join("", *texts) or ".", operands)
        if name == "with_name" and len(call.args) == 1 and receiver:
            return self._combine(lambda path, new: posixpath.join(_get_parent(path), new), [*receiver, *call.args])
        subject = [*call.args, *receiver][:1]
        if subject and name in ("dirname", "expanduser", *_NEUTRAL_CALLS):
            functions: dict[str, Callable[[str], str]] = {"dirname": _get_parent, "expanduser": _expand_home}
            return self._combine(functions.get(name, str), subject)
        return [UNKNOWN]


def _expand_home(path: str) -> str:
    return posixpath.expanduser("~") + path[1:] if f"{path}/".startswith("~/") else path
