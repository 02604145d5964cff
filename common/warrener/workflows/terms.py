"""The terms of a target for one job: what it gives, and the most that it lets the job have.

They come from the targets file when a run is planned, and stay with the job. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from warrener.rules.retries import duration_text
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem
from warrener.values.sizes import binary_size_text

_OF_BYTES = frozenset({"memory", "disk"})


class JobTerms(NamedTuple):
    """The terms for one job, which are kept as JSON. `defaults` and `largest` have resources without the time."""

    target: str
    command: Sequence[str] = ()
    """The command that stands for the program that the job names."""
    init: Sequence[str] = ()
    modules: Sequence[str] = ()
    defaults: Mapping[str, float] = {}
    largest: Mapping[str, float] = {}
    longest_s: float | None = None
    """How long a job may run. Its timeout is checked with its policy."""
    refusal: str = ""
    """Why the target does not take the job."""


def read_terms(said: Mapping[str, Json]) -> JobTerms:
    """Read terms as they were kept, perhaps by a later release."""
    return JobTerms(**{name: value for name, value in said.items() if name in JobTerms._fields})


def settled(body: Mapping[str, Json], terms: JobTerms, path: Path, problems: list[Problem]) -> dict[str, Json]:
    """Return the body of a job's orders with what its target gives; too large wishes become problems."""
    if terms.refusal:
        problems.append(Problem(path, terms.refusal))
    settled = {name: value for name, value in body.items() if name not in ("program", "args")}
    if "program" in body:
        settled["argv"] = [*terms.command, *body.get("args", ())]
    resources = {**terms.defaults, **body.get("resources", {})}
    problems.extend(too_much(resources, terms, path))
    problems.extend(_too_long(body, terms, path))
    problems.extend(_wrong_tasks(resources, terms, path))
    if "gpu" in body.get("options", ()) and not resources.get("gpus"):
        says = "it chooses a kind of GPU, and asks for none; add `gpus` to its `resources`"
        problems.append(Problem((*path, "options", "gpu"), says))
    if resources:
        settled["resources"] = resources
    setup = {name: list(lines) for name, lines in (("init", terms.init), ("modules", terms.modules)) if lines}
    return settled | ({"setup": setup} if setup else {})


def too_much(resources: Mapping[str, Json], terms: JobTerms, path: Path) -> list[Problem]:
    """Return a problem for each resource of which a job asks more than its target gives."""
    found = []
    for name, asked in resources.items():
        most = terms.largest.get(name)
        if asked is not None and most is not None and asked > most:
            says = f"{_amount(name, asked)} is more than a job may have on {terms.target}: {_amount(name, most)}"
            found.append(Problem((*path, "resources", name), says))
    return found


def _wrong_tasks(resources: Mapping[str, Json], terms: JobTerms, path: Path) -> Iterator[Problem]:
    """Yield what is wrong with the tasks of a job, its defaults included. Unless admins allow more, a node has one."""
    place, nodes = (*path, "resources", "tasks"), resources.get("nodes") or 1
    tasks = resources.get("tasks") or nodes
    if tasks < nodes:
        yield Problem(place, f"{nodes} nodes need as many tasks at least, and there are {tasks}")
    elif tasks > nodes and "nodes" in terms.largest and "tasks" not in terms.largest:
        yield Problem(place, f"{tasks} is more than a job may have on {terms.target}: 1 for each of its nodes")


def _too_long(body: Mapping[str, Json], terms: JobTerms, path: Path) -> Iterator[Problem]:
    """Yield the times beside the timeout of a job that are longer than it may run."""
    for part, name in (("after", "timeout"), ("checkpoint", "grace")):
        asked_s = body.get(part, {}).get(name, 0)
        if terms.longest_s is not None and asked_s > terms.longest_s:
            says = f"{duration_text(asked_s)} is longer than a job may run on {terms.target}"
            yield Problem((*path, part, name), f"{says}: {duration_text(terms.longest_s)}")


def _amount(name: str, value: float) -> str:
    return binary_size_text(int(value)) if name in _OF_BYTES else f"{value:g}"
