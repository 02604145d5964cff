"""Finds what a task has changed in its copies of the variables that `warrener.sdk.caller.state` has given it.

The changes have the form of `warrener.sdk.values.changed_arguments`, and start with the name of the variable.
`ASSIGNED` in place of the way says that the variable has another value. The keys of a cache may be long or secret, so a
change has only their `hash_key`.

A job hashes each variable once before the call, to compare it with its caller's, and once afterwards. The jobs that
continue from one import share the first of these digests.

A new variable has no digest, and neither has one that holds a function or a class. For those, the job compares the
members of its modules, and of their classes and functions, by identity.
"""

from __future__ import annotations

import binascii
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from warrener.sdk import variables
from warrener.sdk.caller.random_streams import is_generator
from warrener.sdk.caller.state import ImportValues
from warrener.sdk.conversion import get_module_name
from warrener.sdk.introspection.members import list_members
from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.pickling import load_with_references
from warrener.sdk.values.changed_arguments import Comparison, list_nested_parts
from warrener.sdk.variables import MISSING, Digest

ASSIGNED = "="
_MAX_SMALL_BYTES = 8 * 1024
_COLLECTIONS = (list, dict, set)


class _Watched(NamedTuple):
    """A variable at the start of a call. `load` returns a copy of its value as it was then, or else `MISSING`."""

    value: Any
    length: int | None
    digest: str
    load: Callable[[], Any]
    initial_parts: dict[int, Mapping[Any, Any]] | None
    """The result of `list_nested_parts`, if the value is small."""


class _VariableComparison(Comparison):
    """Ignores what merely using a variable changes: the state of a random generator, and the caches of a library."""

    def is_same(self, before: Any, after: Any) -> bool:
        # Every query changes the records that SQLAlchemy's tables keep, and a copy of a table has others again.
        is_ignored = is_generator(before) or type(before).__module__.startswith("sqlalchemy.")
        return (is_ignored and type(before) is type(after)) or super().is_same(before, after)

    def _has_same_state(self, kind: type, before: list[Any], after: list[Any]) -> bool:
        states = [*before[1:2], *after[1:2]]
        if [*map(type, states)] == [dict, dict] and not is_user_module(sys.modules.get(kind.__module__)):
            caches = {name for name in after[1] if before[1].get(name) is None and _may_be_cache(kind, str(name))}
            before[1], after[1] = ({name: one[name] for name in one if name not in caches} for one in states)
        return self.is_same(before, after)


class VariableWatcher:
    """Watches the variables of one process.

    Args:
        is_long_lived: Whether the process makes many calls, which must not be slowed down or disturbed.

    Attributes:
        own: The digests of the variables that are as the import of this process has left them.
    """

    def __init__(self, *, is_long_lived: bool = False) -> None:
        self.own: dict[str, Digest] = {}
        self._is_long_lived = is_long_lived
        self._directory = ""
        self._watched: dict[str, _Watched] = {}
        self._changed: set[str] = set()
        self._namespaces: dict[str, tuple[Any, dict[str, Any]]] = {}
        """The modules, classes and functions by the prefix of their variables, each with a copy of its attributes."""

    def hash_imported(self, names: Iterable[str], directory: str) -> None:
        """Add to `own` those of some variables whose modules have been imported."""
        for name in names:
            if ":" in name and name.partition(":")[0] in sys.modules:
                with suppress(LookupError):
                    self.own[name] = variables.compute_digest(variables.read(name), directory, keeps_pickle=True)

    def watch(
        self, digests: Mapping[str, str], state: Mapping[str, Any], source: ImportValues | None, directory: str
    ) -> None:
        """Start watching some variables, after this process has taken them.

        Args:
            digests: The caller's digests of the variables.
            state: The decoded `STATE_ARGUMENT`.
            source: The values of the caller's import, if this process may take them.
            directory: What stands for the workflow's directory here, if anything.
        """
        self._directory = directory
        sent = state.get("values", {})
        for name, text in digests.items():
            value = _read(name) if ":" in name else MISSING
            if value is MISSING:
                continue
            own = None if name in sent else self.own.get(name)
            if own is None and (self._is_long_lived or (source is None and name not in sent)):
                own = variables.compute_digest(value, directory, keeps_pickle=True)
            data = own.pickle if own else sent[name][0] if name in sent else b""
            digest = own.text if own else text
            load = partial(_load, data, source, digest, directory)
            parts = None
            if 0 < len(data) <= _MAX_SMALL_BYTES:
                with suppress(Exception):  # The value's classes can raise anything.
                    parts = list_nested_parts([value])
            self._watched[name] = _Watched(value, _get_length(value), digest, load, parts)

    def watch_namespaces(self, function: Any) -> None:
        """Start watching the modules that a function can reach, and the classes and functions that they define."""
        home = sys.modules.get(getattr(function, "__module__", None) or "")
        if home is None or not is_user_module(home) or _get_prefix(home) in self._namespaces:
            return
        for module in variables.list_related_modules(home):
            pending: list[tuple[str, Any]] = [(_get_prefix(module), module)]
            for prefix, owner in pending:  # The list grows.
                attributes = dict(vars(owner))
                self._namespaces.setdefault(prefix, (owner, attributes))
                for name, value in attributes.items():
                    if _is_defined_as(value, f"{prefix}{name}"):
                        pending.append((f"{prefix}{name}.", value))

    def list_changes(self, names: Iterable[str]) -> list[list[Any]]:
        """Return how some variables differ from what this process has taken."""
        changes: list[list[Any]] = []
        for name in filter(self._watched.__contains__, names):
            watched = self._watched[name]
            if not _is_same(watched.value, _read(name)):
                changes.append([name, ASSIGNED])
            ways = [()] if name in self._changed else self._list_ways(watched)
            if ways and self._is_long_lived:  # A cache grows, and with it the time for a comparison.
                self._changed.add(name)
            changes += ([name, *map(_encode_step, way)] for way in ways)
        return changes + [[name, ASSIGNED] for name in self._iter_unwatched_assignments()]

    def _iter_unwatched_assignments(self) -> Iterator[str]:
        """Yield the variables that are new, or whose function or class has been replaced."""
        for prefix, (owner, before) in self._namespaces.items():
            for name, value in [*vars(owner).items()]:
                old = before.get(name, MISSING)
                if old is value or name.startswith("__") or prefix + name in self._watched:
                    continue
                is_import = issubclass(type(value), ModuleType)
                is_member = isinstance(owner, ModuleType) or name in list_members(owner)
                if is_member and not is_import and (old is MISSING or variables.is_code(old)):
                    yield prefix + name

    def close(self) -> None:
        """Release the values and their classes, so that the end of the process can finalize them."""
        self.own.clear()
        self._watched.clear()
        self._namespaces.clear()

    def _list_ways(self, watched: _Watched) -> list[tuple[Any, ...]]:
        value = watched.value
        if variables.is_immutable(value) or is_generator(value):
            return []
        if _get_length(value) == watched.length:
            is_too_large = self._is_long_lived and watched.initial_parts is None
            if is_too_large or variables.compute_digest(value, self._directory).text == watched.digest:
                return []
        if self._is_long_lived and not isinstance(value, _COLLECTIONS):  # Loading a singleton would reset it.
            return [()]
        try:
            before = watched.load()
            if before is MISSING or before is value:
                return [()]
            parts = watched.initial_parts  # In a large value, a part that was replaced counts as changed itself.
            comparison = _VariableComparison(list_nested_parts([value]) if parts is None else parts)
            return comparison.list_changes(before, value)
        except Exception:  # noqa: BLE001 - the value's classes can raise anything
            return [()]


def hash_key(key: str) -> str:
    """Return what stands for the name of an attribute, or for a text key, in the change of a variable."""
    return f"#{binascii.crc32(key.encode('utf-8', 'replace')):08x}"


def _get_prefix(module: ModuleType) -> str:
    return f"{get_module_name(module.__name__)}:"


def _is_defined_as(value: Any, name: str) -> bool:
    """Return whether a value is a class or a function, and a variable has the name of its definition."""
    if not issubclass(type(value), (type, FunctionType)):
        return False
    return f"{get_module_name(str(value.__module__))}:{value.__qualname__}" == name


def _may_be_cache(kind: type, name: str) -> bool:
    """Return whether an attribute is private, or is kept by something like `cached_property`."""
    found = next((vars(base)[name] for base in kind.__mro__ if name in vars(base)), None)
    return name.startswith("_") or (hasattr(type(found), "__get__") and not hasattr(type(found), "__set__"))


def _encode_step(step: Any) -> Any:
    return [*map(hash_key, step)] if isinstance(step, tuple) else step


def _get_length(value: Any) -> int | None:
    return len(value) if type(value) in _COLLECTIONS else None


def _is_same(before: Any, after: Any) -> bool:
    with suppress(Exception):  # The value's classes can raise anything.
        return Comparison({}).is_same(before, after)
    return False


def _load(data: bytes, source: ImportValues | None, digest: str, directory: str) -> Any:
    if data:
        return load_with_references(data)
    return MISSING if source is None else source.read(digest, directory)


def _read(name: str) -> Any:
    with suppress(ImportError, LookupError):
        return variables.read(name)
    return MISSING
