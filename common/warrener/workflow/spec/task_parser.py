"""The tasks of a workflow, with its defaults.

The section of a task, checked as far as its templates allow.

The sites that a workflow names: that of its run's folder, and those of single tasks.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

from pydantic import ValidationError

from warrener.core import task_queues
from warrener.core.json_utils import Json
from warrener.core.kinds import SITE_BOUND, Kind
from warrener.core.task_queues import BOUND, lane_in, limits_in, line_of, site_in
from warrener.core.validation import ENOUGH, Path, Problem, findings, meant, printable, show
from warrener.scheduling.joins import EACH, Join
from warrener.scheduling.limits import written
from warrener.scheduling.retries import Retry
from warrener.workflow.spec.base import NameRule, check_fields, check_name, without_not_built
from warrener.workflow.spec.control_flow import First, ForEachFields, Needed, behind, read_for_each, read_needs
from warrener.workflow.spec.data import read_data, with_data
from warrener.workflow.spec.external import FRAMEWORK, as_call
from warrener.workflow.spec.kinds import OPEN as KINDS_OPEN
from warrener.workflow.spec.kinds import SECTIONS, UNRENDERED, AskedResources
from warrener.workflow.spec.params import read_params
from warrener.workflow.spec.policy import MAP_GROUP_SUFFIX, Policy
from warrener.workflow.spec.task import (
    Defaults,
    Inherited,
    TaskFields,
    WrittenTask,
    retries_whole_run,
    unsupported_fields,
    with_defaults,
)
from warrener.workflow.templates.compiler import OPEN
from warrener.workflow.templates.filters import check_cpu_limit

_NEVER_TEMPLATES = {"function", "once", "manager", "lock", "time", "program", "target", "options"}


@dataclass(frozen=True, slots=True)
class SectionReader:
    """Reads the sections of the tasks of one definition, and collects their problems."""

    written: Mapping[str, Json]
    """The tasks as they were written."""
    problems: list[Problem]

    def read(self, kind: Kind, raw: Json, path: Path) -> dict[str, Json] | None:
        """Check a section as far as its templates allow; return it as a mapping, its templates unrendered."""
        if kind is Kind.STAGE and isinstance(raw, list):
            section: dict[str, Json] = {"items": raw}
        elif kind is not Kind.STAGE and isinstance(raw, dict):
            section = without_not_built(raw, kind.value, path, self.problems)
        else:
            wanted = "a list of {from: …, to: …}" if kind is Kind.STAGE else "a mapping"
            self.problems.append(Problem(path, f"expected {wanted}, got {show(raw)}{_instead(kind, raw)}"))
            return None
        if kind is Kind.JOB and "setup" in section:
            self.problems.append(Problem((*path, "setup"), "only the targets file says that; see `warrener targets`"))
            return None
        if kind is Kind.JOB and "secrets" in section:
            self.problems.append(Problem((*path, "secrets"), "name a secret in env, as in env: {KEY: secret://NAME}"))
            return None
        if kind is Kind.JOB and "code" in section:
            self.problems.append(Problem((*path, "code"), "all jobs share their code; submit it with --folder"))
            return None
        if kind is Kind.JOB and "environment" in section:
            section = self._with_reference(section, (*path, "environment"))
        return section if self._is_right(kind, section, path) else None

    def check_growth(self, task: TaskFields, section: Mapping[str, Json], retry: Json, path: Path) -> None:
        """Check that a task has what it says to grow. The growth of the defaults is for tasks that have it."""
        if task.retry.grow is None or not isinstance(retry, dict) or "grow" not in retry:
            return
        resources = section.get("resources")
        has_memory = isinstance(resources, dict) and "memory" in resources
        missing = {
            "timeout": task.retry.grow.timeout and task.timeout is None and "write timeout: 10m beside retry",
            "memory": task.retry.grow.memory and not has_memory and "write job: {resources: {memory: 4GiB}}",
        }
        self.problems.extend(
            Problem((*path, "retry", "grow", what), f"the task has no {what} that could grow; {how}")
            for what, how in missing.items()
            if how
        )
        steps = task.retry.grow.timeout
        if task.timeout and isinstance(steps, tuple) and steps[0] <= task.timeout.total_seconds():
            says = "the first step must be longer than the timeout of the task, which the first try has"
            self.problems.append(Problem((*path, "retry", "grow", "timeout"), says))

    def with_time(
        self, section: dict[str, Json], task: TaskFields, path: Path, *, says_timeout: bool
    ) -> tuple[dict[str, Json], TaskFields]:
        """Make the time among a job's resources the timeout of its task; two different ones are a problem."""
        if not isinstance(section["resources"], dict):
            says = "expected a mapping such as {cpus: 4, memory: 8GiB}; each of its values may be a template"
            self.problems.append(Problem((*path, Kind.JOB.value, "resources"), says))
            return section, task
        resources = dict(section["resources"])
        time = AskedResources.model_validate({"time": resources.pop("time", None)}).time
        others = {name: value for name, value in section.items() if name != "resources"}
        section = others | ({"resources": resources} if resources else {})
        if time is None:
            return section, task
        if says_timeout and task.timeout not in (None, time):
            says = "is not the timeout of the task, and both mean the same; write one of the two"
            self.problems.append(Problem((*path, Kind.JOB.value, "resources", "time"), says))
        return section, task.model_copy(update={"timeout": time})

    def _with_reference(self, section: dict[str, Json], path: Path) -> dict[str, Json]:
        """Replace an env task's name by a template for its output, so that the job needs that task."""
        name = section["environment"]
        other = self.written.get(name) if isinstance(name, str) else None
        if isinstance(other, dict) and "env" in other:
            return {**section, "environment": f"{{{{ tasks['{name}'].output }}}}"}
        near = meant(name, (task for task, raw in self.written.items() if isinstance(raw, dict) and "env" in raw))
        is_task = isinstance(name, str) and name in self.written
        if is_task:
            says = f"the task '{name}' is not an env task"
        elif isinstance(name, str):
            says = f"there is no task '{printable(name)}'; environment names an env task"
        else:
            says = f"expected an env task's name, got {show(name)}"
        self.problems.append(Problem(path, says + near))
        return {field: value for field, value in section.items() if field != "environment"}

    def _is_right(self, kind: Kind, section: dict[str, Json], path: Path) -> bool:
        """Check a section, except for the parts that a template decides."""
        try:
            SECTIONS[kind].model_validate(section, context=UNRENDERED)
        except ValidationError as error:
            found = [
                problem
                for problem, value in findings(error, SECTIONS[kind], path)
                if not (isinstance(value, str) and KINDS_OPEN in value and problem.path[-1] not in _NEVER_TEMPLATES)
            ]
            self.problems.extend(found)
            return not found
        return True


def _instead(kind: Kind, raw: Json) -> str:
    """Return the right form for a short form that does not exist; empty if no right one is near."""
    if kind is Kind.JOB and isinstance(raw, str):
        return f"; write {{shell: {json.dumps(raw[:60], ensure_ascii=False)}}}"
    if kind is Kind.JOB and isinstance(raw, list):
        return "; write {argv: […]}"
    if kind is Kind.CALL and isinstance(raw, str):
        return f"; write {{function: {printable(raw)}}}"
    if kind is Kind.ENV and isinstance(raw, (str, list)):
        return "; write {requirements: […]}"
    return ""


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
            return WrittenTask(name, Kind.CALL, task_queues.Lane(""), {})
        needs = self._needs(raw, path)
        says = f"{name in self.closing}{_says(raw)}"
        like = self._right.get(says)
        if like is None:
            before = len(self.problems)
            like = self._task(name, raw, path)
            if like is None:
                return WrittenTask(name, Kind.CALL, task_queues.Lane(""), {}, needs)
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
        lane = task_queues.line_of(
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


def _lane(kind: Kind, section: Mapping[str, Json]) -> task_queues.Lane:
    if kind is Kind.CALL:
        return task_queues.of_app(section["function"].partition(".")[0])
    return task_queues.of_job(section.get("target")) if kind is Kind.JOB else task_queues.Lane(kind.value)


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


def with_sites(
    tasks: tuple[WrittenTask, ...], site: str, written: Mapping[str, Json], problems: list[Problem]
) -> tuple[WrittenTask, ...]:
    """Let the tasks know the site of their run: `site`, or else the one that a task of staging names."""
    naming = [task for task in tasks if site_in(task.lane)]
    if not site and not naming:
        return tasks
    stages = [task for task in naming if task.kind is Kind.STAGE]
    site = site or next((site_in(task.lane) for task in stages), "")
    says = f"staging works where its run has its folder, at site {site}; reach the files of other hosts by sftp:"
    problems.extend(Problem((*task.place, "site"), says) for task in stages if site_in(task.lane) != site)
    tasks = tuple(_at(site, tasks)) if site else tasks
    problems.extend(_far_environments(tasks, written))
    return tasks


def _at(site: str, tasks: Sequence[WrittenTask]) -> Iterator[WrittenTask]:
    policies: dict[int, Policy] = {}  # the tasks of large workflows share theirs
    for task in tasks:
        if task.kind not in SITE_BOUND:
            yield task
            continue
        if id(task.policy) not in policies:
            policies[id(task.policy)] = task.policy.model_copy(update={"run_site": site})
        lane = lane_in(task.lane)
        line = line_of(lane, limits_in(task.lane), site_in(task.lane) or (site if lane in BOUND else ""))
        yield replace(task, lane=line, policy=policies[id(task.policy)])


def _far_environments(tasks: Sequence[WrittenTask], written: Mapping[str, Json]) -> Iterator[Problem]:
    """Yield the jobs whose environment may be built at another site. That of a target is not known here."""
    built_at = {task.name: site_in(task.lane) for task in tasks if task.kind is Kind.ENV}
    for task in tasks:
        site = site_in(task.lane)
        if task.kind is Kind.JOB and "environment" in task.section and (site or lane_in(task.lane) in BOUND):
            name = written[task.name][Kind.JOB]["environment"]
            if built_at.get(name, site) != site:
                says = f"an environment stays where it is built: give this job and '{name}' the same site"
                yield Problem((*task.path, "environment"), says)
