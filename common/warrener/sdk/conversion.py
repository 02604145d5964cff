"""Names classes, and converts plain JSON, such as a parameter, to an annotated type.

The type always comes from the workflow's code, and never from the data. A definition holds it as a *description*: the
name of a class, such as `"datetime:date"`, or a list of a generic type's name and the descriptions of its arguments.
"""

from __future__ import annotations

import importlib
import json
import os
import sys
from typing import Any

from warrener.sdk.encoding import SerializationError
from warrener.sdk.introspection.signatures import read_annotations

_GENERIC_NAMES = {
    **dict.fromkeys(("list", "Sequence", "MutableSequence", "Iterable", "Collection"), "list"),
    **dict.fromkeys(("dict", "Mapping", "MutableMapping"), "dict"),
    **dict.fromkeys(("set", "Set", "MutableSet"), "set"),
    **dict.fromkeys(("Union", "UnionType"), "union"),
    "frozendict": "frozendict",
    "frozenset": "frozenset",
    "tuple": "tuple",
}
_JSON_TYPES = (str, int, float, bool, type(None))
_ABSTRACT_MODULES = ("typing", "types", "collections.abc")


def get_module_name(name: str) -> str:
    """Return the name under which jobs import a module. For a script, this is its file name instead of `__main__`."""
    if name != "__main__":
        return name
    main = sys.modules[name]
    path = getattr(main, "__file__", None)
    if path is None or not os.path.isfile(path):
        return name  # This is a notebook or the REPL.
    spec = getattr(main, "__spec__", None)
    if spec is not None and spec.name != name:
        return str(spec.name)
    return str(os.path.splitext(os.path.basename(path))[0].replace(".", "_"))


def get_class_name(cls: type) -> str:
    """Return `module:qualname` for a class. Raises `SerializationError` if that name does not lead to the class."""
    name = f"{get_module_name(cls.__module__)}:{cls.__qualname__}"
    try:
        is_found = find_object(name, may_import=False).__qualname__ == cls.__qualname__
    except (SerializationError, AttributeError):
        is_found = False
    if not is_found:
        raise SerializationError(
            f"other tasks cannot import the class {cls.__qualname__}; define it under that name "
            "at the top level of a module"
        )
    return name


def find_object(name: str, *, may_import: bool = True) -> Any:
    """Return the object with the name `module:qualname`. Raises `SerializationError` if there is none."""
    module, _, qualname = name.partition(":")
    if module == get_module_name("__main__"):
        found: Any = sys.modules["__main__"]
    elif may_import or module in sys.modules:
        found = importlib.import_module(module)
    else:
        raise SerializationError(
            f"the value contains a {qualname} of the module {module}, which the receiving process has not imported; "
            "define the class in a module that both sides import"
        )
    try:
        for attribute in qualname.split("."):
            # The `__getattr__` of a module may import other modules.
            found = getattr(found, attribute) if may_import else vars(found)[attribute]
    except (AttributeError, KeyError, TypeError):
        raise SerializationError(
            f"the module {module} has no {qualname}; define it at the top level, outside `if __name__ == '__main__'`"
        ) from None
    return found


def find_aliased_type(annotation: Any) -> Any:
    """Return the type that a `NewType` or a `type` alias stands for, with its arguments, or else `None`.

    Raises:
        SerializationError: If the alias contains itself, and its values would need a conversion.
    """
    alias = getattr(annotation, "__origin__", annotation)
    if type(alias).__name__ != "TypeAliasType":
        return getattr(annotation, "__supertype__", None)
    arguments = dict(zip(alias.__type_params__, getattr(annotation, "__args__", ())))  # noqa: B905 - Python 3.9
    value = alias.__value__
    if alias in (parts := _list_type_parts(value, [])):
        classes = (one for one in _list_type_parts(annotation, parts) if isinstance(one, type))
        if all(one in (*_JSON_TYPES, list, dict, Any) or one.__module__ in _ABSTRACT_MODULES for one in classes):
            return Any
        raise SerializationError(f"{alias.__name__} contains itself, so it can be passed only from Python")
    used = () if isinstance(value, type) else getattr(value, "__parameters__", ())
    if arguments and used:
        return value[tuple(arguments.get(one, Any) for one in used)]
    return next((argument for one, argument in arguments.items() if one is value), value)


def _list_type_parts(annotation: Any, found: list[Any]) -> list[Any]:
    """Add an annotation to a list, with all types and aliases in it, and return that list."""
    import typing

    if annotation not in found:
        found.append(annotation)
        inner = [annotation.__value__] if type(annotation).__name__ == "TypeAliasType" else []
        for part in (*inner, typing.get_origin(annotation), *typing.get_args(annotation)):
            _list_type_parts(part, found)
    return found


def describe_type(annotation: Any) -> Any:  # noqa: PLR0911 - one case for each kind of annotation
    """Return the description of a type annotation, or `None` if values of that type need no conversion."""
    import typing

    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is typing.Annotated:
        return describe_type(arguments[0])
    if (aliased := find_aliased_type(annotation)) is not None:
        return describe_type(aliased)
    if origin is not None:
        kind = "union" if origin is typing.Union else _GENERIC_NAMES.get(getattr(origin, "__name__", ""))
        return None if kind is None else [kind, *("..." if item is ... else describe_type(item) for item in arguments)]
    if annotation is type(None):
        return "None"
    if not isinstance(annotation, type) or annotation in (object, Any) or annotation.__module__ == "inspect":
        return None
    if annotation.__module__ == "builtins" and annotation.__name__ in _GENERIC_NAMES:
        return [annotation.__name__]
    return "pathlib:Path" if annotation.__name__ in ("Path", "PosixPath") else get_class_name(annotation)


def get_field_types(owner: Any) -> dict[str, Any]:
    """Return the annotations of a class or a function, without those that cannot be evaluated."""
    import types
    import typing

    namespace = getattr(owner, "__globals__", None) or vars(sys.modules.get(owner.__module__, sys))
    found = {}
    for base in reversed(getattr(owner, "__mro__", (owner,))):
        for name, annotation in read_annotations(base).items():
            try:
                found.update(
                    typing.get_type_hints(types.SimpleNamespace(__annotations__={name: annotation}), namespace)
                )
            except Exception:  # noqa: BLE001, S112 - for example, the name is imported only for type checkers
                continue
    return found


def convert(value: Any, described: Any) -> Any:
    """Convert plain JSON to a described type.

    Raises:
        SerializationError: If the value does not fit the type.
    """
    try:
        return _convert(value, described)
    except (ValueError, TypeError, ArithmeticError) as error:
        if isinstance(error, SerializationError):
            raise
        name = described.partition(":")[2] if isinstance(described, str) else described[0]
        raise SerializationError(f"{value!r:.80} cannot be converted to {name}: {error}") from None


def _convert(value: Any, described: Any) -> Any:
    if described in (None, "None") or value is None:
        return value
    if isinstance(described, str):
        return _convert_to_class(value, find_object(described))
    kind, *arguments = described
    if kind == "union":
        return _convert_to_union(value, [item for item in arguments if item != "None"])
    if not isinstance(value, dict if kind in ("dict", "frozendict") else list):
        raise TypeError(f"it is a {type(value).__name__}")
    if isinstance(value, dict):
        keys, values = arguments or (None, None)
        is_json = keys in ("builtins:int", "builtins:float", "builtins:bool")
        return find_object(f"builtins:{kind}")(
            (convert(json.loads(key) if is_json else key, keys), convert(item, values)) for key, item in value.items()
        )
    if kind == "tuple" and arguments and "..." not in arguments:
        if len(arguments) != len(value):
            raise ValueError(f"expected {len(arguments)} items")
        return tuple(map(convert, value, arguments))
    items = [convert(item, arguments[0] if arguments else None) for item in value]
    return {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset}[kind](items)


def _convert_to_union(value: Any, options: list[Any]) -> Any:
    if isinstance(value, _JSON_TYPES) and f"builtins:{type(value).__name__}" in options:
        return value
    for option in options[:-1]:
        try:
            converted = convert(value, option)
        except SerializationError:
            continue
        if not str(option).startswith("builtins:") or converted is not value:
            return converted
    return convert(value, options[-1])


def _convert_to_class(value: Any, cls: Any) -> Any:  # noqa: PLR0911 - one case for each kind of class
    import datetime as dt
    import enum

    if cls in _JSON_TYPES:
        return float(value) if cls is float and type(value) is int else value
    if issubclass(cls, enum.Enum):
        is_name = isinstance(value, str) and value in cls.__members__ and all(item.value != value for item in cls)
        return cls[value] if is_name else cls(value)
    if hasattr(cls, "model_validate"):
        return cls.model_validate(value)
    if hasattr(cls, "__dataclass_fields__") or issubclass(cls, (tuple, dict)):
        types = get_field_types(cls)
        given = dict(zip(cls._fields, value)) if isinstance(value, list) and hasattr(cls, "_fields") else value  # noqa: B905
        if not isinstance(given, dict):
            raise TypeError("expected an object")
        derived = {name for name, field in getattr(cls, "__dataclass_fields__", {}).items() if not field.init}
        return cls(**{k: convert(v, describe_type(types.get(k))) for k, v in given.items() if k not in derived})
    if cls is dt.timedelta:
        return cls(seconds=value)
    if cls in (dt.datetime, dt.time):
        return cls.fromisoformat(str(value).replace("Z", "+00:00"))
    if cls is dt.date:
        return _convert_to_class(value, dt.datetime).date()
    if cls is bytes and isinstance(value, str):
        return value.encode()
    if cls.__module__.partition(".")[0] in ("decimal", "uuid", "pathlib"):
        return cls(str(value))
    return value
