"""Finds the environment variables that a task's code names, so that a cached result does not outlive their values."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator
from types import CodeType, FunctionType
from typing import Any

from warrener.sdk.introspection.user_modules import is_user_module
from warrener.sdk.variables import list_names

_READERS = frozenset({"environ", "environb", "getenv", "getenvb"})
_VOLATILE = re.compile(r"WARRENER_.*|TRACEPARENT|GIT_CEILING_DIRECTORIES|TMPDIR|PWD|OLDPWD|SHLVL|_")
_EXPANSION = re.compile(r"\$\{?(\w+)")


def list_named_variables(code: Iterable[Any], names: Collection[str], values: Iterable[Any]) -> list[str]:
    """Return the variables of this process that some code may read. Letter case does not count.

    Args:
        code: The functions and classes that a task can reach, and the code of the modules that it imports itself.
        names: The global names and attributes in those functions and classes.
        values: The values of the modules' variables that they read.
    """
    texts = [*_iter_texts(tuple(values))]
    fields = set[str]()
    has_reader = not _READERS.isdisjoint(names)
    for one in code:
        if isinstance(one, FunctionType) and _is_users(one):
            texts += _iter_texts((one.__code__, one.__defaults__, *(one.__kwdefaults__ or {}).values()))
        elif isinstance(one, type):
            fields.update(_iter_settings(one))
        elif isinstance(one, CodeType):
            texts += _iter_texts(one)
            has_reader |= not list_names(one).isdisjoint({*_READERS, "BaseSettings"})
    wanted = {*fields, *(name for text in texts for name in _EXPANSION.findall(text))}
    if has_reader:
        wanted.update(texts)
    wanted = {name.upper() for name in wanted}
    prefixes = tuple(name for name in wanted if name.endswith("_") and name != "_")
    found = (name for name in os.environ if name.upper() in wanted or name.upper().startswith(prefixes))
    return sorted(name for name in found if not _VOLATILE.fullmatch(name))


def _is_users(function: FunctionType) -> bool:
    home = sys.modules.get(function.__globals__.get("__name__", ""))
    return home is None or is_user_module(home)


def _iter_texts(value: Any) -> Iterator[str]:
    """Yield the texts in a constant, in some code, or in a container that may list the names of variables."""
    if type(value) is str:
        yield value
    elif isinstance(value, CodeType):
        yield from _iter_texts(value.co_consts)
    elif type(value) in (tuple, frozenset):
        for item in value:
            yield from _iter_texts(item)
    elif type(value) in (list, set, dict):
        items = [*value, *value.values()] if type(value) is dict else value
        yield from (item for item in items if type(item) is str)


def _iter_settings(cls: Any) -> Iterator[str]:
    """Yield the names and the prefixes of the variables from which pydantic fills a class of settings."""
    if not any(base.__name__ == "BaseSettings" for base in cls.__mro__):
        return
    prefix = getattr(cls, "model_config", {}).get("env_prefix") or ""
    for name, field in getattr(cls, "model_fields", {}).items():
        choices = getattr(field.validation_alias, "choices", [field.validation_alias])
        for one in (prefix + name, *(choice for choice in choices if isinstance(choice, str))):
            yield from (one, f"{one}_")  # The latter stands for the fields of a nested model.
