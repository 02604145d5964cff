"""The adapters and converters that are installed on this host. A program looks for them once."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from importlib.metadata import EntryPoint, entry_points

from pydantic import ValidationError

from warrener.errors import Cause, TaskFailed
from warrener.framework import Adapter, Converter
from warrener.values.problems import dotted, in_words

ADAPTERS, CONVERTERS = "warrener.frameworks", "warrener.converters"
_READY_MADE = (
    EntryPoint("command", "warrener.frameworks.command:CommandAdapter", ADAPTERS),
    EntryPoint("http", "warrener.frameworks.http:HttpAdapter", ADAPTERS),
)


@cache
def installed(group: str) -> Mapping[str, EntryPoint]:
    """Return the entry points of a group by name."""
    return {one.name: one for one in (*entry_points(group=group), *_READY_MADE) if one.group == group}


def find_adapter(framework: str) -> type[Adapter] | None:
    """Return the adapter with which a name begins: `http` for `http-archive`. Raises TaskFailed if it is broken."""
    name = max((one for one in installed(ADAPTERS) if f"{framework}-".startswith(f"{one}-")), key=len, default=None)
    if name is None:
        return None
    with blaming(f"the adapter {name} cannot be loaded"):
        found = installed(ADAPTERS)[name].load()
        if not (isinstance(found, type) and issubclass(found, Adapter)):
            raise TypeError("it is no subclass of warrener.framework.Adapter")
    return found


def adapter_of(framework: str) -> type[Adapter]:
    """Return the adapter of a framework; raises TaskFailed without one."""
    if (found := find_adapter(framework)) is None:
        advice = f"install its package and restart, or begin the name with one of {', '.join(installed(ADAPTERS))}"
        raise TaskFailed(Cause.REFUSED, f"no adapter of {framework} is installed; {advice}, as in http-{framework}")
    return found


def converters() -> Iterator[tuple[str, Converter]]:
    """Yield the converters in the order of their names; raises TaskFailed at a broken one."""
    for name in sorted(installed(CONVERTERS)):
        with blaming(f"the converter {name} cannot be loaded"):
            if not isinstance(found := installed(CONVERTERS)[name].load(), Converter):
                raise TypeError("it is no warrener.framework.Converter")
        yield name, found


@contextmanager
def blaming(place: str) -> Iterator[None]:
    """Turn any failure of a plug-in into TaskFailed, with its place."""
    try:
        yield
    except TaskFailed:
        raise
    except ValidationError as error:
        problems = (f"{dotted(one['loc'])}: " * bool(one["loc"]) + in_words(one) for one in error.errors()[:5])
        raise TaskFailed(Cause.ERROR, f"{place}: {'; '.join(problems)}") from error
    except (Exception, SystemExit) as error:
        sort = "" if type(error) is ValueError else f"{type(error).__name__}: "
        raise TaskFailed(Cause.ERROR, f"{place}: {sort}{error}") from error
