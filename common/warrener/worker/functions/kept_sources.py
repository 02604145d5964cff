"""Lets a worker's later processes import the same version of the user's modules as its first one."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Mapping
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, NamedTuple


class _Source(NamedTuple):
    path: str
    content: bytes


class KeptSources:
    """The contents of some modules' files, which are given by the names of the modules."""

    def __init__(self, paths: Mapping[str, str]) -> None:
        self._versions = {path: _get_file_version(path) for path in paths.values()}
        self._sources = {}
        for name, path in paths.items():
            with suppress(OSError):  # It may be in an archive.
                self._sources[name] = _Source(path, Path(path).read_bytes())

    def list_changed(self) -> list[str]:
        """Return the paths of the files that have changed since."""
        return [path for path, version in self._versions.items() if _get_file_version(path) != version]

    def open_changed(self) -> IO[bytes]:
        """Return a file with the earlier contents of those files, for the standard input of `import_kept_sources`."""
        changed = {*self.list_changed()}
        file = TemporaryFile()  # noqa: SIM115 - the caller closes it
        pickle.dump({name: source for name, source in self._sources.items() if source.path in changed}, file)
        file.seek(0)
        return file


def import_kept_sources() -> None:
    """Import the modules on the standard input, if there are any, in place of their files."""
    if (data := sys.stdin.buffer.read()) and (sources := pickle.loads(data)):  # noqa: S301 - the worker has written it
        sys.meta_path.insert(0, _Finder(sources))


class _Finder:
    def __init__(self, sources: Mapping[str, _Source]) -> None:
        self._sources = sources

    def find_spec(self, name: str, *_: Any) -> ModuleSpec | None:
        source = self._sources.get(name)
        loader: Any = source and _Loader(name, source)  # The stubs demand `load_module`, which Python no longer has.
        return source and spec_from_file_location(name, source.path, loader=loader)


class _Loader(SourceFileLoader):
    def __init__(self, name: str, source: _Source) -> None:
        super().__init__(name, source.path)
        self._content = source.content

    def get_data(self, path: str) -> bytes:
        return self._content if path == self.path else super().get_data(path)

    def path_stats(self, path: str) -> Mapping[str, Any]:
        raise OSError(path)  # This keeps Python from using cached bytecode, and from writing it.


def _get_file_version(path: str) -> tuple[int, int] | None:
    with suppress(OSError):
        stats = Path(path).stat()
        return stats.st_mtime_ns, stats.st_size
    return None
