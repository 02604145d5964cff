"""The terms of a target for one job: what it gives, and the most that it lets the job have.

They come from the targets file when a run is planned, and stay with the job. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import NamedTuple

from pydantic import TypeAdapter, ValidationError

from warrener.core.json_utils import Json
from warrener.core.sizes import binary_size_text
from warrener.core.validation import Path, Problem
from warrener.scheduling.retries import PositiveDuration, duration_text
from warrener.workflow.spec.kinds import AfterSection, CheckpointSection

_OF_BYTES = frozenset({"memory", "disk"})
_DURATION: TypeAdapter[timedelta] = TypeAdapter(PositiveDuration)
_EXTRA_TIMES = (
    ("after", "timeout", AfterSection.model_fields["timeout"].default),
    ("checkpoint", "grace", CheckpointSection.model_fields["grace"].default),
)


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
    """How long all parts of a job together may run."""
    timeout_s: float = 0.0
    """The longest timeout that an attempt of this job can have."""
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
    problems.extend(total_time_problems(body, terms, path))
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


def extra_time_s(section: Mapping[str, Json]) -> float:
    """Return how many seconds a job may run beyond its timeout, as far as that counts towards its target's limit.

    The default values of `after.timeout` and `checkpoint.grace` are a fixed margin and do not count, so that a job can
    ask for exactly the limit. Neither do values that still contain templates.

    Args:
        section: The `job` section, as written or rendered.
    """
    total_s = 0.0
    for part, name, default in _EXTRA_TIMES:
        if isinstance(fields := section.get(part), Mapping) and name in fields:
            with suppress(ValidationError):
                total_s += max(0.0, (_DURATION.validate_python(fields[name]) - default).total_seconds())
    return total_s


def total_time_problems(section: Mapping[str, Json], terms: JobTerms, path: Path) -> Iterator[Problem]:
    """Yield a problem if all parts of a job together may run longer than its target allows."""
    extra_s = extra_time_s(section)
    if terms.longest_s is not None and terms.timeout_s <= terms.longest_s < terms.timeout_s + extra_s:
        says = (
            f"its timeout of {duration_text(terms.timeout_s)}, after.timeout and checkpoint.grace together are"
            f" {duration_text(terms.timeout_s + extra_s - terms.longest_s)} longer than a job may run on {terms.target}"
            f" ({duration_text(terms.longest_s)}); lower one of them"
        )
        yield Problem(path, says)


def _amount(name: str, value: float) -> str:
    return binary_size_text(int(value)) if name in _OF_BYTES else f"{value:g}"
