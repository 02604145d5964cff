"""Gives a Pod its job's files from a volume that the worker also sees.

The Pod gets the same mounts as a local container, at the paths that they have for the worker. It never gets the whole
volume, which may also hold other runs and Warrener's own keys.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.targets.attempt_creation import prepare_checkpoint
from warrener.targets.base import ContainerMount, Job

_MAX_MOUNTS: Final = 100
"""Above this number, the directories of inputs are mounted instead. The kubelet starts a process for each mount."""


def attach_volume(pod_spec: dict[str, Any], job: Job, source: Mapping[str, Any], root: Path) -> None:
    """Add a job's mounts to its Pod, and create the directories that they need. This function blocks.

    Args:
        pod_spec: The result of `build_pod_spec`.
        job: The job, with the worker's paths.
        source: A Kubernetes volume source, such as `{"persistentVolumeClaim": {"claimName": "data"}}`.
        root: Where the worker sees the volume's top directory.

    Raises:
        TaskFailedError: If the job needs a path outside the volume, or a directory cannot be created.
    """
    try:
        mounts = [_build_mount(mount, Path(root).resolve(), n) for n, mount in enumerate(_list_mounts(job))]
        prepare_checkpoint(job)
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"cannot prepare the job's files on the volume: {error}") from error
    pod_spec["volumes"].append({**source, "name": "shared"})
    pod_spec["containers"][0]["volumeMounts"] += mounts


def _list_mounts(job: Job) -> list[ContainerMount]:
    """Return a job's mounts with parents first, and without those that a parent already provides."""
    directory = str(Path(job.directory).absolute())
    mounts = [ContainerMount(directory, directory, is_writable=True), *(job.container.mounts if job.container else ())]
    run_dir = Path((job.container and job.container.run_dir) or directory).absolute()
    mounts = sorted(dict.fromkeys(mounts), key=lambda mount: not mount.is_writable)
    wanted: dict[Path, ContainerMount] = {}
    for mount in mounts:
        path = Path(mount.path)
        source = Path(mount.source)
        is_plain_file = path == source and path.is_file() and not path.is_symlink()
        # A directory above the run directory would expose the whole site.
        if len(mounts) > _MAX_MOUNTS and is_plain_file and path.parent not in run_dir.parents:
            wanted.setdefault(path.parent, ContainerMount(str(path.parent), str(path.parent)))
        elif mount.is_writable or (mount.source and source.exists()):
            wanted.setdefault(path, mount)
    needed: dict[Path, ContainerMount] = {}
    for path, mount in sorted(wanted.items()):
        outer = next((needed[parent] for parent in path.parents if parent in needed), None)
        is_visible = outer is not None and Path(outer.source, path.relative_to(outer.path)) == Path(mount.source)
        if outer is None or not is_visible or outer.is_writable < mount.is_writable:
            needed[path] = mount
    return [*needed.values()]


def _build_mount(mount: ContainerMount, root: Path, number: int) -> dict[str, Any]:
    if not mount.source:
        return {"name": "scratch", "mountPath": mount.path, "subPath": f"empty-{number}"}
    source = Path(mount.source).resolve()
    if not source.is_relative_to(root):
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"the job needs {source}, but Pods see only the shared volume at {root}; "
            "move it there, or remove `volume` and set `storage` to send files through a bucket",
        )
    if mount.is_writable:
        source.mkdir(parents=True, exist_ok=True)  # The kubelet would create it as root.
    sub_path = "/".join(source.relative_to(root).parts)
    return {"name": "shared", "mountPath": mount.path, "subPath": sub_path, "readOnly": not mount.is_writable}
