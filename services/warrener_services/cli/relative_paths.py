"""Finds where a workflow's code may use a relative path, whose meaning depends on the directory in which it works.

A line counts if it starts a program, asks for the current directory, gives a file function a path that is not known to
be absolute, or has a text that looks like the name of a file. Variables and parameters are followed by their names
alone, so a name is absolute only if all that any module assigns or passes under that name is.
"""

from __future__ import annotations

import ast
import os
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path, PurePath
from typing import Any

from warrener.fs.python_imports import LocalModule, parse_source

_USES_DIRECTORY = re.compile(
    r"subprocess\..*|asyncio\.create_subprocess_.*|os\.(system|popen|exec.*|.*spawn.*|getcwd)|.*Path\.cwd"
    r"|(warrener\.)?shell(\..*)?"
)
_TAKES_PATH = re.compile(
    r"(.*\.)?(open|Path|File|FileHandler|RotatingFileHandler|ZipFile|sqlite3\.connect|duckdb\.connect)"
    r"|os\.(listdir|scandir|walk|mkdir|makedirs|remove|unlink|rmdir|rename|replace|stat|chdir|chmod|symlink|link)"
    r"|os\.path\.(exists|lexists|isfile|isdir|getsize|getmtime|abspath|realpath)|glob\.i?glob"
    r"|shutil\.(copy|copy2|copyfile|copytree|move|rmtree|make_archive|unpack_archive)"
    r"|.*\.((read|scan|write|to|sink)_(csv|table|parquet|json|ndjson|ipc|feather|excel|pickle|hdf|netcdf|zarr)"
    r"|savefig|save|savez|savetxt|loadtxt|genfromtxt|imread|imwrite|open_dataset)|(numpy|torch|joblib)\.load"
)
_DEFAULTS_TO_DIRECTORY = re.compile(r".*Path|os\.(listdir|scandir)")
_TAKES_TWO_PATHS = re.compile(r"os\.(rename|replace|link)|shutil\.(copy.*|move)")
_PATH_METHODS = frozenset({"read_text", "read_bytes", "write_text", "write_bytes", "iterdir", "rglob", "touch"})
_SAVES_OBJECT = re.compile(r"torch\.save|joblib\.dump")
_PATH_KEYWORDS = frozenset({"inputs", "outputs", "publish", "file", "filename", "path", "fname", "database", "dir"})
_IS_ABSOLUTE_CALL = re.compile(
    r"tempfile\..*|importlib\.resources\..*|.*Path\.home|io\.(StringIO|BytesIO)|(.*\.)?(open|urlopen)"
)
_KEEPS_FIRST_ARGUMENT = re.compile(r"str|sorted|list|os\.fspath|os\.path\..*|glob\.i?glob|.*Path")
_KEEPS_OWNER = frozenset(
    {"resolve", "absolute", "expanduser", "joinpath", "with_name", "with_suffix", "glob", "rglob", "iterdir", "format"}
)
_ABSOLUTE_TEXT = re.compile(r"/|~|\w[\w+]*://(?!/[^/])|:memory:")
_FILE_NAME = re.compile(
    r"(?:^|['\"]|:///)[\w.*-][\w./*-]*\.(?:csv|tsv|txt|jsonl?|ya?ml|toml|ini|cfg|parquet|arrow|xlsx?|db|sqlite3?|duckdb"
    r"|sql|pkl|np[yz]|pt|h5|nc|png|jpe?g|svg|pdf|html|md|log|gz|zip|tar|fa|fasta|fastq|bam|vcf|bed)(?:$|['\"])"
)
_UNKNOWN = ast.Constant(None)
_Function = ast.FunctionDef | ast.AsyncFunctionDef


def find_relative_path(
    modules: Iterable[LocalModule], arguments: Mapping[str, Any], directories: Sequence[Path]
) -> str:
    """Return the first place that may use a relative path, such as `flow.py:7`, or nothing.

    Args:
        modules: The local modules of a workflow.
        arguments: The values of its parameters.
        directories: Those in which it could work. A text that names one of their entries counts as a path.
    """
    trees = {module.path: _drop_main_block(parse_source(module.source)) for module in modules}
    finder = _Finder([*trees.values()], arguments, directories)
    for name, value in arguments.items():
        if any(map(finder.is_file_name, _iter_texts(value))):
            return f"the parameter {name}"
    for path, tree in trees.items():
        if (node := next(finder.iter_uses(tree), None)) is not None:
            return f"{os.path.relpath(path)}:{node.lineno}"
    return ""


class _Finder:
    def __init__(self, trees: Sequence[ast.Module], arguments: Mapping[str, Any], directories: Sequence[Path]) -> None:
        self._entries = {entry.name for directory in directories for entry in directory.glob("*")}
        self._imported: dict[str, str] = {}
        self._values = defaultdict[str, list[ast.expr]](list)
        self._results = defaultdict[str, list[ast.expr]](list)
        self._pending: set[ast.expr] = set()
        nodes = [node for tree in trees for node in ast.walk(tree)]
        for node in nodes:
            self._bind(node)
        for name, value in arguments.items():
            self._values[name] += map(ast.Constant, _iter_texts(value))
        functions = defaultdict[str, list[_Function]](list)
        for function in (node for node in nodes if isinstance(node, _Function)):
            functions[function.name].append(function)
        for call in (node for node in nodes if isinstance(node, ast.Call)):
            for function in functions[_get_task_name(call)]:
                names = [one.arg for one in (*function.args.posonlyargs, *function.args.args) if one.arg != "self"]
                for name, value in (
                    *zip(names, call.args, strict=False),
                    *((k.arg or "", k.value) for k in call.keywords),
                ):
                    self._values[name].append(value)

    def _bind(self, node: ast.AST) -> None:
        match node:
            case ast.Import(names):
                self._imported.update((one.asname, one.name) for one in names if one.asname)
            case ast.ImportFrom(module, names):
                self._imported.update((one.asname or one.name, f"{module}.{one.name}") for one in names)
            case ast.Assign(targets, value):
                self._assign(targets, value)
            case ast.AnnAssign(target, _, ast.expr() as value) | ast.NamedExpr(target, value):
                self._assign([target], value)
            case ast.For(target, value) | ast.comprehension(target, value) | ast.withitem(value, ast.expr() as target):
                self._assign([target], value)
            case ast.FunctionDef(name, args) | ast.AsyncFunctionDef(name, args):
                positional = reversed([*args.posonlyargs, *args.args])
                pairs = (
                    *zip(positional, args.defaults[::-1], strict=False),
                    *zip(args.kwonlyargs, args.kw_defaults, strict=True),
                )
                for parameter, default in pairs:
                    self._values[parameter.arg] += [default] if default else []
                self._results[name] += (
                    one.value for one in ast.walk(node) if isinstance(one, ast.Return) and one.value
                )

    def _assign(self, targets: Iterable[ast.expr], value: ast.expr) -> None:
        for target in targets:
            for name in (node for node in ast.walk(target) if isinstance(node, ast.Name)):
                if isinstance(name.ctx, ast.Store):
                    self._values[name.id].append(value if name is target else _UNKNOWN)

    def is_file_name(self, text: str) -> bool:
        """Return whether a text looks like a relative path, or quotes one as a query does."""
        return (
            bool(_FILE_NAME.search(text)) or text.partition("/")[0] in self._entries or text.startswith(("./", "../"))
        )

    def iter_uses(self, node: ast.AST) -> Iterator[ast.expr]:
        """Yield the expressions below a node that may use a relative path."""
        match node:
            case ast.Expr(ast.Constant()) | ast.Raise():
                return
            case ast.Call() if self._uses_directory(node):
                yield node
            case ast.Constant(str(text)) if self.is_file_name(text):
                yield node
        for child in ast.iter_child_nodes(node):
            if not (isinstance(child, ast.Constant | ast.JoinedStr) and self._has_other_texts(node)):
                yield from self.iter_uses(child)

    def _has_other_texts(self, node: ast.AST) -> bool:
        """Return whether the texts directly in an expression are keys, or parts of an absolute path."""
        if isinstance(node, ast.Dict):
            return not any(isinstance(one, ast.Constant) and self.is_file_name(str(one.value)) for one in node.values)
        if isinstance(node, ast.Call) and _get_task_name(node) in self._results:
            return False
        is_path = isinstance(node, ast.BinOp | ast.JoinedStr | ast.Call) and self._is_absolute(node)
        return is_path or isinstance(node, ast.Subscript | ast.Compare)

    def _uses_directory(self, call: ast.Call) -> bool:
        name = self._get_name(call.func)
        if _USES_DIRECTORY.fullmatch(name):
            return True
        if isinstance(call.func, ast.Attribute) and call.func.attr in _PATH_METHODS:
            return not self._is_absolute(call.func.value)
        is_own = _get_task_name(call) in self._results and not name.endswith(".options")
        paths = [] if is_own else [one.value for one in call.keywords if one.arg in _PATH_KEYWORDS]
        if _SAVES_OBJECT.fullmatch(name):
            paths += call.args[1:2]
        elif _TAKES_PATH.fullmatch(name):
            if not call.args and _DEFAULTS_TO_DIRECTORY.fullmatch(name):
                return True
            is_method_of_path = isinstance(call.func, ast.Attribute) and self._is_absolute(call.func.value)
            paths += [] if is_method_of_path else call.args[: 2 if _TAKES_TWO_PATHS.fullmatch(name) else 1]
        return not all(map(self._is_absolute, paths))

    def _get_name(self, node: ast.expr) -> str:
        """Return the dotted name of a function, with its module however that has been imported."""
        if isinstance(node, ast.Attribute):
            return f"{self._get_name(node.value)}.{node.attr}"
        return self._imported.get(node.id, node.id) if isinstance(node, ast.Name) else ""

    def _is_module(self, node: ast.expr) -> bool:
        return self._get_name(node) in ("glob", "os.path")

    def _is_absolute(self, node: ast.expr) -> bool:
        """Return whether an expression is known to give only absolute paths, URLs or open files."""
        if node in self._pending:  # It is passed on under the same name, which the other values decide.
            return True
        self._pending.add(node)
        origins = self._list_origins(node)
        is_absolute = origins if isinstance(origins, bool) else bool(origins) and all(map(self._is_absolute, origins))
        if not is_absolute:
            self._pending.clear()
        return is_absolute

    def _list_origins(self, node: ast.expr) -> bool | Sequence[ast.expr]:  # noqa: PLR0911 - one for each expression
        """Return whether an expression is absolute, or the expressions on which that depends."""
        match node:
            case ast.Constant(value):
                return isinstance(value, str) and bool(_ABSOLUTE_TEXT.match(value))
            case ast.Name(name):
                values = self._values[name]
                has_source = any(not (isinstance(one, ast.Name) and one.id == name) for one in values)
                return name == "__file__" or (has_source and values)
            case ast.BinOp(first) | ast.JoinedStr([first, *_]) | ast.FormattedValue(first) | ast.Subscript(first):
                return [first]
            case ast.Attribute(first, "parent" | "parents") | ast.Await(first) | ast.ListComp(first):
                return [first]
            case ast.List(items) | ast.Tuple(items):
                return items
            case ast.Call(ast.Attribute(owner, method)) if method in _KEEPS_OWNER and not self._is_module(owner):
                return [owner]
            case ast.Call(function, args):
                name = self._get_name(function)
                if _KEEPS_FIRST_ARGUMENT.fullmatch(name):
                    return not name.endswith(("basename", "relpath")) and args[:1]
                return bool(_IS_ABSOLUTE_CALL.fullmatch(name)) or self._results.get(_get_task_name(node), False)
        return False


def _get_task_name(call: ast.Call) -> str:
    """Return the plain name of what is called, also through `submit`, `map` and `options`."""
    node: ast.expr = call.func
    while True:
        match node:
            case ast.Attribute(owner, "submit" | "map" | "submit_map" | "options") | ast.Call(owner):
                node = owner
            case ast.Attribute(_, name) | ast.Name(name):
                return name
            case _:
                return ""


def _drop_main_block(tree: ast.Module) -> ast.Module:
    def is_main(statement: ast.stmt) -> bool:
        is_plain_if = isinstance(statement, ast.If) and not statement.orelse
        return is_plain_if and ast.unparse(statement).startswith("if __name__ == '__main__':")

    return ast.Module([statement for statement in tree.body if not is_main(statement)], [])


def _iter_texts(value: Any) -> Iterator[str]:
    """Yield the texts in a parameter's value. A relative `Path` starts with `./`."""
    if isinstance(value, PurePath):
        yield str(value) if value.is_absolute() else f"./{value}"
    elif isinstance(value, str):
        yield value
    elif isinstance(value, list | tuple | set | frozenset | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _iter_texts(item)
    elif hasattr(value, "__dataclass_fields__") or hasattr(value, "__pydantic_fields_set__"):
        yield from _iter_texts(getattr(value, "__dict__", {}))
