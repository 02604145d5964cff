"""Recognizes the jobs whose results version 0.4 may have got wrong, or may have cached under an incomplete key.

Such a job gets one more part in its key, so it does not find those results. All other jobs keep their keys.
"""

from __future__ import annotations

from warrener.files.patterns import is_recursive
from warrener.workflows.command_words import BACKGROUND_WORD, NOTEBOOK_COMMAND_WORD
from warrener.workflows.job_inputs import JobInputs
from warrener.workflows.spec.task_kinds import JobSpec

_SEARCHING_WORDS = frozenset({".", "./", "$PWD", "find", "-r", "-R"})


def is_revised(spec: JobSpec, inputs: JobInputs, *, has_script_variables: bool, is_in_project: bool) -> bool:
    """Return whether a job needs the part `REVISION_PART`."""
    if has_script_variables or BACKGROUND_WORD in inputs.words or NOTEBOOK_COMMAND_WORD in inputs.words:
        return True
    if any(map(is_recursive, (*spec.inputs, *spec.outputs))) or (spec.outputs and inputs.listed):
        return True
    # A search of the whole project found the old outputs that were moved aside.
    is_swapped = is_in_project and spec.function is None and spec.old_outputs_rule in ("replace", "keep_directories")
    return is_swapped and any(word.text in _SEARCHING_WORDS for word in inputs.words)
