"""Chooses the one version of the user's files that a code package gets.

It is the version that the program has imported, because the program's variables and arguments come from that code.

- While the package's imported modules are the same on the disk, every file comes from the disk. An edit to a data file,
  or to a module that only tasks import, thus takes effect at once.
- Otherwise every file comes from those that `warrener.sdk.caller.imported_files` has kept.
- If the program has modules of both versions, there is no right choice, and packaging fails.
"""

from __future__ import annotations

import dis
import inspect
import linecache
import logging
import os
import sys
import time
import types
import warnings
from collections.abc import Collection, Iterator, Mapping
from functools import cache, lru_cache
from importlib.machinery import SourceFileLoader
from importlib.util import decode_source
from pathlib import Path

from warrener.core.errors import InvalidRequestError
from warrener.core.system.host import get_uptime_s
from warrener.core.system.processes import ProcessStatus
from warrener.fs.python_imports import LocalModule, ModuleLocator, find_modules
from warrener.sdk.caller.imported_files import FILES, ImportedModule, read_file
from warrener.sdk.conversion import get_module_name

_CLOCK_SKEW_S = 60.0
"""How far the clock of a file server may lag behind."""
_ADVICE = "restart the program, or reload the edited modules"
_pinned_lines = set[str]()
"""The files whose imported lines have been put into `linecache`."""


class CodeVersion:
    """The modules of one package, and access to the other files of their version.

    Args:
        start: The files of the modules to start from, by name.
        locate: Says where each top-level module is.
        used: Further modules, which the values that are sent along need.

    Attributes:
        modules: The modules by name.
        is_earlier: Whether this is not the version on the disk.

    Raises:
        InvalidRequestError: If no version fits the program.
        OSError: If a file cannot be read.
    """

    def __init__(self, start: Mapping[str, Path], locate: ModuleLocator, used: Collection[str]) -> None:
        with FILES.lock:
            changed = find_changed_modules()
            imported = {get_module_name(name): module for name, module in FILES.modules.items()}
            self._kept = {Path(path): content for path, content in FILES.kept.items()} if changed else {}
            self._started_s = FILES.started_s
        sources = {path: content for path, content in self._kept.items() if content is not None}
        earlier = find_modules(start, locate, used, sources) if changed else {}
        edited = _select_changed(earlier, changed)
        present = {} if edited else find_modules(start, locate, used)
        edited = edited or _select_changed(present, changed)
        self.is_earlier = bool(edited)
        self._kept = self._kept if edited else {}
        self.modules = modules = earlier if edited else present
        for name, module in modules.items():
            own = imported.get(name)
            if own is None or own.path != _normalize(module.path):
                if edited:
                    self.read(module.path)  # This fails unless the file is of the earlier version.
            elif own.source == module.source:
                _check_functions(name, module, is_changed=own.path in changed)
            elif own.is_reloaded or name in start or name in used or not edited:
                # Otherwise the program has imported it late, and the run needs nothing from that import.
                raise InvalidRequestError(
                    f"{edited[0] if edited else module.path} has been edited since it was imported, and the program "
                    f"has modules of two versions, which a run must not mix; {_ADVICE}"
                )
        if edited:
            _warn_once(edited[0], self._started_s)

    def has(self, path: Path) -> bool:
        """Return whether a file on the disk belongs to this version, and has not been added since."""
        return not self.is_earlier or _resolve(path) in self._kept or path.lstat().st_ctime < self._started_s

    def list_deleted(self, root: Path) -> list[str]:
        """Return the files of this version below a directory that the disk lacks, relative to the directory."""
        prefix = f"{_normalize(root)}/"
        below = (str(path) for path, content in self._kept.items() if content is not None)
        return [path.removeprefix(prefix) for path in below if path.startswith(prefix) and not os.path.lexists(path)]

    def is_kept(self, path: Path) -> bool:
        """Return whether a file's content comes from the program's memory."""
        return self.is_earlier and self._kept.get(_resolve(path)) is not None

    def read(self, path: Path) -> bytes:
        """Return the content of a file in this version. This raises errors like the constructor."""
        if self.is_earlier and (content := self._kept.get(_resolve(path))) is not None:
            return content
        if self.is_earlier and path.stat().st_ctime >= self._started_s:
            raise InvalidRequestError(
                f"{path} has changed together with modules that this program has imported, and the program has no "
                f"copy of the earlier file; {_ADVICE}"
            )
        return path.read_bytes()


def find_changed_modules() -> set[str]:
    """Return the files of the imported modules that differ on the disk, and let `inspect` find their imported lines."""
    with FILES.lock:
        FILES.update()
        changed = dict[str, ImportedModule]()
        for name, module in [*FILES.modules.items()]:
            if (source := read_file(module.path)) == module.source:
                continue
            # IPython's `%autoreload` replaces the code of functions without importing their module again.
            if source is not None and _find_edited(name, module.source) and not _find_edited(name, source):
                FILES.modules[name] = module._replace(source=source, is_reloaded=True)
                FILES.adopt_disk()
            else:
                changed[module.path] = module
        for path in _pinned_lines - changed.keys():
            _pinned_lines.remove(path)
            linecache.cache.pop(path, None)
        for path, module in changed.items():  # Without a time, an entry is never compared with its file.
            linecache.cache[path] = (
                len(module.source),
                None,
                decode_source(module.source).splitlines(keepends=True),
                path,
            )
        _pinned_lines.update(changed)
        return {*changed}


def _select_changed(modules: Mapping[str, LocalModule], changed: Collection[str]) -> list[Path]:
    return [module.path for module in modules.values() if _normalize(module.path) in changed]


def _normalize(path: Path) -> str:
    return os.path.abspath(path)  # noqa: PTH100 - a link may lead to another release by now


def _resolve(path: Path) -> Path:
    return Path(_normalize(path))


@cache
def _warn_once(path: Path, _started_s: float) -> None:
    logging.getLogger(__name__).warning(
        "%s has changed since it was imported. Runs use the imported version of the code; for the new one, %s.",
        path,
        _ADVICE,
    )


def _check_functions(name: str, module: LocalModule, *, is_changed: bool) -> None:
    """Raise `InvalidRequestError` if a file was edited after its import, but before Warrener could read it."""
    if not is_changed and module.path.stat().st_ctime < _get_process_start_s():
        return
    if code := _find_edited("__main__" if name == get_module_name("__main__") else name, module.source):
        raise InvalidRequestError(
            f"{module.path}:{code.co_firstlineno}: {code.co_qualname} has been edited since it was imported, and the "
            f"program has no copy of the earlier file; {_ADVICE}"
        )


def _find_edited(name: str, source: bytes) -> types.CodeType | None:
    """Return the code of a function in a loaded module that some source does not have."""
    loaded = sys.modules.get(name)
    # A test runner may compile its modules differently, for example to rewrite their assertions.
    if loaded is None or not isinstance(getattr(loaded, "__loader__", None), SourceFileLoader):
        return None
    codes = (function.__code__ for function in _iter_functions(loaded))
    return _find_missing(source, tuple(code for code in codes if code.co_filename == loaded.__file__))


@lru_cache(maxsize=1024)
def _find_missing(source: bytes, codes: tuple[types.CodeType, ...]) -> types.CodeType | None:
    try:
        with warnings.catch_warnings(action="ignore"):
            current = {*map(_describe_code, _iter_code(compile(source, "", "exec", dont_inherit=True)))}
    except (SyntaxError, ValueError):
        current = set()
    return next((code for code in codes if _describe_code(code) not in current), None)


def _get_process_start_s() -> float:
    """Return a Unix time shortly before this process started."""
    age_s = get_uptime_s() - ProcessStatus(os.getpid()).started_s
    return time.time() - age_s - _CLOCK_SKEW_S


def _describe_code(code: types.CodeType) -> str:
    """Return what some code does, wherever it stands. IPython's `%autoreload` compiles a function on its own."""
    steps = list[object]()
    for instruction in dis.get_instructions(code):
        if isinstance(instruction.argval, types.CodeType):
            steps.append(_describe_code(instruction.argval))
        elif instruction.opcode in dis.hasname:  # How it is loaded depends on whether it is known to be a module.
            steps.append((instruction.opname.partition("_")[0], instruction.argval))
        elif instruction.opname not in ("PUSH_NULL", "EXTENDED_ARG", "NOP"):
            steps.append((instruction.opname, None if instruction.opcode in dis.hasjrel else instruction.argval))
    return repr([code.co_name, steps])


def _iter_code(code: types.CodeType) -> Iterator[types.CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _iter_code(constant)


def _iter_functions(module: types.ModuleType) -> Iterator[types.FunctionType]:
    """Yield the functions and methods that a module has under their own names, without their decorators."""
    classes = [item for item in vars(module).values() if type(item) is type and item.__module__ == module.__name__]
    for owner in (module, *classes):
        for name, item in [*vars(owner).items()]:
            plain = item
            for _ in range(10):
                plain = inspect.getattr_static(plain, "__wrapped__", plain)
            if isinstance(plain, types.FunctionType) and plain.__code__.co_name == name:
                yield plain
