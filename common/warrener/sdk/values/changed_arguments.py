"""Finds what a task has changed in its copies of its arguments.

`warrener.sdk.workflow_function.outdated_originals` acts on that.

An argument is decoded a second time after the call, and compared by value. A pickle can differ although the value does
not, as when a library has filled a cache, so equal pickles only serve to spare a large argument that second copy.

A change is a list: the name of the argument, followed by the way to an object that has itself changed, as it was at the
start of the call. Each step is a position in a list or a dictionary, the name of an attribute, or None for all parts.
If only some attributes or text keys have been assigned or deleted, a list of their names follows.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

MAX_CHANGES = 20
"""If more parts or names of an object have changed than this, all of them count as changed."""
_MAX_SMALL_ITEMS = 200
_NAMESPACES = (("types", "SimpleNamespace"), ("argparse", "Namespace"))
_SCALARS = frozenset({str, bytes, int, float, complex, bool, type(None)})


class ArgumentWatcher:
    """Watches some arguments during a call. `decode` returns a new copy of the argument with a name."""

    def __init__(self, arguments: Mapping[str, Any], decode: Callable[[str], Any]) -> None:
        self._arguments = arguments
        self._decode = decode
        self._checksums = {name: _compute_checksum(value) for name, value in arguments.items() if not _is_small(value)}
        self._initial_parts: dict[int, Mapping[Any, Any]] = {}
        with suppress(Exception):  # The value's classes can raise anything.
            self._initial_parts = list_nested_parts([*arguments.values()])

    def list_changes(self) -> list[list[Any]]:
        """Return the changes so far."""
        changes: list[list[Any]] = []
        for name, value in self._arguments.items():
            if self._checksums.get(name) is None or self._checksums[name] != _compute_checksum(value):
                try:
                    ways = Comparison(self._initial_parts).list_changes(self._decode(name), value)
                except Exception:  # noqa: BLE001 - the value's classes can raise anything
                    ways = [()]
                changes += [[name, *([*step] if isinstance(step, tuple) else step for step in way)] for way in ways]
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
    if isinstance(value, (list, tuple, dict)):
        return dict(enumerate(value.values() if isinstance(value, dict) else value))
    from warrener.sdk.introspection.user_modules import is_user_module

    kind = type(value)
    is_own = is_user_module(sys.modules.get(kind.__module__)) and kind.__base__ is object
    is_record = is_own or (kind.__module__, kind.__name__) in _NAMESPACES
    return _list_attributes(value) if is_record and not callable(value) else None


def list_nested_parts(pending: list[Any]) -> dict[int, Mapping[Any, Any]]:
    """Return the parts other than scalars of some values, and of those parts, by the identity of what holds them."""
    found: dict[int, Mapping[Any, Any]] = {}
    while pending:
        value = pending.pop()
        items = value.values() if type(value) is dict else value
        if id(value) in found or (type(value) in (list, tuple, dict) and _SCALARS.issuperset(map(type, items))):
            continue
        parts = {key: part for key, part in (list_parts(value) or {}).items() if type(part) not in _SCALARS}
        if parts:
            found[id(value)] = parts
            pending += parts.values()
    return found


def _list_attributes(value: Any) -> dict[str, Any]:
    kind = type(value)
    slots = (name for base in kind.__mro__ for name in vars(base).get("__slots__", ()) if not name.startswith("__"))
    found = {**getattr(value, "__dict__", {}), **{name: getattr(value, name) for name in slots if hasattr(value, name)}}
    return {name: item for name, item in found.items() if not isinstance(getattr(kind, name, None), cached_property)}


class Comparison:
    """Compares values. `initial_parts` is what `list_nested_parts` has returned for the task's own objects."""

    def __init__(self, initial_parts: Mapping[int, Mapping[Any, Any]]) -> None:
        self._initial_parts = initial_parts
        self._visited = set[int]()
        self._compared: dict[tuple[int, int], tuple[bool, object, object]] = {}
        """The answers of `is_same`. Each keeps the identities of its objects from being reused."""

    def list_changes(self, before: Any, after: Any) -> list[tuple[Any, ...]]:
        """Return the way to each object that has changed, given a copy of a value and the task's own object."""
        if id(after) in self._visited:
            return []
        self._visited.add(id(after))
        old_parts = list_parts(before) if type(before) is type(after) else None
        if old_parts is None:
            return [] if self.is_same(before, after) else [()]
        noted = self._initial_parts.get(id(after), {})
        initial = {key: part for key, part in noted.items() if type(old_parts.get(key)) is type(part)}
        ways = [(key, *way) for key, part in initial.items() for way in self.list_changes(old_parts[key], part)]
        if len(ways) > MAX_CHANGES:
            ways = [*dict.fromkeys((None, *way[1:]) for way in ways)]
        if len(ways) > MAX_CHANGES:
            ways = [*dict.fromkeys(way[:-1] if isinstance(way[-1], tuple) else way for way in ways)]
        return self._list_own_change(before, after, old_parts, initial) + ways

    def _list_own_change(
        self, before: Any, after: Any, old: Mapping[Any, Any], initial: Mapping[Any, Any]
    ) -> list[tuple[Any, ...]]:
        """Return a change if an object has other parts now. What has happened inside of them does not count."""
        has_other_keys = isinstance(before, dict) and not self._are_same([*before], [*after])
        if isinstance(before, dict) and all(type(key) is str for key in (*before, *after)):
            keys = [*before]
            initial = {keys[position]: part for position, part in initial.items()}
            old = before
            new = after
        else:
            new = list_parts(after) or {}
        names = [*(old.keys() ^ new.keys())]
        for key, part in old.items():
            if key in new and not (key in initial and initial[key] is new[key]) and not self.is_same(part, new[key]):
                names.append(key)
            if len(names) > MAX_CHANGES:
                break
        if 0 < len(names) <= MAX_CHANGES and type(names[0]) is str:
            return [(tuple(sorted(names)),)]
        return [()] if names or has_other_keys else []

    def _are_same(self, before: list[Any], after: list[Any]) -> bool:
        return len(before) == len(after) and all(map(self.is_same, before, after))

    def is_same(self, before: Any, after: Any) -> bool:
        """Return whether two objects have the same type and the same value."""
        if before is after or type(before) is not type(after):
            return before is after
        if type(before) in _SCALARS:
            return bool(before == after) or repr(before) == repr(after)  # NaN is not equal to itself.
        key = id(before), id(after)
        if key not in self._compared:
            self._compared[key] = True, before, after  # This ends a cycle.
            self._compared[key] = self._is_equal(before, after), before, after
        return self._compared[key][0]

    def _is_equal(self, before: Any, after: Any) -> bool:  # noqa: PLR0911 - one case for each kind of value
        kind = type(before)
        if isinstance(before, dict) and not self._are_same([*before], [*after]):
            return False
        if (old := list_parts(before)) is not None:
            new = list_parts(after) or {}
            return old.keys() == new.keys() and all(self.is_same(part, new[key]) for key, part in old.items())
        if kind is bytearray:
            return bool(before == after)
        if kind.__module__ == "decimal":
            return repr(before) == repr(after)  # NaN is not equal to itself.
        if isinstance(before, (set, frozenset)):  # Most objects are not equal to their copies.
            removed = before - after
            added = after - before
            is_small = len(removed) == len(added) <= _MAX_SMALL_ITEMS
            return is_small and all(any(self.is_same(one, other) for other in added) for one in removed)
        library = kind.__module__.partition(".")[0]
        if library in ("pandas", "polars", "pyarrow") and hasattr(kind, "equals"):
            labels = ("name", "names", "attrs", "index", "columns") if library == "pandas" else ()
            others = ([getattr(one, label) for label in labels if hasattr(kind, label)] for one in (before, after))
            return bool(before.equals(after)) and self.is_same(*others)
        if library == "torch" and hasattr(kind, "equal"):
            return bool(before.equal(after))
        if callable(before) and hasattr(before, "__qualname__"):
            return bool(before.__qualname__ == after.__qualname__)
        if hasattr(before, "__pydantic_private__"):
            return self.is_same(*([_list_attributes(one), one.__pydantic_private__] for one in (before, after)))
        return self._has_same_state(kind, _reduce(before), _reduce(after))

    def _has_same_state(self, _kind: type, before: list[Any], after: list[Any]) -> bool:
        return self.is_same(before, after)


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
