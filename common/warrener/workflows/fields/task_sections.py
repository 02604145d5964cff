"""The section of a task, checked as far as its templates allow."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass

from pydantic import ValidationError

from warrener.kinds import Kind
from warrener.values.json_text import Json
from warrener.values.problems import Path, Problem, findings, meant, printable, show
from warrener.workflows.fields.checks import without_not_built
from warrener.workflows.fields.task_fields import TaskFields
from warrener.workflows.resources import AskedResources
from warrener.workflows.sections import OPEN, SECTIONS, UNRENDERED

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
                if not (isinstance(value, str) and OPEN in value and problem.path[-1] not in _NEVER_TEMPLATES)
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
