"""The targets file: what admins say of the targets of a deployment, and of the programs there. Users only name them.

    targets:
      hpc:
        defaults: {memory: 2GiB, time: 1h}
        largest: {cpus: 128, memory: 500GiB, time: 2d}
        options: {partition: [batch, gpu]}                # what jobs may choose; nothing else passes
        init: [source /etc/profile.d/modules.sh]
    programs:
      gromacs:
        hpc: {modules: [gromacs/2024], argv: [gmx]}
        here: {argv: [/opt/gmx]}

`here` stands for jobs that name no target. How a worker reaches its target is no part of it: that stands in the
settings of this worker.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import Annotated, Any, Literal, NamedTuple

from pydantic import AfterValidator, Field, model_validator

from warrener.errors import InvalidWorkflow
from warrener.ids import is_name
from warrener.lanes import HERE, is_target_name
from warrener.store import Transaction
from warrener.values.json_text import Json, compact
from warrener.values.problems import Path, Problem, dotted, in_order, not_json, printable, sentences, show
from warrener.workflows.fields.checks import NameRule, check_fields, check_name
from warrener.workflows.resources import AskedResources, check_option
from warrener.workflows.sections import PROGRAM_NAME
from warrener.workflows.written import Written

MAX_BYTES = 256 * 1024
"""The longest targets file, as JSON."""

_REACH = "belongs to the settings of the workers of this target (WARRENER_JOBS_AT, WARRENER_BATCH_SYSTEM); remove it"
_LATER = "is not built yet; remove it, as this version could only ignore it"
_ELSEWHERE = {
    **dict.fromkeys(("reach", "ssh", "queue", "root", "python", "at_once", "asks_per_minute", "host_keys"), _REACH),
    **dict.fromkeys(("containers", "image", "conda", "kubernetes", "orphan_after", "modules"), _LATER),
}
"""Words that this file does not have, and what to do instead."""
_PROGRAM = NameRule(re.compile(PROGRAM_NAME.strip("^$")), "a program's name has 1 to 64 letters, digits, ., _, + and -")
_MODULE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]*(/[A-Za-z0-9_][A-Za-z0-9_.+-]*)*")
_LONGEST_LINE = 500
_LONGEST_ACCOUNT, _LONGEST_WITH_ACCOUNTS = 32, 20
"""The names of an account and of its target stand together in that of their worker."""


def _line(value: str) -> str:
    """Check a text that is one line, without anything that steers a terminal or ends a command."""
    if not value.strip() or len(value) > _LONGEST_LINE or not value.isprintable():
        raise ValueError(f"{printable(value)!r} must be one line of 1 to {_LONGEST_LINE} visible characters")
    return value


def _module(value: str) -> str:
    if len(value) > _LONGEST_LINE or not _MODULE.fullmatch(value):
        raise ValueError(f"{printable(value)!r} is no module such as gromacs/2024: letters, digits, ., _, +, - and /")
    return value


def _account(value: str) -> str:
    if not is_name(value) or len(value) > _LONGEST_ACCOUNT:
        raise ValueError(f"{printable(value)!r} is no name of an account: 1 to {_LONGEST_ACCOUNT} of a-z, 0-9 and -")
    return value


def _choices(value: dict[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    for name, allowed in value.items():
        for one in allowed or ("",):
            check_option(name, one)
    return value


Line = Annotated[str, AfterValidator(_line)]


class TargetFields(Written):
    """A target, as admins describe it."""

    defaults: AskedResources = AskedResources()
    """The resources of a job that names none."""
    largest: AskedResources = AskedResources()
    options: Annotated[dict[str, tuple[str, ...]], AfterValidator(_choices)] = Field(default={})
    """The options of its batch system that a job may choose, with their values."""
    init: tuple[Line, ...] = Field(default=(), max_length=20)
    """Lines of shell that go before each command."""
    account: Literal["service", "per owner"] = "service"
    """Whether all jobs run under one account there, or each under that of its run's owner."""
    accounts: dict[Line, Annotated[str, AfterValidator(_account)]] = Field(default={}, max_length=10_000)
    """The account of each owner who has one."""
    trust_owners: bool = Field(default=False, strict=True)

    @model_validator(mode="after")
    def _owners_are_trusted(self) -> TargetFields:
        if self.account == "service" and self.accounts:
            raise ValueError("`accounts` need `account: per owner`; without it, all jobs run under one account")
        if self.account == "per owner" and not self.trust_owners:
            raise ValueError(
                "owners are only claimed, so whoever may submit could run jobs under any of its accounts;"
                " if you trust all who may submit, add `trust_owners: true`"
            )
        if self.account == "per owner" and not self.accounts:
            raise ValueError("`account: per owner` needs the account of each owner: accounts: {ada: ada42}")
        return self

    @model_validator(mode="after")
    def _silence_is_bounded(self) -> TargetFields:
        for name in ("memory", "disk", "time"):
            most, usual = getattr(self.largest, name), getattr(self.defaults, name)
            if most is not None and usual is None:
                raise ValueError(f"largest.{name} needs a defaults.{name}: a job that says nothing would have no bound")
        for name, most in (dict(self.largest) | self.most).items():
            usual = getattr(self.defaults, name)
            if most is not None and usual is not None and usual > most:
                raise ValueError(f"defaults.{name} is more than largest.{name}")
        return self

    @cached_property
    def usual(self) -> dict[str, float]:
        """The resources of a job that says nothing, without its time: one core and no GPU, where these are bounded."""
        bounded = {"cpus": 1, "gpus": 0}
        few = {name: value for name, value in bounded.items() if getattr(self.largest, name) is not None}
        return few | amounts(self.defaults)

    @cached_property
    def most(self) -> dict[str, float]:
        """The most that a job may have, without its time: one node, unless admins allow more."""
        return {"nodes": 1} | amounts(self.largest)

    @property
    def longest_s(self) -> float | None:
        """How long a job may run; None: as long as it likes."""
        return None if self.largest.time is None else self.largest.time.total_seconds()


def amounts(resources: AskedResources) -> dict[str, float]:
    """Return the resources that are said, without the time."""
    return resources.model_dump(exclude_none=True, exclude={"time"})


class ProgramFields(Written):
    """A program on one target."""

    argv: tuple[Line, ...] = Field(min_length=1, max_length=100)
    """The beginning of its command; the arguments of the job follow."""
    modules: tuple[Annotated[str, AfterValidator(_module)], ...] = Field(default=(), max_length=20)


class Described(Written):
    """The targets and programs of a deployment. Without any, every name of a target is right, and no program."""

    targets: dict[str, TargetFields] = Field(default={}, max_length=1_000)
    programs: dict[str, Annotated[dict[str, ProgramFields], Field(min_length=1)]] = Field(default={}, max_length=1_000)

    def __bool__(self) -> bool:
        return bool(self.targets or self.programs)

    def target(self, name: str) -> TargetFields | None:
        """Return a target; None if there is none of this name. `here` is always there."""
        return self.targets.get(name, TargetFields() if name == HERE or not self else None)


NOTHING = Described()


class Holding(NamedTuple):
    """The targets file that holds, with its version; 0: there never was one."""

    version: int = 0
    described: Described = NOTHING


NO_FILE = Holding()


def holding(tx: Transaction, known: Holding) -> Holding:
    """Return the file that holds now, which is mostly the known one. Raises ValueError if it cannot be read."""
    if tx.targets.version() == known.version:
        return known
    row = tx.targets.newest()
    if row is None:
        return NO_FILE
    try:
        return Holding(row.version, read_described(json.loads(row.text)))
    except InvalidWorkflow as error:  # an admin of a later release has written it
        raise ValueError(f"version {row.version} of the targets file cannot be read: {error}") from error


def read_described(value: Json, place: Callable[[Path], str] = dotted) -> Described:
    """Check a targets file; raises InvalidWorkflow with all its problems."""
    place = partial(_place, place)
    if value is None:
        return NOTHING
    if not isinstance(value, Mapping):
        raise InvalidWorkflow([f"{place(())}: expected a mapping with targets: and programs:, got {show(value)}"])
    problems = list(not_json(dict(value)))
    if not problems and len(compact(dict(value))) > MAX_BYTES:
        problems.append(Problem((), f"it has more than {MAX_BYTES // 1024} KiB"))
    if problems:
        raise InvalidWorkflow(sentences(problems, place))
    found = check_fields(Described, _without_others(value, problems), (), problems)
    _check_names(_names(value, "targets"), _names(value, "programs"), problems)
    for name, target in found.targets.items() if found is not None else ():
        if target.accounts and (name == HERE or len(name) > _LONGEST_WITH_ACCOUNTS):
            says = f"a target with accounts needs a name of its own, of at most {_LONGEST_WITH_ACCOUNTS} characters"
            problems.append(Problem(("targets", name), says))
    if problems or found is None:
        raise InvalidWorkflow(sentences(in_order(problems, value), place))
    return found


def _check_names(targets: Mapping[str, Json], programs: Mapping[str, Json], problems: list[Problem]) -> None:
    for name in targets:
        if not is_target_name(name):
            says = f"{printable(name)!r} is no name of a target: 1 to 64 of a-z, 0-9 and single -"
            problems.append(Problem(("targets", name), says))
    for name, places in programs.items():
        check_name(name, _PROGRAM, ("programs", name), problems)
        for target in places if isinstance(places, Mapping) else ():
            if target not in targets and target != HERE:
                says = f"there is no target '{printable(target)}' in targets:"
                problems.append(Problem(("programs", name, target), says, target, [*targets, HERE]))


def _place(place: Callable[[Path], str], path: Path) -> str:
    return place(path) if path or place is not dotted else "the targets file"


def _names(value: Mapping[str, Any], part: str) -> Mapping[str, Any]:
    found = value.get(part)
    return found if isinstance(found, Mapping) else {}


def _without_others(value: Mapping[str, Any], problems: list[Problem]) -> dict[str, Json]:
    """Return the file without the words of targets that stand elsewhere, or come later; these become problems."""
    targets = _names(value, "targets")
    if not targets:
        return dict(value)
    kept = {}
    for name, fields in targets.items():
        kept[name] = fields
        if isinstance(fields, Mapping):
            others = [field for field in fields if field in _ELSEWHERE]
            problems.extend(Problem(("targets", name, field), f"'{field}' {_ELSEWHERE[field]}") for field in others)
            kept[name] = {field: said for field, said in fields.items() if field not in others}
    return {**value, "targets": kept}


def changes(before: Json, after: Json) -> list[str]:
    """Say what is new, gone, or other in a file, with a line for each place."""
    old, new = dict(_leaves(before, ())), dict(_leaves(after, ()))
    lines = []
    for path in [*old, *(path for path in new if path not in old)]:
        if path not in new:
            lines.append(f"- {dotted(path)}: {printable(old[path])}")
        elif path not in old:
            lines.append(f"+ {dotted(path)}: {printable(new[path])}")
        elif old[path] != new[path]:
            lines.append(f"~ {dotted(path)}: {_difference(old[path], new[path])}")
    return lines


def _difference(old: str, new: str) -> str:
    """Show two texts; of long ones, the place where they part."""
    same = next(
        (n for n, pair in enumerate(zip(old, new, strict=False)) if pair[0] != pair[1]), min(len(old), len(new))
    )
    begin = max(0, same - _SAME_SHOWN)
    return " → ".join("…" * bool(begin) + printable(text[begin:]) for text in (old, new))


_SAME_SHOWN = 40


def _leaves(value: Json, path: Path) -> list[tuple[Path, str]]:
    if isinstance(value, Mapping) and value:
        return [leaf for name, inner in value.items() for leaf in _leaves(inner, (*path, name))]
    return [] if value in (None, {}) and not path else [(path, compact(value))]
