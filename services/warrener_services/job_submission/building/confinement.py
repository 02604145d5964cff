"""Decides which image and which files a job gets in a sandbox, or in a worker pool that requires containers.

An engine resolves the source of a mount when each step starts, long after the worker could have checked it. A confined
job therefore gets only mounts whose paths no submitter can change: its own directories, and whole staging roots, in
which symlinks are resolved inside the container. All other inputs are copied.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Sequence
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.targets.attempt_creation import get_output_dir
from warrener.targets.base import ContainerMount
from warrener.targets.environments.image_references import DIGEST_PATTERN, REFERENCE_PATTERN
from warrener.targets.environments.images import SIF_NAME, get_engine_marker
from warrener.targets.environments.lifecycle import get_project_marker, get_sandbox_marker
from warrener.targets.sandbox import Sandbox
from warrener.workflows.spec.confinement import build_confinement_error
from warrener.workflows.spec.task_kinds import EnvironmentTaskOutput, JobSpec
from warrener_services.job_submission.building.job_builder import MISSING_ENVIRONMENT_MESSAGE, get_checkpoint_dir


def build_sandbox(
    sandbox: Sandbox, site: SiteLayout, dispatch: Dispatch, spec: JobSpec, code_dirs: Sequence[Path]
) -> list[str]:
    """Return the `sandbox` of a job whose inputs have been staged, and which also reads `code_dirs`. This blocks."""
    work_dir = site.get_attempt_work_dir(dispatch.ref)
    project = dispatch.project
    readable = [*code_dirs]
    readable += [site.get_store_dir(project)] if spec.input_mode == "symlink" else []
    if spec.environment is not None:  # A submitter can forge its path. The job reports an environment that it lacks.
        directory = site.environments_dir / Path(spec.environment.path).name
        readable += [directory] if os.path.lexists(directory / get_project_marker(project)) else []
    output_dir = Path(get_output_dir(site.attempts_dir / dispatch.ref.file_name))
    writable = [work_dir / "files", work_dir / "results", output_dir]
    writable += [get_checkpoint_dir(site, dispatch)] if spec.checkpoint else []
    return sandbox.build_command(work_dir, readable, writable)


def check_image(environment: EnvironmentTaskOutput | None, site: SiteLayout, project: str) -> None:
    """Raise `TaskFailedError` unless an environment is an image that this site has pulled for a project. This blocks.

    A submitter can supply the output of an env task, for example by skipping it, and it names the program to run.
    """
    if environment is None or environment.manager != "container":
        raise build_confinement_error("it has no image; add `container: IMAGE`")
    directory = Path(environment.path)
    details = environment.details
    engine = details.get("engine")
    image = str(details.get("image", ""))
    if engine in ("apptainer", "singularity"):
        is_valid = not image and details.get("file") == SIF_NAME
    else:
        # Podman would take a name such as `dir:etc` for a path, so a name must have its registry and digest.
        found = REFERENCE_PATTERN.fullmatch(image)
        is_exact = bool(DIGEST_PATTERN.fullmatch(image) or (found and found["registry"] and found["digest"]))
        is_valid = is_exact and engine in ("docker", "docker-rootless", "podman")
    is_valid = is_valid and bool(directory.name) and not get_sandbox_marker(directory).exists()
    if not is_valid or directory.parent not in (site.environments_dir.absolute(), site.environments_dir.resolve()):
        raise build_confinement_error("its image was not pulled by an env task at this site; submit a new run")
    if not all(
        os.path.lexists(directory / name) for name in (get_project_marker(project), get_engine_marker(str(engine)))
    ):
        raise TaskFailedError(FailureCause.ENV, f"{MISSING_ENVIRONMENT_MESSAGE}: {directory}")


def list_root_mounts(inputs: Sequence[ContainerMount], access: LocalAccess) -> list[ContainerMount]:
    """Return read-only mounts of the current project's staging roots that contain some inputs. This blocks.

    Raises:
        TaskFailedError: If such a root also contains files of the worker.
    """
    paths = {Path(name) for mount in inputs for name in (mount.path, mount.source)}
    roots = {path for root in access.list_roots() for path in (root.absolute(), root.resolve())}
    private = (*access.forbidden, Path(tempfile.gettempdir()).resolve())
    mounts = []
    for root in sorted(roots):
        # Whoever can write to a root could replace another root inside it.
        if not roots.isdisjoint(root.parents) or not any(path.is_relative_to(root) for path in paths):
            continue
        if exposed := next((path for path in private if path.is_relative_to(root.resolve())), None):
            raise build_confinement_error(
                f"its inputs are in the staging root {root}, which contains the worker's directory {exposed}; "
                f"ask an administrator to separate them in {access.setting}"
            )
        mounts.append(ContainerMount(str(root), str(root.resolve())))
    return mounts
