"""Reads and assigns what an object holds by a key, in one way for every kind of object.

    the owner      its members
    a dictionary   the entries whose keys are texts or whole numbers
    a class        its attributes, the values of an enum, and the defaults of a pydantic model
    a function     its defaults, its attributes, the variables of its closure, and the function that it wraps
    anything else  its attributes, or the value of a context variable

A key has no dot, so `warrener.sdk.variables` can join keys to a name. One in angle brackets is no plain attribute.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from contextlib import suppress
from types import FunctionType, MemberDescriptorType
from typing import Any, get_args

from warrener.sdk.introspection.user_modules import is_user_module

DELETED = "<warrener: deleted>"
"""Assigning this text removes a member."""
WRAPPED = "__wrapped__"
CACHED_RESULT = "<result>"
"""What `functools.cache` keeps for a function without parameters, such as `get_settings()`."""
_CONTEXT_VALUE = "value"
_DEFAULTS = ("__defaults__", "__kwdefaults__")
_GENERATED_ATTRIBUTES = ("__", "_abc_", "_is_", "model_fields", "model_computed_fields")
_ESCAPES = {"%": "%25", ".": "%2E", "{": "%7B", "#": "%23"}
_VARIADIC_FLAGS = 0x04 | 0x08


class FixedMemberError(Exception):
    """A member can be compared, but Python has no way to assign it. The message says why, and what to do instead."""


def list_members(owner: Any) -> dict[str, Any]:
    """Return the members of an object by their keys."""
    kind = type(owner)
    if issubclass(kind, dict):
        return {_encode_key(key): value for key, value in [*owner.items()] if type(key) in (str, int)}
    if issubclass(kind, type):
        return _list_class_members(owner)
    if hasattr(kind, "__get__"):
        return _list_function_members(owner)
    if _is_context_variable(owner):
        with suppress(LookupError):
            return {_CONTEXT_VALUE: owner.get()}
    return {_encode_key(key): value for key, value in list_attributes(owner).items()}


def set_member(owner: Any, key: str, value: Any) -> None:
    """Assign a member of an object, or remove it if the value is `DELETED`.

    Raises:
        FixedMemberError: For the value of an enum, and for `CACHED_RESULT`.
    """
    kind = type(owner)
    if issubclass(kind, dict):
        _set_entry(owner, decode_key(key), value)
    elif issubclass(kind, type):
        _set_class_member(owner, key, value)
    elif hasattr(kind, "__get__"):
        _set_function_member(owner, key, value)
    elif _is_context_variable(owner):
        owner.set(value)
    else:
        set_attribute(owner, decode_key(key), value)


def list_attributes(owner: Any) -> dict[str, Any]:
    """Return the attributes that an object itself holds, including those in `__slots__`."""
    attributes: dict[str, Any] = {}
    with suppress(Exception):  # It may have only slots, or be a proxy.
        attributes.update(vars(owner))
    for name, slot in _list_slots(type(owner)).items():
        with suppress(AttributeError):
            attributes[name] = slot.__get__(owner)
    return attributes


def set_attribute(owner: Any, name: str, value: Any) -> None:
    """Assign or remove one of `list_attributes`, even if the object is frozen."""
    slot = _list_slots(type(owner)).get(name)
    if slot is None:
        _set_entry(vars(owner), name, value)
    elif not _is_deleted(value):
        slot.__set__(owner, value)
    else:
        with suppress(AttributeError):
            slot.__delete__(owner)


def get_wrapped(code: Any) -> Any:
    """Return the function directly inside a decorator or a method, or None."""
    return getattr(code, "__func__", None) or getattr(code, WRAPPED, None)


def decode_key(key: str) -> Any:
    """Return the key of a dictionary, or the name of an attribute, for which the key of a member stands."""
    if key.startswith("#"):
        return int(key[1:])
    for character, escape in reversed(_ESCAPES.items()):
        key = key.replace(escape, character)
    return key


def _encode_key(key: str | int) -> str:
    if isinstance(key, int):
        return f"#{key}"
    for character, escape in _ESCAPES.items():
        key = key.replace(character, escape)
    return key


def _is_deleted(value: Any) -> bool:
    return type(value) is str and value == DELETED


def _is_context_variable(owner: Any) -> bool:
    return type(owner).__name__ == "ContextVar"


def _set_entry(entries: dict[Any, Any], key: Any, value: Any) -> None:
    if _is_deleted(value):
        entries.pop(key, None)
    else:
        entries[key] = value


def _list_slots(kind: type) -> dict[str, Any]:
    bases = (base for base in kind.__mro__ if "__slots__" in vars(base))
    return {name: slot for base in bases for name, slot in vars(base).items() if type(slot) is MemberDescriptorType}


def _list_class_members(cls: Any) -> dict[str, Any]:
    if hasattr(cls, "__members__"):
        return {f"<{name}>": member.value for name, member in cls.__members__.items()}
    members = {name: value for name, value in [*vars(cls).items()] if not name.startswith(_GENERATED_ATTRIBUTES)}
    for name, field in cls.model_fields.items() if hasattr(cls, "model_rebuild") else ():
        if not field.is_required():
            members[f"<{name}>"] = field.default_factory or field.default
    return members


def _set_class_member(cls: Any, key: str, value: Any) -> None:
    if _is_deleted(value):
        with suppress(AttributeError):
            delattr(cls, key)
    elif not key.startswith("<"):
        setattr(cls, key, value)
    elif hasattr(cls, "__members__"):
        raise FixedMemberError("it is the value of an enum; compute it in a variable of the module first")
    else:
        _set_model_default(cls, key[1:-1], value)


def _set_model_default(model: Any, name: str, value: Any) -> None:
    """Assign the default of a pydantic model. Each of the user's models is rebuilt, because it may contain that one."""
    field = model.model_fields[name]
    setattr(field, "default_factory" if field.default_factory else "default", value)
    models = [sys.modules["pydantic"].BaseModel]
    for known in models:
        models += known.__subclasses__()
    outdated = {id(one) for one in models if is_user_module(sys.modules.get(one.__module__))}

    def rebuild(hints: Iterable[Any]) -> None:
        for hint in hints:
            rebuild(get_args(hint))
            if id(hint) in outdated:
                outdated.remove(id(hint))
                hint.model_rebuild(raise_errors=False)  # This resolves its forward references.
                rebuild(inner.annotation for inner in hint.model_fields.values())
                hint.model_rebuild(force=True, raise_errors=False)

    rebuild(models)


def _list_function_members(function: Any) -> dict[str, Any]:
    wrapped = get_wrapped(function)
    members = {} if wrapped is None else {WRAPPED: wrapped}
    if _is_cached_constant(function) and function.cache_info().currsize:
        members[CACHED_RESULT] = function()
    if isinstance(function, FunctionType):
        members.update((name, getattr(function, name)) for name in _DEFAULTS if getattr(function, name))
        members.update((name, value) for name, value in [*vars(function).items()] if not name.startswith("__"))
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):  # noqa: B905
            with suppress(ValueError):  # It is empty.
                members[f"<{name}>"] = cell.cell_contents
    return members


def _set_function_member(function: Any, key: str, value: Any) -> None:
    if _is_cached_constant(function) and key == CACHED_RESULT:
        if not _is_deleted(value):
            raise FixedMemberError(
                "it is cached by functools, and this process computes another result; pass it as an argument, or "
                "keep it in a variable of the module"
            )
        function.cache_clear()
    elif key in _DEFAULTS:
        setattr(function, key, None if _is_deleted(value) else value)
    elif key.startswith("<"):
        function.__closure__[function.__code__.co_freevars.index(key[1:-1])].cell_contents = value
    else:
        _set_entry(vars(function), key, value)


def _is_cached_constant(function: Any) -> bool:
    inner = get_wrapped(function)
    if not hasattr(type(function), "cache_info") or not isinstance(inner, FunctionType) or inner.__closure__:
        return False
    code = inner.__code__
    return not (code.co_argcount or code.co_kwonlyargcount or code.co_flags & _VARIADIC_FLAGS)
