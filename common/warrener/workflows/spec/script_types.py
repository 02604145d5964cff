"""Follows the notes of `value_types` from a workflow's parameters through the templates of a script's task."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from jinja2 import nodes

from warrener.core.json_utils import Json
from warrener.core.validation_messages import JsonPath
from warrener.workflows.spec.value_types import TypePath, ValueType
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import compile_template, iter_strings
from warrener.workflows.templates.filters import TemplateError


def list_script_types(job: Mapping[str, Json], types: Collection[ValueType]) -> list[ValueType]:
    """Return the notes for the `params` and the `config` of a script, given those for the workflow's parameters."""
    found = []
    for path, text in iter_strings({name: job.get(name) for name in ("params", "config")}, ()):
        try:
            pieces = compile_template(text).pieces if text.startswith(TEMPLATE_OPEN) else ()
        except TemplateError:  # The check of all templates reports this.
            continue
        for inner, source in _iter_sources(pieces[0]) if len(pieces) == 1 else ():
            for kind, noted in types:
                if len(noted) >= len(source) and all(map(_may_be_same, source, noted)):
                    found.append(ValueType.create(kind, (*path, *inner, *noted[len(source) :])))
    return found


def _may_be_same(key: str | None, noted: str | None) -> bool:
    return key == noted or None in (key, noted)


def _iter_sources(node: object) -> Iterator[tuple[JsonPath, TypePath]]:
    """Yield each part of an expression's value that may be a parameter unchanged, with the path of that parameter."""
    match node:
        case nodes.Name(name="params"):
            yield (), ()
        case nodes.Getattr(node=owner, attr=key) | nodes.Getitem(node=owner, arg=nodes.Const(value=key)):
            yield from (((), (*source, str(key))) for inner, source in _iter_sources(owner) if not inner)
        case nodes.Getitem(node=owner):
            yield from (((), (*source, None)) for inner, source in _iter_sources(owner) if not inner)
        case (
            nodes.Filter(name="default", node=one, args=[other])
            | nodes.CondExpr(expr1=one, expr2=other)
            | nodes.Or(left=one, right=other)
        ):
            yield from _iter_sources(one)
            yield from _iter_sources(other)
        case nodes.List(items=items):
            yield from (((0, *inner), source) for item in items for inner, source in _iter_sources(item))
        case nodes.Dict(items=pairs):
            for pair in (pair for pair in pairs if isinstance(pair.key, nodes.Const)):
                yield from (((str(pair.key.as_const()), *inner), source) for inner, source in _iter_sources(pair.value))
