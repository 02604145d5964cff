"""Finds and loads plug-ins through Python entry points.

Each plug-in interface declares one `PluginGroup` beside its base class. The implementations that ship with Warrener
are registered in `pyproject.toml`, in the same way as those of other packages. A plug-in is imported only when it is
used, so a broken plug-in does not affect anything else. See docs/reference/plugins.md.
"""

from __future__ import annotations

import gc
from dataclasses import dataclass, field
from functools import cache
from importlib.util import find_spec
from typing import TYPE_CHECKING, Generic, TypeVar, cast

from warrener.core.errors import InvalidRequestError, InvalidSettingsError

if TYPE_CHECKING:
    from collections.abc import Callable
    from importlib.metadata import EntryPoint

T = TypeVar("T")


class PluginError(InvalidRequestError):
    """A plug-in is not installed, cannot be imported, or does not implement its interface."""


def require_extra(extra: str, feature: str, *modules: str) -> None:
    """Raise `InvalidSettingsError` unless the top-level modules that a feature needs from an extra are installed."""
    if not all(map(find_spec, modules)):
        raise InvalidSettingsError(f"{feature} needs the extra `{extra}`; run: pip install 'warrener[{extra}]'")


@cache
def list_entry_points() -> tuple[EntryPoint, ...]:
    """Return the entry points of all Warrener plug-in groups. Each process scans the installed packages once."""
    from importlib.metadata import distributions

    # A package can be on the import path twice. Its entry points are then equal, and count once.
    found = (entry_point for package in distributions() for entry_point in package.entry_points)
    return tuple(dict.fromkeys(entry_point for entry_point in found if entry_point.group.startswith("warrener.")))


@dataclass(frozen=True)
class PluginGroup(Generic[T]):
    """The installed implementations of one plug-in interface.

    Attributes:
        group: The entry point group, such as `warrener.transfers`.
        noun: What error messages call one implementation, such as `transfer`.
        base: The class that every implementation must inherit from or, with `load_instance`, be an instance of.
    """

    group: str
    noun: str
    base: Callable[..., T]  # mypy does not accept an abstract class as a `type[T]`.
    _classes: dict[str, tuple[object, type[T]]] = field(default_factory=dict, init=False, repr=False, compare=False)
    """The loaded classes by name, each with the entry points it was found among, which tests replace."""

    def list_names(self) -> list[str]:
        """Return the sorted names of the installed implementations, without importing them."""
        return sorted({entry_point.name for entry_point in list_entry_points() if entry_point.group == self.group})

    def load(self, name: str) -> type[T]:
        """Import and return the class that is registered under a name.

        Raises:
            PluginError: If no package or several packages register the name, if the import fails, or if the object is
                not a subclass of `base`.
        """
        # Validating a large workflow calls this for thousands of URLs and requirements, so the result is cached.
        entry_points = list_entry_points()
        if name not in self._classes or self._classes[name][0] is not entry_points:
            self._classes[name] = entry_points, cast("type[T]", self._load(name, "a subclass", _is_subclass))
        return self._classes[name][1]

    def load_instance(self, name: str) -> T:
        """Like `load`, for an interface whose entry points refer to instances of `base` instead of subclasses."""
        return cast("T", self._load(name, "an instance", isinstance))

    def _load(self, name: str, relation: str, is_valid: Callable[[object, type], bool]) -> object:
        matches = [
            entry_point
            for entry_point in list_entry_points()
            if (entry_point.group, entry_point.name) == (self.group, name)
        ]
        if not matches:
            raise PluginError(
                f"No {self.noun} named {name!r} is installed (installed: {', '.join(self.list_names()) or 'none'}). "
                "Check the name, or install the package that provides it and restart."
            )
        if len(matches) > 1:
            raise PluginError(
                f"Several packages provide the {self.noun} {name!r}: "
                f"{', '.join(sorted(entry_point.value for entry_point in matches))}. "
                "Uninstall all but one of them."
            )
        (entry_point,) = matches
        gc_thresholds = gc.get_threshold()
        try:
            loaded = entry_point.load()
        except (Exception, SystemExit) as error:
            raise PluginError(
                f"The {self.noun} {name!r} cannot be imported from {entry_point.value} "
                f"({type(error).__name__}: {error}). Repair or uninstall its package."
            ) from error
        finally:
            # Importing `warrener_services` tunes the garbage collector, which must not affect a user's own program.
            gc.set_threshold(*gc_thresholds)
        assert isinstance(self.base, type)
        if not is_valid(loaded, self.base):
            raise PluginError(
                f"The {self.noun} {name!r} ({entry_point.value}) is not {relation} of "
                f"{self.base.__module__}.{self.base.__qualname__}. Repair or uninstall its package."
            )
        return loaded


def _is_subclass(loaded: object, base: type) -> bool:
    return isinstance(loaded, type) and issubclass(loaded, base)
