"""Computes digests of a package's code in which imported modules and data files count whole.

They are the fingerprints of an `Executor`'s calls. They are also those that version 0.3 has given to tasks, so a rerun
recognizes the finished calls of its runs only while they stay exactly as they are. See
`warrener.sdk.workflow_function.fingerprints`.
"""

from __future__ import annotations

import ast
import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from functools import cache

from warrener.fs.module_names import FunctionNode, is_main_block, list_nodes
from warrener.fs.python_imports import LocalModule, iter_imports, list_with_parents

_DYNAMIC_LOOKUPS = frozenset({"globals", "vars", "eval", "exec", "modules", "__globals__", "import_module"})
"""Code that uses one of these names may call any function of its module."""
_DYNAMIC_IMPORT_PATTERN = re.compile(rb"import_module|__import__|pkgutil|entry_points")
_INERT_MODULES = frozenset(
    {
        "base64", "bisect", "calendar", "collections", "contextlib", "copy", "csv", "dataclasses", "datetime",
        "decimal", "enum", "fnmatch", "fractions", "functools", "glob", "gzip", "hashlib", "heapq", "io", "itertools",
        "json", "math", "operator", "os", "pathlib", "pprint", "random", "re", "shlex", "shutil", "statistics",
        "string", "struct", "subprocess", "sys", "tempfile", "textwrap", "time", "typing", "uuid",
    }
)  # fmt: skip
"""Standard modules whose import only binds a name. Importing any other module may change how unrelated code behaves."""
_OMITTED_BY_0_3 = (
    "*.pem", "*.key", "*.p12", "*.pfx", "*.env", "id_rsa*", "id_ed25519*", "id_ecdsa*", "*secret*", "*credential*",
    "*password*", "*.jks", "*.token", "token", "token.json", "kubeconfig", "warrener.toml", ".*",
)  # fmt: skip


def was_packaged_by_0_3(name: str) -> bool:
    """Return whether version 0.3 has packaged a small, regular file with this name in a package."""
    parts = name.lower().split("/")[1:]
    is_omitted = "results" in parts[:-1] or any(fnmatchcase(part, one) for part in parts for one in _OMITTED_BY_0_3)
    return name.endswith(".py") or not is_omitted


class ModuleFingerprints:
    """Computes digests of the code that functions can reach.

    Of the function's own module, the digest covers everything except the `__main__` block, and the top-level functions
    and imports of `_INERT_MODULES` that the function never names. It covers the modules that this code imports
    entirely, and the classes of all other modules, because an argument may be an instance of any of them. Comments and
    formatting do not count.
    """

    def __init__(
        self, modules: Mapping[str, LocalModule], trees: Mapping[str, ast.Module], data_files: Mapping[str, bytes]
    ) -> None:
        self._modules = modules
        self._trees = trees
        self._dump = cache(ast.dump)
        self._list_imports = cache(lambda statement, package: [*iter_imports(statement, package)])
        self._select_statements = cache(lambda module, function: _select_statements(trees[module], function))
        # The files include the modules of a package that nothing imports by name.
        is_dynamic = any(_DYNAMIC_IMPORT_PATTERN.search(module.source) for module in modules.values())
        self._data = [
            (name, hashlib.sha256(content).hexdigest())
            for name, content in sorted(data_files.items())
            if is_dynamic or not name.endswith(".py")
        ]

    def for_name(self, function: str) -> str:
        """Return the fingerprint of the function `module:qualname`."""
        module, _, qualname = function.partition(":")
        return self._compute({module: qualname.partition(".")[0]}, list_with_parents(module)[:-1])

    def for_imports(self, imports: Iterable[str]) -> str:
        """Return the fingerprint of the modules that a pickled function uses."""
        return self._compute({}, imports)

    def _select(
        self, functions: Mapping[str, str], imports: Iterable[str]
    ) -> tuple[dict[str, list[ast.stmt]], set[str]]:
        """Return the statements that some functions and imports can reach, and the modules that count entirely."""
        covered = dict[str, list[ast.stmt]]()
        pending = [*imports]
        for name, tree in self._trees.items():
            if name in functions or any(isinstance(node, ast.ClassDef) for node in tree.body):
                covered[name] = self._select_statements(name, functions.get(name))
                package = name if self._modules[name].is_package else name.rpartition(".")[0]
                pending += (one for node in covered[name] for one in self._list_imports(node, package))
        whole = set[str]()
        while pending:
            for name in {*list_with_parents(pending.pop())}.intersection(self._modules) - whole:
                whole.add(name)
                covered[name] = self._trees[name].body
                pending += self._modules[name].imports
        return covered, whole

    def _compute(self, functions: Mapping[str, str], imports: Iterable[str]) -> str:
        covered, whole = self._select(functions, imports)
        inert = _INERT_MODULES.difference(self._modules)  # A local module can have the name of a standard one.
        covered |= {name: _drop_unused_imports(covered[name], inert) for name in covered.keys() - whole}
        code = [(name, [*map(self._dump, body)]) for name, body in sorted(covered.items())]
        return hashlib.sha256(json.dumps([code, self._data]).encode()).hexdigest()

    def for_top_levels(self) -> str:
        """Return the fingerprint of the code that importing the modules can execute."""
        code = [[*map(self._dump, self._select_statements(name, None))] for name in sorted(self._trees)]
        return hashlib.sha256(json.dumps([code, self._data]).encode()).hexdigest()


def _select_statements(tree: ast.Module, function: str | None) -> list[ast.stmt]:
    """Return the top-level statements of a module that can affect one of its functions, or its classes."""
    body = [node for node in tree.body if not is_main_block(node)]
    optional = [node for node in body if isinstance(node, FunctionNode) and _has_no_effect(node)]
    selected = {*body}.difference(optional)
    names = {function}
    new = [*selected]
    while True:
        names |= {getattr(node, "id", None) or getattr(node, "attr", None) for top in new for node in list_nodes(top)}
        if not names.isdisjoint(_DYNAMIC_LOOKUPS):
            return body
        if not (new := [node for node in optional if node.name in names and node not in selected]):
            return [node for node in body if node in selected]
        selected.update(new)


def _drop_unused_imports(body: list[ast.stmt], inert: frozenset[str]) -> list[ast.stmt]:
    """Return a module's statements without the names that they import from the `inert` modules and never mention."""
    words = set[str | None]()
    for node in (node for statement in body for node in list_nodes(statement)):
        words.add(getattr(node, "id", None) or getattr(node, "attr", None))
        if isinstance(node, ast.Constant) and isinstance(node.value, str):  # It may be an annotation or an expression.
            words.update(re.findall(r"\w+", node.value))
    if not words.isdisjoint({*_DYNAMIC_LOOKUPS, "locals", "dir", "f_globals", "__dict__"}):
        return body

    def is_needed(module: str | None, alias: ast.alias) -> bool:
        return module not in inert or alias.asname is not None or alias.name == "*" or alias.name in words

    kept = list[ast.stmt]()
    for statement in body:
        if isinstance(statement, ast.Import):
            names = [alias for alias in statement.names if is_needed(alias.name, alias)]
            kept += [ast.Import(names)] if names else []
        elif isinstance(statement, ast.ImportFrom) and not statement.level:
            names = [alias for alias in statement.names if is_needed(statement.module, alias)]
            kept += [ast.ImportFrom(statement.module, names, 0)] if names else []
        else:
            kept.append(statement)
    return kept


def _has_no_effect(node: FunctionNode) -> bool:
    """Return whether defining a function only binds its name. An unknown decorator could register it somewhere."""
    called = (decorator.func if isinstance(decorator, ast.Call) else decorator for decorator in node.decorator_list)
    return all(ast.unparse(name).rpartition(".")[2] in ("task", "workflow", "cache", "lru_cache") for name in called)
