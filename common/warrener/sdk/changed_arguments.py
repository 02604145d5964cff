"""Finds what a task has changed in its copies of its arguments. `warrener.sdk.outdated_originals` acts on that.

An argument is decoded a second time after the call, and compared by value. A pickle can differ although the value does
not, as when a library has filled a cache, so equal pickles only serve to spare a large argument that second copy.

A change is a list: the name of the argument, followed by the way to the innermost object that has changed. Each step
is a position in a list or a dictionary, or the name of an attribute.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Any

_MAX_CHANGES = 20
"""With more changed parts than this, the whole argument counts as changed."""
_MAX_SMALL_ITEMS = 200
_SCALARS = frozenset({str, bytes, int, float, complex, bool, type(None)})


class ArgumentWatcher:
    """Watches some arguments during a call. `decode` returns a new copy of the argument with a name."""

    def __init__(self, arguments: Mapping[str, Any], decode: Callable[[str], Any]) -> None:
        self._arguments = arguments
        self._decode = decode
        self._checksums = {name: _compute_checksum(value) for name, value in arguments.items() if not _is_small(value)}

    def list_changes(self) -> list[list[Any]]:
        """Return the changes so far."""
        changes: list[list[Any]] = []
        for name, value in self._arguments.items():
            if self._checksums.get(name) is None or self._checksums[name] != _compute_checksum(value):
                try:
                    ways = [*islice(_Comparison().iter_changes(self._decode(name), value), _MAX_CHANGES + 1)]
                except Exception:  # noqa: BLE001 - the value's classes can raise anything
                    ways = [()]
                changes += [[name]] if len(ways) > _MAX_CHANGES else [[name, *way] for way in ways]
        return changes


def _is_small(value: Any) -> bool:
    """Return whether a value is a short collection of short scalars, for which importing `pickle` would not pay."""
    if type(value) not in (list, tuple, dict) or len(value) > _MAX_SMALL_ITEMS:
        return type(value).__module__.startswith(("pathlib", "datetime"))
    items = value.values() if isinstance(value, dict) else value
    return all(type(item) in _SCALARS and sys.getsizeof(item) < 10_000 for item in items)  # noqa: PLR2004


class _Checksum:
    """A file that keeps only the digest of what is written to it."""

    def __init__(self) -> None:
        import hashlib

        self.digest = hashlib.sha1(usedforsecurity=False)

    def write(self, data: Any) -> None:
        self.digest.update(data.raw() if hasattr(data, "raw") else data)


def _compute_checksum(value: Any) -> bytes | None:
    import pickle

    file = _Checksum()
    with suppress(Exception):  # The value's classes can raise anything.
        pickle.dump(value, file, 5)
        return file.digest.digest()
    return None


def list_parts(value: Any) -> Mapping[Any, Any] | None:
    """Return the parts of a collection by their positions, or those of the user's own object by their names."""
    from warrener.sdk.code_references import is_user_module

    if isinstance(value, (list, tuple, dict)):
        return dict(enumerate(value.values() if isinstance(value, dict) else value))
    kind = type(value)
    is_record = kind.__name__ in ("SimpleNamespace", "Namespace") or is_user_module(sys.modules.get(kind.__module__))
    return _list_attributes(value) if is_record and not callable(value) and kind.__base__ is object else None


def _list_attributes(value: Any) -> dict[str, Any]:
    kind = type(value)
    slots = (name for base in kind.__mro__ for name in vars(base).get("__slots__", ()) if not name.startswith("__"))
    found = {**getattr(value, "__dict__", {}), **{name: getattr(value, name) for name in slots if hasattr(value, name)}}
    return {name: item for name, item in found.items() if not isinstance(getattr(kind, name, None), cached_property)}


class _Comparison:
    def __init__(self) -> None:
        self._seen: dict[tuple[int, int], object] = {}

    def iter_changes(self, before: Any, after: Any) -> Iterator[tuple[Any, ...]]:
        """Yield the way to each innermost object that has changed."""
        if before is after or (id(before), id(after)) in self._seen:
            return
        self._seen[id(before), id(after)] = before, after  # This keeps their identities from being reused.
        old_parts = list_parts(before) if type(before) is type(after) else None
        new_parts = list_parts(after)
        if old_parts is None or new_parts is None:
            yield from () if self._is_equal(before, after) else [()]
            return
        has_other_keys = isinstance(before, dict) and not self._is_same([*before], [*after])
        if has_other_keys or old_parts.keys() != new_parts.keys():
            yield ()
            return
        ways = []
        for key, old in old_parts.items():
            if type(old) in _SCALARS and type(old) is type(new_parts[key]) and old == new_parts[key]:
                continue
            inner = [*islice(self.iter_changes(old, new_parts[key]), _MAX_CHANGES + 1)]
            if inner and (type(old) is not type(new_parts[key]) or _is_immutable(old)):
                yield ()  # The part cannot change, so it has been replaced.
                return
            ways += [(key, *way) for way in inner]
        yield from ways

    def _is_same(self, before: Any, after: Any) -> bool:
        return next(self.iter_changes(before, after), None) is None

    def _is_equal(self, before: Any, after: Any) -> bool:  # noqa: PLR0911 - one case for each kind of value
        kind = type(before)
        if kind is not type(after):
            return False
        if kind in _SCALARS or kind.__module__ == "decimal":
            return repr(before) == repr(after)  # NaN is not equal to itself.
        if isinstance(before, (set, frozenset, bytearray)):
            return bool(before == after)
        library = kind.__module__.partition(".")[0]
        if library in ("pandas", "polars", "pyarrow") and hasattr(kind, "equals"):
            labels = ("name", "names", "attrs", "index", "columns") if library == "pandas" else ()
            others = ([getattr(one, label) for label in labels if hasattr(kind, label)] for one in (before, after))
            return bool(before.equals(after)) and self._is_same(*others)
        if library == "torch" and hasattr(kind, "equal"):
            return bool(before.equal(after))
        if callable(before) and hasattr(before, "__qualname__"):
            return bool(before.__qualname__ == after.__qualname__)
        if hasattr(before, "__pydantic_private__"):
            return self._is_same(*([_list_attributes(one), one.__pydantic_private__] for one in (before, after)))
        return self._is_same(_reduce(before), _reduce(after))


def _is_immutable(value: Any) -> bool:
    """Return whether a value is hashed by its content."""
    hash_function: Any = type(value).__hash__
    return hash_function not in (None, object.__hash__)


def _reduce(value: Any) -> list[Any]:
    """Return the state of an object as `copy` sees it, without its cached properties."""
    import copyreg

    reduce = copyreg.dispatch_table.get(type(value))
    reduced = reduce(value) if reduce else value.__reduce_ex__(4)
    if isinstance(reduced, str):
        return [reduced]
    parts = [_list_attributes(value) if part is getattr(value, "__dict__", ()) else part for part in reduced[1:]]
    return [
        [*part] if isinstance(part, Iterator) else part or None if isinstance(part, dict) else part for part in parts
    ]
