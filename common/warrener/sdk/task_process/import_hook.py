"""Imports the user's modules from the code package of a job."""

from __future__ import annotations

import importlib.machinery
import os
import sys
from collections.abc import Callable, Iterator, MutableMapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from warrener.sdk.caller.state import ImportValues


class PackageFinder:
    """Imports modules from the code package, even if the function adds its project to `sys.path`.

    A module gets its original `__file__`, so that it finds the data files next to it. In a private directory, that of a
    top-level module points there instead, so that it finds exactly the declared inputs, and a package has its own data.
    """

    def __init__(self, code: str, origins: dict[str, str], directory: str, *, is_private: bool) -> None:
        self._code = code
        self._origins = origins
        self._directory = directory
        self._is_private = is_private
        self.on_import: Callable[[Any], None] | None = None
        self.imports: ImportValues | None = None

    def install(self) -> None:
        """Make the modules of the package take precedence over all others in this process."""
        own = {name.partition("/")[0].removesuffix(".py") for name in self._origins}
        for package in filter(sys.modules.__contains__, own):  # A standard module with the same name is loaded.
            for name in [name for name in sys.modules if name.partition(".")[0] == package]:
                del sys.modules[name]
        sys.path.insert(1, self._code)
        sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: Any = None, _target: Any = None) -> Any:
        base = name.replace(".", "/")
        file = next((file for file in (f"{base}/__init__.py", f"{base}.py") if file in self._origins), None)
        spec: Any = file and importlib.machinery.PathFinder.find_spec(name, path or [self._code])
        if spec and file and not (self._is_private and "/" in file):
            spec.origin = os.path.normpath(os.path.join(self._directory, self._origins[file]))
        if spec:
            spec.loader = _PackageLoader(name, spec.loader.path, self)
        return spec


class _PackageLoader(importlib.machinery.SourceFileLoader):
    """Executes a module with the constants of its caller's import, and reports it."""

    def __init__(self, name: str, path: str, finder: PackageFinder) -> None:
        super().__init__(name, path)
        self._finder = finder

    def exec_module(self, module: Any) -> None:
        imports = self._finder.imports
        if imports is not None and any(name.startswith(f"{self.name}:") for name in imports.constants):
            code: Any = self.get_code(self.name)
            exec(code, vars(module), _Assignments(module, imports))  # noqa: S102
        else:
            super().exec_module(module)
        if self._finder.on_import is not None:
            self._finder.on_import(module)


class _Assignments(MutableMapping[str, Any]):
    """The namespace of a module, which passes what its top level assigns through `ImportValues.substitute`."""

    def __init__(self, module: Any, imports: ImportValues) -> None:
        self._variables: dict[str, Any] = vars(module)
        self._prefix = f"{module.__name__}:"
        self._imports = imports

    def __setitem__(self, name: str, value: Any) -> None:
        self._variables[name] = self._imports.substitute(self._prefix + name, value)

    def __getitem__(self, name: str) -> Any:
        return self._variables[name]

    def __delitem__(self, name: str) -> None:
        del self._variables[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._variables)

    def __len__(self) -> int:
        return len(self._variables)
