"""The allow list of a worker pool that requires containers.

Such a pool *confines* its tasks: no code of a submitter runs on the host. The parser uses this list to route tasks, the
gateway to reject submissions, and the worker to check each rendered dispatch. Only the last of these is a security
boundary. A new task kind or field is rejected until it is added here. See docs/decisions/worker-pools.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.files import FILES_FIELD
from warrener.model.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.model.task_queues import LOCAL_TARGET
from warrener.workflows.spec.task_kinds import DIRECTORY_FIELDS
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.compiler import iter_strings

if TYPE_CHECKING:
    from warrener.files.local_access import LocalAccess
    from warrener.messages.dispatches import Dispatch

# `init`, `config` and `setup` come from the targets file. The parser rejects them in a workflow.
_ALLOWED_FIELDS: Mapping[str, frozenset[str]] = {
    TaskKind.ENV: frozenset({"container", "target", "init", "config", "pinned", "pinned_digest"}),
    TaskKind.JOB: DIRECTORY_FIELDS | {
        "argv", "shell", "before", "after", "env", "secrets", "environment", "files", "resources", "inputs", "produced",
        "outputs", "temporary", "file_layout", "target", "setup", "code", "notice", "upstream_outputs", "workdir",
        "input_mode", "companion_outputs", "index_hint", "optional", "script", "params", "log", "config", "rule",
        "value_types", "caller_env", "secret_words", "templates", "rendered_files", "unquoted",
        "wildcards", "file_groups", "timeout", "old_outputs",
    },
}  # fmt: skip
_ADVICE = {
    **dict.fromkeys(("pip", "conda", "packages", "modules", "program"), "put the software into an image"),
    "function": "run the code as a command",
    "checkpoint": "split the work into tasks that pass their state on as outputs",
}


def find_host_requirement(kind: str, spec: Mapping[str, Any]) -> str | None:
    """Return why a task cannot be confined and what to change, or None if it can.

    Args:
        kind: The task's kind.
        spec: Its kind-specific fields. A template is assumed to produce an allowed value.
    """
    if kind == TaskKind.STAGE or kind in WORKERLESS_KINDS:
        return None
    if kind not in _ALLOWED_FIELDS:
        return f"a `{kind}` task runs inside its worker; use a job with `container: IMAGE`"
    if others := [name for name, value in spec.items() if name not in _ALLOWED_FIELDS[kind] and _is_set(value)]:
        name = next((name for name in _ADVICE if name in others), others[0])
        return f"it uses `{name}`; {_ADVICE.get(name, 'remove that field')}"
    if spec.get("target") not in (None, LOCAL_TARGET):
        return "it has a `target`; remove it"
    if not spec.get("container" if kind == TaskKind.ENV else "environment"):
        return "it has no image; add `container: IMAGE`"
    return _find_unsafe_path(spec)


def _is_set(value: object) -> bool:
    return value not in (None, False, [], ())


def _find_unsafe_path(spec: Mapping[str, Any]) -> str | None:
    from warrener.targets.environments.image_references import REFERENCE_PATTERN

    if spec.get("workdir") not in (None, "private"):
        return "it has `workdir: project`; declare its inputs and outputs instead"
    image = str(spec.get("container", "")).removeprefix("docker://")
    if image and TEMPLATE_OPEN not in image and not REFERENCE_PATTERN.fullmatch(image):
        return "its image is a SIF file; push it to a registry as an OCI image"
    if any(".." in name.split("/") for _, name in iter_strings(spec.get("inputs", []), ())):
        return "an input starts with ../; use its absolute path"
    return None


def check_dispatch(dispatch: Dispatch) -> None:
    """Raise `TaskFailedError` if a dispatch must be confined, but asks for something that is not on the allow list."""
    if not dispatch.is_confined:
        return
    request = dispatch.body.get(FILES_FIELD)
    queries = () if request is None else request.get("queries", ())
    for body in [dispatch.body] if request is None else [query["job"] for query in queries if "job" in query]:
        if reason := find_host_requirement(dispatch.task_kind, body):
            raise build_confinement_error(reason)
    if TEMPLATE_OPEN in str(dispatch.body.get("container")):  # The dispatch is rendered, so this is part of a path.
        raise build_confinement_error("its image has an invalid name; use one from a registry")


def confine_container(dispatch: Dispatch) -> Dispatch:
    """Return a task with an image as a confined one, or raise `TaskFailedError`. No engine can run in a sandbox."""
    if reason := find_host_requirement(dispatch.task_kind, dispatch.body):
        raise TaskFailedError(FailureCause.REJECTED, f"a worker with a sandbox confines containers, but {reason}")
    confined = dispatch.model_copy(update={"is_confined": True})
    check_dispatch(confined)
    return confined


def check_access(access: LocalAccess) -> None:
    """Raise `TaskFailedError` if a worker would use any file of its host for a workflow."""
    if access.trusts_workflows:
        raise build_confinement_error(
            "this worker lets workflows use any directory; start it with WARRENER_TRUST_WORKFLOW_DIRECTORIES=false"
        )


def build_confinement_error(reason: str) -> TaskFailedError:
    """Return the error with which a worker rejects a task. It is not retried."""
    return TaskFailedError(FailureCause.REJECTED, f"its worker pool requires containers, but {reason}")
