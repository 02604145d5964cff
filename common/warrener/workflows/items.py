"""The items of a task with `for_each`: found once, kept in parts, and never silently found again."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from warrener.values.json_text import Json, compact
from warrener.values.problems import Problem, join, show
from warrener.workflows.templates.filters import AN_ITEM, Budget, Effort, TemplateProblem, as_text
from warrener.workflows.templates.templates import compile_expression, render

MOST_KEYS = 20_000
"""With a key of its own, a map has at most so many items: all keys are compared before the first item begins."""
PART_ITEMS, PART_CHARACTERS = 1_000, 1_000_000
"""How many items are kept together, and how long their text is, unless one alone is longer."""
_LONGEST_KEY = 100
_A_COMPARED = 10
"""The cost of comparing a combination with a character of `exclude`, in characters that are looked through."""
MAX_ITEMS_CHARACTERS = 64 * 1024 * 1024
"""How long the items of one map are together."""
SOURCES = frozenset({"over", "matrix", "include", "exclude", "literal", "templated", "batch", "max_items"})
"""The fields of `for_each` that matter only until the items are found."""

Part = tuple[int, str]
"""The number of the first item of a part, and a list of items as JSON."""


def items_of(fields: Mapping[str, Json], context: Mapping[str, Json], budget: Budget) -> list[Json]:
    """Return the items that the fields of `for_each` name; raises TemplateProblem, also for equal keys."""
    if fields.get("templated"):  # only lists that an author wrote have this mark, never data
        fields = {**fields, **_rendered_lists(fields, context, budget)}
    items = _combined(fields, context, budget) if "matrix" in fields else _listed(fields["over"], context, budget)
    if size := fields.get("batch"):
        items = [items[n : n + size] for n in range(0, len(items), size)]
    most = fields.get("max_items", 1_000)
    if len(items) > most:
        raise TemplateProblem(f"{len(items):,} items; max_items allows {most:,}: raise it if they are meant")
    if "key" in fields:
        _compare_keys(fields, items, context, budget.work)
    return items


def _rendered_lists(fields: Mapping[str, Json], context: Mapping[str, Json], budget: Budget) -> dict[str, Json]:
    """Render the templates in the written lists. Text in place of a list is an expression, and is left for later."""
    problems: list[Problem] = []

    def one(value: Json, *path: str) -> Json:
        return value if isinstance(value, str) else render(value, context, budget, path, problems)

    found = {name: one(fields[name], name) for name in ("over", "include", "exclude") if name in fields}
    if "matrix" in fields:
        found["matrix"] = {name: one(values, "matrix", name) for name, values in fields["matrix"].items()}
    if problems:
        raise TemplateProblem(f"{join(problems[0].path)}: {problems[0].says}")
    return found


def _listed(over: Json, context: Mapping[str, Json], budget: Budget) -> list[Json]:
    found = compile_expression(over).render(context, budget) if isinstance(over, str) else over
    if not isinstance(found, (list, tuple)):
        raise TemplateProblem(f"expected a list, got {show(found)}")
    return list(found)


def _combined(fields: Mapping[str, Any], context: Mapping[str, Json], budget: Budget) -> list[Json]:
    values = {name: _listed(over, context, budget) for name, over in fields["matrix"].items()}
    most, size = fields.get("max_items", 1_000), 1
    for some in values.values():
        size *= len(some)
    if size > most * 10:  # before `exclude`
        raise TemplateProblem(f"{size:,} combinations; max_items allows {most:,}: raise it if they are meant")
    excluded = fields.get("exclude", ())
    _take(size * (2 * AN_ITEM * len(values) + _A_COMPARED * len(compact(excluded))), budget.work)
    longest = sum(max((len(compact(one)) for one in some), default=0) for some in values.values())
    budget.take(size * longest)
    combined = (dict(zip(values, some, strict=True)) for some in itertools.product(*values.values()))
    kept = [item for item in combined if not any(_has(item, one) for one in excluded)]
    return [*kept, *fields.get("include", ())]


def _take(cost: int, work: Effort) -> None:
    """Use up the cost of combining; raises TemplateProblem if that is more than a run may cost."""
    try:
        work.take(cost)
    except TemplateProblem:
        says = "the matrices of a run take too long to combine: let a task make the list, and name its output in over:"
        raise TemplateProblem(says) from None


def _has(item: Mapping[str, Json], some: Mapping[str, Json]) -> bool:
    return all(name in item and item[name] == value for name, value in some.items())


def _compare_keys(fields: Mapping[str, Json], items: Sequence[Json], context: Mapping[str, Json], work: Effort) -> None:
    if len(items) > MOST_KEYS:
        says = (
            f"{len(items):,} items are too many to compare their keys; leave key out: the place in the list is the key"
        )
        raise TemplateProblem(says)
    first: dict[str, int] = {}
    for n, item in enumerate(items):
        key = key_of(fields, n, item, context, work)
        if first.setdefault(key, n) != n:
            raise TemplateProblem(f"items {first[key]} and {n} have the same key, {show(key)}")


def key_of(fields: Mapping[str, Json], n: int, item: Json, context: Mapping[str, Json], work: Effort) -> str:
    """Return the key of an item, by default its place in the list; raises TemplateProblem."""
    if "key" not in fields:
        return str(n)
    budget = Budget(work=work)
    key = as_text(compile_expression(fields["key"]).render({**context, fields["as"]: item}, budget), budget)
    if not 0 < len(key) <= _LONGEST_KEY or not key.isprintable() or "]" in key:
        says = f"the key of item {n} is {show(key)}; a key has 1 to {_LONGEST_KEY} printable letters, and no ']'"
        raise TemplateProblem(says)
    return key


def cut(items: Sequence[Json]) -> Iterator[Part]:
    """Cut items into the parts that are kept together."""
    for begin in range(0, len(items), PART_ITEMS):
        some = items[begin : begin + PART_ITEMS]
        if len(text := compact(some)) <= PART_CHARACTERS:  # ten times as fast as encoding each item
            yield begin, text
        else:
            yield from _cut_by_length(some, begin)


def _cut_by_length(items: Sequence[Json], begin: int) -> Iterator[Part]:
    texts, length = list[str](), 0
    for n, item in enumerate(items, begin):
        text = compact(item)
        if texts and length + len(text) > PART_CHARACTERS:
            yield begin, f"[{','.join(texts)}]"
            begin, texts, length = n, [], 0
        texts.append(text)
        length += len(text)
    if texts:
        yield begin, f"[{','.join(texts)}]"


def read_part(text: str) -> list[Json]:
    """Return the items of a part."""
    found: list[Json] = json.loads(text)
    return found
