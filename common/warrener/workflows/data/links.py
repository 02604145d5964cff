"""The links of a workflow to data sets and to other workflows, as far as its text tells them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from warrener.rules.time.windows import read_window
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem
from warrener.workflows.data.awaits import SELF
from warrener.workflows.written import listed


class Mention(NamedTuple):
    """A condition or a product, as it is written."""

    path: Path
    fields: Mapping[str, Json]

    @property
    def dataset(self) -> str:
        return str(self.fields.get("dataset", "")).partition("/")[0]

    def is_of_own_runs(self, definition: Mapping[str, Json]) -> bool:
        """Tell whether it is a window over the runs of the workflow that it is written in."""
        return self.fields.get("workflow") in (SELF, definition["workflow"])


def mentions(definition: Mapping[str, Json], field: str, path: Path = ()) -> Iterator[Mention]:
    """Yield all `awaits`, or all `produces`, of a checked definition and of the workflows within it."""
    tasks = (((*path, "tasks", name), task) for name, task in definition["tasks"].items() if field in task)
    for place, holder in ((path, definition), *tasks):
        for n, one in enumerate(listed(holder.get(field) or [])):
            yield Mention((*place, field, n), {"dataset": one} if isinstance(one, str) else one)
    for name, inner in (definition.get("workflows") or {}).items():
        yield from mentions(inner, field, ("workflows", name))


def own_loops(definition: Mapping[str, Json], trigger: Mapping[str, Json]) -> Iterator[Problem]:
    """Yield the places at which a checked workflow starts itself, or waits for its own future."""
    consumed = {pattern.partition("/")[0] for pattern in trigger.get("datasets", ())}
    for one in mentions(definition, "produces") if consumed else ():
        if one.dataset in consumed:
            loop = f"{one.dataset} → {definition['workflow']} → {one.dataset}"
            yield Problem(one.path, f"each run would start the next, in a loop: {loop}; produce another data set")
    for one in mentions(definition, "awaits"):
        if one.is_of_own_runs(definition) and read_window(one.fields["runs"]).last > 0:
            yield Problem(one.path, "it can never be met: each run would wait for a later one of its own workflow")
