"""Reads annotations and signatures, also where they name types that only a type checker imports.

From Python 3.14 on, such a name needs no quotes, and reading the annotation in the usual way raises `NameError`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from types import FunctionType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from inspect import Signature

_VARIADIC_FLAGS = 0x04 | 0x08
"""The flags of a code object with `*args` and with `**kwargs`."""


def read_annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or a class. One with an undefined name is a text, as if it were quoted."""
    try:
        return dict(getattr(owner, "__annotations__", {}))
    except Exception:  # An annotation is any expression.
        if sys.version_info < (3, 14):
            raise
    from annotationlib import Format, get_annotations

    texts = get_annotations(owner, format=Format.STRING)
    values = get_annotations(owner, format=Format.FORWARDREF)
    return {name: texts[name] if _has_forward_reference(value) else value for name, value in values.items()}


def read_signature(function: Callable[..., Any]) -> Signature:
    """Return the signature with which a function is called. Use `read_annotations` for its types.

    A decorator's wrapper stands for the function in it only if it takes `*args` or `**kwargs`.
    """
    import inspect

    layer = function if inspect.ismethod(function) else inspect.unwrap(function, stop=_has_own_parameters)
    is_wrapper = hasattr(layer, "__wrapped__") and not inspect.ismethod(layer)
    function = layer if is_wrapper else function
    if sys.version_info < (3, 14):
        return inspect.signature(function, follow_wrapped=not is_wrapper)
    from annotationlib import Format

    return inspect.signature(function, follow_wrapped=not is_wrapper, annotation_format=Format.FORWARDREF)


def _has_own_parameters(wrapper: Any) -> bool:
    return isinstance(wrapper, FunctionType) and not wrapper.__code__.co_flags & _VARIADIC_FLAGS


def is_wrapped(function: Any) -> bool:
    """Return whether a decorator gets a function's arguments first. It may read them by position, or add some."""
    return hasattr(function, "__wrapped__") and not _has_own_parameters(function)


def bind_arguments(
    function: Any, args: Sequence[Any], kwargs: Mapping[str, Any], *, is_partial: bool = False
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the given arguments of a call by name, and all arguments including the defaults."""
    signature = read_signature(function)
    parameters = signature.parameters
    try:
        bind = signature.bind_partial if is_partial else signature.bind
        arguments = dict(bind(*args, **kwargs).arguments)
    except TypeError as error:
        raise TypeError(f"{function.__name__}(): {error}") from None
    for name in (name for name, one in parameters.items() if one.kind is one.VAR_KEYWORD):
        extra = arguments.pop(name, {})
        if shadowed := extra.keys() & parameters.keys() - {name}:
            raise TypeError(f"the keyword argument {min(shadowed)} has the name of another parameter; rename it")
        arguments |= extra
    defaults = {name: one.default for name, one in parameters.items() if one.default is not one.empty}
    return arguments, defaults | arguments


def _has_forward_reference(annotation: Any) -> bool:
    parts = getattr(annotation, "__args__", ())
    return hasattr(annotation, "__forward_arg__") or (type(parts) is tuple and any(map(_has_forward_reference, parts)))
