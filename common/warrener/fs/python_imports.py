"""Finds the local modules that Python code imports, by reading its source. Nothing is imported or run."""

from __future__ import annotations

import ast
import gc
import os
import re
import threading
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from warrener.fs.safe_io import read_bytes

_PARSER_LOCK = threading.Lock()

ModuleLocator = Callable[[str], Sequence[Path]]
"""Returns the directories in which a top-level module is searched, or none if the module is not local."""


class LocalModule(NamedTuple):
    """The source of a module, and the names of the modules that it may import."""

    path: Path
    source: bytes
    imports: frozenset[str]

    @property
    def is_package(self) -> bool:
        return self.path.name == "__init__.py"


def parse_source(source: bytes) -> ast.Module:
    """Parse Python source. Invalid source gives an empty module, because its error appears when it is imported."""
    # CPython 3.11 keeps one recursion counter for all threads that build a syntax tree, and raises SystemError if they
    # interleave (CPython issue 106905). Only a garbage collection can switch threads meanwhile.
    with _PARSER_LOCK, warnings.catch_warnings(action="ignore"):
        was_collecting = gc.isenabled()
        gc.disable()
        try:
            return ast.parse(source)
        except (SyntaxError, ValueError, RecursionError, MemoryError):
            return ast.Module([], [])
        finally:
            if was_collecting:
                gc.enable()


def parse_any_source(source: bytes) -> ast.Module:
    """Parse a script, or those of its lines that this Python understands, because the job's may be a newer one."""
    if (tree := parse_source(source)).body:
        return tree
    text = source.decode(errors="replace").replace("\\\n", " ")
    text = re.sub(r"\bimport\s*\([^)]*\)", lambda found: re.sub(r"#.*|\n", " ", found[0]), text)
    for line in map(str.strip, text.splitlines()):
        strings = tuple(double or single for double, single in re.findall(r""""([^"]*)"|'([^']*)'""", line))
        rest = "" if line.startswith("#") else "sys.path.append(...)" if line.startswith("sys.path") else repr(strings)
        forms = (parse_source(form.encode()).body for form in (line, f"{line} pass", rest))
        tree.body += next(filter(None, forms), [])
    return tree


def iter_imports(tree: ast.AST, package: str) -> Iterator[str]:
    """Yield the absolute names that the code may import, also in functions and with `import_module("name")`.

    For `from a import b`, the name is `a.b`, whether or not that is a module.

    Args:
        tree: The code.
        package: The package that relative imports start from.
    """
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parents = package.split(".") if package and node.level else []
            base = [*parents[: len(parents) - node.level + 1], *([node.module] if node.module else [])]
            yield from (".".join([*base, alias.name]) for alias in node.names)
        elif isinstance(node, ast.Call) and node.args and isinstance(name := node.args[0], ast.Constant):
            called = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
            if called in ("import_module", "__import__") and isinstance(name.value, str) and "/" not in name.value:
                yield package + name.value if name.value.startswith(".") else name.value


def list_with_parents(name: str) -> list[str]:
    """Return `a`, `a.b` and `a.b.c` for `a.b.c`."""
    parts = name.split(".")
    return [".".join(parts[:length]) for length in range(1, len(parts) + 1)]


def find_modules(
    files: Mapping[str, Path], locate: ModuleLocator, names: Iterable[str] = (), kept: Mapping[Path, bytes] = {}
) -> dict[str, LocalModule]:
    """Return some modules, and all local modules that they import directly or indirectly, by name.

    Args:
        files: The files of the modules to start from, by module name.
        locate: Says where each top-level module is.
        names: Further modules to start from, which are ignored unless they are local.
        kept: Sources by normalized absolute path, which take precedence over the files on the disk.

    Raises:
        OSError: If a file cannot be read.
    """
    found = dict[str, LocalModule]()
    seen = set[str]()
    pending = [*files, *names]
    while pending:
        for name in list_with_parents(pending.pop()):
            if name in seen:
                continue
            seen.add(name)
            if (path := files.get(name) or _find_file(name, locate(name.partition(".")[0]), kept)) is not None:
                source = kept[_normalize(path)] if _normalize(path) in kept else read_bytes(path)
                package = name if path.name == "__init__.py" else name.rpartition(".")[0]
                found[name] = LocalModule(path, source, frozenset(iter_imports(parse_source(source), package)))
                pending.extend(found[name].imports)
    return found


def _normalize(path: Path) -> Path:
    return Path(os.path.normpath(path))


def _find_file(name: str, roots: Sequence[Path], kept: Mapping[Path, bytes]) -> Path | None:
    *parents, last = name.split(".")
    if not all((*parents, last)):
        return None
    files = [root.joinpath(*parents, file) for root in roots for file in (f"{last}/__init__.py", f"{last}.py")]
    earlier = (path for path in files if kept and _normalize(path) in kept)
    return next(earlier, None) or next((path for path in files if path.is_file()), None)
