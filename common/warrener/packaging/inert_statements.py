"""Decides whether a top-level statement is *inert*: executing it only binds its names.

An inert statement concerns only the code that uses those names. Any other may change how unrelated code behaves, for
example by registering a function or by configuring a library. Whatever is not known to be inert is not.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator, Sequence

from warrener.fs.library_calls import get_open_mode
from warrener.fs.module_names import (
    Definition,
    FunctionNode,
    ModuleNames,
    Target,
    get_called_name,
    get_dotted_name,
    iter_scope,
    list_bound_names,
    list_children,
    list_header,
    list_nodes,
    list_parameters,
)

INERT_MODULES = frozenset(
    {
        "abc", "base64", "bisect", "calendar", "collections", "contextlib", "copy", "csv", "dataclasses", "datetime",
        "decimal", "enum", "fnmatch", "fractions", "functools", "glob", "gzip", "hashlib", "heapq", "importlib", "io",
        "itertools", "json", "logging", "math", "operator", "os", "pathlib", "pickle", "pkgutil", "pprint", "random",
        "re", "shlex", "shutil", "sqlite3", "statistics", "string", "struct", "subprocess", "sys", "tempfile",
        "textwrap", "time", "tomllib", "typing", "uuid", "warrener",
    }
)  # fmt: skip
"""The libraries whose import only binds a name."""
_INERT_CALLABLES = re.compile(
    r"""
    builtins\.(abs|all|any|bool|bytes|chr|classmethod|dict|enumerate|float|format|frozendict|frozenset|int|isinstance
        |len|list|max|min|object|ord|print|property|range|repr|reversed|round|sentinel|set|sorted|staticmethod|str|sum
        |tuple|zip|\w*(Error|Exception|Warning))
    | (abc|collections|dataclasses|datetime|enum|fractions|math|operator|os\.path|string|textwrap|tomllib|typing
        |importlib\.resources|warrener)\.[\w.]+
    | functools\.(cache|cached_property|lru_cache|partial|total_ordering|wraps) | contextlib\.(async)?contextmanager
    | pathlib\.(Pure)?Path | os\.(getenv|environ\.get|fspath) | json\.(loads?|dumps) | csv\.(reader|DictReader)
    | re\.(compile|escape) | decimal\.Decimal | logging\.getLogger | pkgutil\.get_data | yaml\.safe_load
    | (pandas|polars)\.read_(csv|parquet)
    | numpy\.(array|arange|linspace) | pydantic\.(BaseModel|ConfigDict|Field|field_validator|model_validator)
    | jinja2\.(Environment|FileSystemLoader|PackageLoader|Template) | sklearn\.base\.\w+ | torch\.nn\.Module
    """,
    re.VERBOSE,
)
"""The functions, decorators and base classes of libraries that change nothing."""
_READING_METHODS = frozenset(
    {
        "absolute", "as_posix", "copy", "decode", "encode", "endswith", "exists", "format", "get", "glob", "items",
        "iterdir", "join", "joinpath", "keys", "lower", "lstrip", "read", "read_bytes", "read_text", "readlines",
        "resolve", "rglob", "rstrip", "setter", "split", "splitlines", "startswith", "strip", "title", "upper",
        "values", "with_name", "with_suffix",
    }
)  # fmt: skip
_CONTAINER_METHODS = frozenset({"add", "append", "extend", "insert", "pop", "setdefault", "sort", "update"})
_NEW_VALUES = ast.List | ast.Dict | ast.Set | ast.ListComp | ast.DictComp | ast.SetComp | ast.Constant
_SUBCLASS_HOOKS = frozenset({"__subclasses__", "__init_subclass__", "__set_name__", "__class_getitem__"})
_CONSTRUCTORS = ("__init__", "__new__", "__post_init__")


class InertStatements:
    """Examines the statements of some modules. `words` are all attribute names and function names in them."""

    def __init__(self, names: ModuleNames, words: set[str]) -> None:
        self._names = names
        self._has_subclass_hooks = not _SUBCLASS_HOOKS.isdisjoint(words)
        trees = (module.tree for module in names.modules.values())
        classes = (node for tree in trees for node in list_nodes(tree) if isinstance(node, ast.ClassDef))
        self._reading_methods = _READING_METHODS.difference(*(list_bound_names(node.body) for node in classes))
        self._known = dict[tuple[ast.AST, bool], bool]()

    def is_inert(self, module: str, statement: ast.AST) -> bool:
        """Return whether executing a top-level statement other than an import only binds its names."""
        if (statement, False) not in self._known:
            self._known[statement, False] = False  # It may refer to itself.
            self._known[statement, False] = self._are_inert(module, [statement], set(), set())
        return self._known[statement, False]

    def _are_inert(self, module: str, nodes: Sequence[ast.AST], local: set[str], owned: set[str]) -> bool:
        """Examine some code. Of its `local` variables, the `owned` ones have objects that it has created itself."""
        for node in _iter_executed(nodes):
            match node:
                case ast.Call():
                    is_inert = self._is_inert_call(module, node, local, owned)
                case ast.FunctionDef() | ast.AsyncFunctionDef():
                    is_inert = all(self._is_inert_decorator(module, one, local) for one in node.decorator_list)
                case ast.ClassDef():
                    is_inert = self._is_inert_class(module, node, local)
                case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
                    is_inert = isinstance(node.value, ast.Name) and node.value.id in owned
                case ast.AugAssign(target=target):
                    is_inert = isinstance(target, ast.Name) and target.id in owned
                case ast.With(items=items):  # Entering anything but a new file may change a setting.
                    is_inert = all(isinstance(i.context_expr, ast.Call) and _opens(i.context_expr) for i in items)
                case _:
                    is_inert = not isinstance(node, ast.Global | ast.Nonlocal | ast.Import | ast.ImportFrom)
            if not is_inert:
                return False
        return True

    def _resolve(self, module: str, node: ast.AST, local: set[str]) -> Target:
        chain = get_dotted_name(node)
        return self._names.resolve_global(module, chain) if chain and chain[0] not in local else Target([], [], [], [])

    def _is_inert_call(self, module: str, call: ast.Call, local: set[str], owned: set[str]) -> bool:
        has_callback = any(keyword.arg in ("key", "object_hook") for keyword in call.keywords)
        if has_callback and get_called_name(call) in ("sorted", "sort", "min", "max", "load", "loads"):
            return False
        target = self._resolve(module, call.func, local)
        definition = target.get_only_definition()
        if definition and not definition.attributes:
            return self._is_inert_to_call(definition)
        if target.external and not target.definitions:
            return _is_inert_library(target) or (target.external == ["builtins.open"] and _opens(call))
        if not isinstance(call.func, ast.Attribute) or any(not one.attributes for one in target.definitions):
            return False
        is_owned = isinstance(call.func.value, ast.Name) and call.func.value.id in owned
        is_reading = call.func.attr in self._reading_methods or _opens(call)
        return is_reading or (is_owned and call.func.attr in _CONTAINER_METHODS)

    def _is_inert_decorator(self, module: str, decorator: ast.expr, local: set[str]) -> bool:
        """Examine applying a decorator. If it is a call, that itself is examined like any other."""
        target = self._resolve(module, decorator.func if isinstance(decorator, ast.Call) else decorator, local)
        if (definition := target.get_only_definition()) is None or definition.attributes:
            return _is_inert_library(target) or getattr(decorator, "attr", "") == "setter"
        if not isinstance(decorator, ast.Call):
            return self._is_inert_to_call(definition)
        if not isinstance(factory := definition.node, FunctionNode):
            return False
        inner = {node.name: node for node in factory.body if isinstance(node, FunctionNode)}
        results = (getattr(node.value, "id", "") for node in iter_scope(factory.body) if isinstance(node, ast.Return))
        outer = _list_locals(factory)
        return all(name in inner and self._is_inert_body(definition.module, inner[name], outer) for name in results)

    def _is_inert_class(self, module: str, node: ast.ClassDef, local: set[str]) -> bool:
        def is_inert_base(base: ast.expr) -> bool:
            target = self._resolve(module, base.value if isinstance(base, ast.Subscript) else base, local)
            if (definition := target.get_only_definition()) is None:
                return _is_inert_library(target)
            is_plain = isinstance(definition.node, ast.ClassDef) and not self._has_subclass_hooks
            return is_plain and self.is_inert(definition.module, definition.node)

        has_inert_decorators = all(self._is_inert_decorator(module, one, local) for one in node.decorator_list)
        return has_inert_decorators and not node.keywords and all(map(is_inert_base, node.bases))

    def _is_inert_to_call(self, definition: Definition) -> bool:
        module, node, _ = definition
        if (node, True) not in self._known:
            self._known[node, True] = False  # It may be recursive.
            if isinstance(node, FunctionNode):
                is_plain = all(_is_inert_library(self._resolve(module, one, set())) for one in _list_decorators(node))
                self._known[node, True] = is_plain and self._is_inert_body(module, node, set())
            elif isinstance(node, ast.ClassDef) and not node.bases and self.is_inert(module, node):
                methods = [one for one in node.body if isinstance(one, FunctionNode) and one.name in _CONSTRUCTORS]
                special = {name for name in list_bound_names(node.body) if name.startswith("__")} - {*_CONSTRUCTORS}
                has_hooks = bool(special or re.search("default_factory|property", ast.dump(node)))
                self._known[node, True] = not has_hooks and all(self._is_inert_body(module, m, set()) for m in methods)
        return self._known[node, True]

    def _is_inert_body(self, module: str, function: FunctionNode, outer: set[str]) -> bool:
        parameters = [parameter.arg for parameter in list_parameters(function)]
        creations = [node for node in iter_scope(function.body) if _creates_value(node)]
        targets = {target for node in creations for target in list_children(node)}
        targets |= {node.target for node in iter_scope(function.body) if isinstance(node, ast.AugAssign)}
        stores = [n for n in iter_scope(function.body) if isinstance(n, ast.Name) and isinstance(n.ctx, ast.Store)]
        owned = list_bound_names(creations).difference(parameters, (one.id for one in stores if one not in targets))
        owned.update(parameters[:1] if function.name in ("__init__", "__post_init__") else ())
        return self._are_inert(module, function.body, outer | _list_locals(function), owned)


def _iter_executed(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield some nodes and all inside them, apart from the bodies of functions."""
    pending = [*nodes]
    while pending:
        yield (node := pending.pop())
        pending += list_header(node) if isinstance(node, FunctionNode | ast.Lambda) else list_children(node)


def _list_locals(function: FunctionNode) -> set[str]:
    return list_bound_names(function.body) | {parameter.arg for parameter in list_parameters(function)}


def _list_decorators(function: FunctionNode) -> list[ast.expr]:
    return [one.func if isinstance(one, ast.Call) else one for one in function.decorator_list]


def _creates_value(node: ast.AST) -> bool:
    return isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(node.value, _NEW_VALUES)


def _is_inert_library(target: Target) -> bool:
    return bool(target.external) and not target.definitions and all(map(_INERT_CALLABLES.fullmatch, target.external))


def _opens(call: ast.Call) -> bool:
    """Return whether a call opens a file only for reading."""
    return get_called_name(call) == "open" and get_open_mode(call) in ("r", "rb", "rt")
