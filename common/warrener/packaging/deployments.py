"""Decides what a deployment uploads, and stops one that would freeze data without being asked to.

A deployment keeps its upload for all of its runs. That is right for code. A workflow that starts by itself usually
expects new data, however, and would succeed every night with the copy from the day of its deployment.
"""

from __future__ import annotations

from collections.abc import Mapping

from warrener.core.errors import Choice, ChoiceRequiredError
from warrener.files.manifest import Entry, drop_volatile
from warrener.files.patterns import iter_parents
from warrener.files.workspace import format_names
from warrener.formats.json_utils import Json
from warrener.fs.notebooks import NOTEBOOK_SUFFIX
from warrener.model.run_states import RerunChoice
from warrener.packaging.uploads import Upload
from warrener.workflows.job_inputs import is_code
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.application import list_example_params
from warrener.workflows.spec.directory import to_wildcards
from warrener.workflows.templates import TEMPLATE_OPEN

_AUTOMATIC_STARTS = {"schedule": "a schedule", "on": "a trigger"}
_CHOICES = (
    Choice.build("Pin this copy", ["warrener", "deploy", "FILE"], [RerunChoice.PIN_DATA], ()),
    Choice.build(
        "Read the data from a shared disk, a bucket or a URL (see docs/how-to/live-data.md), and then repeat",
        ["warrener", "deploy", "FILE"],
        (),
        (),
    ),
)


def list_deployment_params(definition: WorkflowDefinition) -> list[Mapping[str, Json] | None]:
    """Return the sets of parameters with which to look for the files of a deployment's runs.

    A run can be planned only if its required parameters have values, so they get examples. The last set is None, which
    stands for any other values.
    """
    fields = definition.definition
    param_sets = list_example_params(definition.params, (fields.get("application") or {}).get("params", ()))
    for start in (fields[name] for name in _AUTOMATIC_STARTS if isinstance(fields.get(name), dict)):
        params = dict(param_sets[0])
        for name, value in (start.get("params") or {}).items():
            if TEMPLATE_OPEN not in repr(value):
                params[name] = value
            elif isinstance(value, str) and _is_path_pattern(to_wildcards(value)):
                params[name] = to_wildcards(value)
        param_sets.append(params)
    return [*param_sets, None]


def _is_path_pattern(text: str) -> bool:
    return bool(text.strip("*/")) and ("/" in text or "." in text)


def check_frozen_data(definition: WorkflowDefinition, upload: Upload | None, pinned: Upload | None) -> None:
    """Raise `ChoiceRequiredError` if a workflow with a schedule or a trigger would get a copy of data.

    Args:
        definition: The workflow, with its directory on this host.
        upload: The files that replace this directory.
        pinned: The part of them that the user has asked for: a Python package, `--dir` or a commit.
    """
    starts = [text for name, text in _AUTOMATIC_STARTS.items() if definition.definition.get(name)]
    if starts and upload is not None and (data := _list_data(upload, pinned)):
        error = ChoiceRequiredError(
            f"{definition.name} was not deployed: it has {starts[0]}, and its workers cannot read "
            f"{definition.directory}, so all of its runs would use today's copy of {format_names(data)}",
            _CHOICES,
        )
        error.add_note(f'In Python, pin the copy with choose=["{RerunChoice.PIN_DATA}"].')
        raise error


def _list_data(upload: Upload, pinned: Upload | None) -> list[str]:
    """Return the files that are not code, and the empty directories, which would stay empty."""
    parents = {parent for entry in upload.manifest for parent in iter_parents(entry.path)}
    sources = (entry for entry in drop_volatile(upload.manifest) if entry.path not in parents)
    return sorted(
        f"{entry.path}/" if entry.kind == "directory" else entry.path
        for entry in sources
        if (pinned is None or entry.path not in pinned.manifest.entries) and not _is_program(entry)
    )


def _is_program(entry: Entry) -> bool:
    return is_code(entry) or entry.path.endswith(NOTEBOOK_SUFFIX)
