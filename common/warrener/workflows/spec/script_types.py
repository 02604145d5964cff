"""Follows the notes of `value_types` from a workflow's parameters through the templates of a script's task."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from jinja2 import nodes

from warrener.formats.validation_messages import JsonPath
from warrener.workflows.spec.task import TaskSpec
from warrener.workflows.spec.value_types import TypePath, ValueType
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import Template, compile_expression, compile_template, iter_strings
from warrener.workflows.templates.filters import TemplateError


def list_script_types(task: TaskSpec, types: Collection[ValueType]) -> list[ValueType]:
    """Return the notes for the `params` and the `config` of a script, given those for the workflow's parameters."""
    known = [ValueType(kind, ("params", *path)) for kind, path in types]
    if (for_each := task.for_each) is not None and not for_each.batch:
        lists: dict[tuple[str, ...], object] = {(for_each.name, name): text for name, text in for_each.matrix.items()}
        lists |= {(name,): text for name, text in for_each.matrix.items()}
        for variable, text in (lists or {(for_each.name,): for_each.over}).items():
            notes = _follow(text, known, compile_expression) if isinstance(text, str) else []
            known += (ValueType(kind, (*variable, *path[1:])) for kind, path in notes if path[:1] == (None,))
            known += (ValueType("key", variable) for note in notes if note == ("keys", ()))
    texts = iter_strings({name: task.spec.get(name) for name in ("params", "config")}, ())
    return [
        ValueType.create(kind, (*path, *inner))
        for path, text in texts
        if text.startswith(TEMPLATE_OPEN)
        for kind, inner in _follow(text, known, compile_template)
    ]


def _follow(text: str, known: Collection[ValueType], compile_text: Callable[[str], Template]) -> list[ValueType]:
    """Return the notes for the value of a template, given those for its variables."""
    try:
        pieces = compile_text(text).pieces
    except TemplateError:  # The check of all templates reports this.
        return []
    return [
        ValueType.create(kind, (*inner, *noted[len(source) :]))
        for inner, source in (_iter_sources(pieces[0]) if len(pieces) == 1 else ())
        for kind, noted in known
        if len(noted) >= len(source) and all(map(_may_be_same, source, noted))
    ]


def _may_be_same(key: str | None, noted: str | None) -> bool:
    return key == noted or None in (key, noted)


def _iter_sources(node: object) -> Iterator[tuple[JsonPath, TypePath]]:
    """Yield each part of an expression's value that may be a part of a variable unchanged, with the path of that."""
    match node:
        case nodes.Name(name=name):
            yield (), (name,)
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
