"""Keeps the user's files as a program has imported them, so that it can still start runs after a `git pull`.

Python keeps no source, so this reads each of the user's modules when it is imported. It also reads what belongs to the
same version and may be needed later: the other files of the module's package, and the modules that its source names.
Nothing is parsed. `warrener.packaging.code_versions` decides whether a run gets these files or those on the disk.
"""

from __future__ import annotations

import os
import re
import sys
import time
from _thread import RLock
from collections.abc import Iterable, Sequence
from importlib.machinery import PathFinder
from typing import NamedTuple

# This runs at every import, and `pathlib` is slow.

MAX_DATA_FILE_BYTES = 4 * 1024 * 1024
"""The size above which a file in a Python package counts as a data set, which has to be declared as an input."""
OWN_PACKAGES = frozenset({"warrener", "warrener_services", "warrener_plugins"})
_MAX_KEPT_DATA_BYTES = 32 * 1024 * 1024
_MIN_COUNTED_BYTES = 16 * 1024
"""Each data file counts as at least this much, which limits their number."""
_SKIPPED_DIRECTORIES = ("__pycache__", "node_modules", "results")
_IMPORT_PATTERN = rb"""(?m)(?:^|[:;])[ \t]*(?:from (\w+)[\w.]* import|import ([\w., ]+))|(?:_module|__)\(\s*['"](\w+)"""


class ImportedModule(NamedTuple):
    """The file of a module at its latest import. `spec` identifies that import."""

    path: str
    source: bytes
    spec: object
    is_reloaded: bool


class ImportedFiles:
    """The files of one program. As an entry of `sys.meta_path`, it only watches, and never finds a module.

    Attributes:
        modules: The imported modules by name, as of the latest `update`.
        kept: The first content that has been seen of each file, or None if there was no room for it.
        started_s: The Unix time since which files have been kept.
        lock: Guards all of these.
    """

    def __init__(self) -> None:
        self.modules: dict[str, ImportedModule] = {}
        self._found: dict[str, bytes] = {}
        """What the files of modules had when they were about to be imported."""
        self.renew_lock()
        self._forget()

    def renew_lock(self) -> None:
        """Replace the lock, which no thread of a forked process would release."""
        self.lock = RLock()

    def _forget(self) -> None:
        self.kept: dict[str, bytes | None] = {}
        self.started_s = time.time()
        self._walked: set[str] = set()
        self._searched: set[tuple[str, str]] = set()
        self._room_bytes = _MAX_KEPT_DATA_BYTES

    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> None:
        """Read the file of a module that is about to be imported, if it is the user's."""
        if name.partition(".")[0] in OWN_PACKAGES:
            return
        spec = PathFinder.find_spec(name, _select_users(sys.path if path is None else path))
        file = os.path.abspath(spec.origin) if spec and spec.origin else ""
        if file.endswith(".py") and (source := read_file(file)) is not None:
            with self.lock:
                self._found[file] = source
                if "linecache" in sys.modules:  # It may have been given the lines of an earlier import.
                    getattr(sys.modules["linecache"], "cache", {}).pop(file, None)
                self._keep_version(name, file, source)

    def invalidate_caches(self) -> None:
        """Do nothing. `importlib` calls this for each finder."""

    def update(self) -> None:
        """Record the modules that have been imported or reloaded since the last time."""
        with self.lock:
            earlier = self.modules
            self.modules = {}
            for name, module in sys.modules.copy().items():
                # Any other access would load a lazy module.
                namespace = object.__getattribute__(module, "__dict__") if issubclass(type(module), type(sys)) else {}
                file = namespace.get("__file__")
                if isinstance(file, str) and file.endswith(".py") and _is_users(file):
                    self._record(name, os.path.abspath(file), namespace.get("__spec__"), earlier.get(name))
            new = (module for name, module in self.modules.items() if module is not earlier.get(name))
            if any(self.kept.get(module.path) != module.source for module in new):
                self.adopt_disk()

    def _record(self, name: str, file: str, spec: object, earlier: ImportedModule | None) -> None:
        is_known = earlier is not None and earlier.path == file
        if earlier is not None and is_known and earlier.spec is spec:
            self.modules[name] = earlier
        elif name.partition(".")[0] not in OWN_PACKAGES:
            source = self._found.pop(file) if file in self._found else read_file(file)
            if source is not None:
                self.modules[name] = ImportedModule(file, source, spec, is_reloaded=is_known)
                self._keep_version(name, file, source)

    def adopt_disk(self) -> None:
        """Keep the present files instead of the earlier ones, if the program has all of its modules from these."""
        if all(read_file(module.path) == module.source for module in self.modules.values()):
            self._forget()
            for name, module in self.modules.items():
                self._keep_version(name, module.path, module.source)

    def _keep_version(self, name: str, file: str, source: bytes) -> None:
        """Keep a module with its outermost package, and with whatever they may import."""
        self.kept.setdefault(file, source)
        sources = [source]
        directory = os.path.dirname(file)
        for _ in range(name.count(".") + (os.path.basename(file) == "__init__.py")):
            if directory not in self._walked and os.path.isfile(os.path.join(directory, "__init__.py")):
                sources += self._keep_package(directory)
            directory = os.path.dirname(directory)
        roots = _select_users(sys.path)
        while sources:
            lines = b"\n".join(line for line in sources.pop().splitlines() if line.find(b"import") >= 0)
            words = b" ".join(b" ".join(match) for match in re.findall(_IMPORT_PATTERN, lines))
            names = {*re.findall(r"(?<![\w.])\w+", words.decode())} - OWN_PACKAGES
            for root, module in {(root, module) for root in roots for module in names} - self._searched:
                self._searched.add((root, module))
                base = os.path.join(root, module)
                sources += self._keep_package(base) if os.path.isdir(base) else self._keep_modules([f"{base}.py"])

    def _keep_package(self, root: str) -> list[bytes]:
        """Keep the files below a directory, and return the sources of the new modules among them."""
        sources: list[bytes] = []
        has_data = os.path.isfile(os.path.join(root, "__init__.py"))
        for directory, children, names in os.walk(root):
            if directory in self._walked or "pyvenv.cfg" in names:
                children.clear()
                continue
            self._walked.update([directory] if has_data else ())
            children[:] = sorted(name for name in children if name[0] != "." and name not in _SKIPPED_DIRECTORIES)
            children[:] = (name for name in [*children] if has_data or name.isidentifier())
            files = [os.path.join(directory, name) for name in sorted(names) if name[0] != "."]
            sources += self._keep_modules(file for file in files if file.endswith(".py"))
            for file in (file for file in files if has_data and file not in self.kept):
                content = self.kept[file] = read_file(file, min(self._room_bytes, MAX_DATA_FILE_BYTES))
                self._room_bytes -= 0 if content is None else max(len(content), _MIN_COUNTED_BYTES)
        return sources

    def _keep_modules(self, files: Iterable[str]) -> list[bytes]:
        new = {file: source for file in files if file not in self.kept and (source := read_file(file)) is not None}
        self.kept.update(new)
        return [*new.values()]


def read_file(path: str, max_bytes: int = sys.maxsize) -> bytes | None:
    """Return the content of a regular file, or None if it cannot be read or is larger than `max_bytes`."""
    try:
        if max_bytes <= 0 or not os.path.isfile(path) or os.path.getsize(path) > max_bytes:
            return None
        with open(path, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return None


_STANDARD_LIBRARY = os.path.dirname(os.__file__)


def _is_users(path: str) -> bool:
    is_installed = "/site-packages" in path or "/dist-packages" in path
    return not (is_installed or f"{path}/".startswith(f"{_STANDARD_LIBRARY}/"))


def _select_users(directories: Iterable[object]) -> list[str]:
    try:
        return [os.path.abspath(one) for one in directories if isinstance(one, str) and _is_users(one)]
    except OSError:  # The current directory has been deleted.
        return []


FILES = ImportedFiles()


def watch_imports() -> bool:
    """Record the present modules, and from now on each one at its import. Further calls do nothing.

    Returns:
        False in a process of `warrener.sdk.job_main`, whose modules come from a code package, and are not recorded.
    """
    if getattr(getattr(sys.modules.get("__main__"), "main", None), "__module__", None) == "warrener.sdk.job_main":
        return False
    if FILES not in sys.meta_path:
        sys.meta_path.insert(0, FILES)
        os.register_at_fork(after_in_child=FILES.renew_lock)
        FILES.update()
    return True
