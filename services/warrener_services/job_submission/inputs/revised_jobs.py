"""Recognizes the jobs whose results version 0.4 may have got wrong, or may have cached under an incomplete key.

Such a job gets one more part in its key, so it does not find those results. All other jobs keep their keys.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Mapping

from warrener.files.patterns import is_recursive
from warrener.model.package_changes import LISTED_PART, REVISION_PART
from warrener.workflows.command_words import BACKGROUND_WORD, IPYTHON_WORD
from warrener.workflows.job_inputs import JobInputs
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.inputs.named_variables import list_command_variables, list_script_variables

_SEARCHING_WORDS = frozenset({".", "./", "$PWD", "find", "-r", "-R"})


def is_revised(spec: JobSpec, inputs: JobInputs, *, is_in_project: bool) -> bool:
    """Return whether a job needs the part `REVISION_PART`."""
    if BACKGROUND_WORD in inputs.words or list_script_variables(spec, inputs):
        return True
    if spec.notebook is not None and (spec.params or IPYTHON_WORD in inputs.words):
        return True
    if any(map(is_recursive, (*spec.inputs, *spec.outputs))) or (spec.outputs and inputs.listed):
        return True
    # A search of the whole project found the old outputs that were moved aside.
    is_swapped = is_in_project and spec.function is None and spec.old_outputs_rule in ("replace", "keep_directories")
    return is_swapped and any(word.text in _SEARCHING_WORDS for word in inputs.words)


def drop_wider_inputs(spec: JobSpec, inputs: JobInputs, parts: Mapping[str, str]) -> dict[str, str]:
    """Return the parts of a job's digest without those that version 0.4 did not have."""
    variables = {part for name in list_script_variables(spec, inputs) for part in fnmatch.filter(parts, f"${name}")}
    variables -= {f"${name}" for name in list_command_variables(spec)}
    wider = {REVISION_PART, *variables, *(LISTED_PART + pattern for pattern in inputs.listed)}
    return {name: value for name, value in parts.items() if name not in wider}
