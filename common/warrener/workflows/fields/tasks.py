"""The tasks of a workflow, with its defaults."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

from warrener import lanes
from warrener.kinds import SITE_BOUND, Kind
from warrener.rules.joins import EACH, Join
from warrener.rules.limits import written
from warrener.rules.retries import Retry
from warrener.values.json_text import Json
from warrener.values.problems import ENOUGH, Path, Problem, meant, printable, show
from warrener.workflows.data.frameworks import FRAMEWORK, as_call
from warrener.workflows.data.reading import read_data, with_data
from warrener.workflows.fields.chains import First, behind
from warrener.workflows.fields.checks import NameRule, check_fields, check_name, without_not_built
from warrener.workflows.fields.for_each import ForEachFields, read_for_each
from warrener.workflows.fields.inheritance import Inherited, retries_whole_run, unsupported_fields, with_defaults
from warrener.workflows.fields.needs import Needed, read_needs
from warrener.workflows.fields.params import read_params
from warrener.workflows.fields.policy import MAP_GROUP_SUFFIX, Policy
from warrener.workflows.fields.task_fields import Defaults, TaskFields, WrittenTask
from warrener.workflows.fields.task_sections import SectionReader
from warrener.workflows.templates.filters import check_cpu_limit
from warrener.workflows.templates.grammar import OPEN

_TASK_NAME = NameRule(
    re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,126}[A-Za-z0-9])?"),
    "a task's name has 1 to 128 letters, digits, dots, - and _, and begins and ends with a letter or digit",
)
_KINDS = (*(kind.value for kind in Kind if kind is not Kind.APPROVE), FRAMEWORK)
_ONCE = {Kind.SWITCH: "a switch chooses", Kind.APPROVE: "a person is asked"}
_FAILURES = ("failed", "done")
_MOST_COMPARED = 10
"""Comparing one name with hundreds takes some 20 ms."""


def read_defaults(fields: Mapping[str, Json], problems: list[Problem]) -> dict[str, Json]:
    """Read the defaults of all tasks."""
    kept = without_not_built(fields, "task", ("defaults",), problems)
    if kept.pop("site", None) is not None:
        problems.append(Problem(("defaults", "site"), "write the site of the run at the top, beside tasks:"))
    return kept if check_fields(Defaults, kept, ("defaults",), problems) else {}


@dataclass(frozen=True, slots=True)
class TaskReader:
    """Reads the tasks of one definition, and collects their problems."""

    defaults: Mapping[str, Json]
    written: Mapping[str, Json]
    problems: list[Problem]
    closing: Collection[str] = ()
    """The tasks that begin once all others have ended."""
    groups: Mapping[str, int] = field(default_factory=dict)
    """The groups of the workflow; "" has every task."""
    map_groups: dict[str, int] = field(default_factory=dict, init=False)
    """The implicit groups of the maps with `max_parallel` that were read so far, with their bounds."""
    inherited: Inherited = field(default_factory=Inherited)
    _right: dict[str, WrittenTask] = field(default_factory=dict)
    """Tasks that passed their checks, by their text without needs: large workflows repeat themselves."""
    _fields: dict[str, TaskFields] = field(default_factory=dict)
    """The fields of tasks without needs and sections, by their text."""
    _compared: dict[str, bool] = field(default_factory=dict)
    """Groups that the workflow does not describe, and whether they resemble one that it does."""
    _chains: dict[str, First] = field(default_factory=dict)
    """The first maps of the tasks that others follow item by item."""

    def read(self, name: str) -> WrittenTask:
        """Read a task. One with problems becomes a stand-in, so that needs are still checked."""
        check_cpu_limit()
        path: Path = ("tasks", name)
        check_name(name, _TASK_NAME, path, self.problems)
        raw = self.written[name]
        if len(self.problems) > ENOUGH:
            return WrittenTask(name, Kind.CALL, lanes.Lane(""), {})
        needs = self._needs(raw, path)
        says = f"{name in self.closing}{_says(raw)}"
        like = self._right.get(says)
        if like is None:
            before = len(self.problems)
            like = self._task(name, raw, path)
            if like is None:
                return WrittenTask(name, Kind.CALL, lanes.Lane(""), {}, needs)
            if len(self.problems) == before and name + MAP_GROUP_SUFFIX not in self.map_groups:  # that group is its own
                self._right[says] = like
        if like.policy.recovers and all(need.condition not in _FAILURES for need in needs):
            says = "recovers: it follows no failure; name the task in needs: [{task: …, on: failed}]"
            self.problems.append(Problem(path, says))
        for other in like.policy.together.tasks if like.policy.together else ():
            if all(need.task != other for need in needs):
                says = f"'{printable(other)}' has to run first: name it in needs as well"
                self.problems.append(Problem((*path, "together", "with"), says))
        task = replace(like, name=name, needs=needs)
        return task if all(need.condition != EACH for need in needs) else self._item_by_item(task)

    def _item_by_item(self, task: WrittenTask) -> WrittenTask:
        """Return a task that runs for each item of one that it needs."""
        followed = [need.task for need in task.needs if need.condition == EACH]
        if followed[0] not in self.written:
            return task  # told with the other needs
        found = behind(self.written, followed[0], self._chains)
        name, says = printable(followed[0]), None
        if len(followed) > 1:
            says = "the items of one other task can be followed"
        elif task.for_each is not None or task.kind in _ONCE or task.repeat is not None or task.policy.adds:
            says = f"it runs for each item of '{name}', so it has no for_each, repeat or adds, and is no switch"
        elif found is None:
            says = f"'{name}' runs once, without for_each: leave out each"
        elif task.policy.join is Join.ANY and len(task.needs) > 1:
            says = f"with join: any it could begin before '{name}' has items that it can follow; take another join"
        if says is not None or found is None:
            self.problems.append(Problem((*task.place, "needs"), says or ""))
            return task
        return replace(
            task, section=dict(task.section), for_each=ForEachFields.model_validate({"as": found.item}), behind=found
        )

    def _needs(self, raw: Json, path: Path) -> tuple[Needed, ...]:
        if not isinstance(raw, dict) or "needs" not in raw:
            return ()
        return read_needs(raw["needs"], (*path, "needs"), self.problems)

    def _task(self, name: str, raw: Json, path: Path) -> WrittenTask | None:
        if not isinstance(raw, dict):
            hint = "; write {job: {shell: …}} for a command" if isinstance(raw, str) else ""
            says = f"expected a mapping with one of {', '.join(_KINDS)}, got {show(raw)}{hint}"
            self.problems.append(Problem(path, says))
            return None
        fields, asked = _asked(without_not_built(raw, "task", path, self.problems))
        task = self._checked(fields, path)
        kind = self._kind(fields, path) if asked is None else self._kind_of_question(fields, asked, path)
        if asked is not None:
            fields = {**fields, Kind.APPROVE.value: {"fields": asked}}
        if kind is Kind.WORKFLOW:
            fields = {**fields, kind.value: {"name": fields[kind], "params": fields.get("params") or {}}}
        elif "params" in fields:
            self.problems.append(Problem((*path, "params"), "only a task with workflow: has parameters"))
        if kind is Kind.CALL and FRAMEWORK in fields:
            call = as_call(fields, None if task is None else _seconds(task.timeout), path, self.problems)
            if call is None or task is None:
                return None
            fields, task = call, task.model_copy(update={"timeout": None})  # it is that of the job, not of the launch
        return self._with_section(name, task, kind, fields)

    def _with_section(
        self, name: str, task: TaskFields | None, kind: Kind | None, fields: Mapping[str, Json]
    ) -> WrittenTask | None:
        path: Path = ("tasks", name)
        sections = SectionReader(self.written, self.problems)
        section = sections.read(kind, fields[kind], (*path, kind.value)) if kind else None
        if task is None or kind is None or section is None:
            return None
        data = read_data(fields, kind, path, self.problems)
        section = with_data(section, kind, data)
        sections.check_growth(task, section, fields.get("retry"), path)
        if kind is Kind.JOB and "resources" in section:
            section, task = sections.with_time(section, task, path, says_timeout="timeout" in fields)
        if kind is Kind.WORKFLOW:
            task = self._for_inner_run(task, fields, path)
        task = self.inherited.apply_to(task)
        lane = lanes.line_of(
            _lane(kind, section), written(use for use in task.limits if OPEN not in use.name), task.site
        )
        closes = name in self.closing
        if task.group is not None and self._is_misspelt(task.group):
            says = f"there is no group '{task.group[:80]}' in groups:"
            self.problems.append(Problem((*path, "group"), says, task.group, self.groups))
        groups = tuple(group for group in ("", task.group) if group in self.groups)
        each = None if task.for_each is None else read_for_each(task.for_each, (*path, "for_each"), self.problems)
        if each is not None and each.max_parallel is not None:
            self.map_groups[name + MAP_GROUP_SUFFIX] = each.max_parallel
            groups += (name + MAP_GROUP_SUFFIX,)
        more = {"groups": groups, "group": None if task.group in groups else task.group, "dispatched": bool(data)}
        policy = _policy(task, section, closes=closes).model_copy(
            update=more | {"outer_workflows": self.inherited.workflows}
        )
        when = None if task.when is True else str(task.when).lower() if task.when is False else task.when
        self.problems.extend(Problem((*path, field), says) for field, says in _clashes(task, kind, closes=closes))
        named = None if task.cleanup is None else task.cleanup.of
        return WrittenTask(
            name, kind, lane, section, (), task.priority, task.weight, policy, when, each, named, task.repeat,
            said=frozenset(task.model_fields_set & {"priority", "retry"}), data=data, added_by=task.added_by,
            open_limits=tuple(use for use in task.limits if OPEN in use.name),
        )  # fmt: skip

    def _for_inner_run(self, task: TaskFields, fields: Mapping[str, Json], path: Path) -> TaskFields:
        """Check the fields of a task with `workflow`, and drop the defaults that its inner tasks get instead."""
        self.problems.extend(Problem((*path, name), says) for name, says in unsupported_fields(task, fields))
        if "timeout" not in fields:
            task = task.model_copy(update={"timeout": None})
        # An update marks the field as written, and a written `retry` turns off the retries of the task's class.
        if "retry" not in task.model_fields_set or retries_whole_run(self.defaults, fields):
            return task
        return task.model_copy(update={"retry": Retry()})

    def _is_misspelt(self, group: str) -> bool:
        """Tell whether a group resembles one of the workflow. Of very many, only the first ones are compared."""
        if group not in self.groups and group not in self._compared and len(self._compared) < _MOST_COMPARED:
            self._compared[group] = bool(meant(group, self.groups))
        return self._compared.get(group, False)

    def _checked(self, fields: Mapping[str, Json], path: Path) -> TaskFields | None:
        """Check the fields of a task besides its section; only once for tasks with the same text."""
        said = {name: value for name, value in fields.items() if name != "needs" and name not in _KINDS}
        text = repr(said)
        known = self._fields.get(text) or check_fields(
            TaskFields, with_defaults(self.defaults, said), path, self.problems
        )
        if known is not None:
            self._fields[text] = known
        return known

    def _kind(self, fields: Mapping[str, Json], path: Path) -> Kind | None:
        found = [name for name in _KINDS if name in fields]
        if len(found) == 1:
            return Kind.CALL if found[0] == FRAMEWORK else Kind(found[0])
        has = f"has {' and '.join(found)}" if found else "does not say what it does"
        if not found and "approve" in fields:
            has += "; say approve on the task that has to wait, or ask for values with approve: {fields: …}"
        elif not found and "awaits" in fields:
            has += "; say awaits on the task that has to wait"
        self.problems.append(Problem(path, f"a task has exactly one of {', '.join(_KINDS)}; this one {has}"))
        return None

    def _kind_of_question(self, fields: Mapping[str, Json], asked: Json, path: Path) -> Kind:
        """Check what a person is asked: the answer is the output, so the task does nothing else."""
        place = (*path, Kind.APPROVE.value, "fields")
        if found := [name for name in _KINDS if name in fields]:
            says = f"the answer is the output of the task, so it has no {found[0]}: let another task do that"
            self.problems.append(Problem(place, says))
        if isinstance(asked, dict):
            specs = read_params(asked, self.problems, place)
            approve = fields[Kind.APPROVE]
            if isinstance(approve, dict) and approve.get("default") == "approve":
                self.problems.extend(
                    Problem((*place, name), "without an answer in time it has no value: give it a default")
                    for name, spec in specs.items()
                    if spec.required
                )
        return Kind.APPROVE


def _asked(fields: dict[str, Json]) -> tuple[dict[str, Json], Json]:
    """Return the fields of a task without what it asks a person, and that; None if it asks nothing."""
    approve = fields.get(Kind.APPROVE)
    if not isinstance(approve, dict) or "fields" not in approve:
        return fields, None
    rest = {name: value for name, value in approve.items() if name != "fields"}
    return {**fields, Kind.APPROVE.value: rest}, approve["fields"]


def _clashes(task: TaskFields, kind: Kind, *, closes: bool) -> Iterator[tuple[str, str]]:
    """Yield the fields that do not go together with others of their task, and why."""
    if task.site and kind not in SITE_BOUND:
        yield "site", "it goes with env, stage and job; an inner workflow has a site at its own top"
    if task.decides and not closes:
        yield "decides", "only a task of finally decides the outcome of its run"
    if task.for_each is not None and kind in _ONCE:
        yield "for_each", f"{_ONCE[kind]} once; put for_each into what follows it"
    if task.repeat is not None and (task.for_each is not None or kind in _ONCE):
        yield "repeat", "it goes with env, stage, job, call and workflow, and not with for_each"
    if task.adds and (task.for_each is not None or task.repeat is not None or kind in _ONCE):
        yield "adds", "a task adds others once: it has no for_each and no repeat, and does some work"
    if task.adds and kind is Kind.WORKFLOW:
        yield "adds", "a task with workflow adds nothing; let a task behind it do that"
    if task.abort_on is not None and kind is Kind.WORKFLOW:
        yield "abort_on", "a task with workflow has no exit code; let a task behind it abort, with on: failed"
    if task.cleanup and closes:
        yield "cleanup", "a task cannot be both a cleanup task and a task of finally"


def _says(raw: Json) -> str:
    """Return the text of a task without its needs."""
    needs = isinstance(raw, dict) and "needs" in raw
    return repr({name: value for name, value in raw.items() if name != "needs"} if needs else raw)


def _lane(kind: Kind, section: Mapping[str, Json]) -> lanes.Lane:
    if kind is Kind.CALL:
        return lanes.of_app(section["function"].partition(".")[0])
    return lanes.of_job(section.get("target")) if kind is Kind.JOB else lanes.Lane(kind.value)


def _policy(task: TaskFields, section: Mapping[str, Json], *, closes: bool) -> Policy:
    return Policy(
        timeout_s=_seconds(task.timeout),
        lease_s=_seconds(task.lease),
        grace_s=_seconds(task.grace),
        deadline_s=_seconds(task.deadline),
        grace_from=task.grace_from,
        deadline_at=task.deadline_at,
        expect_s=_seconds(task.expect),
        retry=task.retry,
        on_lost=task.on_lost,
        on_site_lost=task.on_site_lost,
        portable=bool((task.site or section.get("target")) and (section.get("inputs") or section.get("outputs"))),
        once=section.get("once") is True,
        join=Join.NONE_FAILED if task.cleanup else task.join,
        recovers=task.recovers,
        allow_failure=task.allow_failure,
        closes=closes,
        cleans=task.cleanup is not None,
        repeats=task.repeat is not None,
        adds=task.adds,
        continue_exit=_continue_exit(section),
        decides=task.decides,
        delay_s=_seconds(task.delay),
        abort_on=task.abort_on,
        approve=task.approve,
        task_class=task.task_class,
        requires=task.requires,
        prefer=task.prefer,
        spread=task.spread,
        together=task.together,
    )


def _continue_exit(section: Mapping[str, Any]) -> int | None:
    checkpoint = section.get("checkpoint")
    code = checkpoint.get("exit") if isinstance(checkpoint, dict) else None
    return code if isinstance(code, int) else None


def _seconds(duration: timedelta | None) -> float | None:
    return None if duration is None else duration.total_seconds()
