"""Finds the installed modules with which a function's module starts, so that a server can import them ahead of it.

Only the imports count that precede all other code of the module and the function. That code could set
`OMP_NUM_THREADS`, or change the search path. A lazy import does not count either. `warrener.runner.function_server`
tries which of them survive a fork.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, takewhile
from pathlib import Path

from warrener.fs.python_imports import iter_imports, list_with_parents, parse_source
from warrener.fs.safe_io import read_regular_file
from warrener.sdk.job_protocol import PICKLED_MODULE

_MAX_FILE_BYTES = 4 * 1024 * 1024
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def list_preloaded_modules(code_dir: Path, function: str) -> tuple[str, ...]:
    """Return the modules to import ahead of the function `module:qualname`, in order. This blocks on disk I/O."""
    module, _, name = function.partition(":")
    found: list[str] = []
    with suppress(OSError, ValueError, RecursionError):
        if module != PICKLED_MODULE:
            found += map(str, takewhile(bool, _iter_leading_imports(code_dir, module, name, set())))
    packages = {name: name.partition(".")[0] for name in found}
    return tuple(name for name, top in packages.items() if top != "warrener" and not _find_source(code_dir, top))


def _iter_leading_imports(code_dir: Path, module: str, function: str, seen: set[str]) -> Iterator[str | None]:
    """Yield the installed modules that a module and its function import, and None where other code runs."""
    for name in (name for name in list_with_parents(module) if name not in seen):
        seen.add(name)
        if (path := _find_source(code_dir, name)) is None:
            yield name
            continue
        package = name if path.name == "__init__.py" else name.rpartition(".")[0]
        body = parse_source(read_regular_file(path, _MAX_FILE_BYTES)).body
        called = [
            node.body for node in body if isinstance(node, _DEFINITIONS) and (name, node.name) == (module, function)
        ]
        for statement in chain(body, *called[-1:]):
            if getattr(statement, "is_lazy", False):
                continue
            if isinstance(statement, (ast.Import, ast.ImportFrom)):
                for imported in iter_imports(statement, package):
                    yield from _iter_leading_imports(code_dir, imported, "", seen)
            elif not _is_inert(statement):
                yield None


def _is_inert(statement: ast.stmt) -> bool:
    """Return whether a statement is a definition or a docstring, names a constant, or is skipped in a job."""
    match statement:
        case ast.Expr(ast.Constant()) | ast.Assign([ast.Name()], ast.Constant()):
            return True
        case ast.If(test, _, []):
            return ast.unparse(test) in ("__name__ == '__main__'", "TYPE_CHECKING")
    return isinstance(statement, _DEFINITIONS)


def _find_source(code_dir: Path, module: str) -> Path | None:
    base = code_dir / module.replace(".", "/")
    return next((path for path in (base / "__init__.py", base.with_name(f"{base.name}.py")) if path.is_file()), None)
