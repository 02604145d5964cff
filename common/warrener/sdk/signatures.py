"""Reads annotations and signatures, also where they name types that only a type checker imports.

From Python 3.14 on, such a name needs no quotes, and reading the annotation in the usual way raises `NameError`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from inspect import Signature


def read_annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or a class. One with an undefined name is a text, as if it were quoted."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        try:
            return dict(getattr(owner, "__annotations__", {}))
        except Exception:  # noqa: BLE001 - an annotation is any expression
            texts = get_annotations(owner, format=Format.STRING)
        values = get_annotations(owner, format=Format.FORWARDREF)
        return {name: texts[name] if _has_forward_reference(value) else value for name, value in values.items()}
    return dict(getattr(owner, "__annotations__", {}))


def read_signature(function: Callable[..., Any]) -> Signature:
    """Return the signature of a function. Use `read_annotations` for its types."""
    import inspect

    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


def _has_forward_reference(annotation: Any) -> bool:
    parts = getattr(annotation, "__args__", ())
    return hasattr(annotation, "__forward_arg__") or (type(parts) is tuple and any(map(_has_forward_reference, parts)))
