"""Keeps the bytecode of the source text that the standard library generates while Warrener is being imported.

Python caches the bytecode of modules, but compiles the methods of every dataclass and named tuple, and every annotation
that pydantic evaluates, again in each process. For Warrener, that is about a sixth of the time that its imports take.

The three modules involved find `exec`, `eval` and `compile` among their globals before the built-ins, so equivalents
with a cache are put there. The key is the whole source text, so an entry cannot be stale. If a version of Python does
not use these names, nothing changes. The file lies beside this module's own bytecode, and is trusted like it.
"""

from __future__ import annotations

import collections
import dataclasses
import gc
import marshal
import os
import sys
import typing
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.util import MAGIC_NUMBER, cache_from_source
from pathlib import Path
from types import CodeType

_MAX_ENTRIES = 10_000


@contextmanager
def speed_up_imports(name: str) -> Iterator[None]:
    """Use the cache of this name within the context, and collect no garbage, of which imports create hardly any."""
    cache, was_collecting = _CodeCache(name), gc.isenabled()
    vars(dataclasses)["exec"] = lambda text, *scopes: exec(cache.compile(text, "<string>", "exec"), *scopes)  # noqa: S102
    vars(collections)["eval"] = lambda text, *scopes: eval(cache.compile(text, "<string>", "eval"), *scopes)  # noqa: S307
    vars(typing)["compile"] = cache.compile
    gc.disable()
    try:
        yield
    finally:
        del vars(dataclasses)["exec"], vars(collections)["eval"], vars(typing)["compile"]
        cache.save()
        if was_collecting:
            gc.freeze()  # Collections need never examine the modules.
            gc.enable()


class _CodeCache:
    def __init__(self, name: str) -> None:
        self._path = Path(cache_from_source(Path(__file__).with_stem(f"generated-{name}-{MAGIC_NUMBER.hex()}")))
        self._codes: dict[tuple[str, str, str], bytes] = {}
        """Each use gets its own code object, because the interpreter specializes those for their classes."""
        self._has_changed = False
        with suppress(OSError, EOFError, ValueError, TypeError):
            self._codes = dict(marshal.loads(self._path.read_bytes()))  # noqa: S302 - this is how Python loads bytecode

    def save(self) -> None:
        """Write the cache if it has grown, unless Python would not write bytecode either."""
        if self._has_changed and not sys.dont_write_bytecode:
            temporary = self._path.with_suffix(f".{os.urandom(8).hex()}")
            with suppress(OSError):
                temporary.touch(Path(__file__).stat().st_mode & 0o666 | 0o200, exist_ok=False)
                try:
                    temporary.write_bytes(marshal.dumps(self._codes if len(self._codes) < _MAX_ENTRIES else {}))
                    temporary.replace(self._path)
                finally:
                    temporary.unlink(missing_ok=True)

    def compile(self, text: str, filename: str, mode: str) -> CodeType:
        if (key := (text, filename, mode)) not in self._codes:
            self._codes[key], self._has_changed = marshal.dumps(compile(text, filename, mode, dont_inherit=True)), True
        code: CodeType = marshal.loads(self._codes[key])  # noqa: S302
        return code
