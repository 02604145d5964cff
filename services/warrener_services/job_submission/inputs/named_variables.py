"""Lists the inherited environment variables that a job names. Their values count for its cache key."""

from __future__ import annotations

import re
from collections.abc import Iterable

from warrener.core.shell_and_paths import INHERITED_ENV_VARS
from warrener.model.trace_ids import TRACEPARENT_VARIABLE
from warrener.workflows.job_inputs import JobInputs
from warrener.workflows.spec.task_kinds import JobSpec

_VARIABLE_PATTERN = re.compile(r"\$\{?(\w+)")


def list_command_variables(spec: JobSpec) -> set[str]:
    """Return the variables that a job's commands may expand."""
    text = " ".join([word for command in (spec, spec.before, spec.after) if command for word in command.argv])
    return _drop_own(spec, _VARIABLE_PATTERN.findall(text))


def list_script_variables(spec: JobSpec, inputs: JobInputs) -> set[str]:
    """Return the variables that a job's scripts may read. A name may have `*`."""
    return _drop_own(spec, (word.text for word in inputs.words if word.use == "variable"))


def _drop_own(spec: JobSpec, names: Iterable[str]) -> set[str]:
    """Leave out the variables that the job or Warrener sets, and those that only describe the host."""
    inherited = {name for name in names if not name.startswith("WARRENER_")}
    return inherited.difference(spec.env, spec.secrets, INHERITED_ENV_VARS, [TRACEPARENT_VARIABLE])
