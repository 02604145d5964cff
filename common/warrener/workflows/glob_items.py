"""Lists the files that the glob of a `for_each` matches. A staging worker does this when the map starts."""

from __future__ import annotations

from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import is_external_path, normalize_path
from warrener.files.base import UploadedFiles, WaitReporter
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.fs.site_layout import SiteLayout
from warrener.transfers.base import ObjectStoreTransfer
from warrener.workflows.job_inputs import match_source_paths, suggest_path
from warrener.workflows.planning.map_items import GlobListingSpec
from warrener.workflows.spec.globs import match_glob, to_star_pattern


class UnusableNameError(TaskFailedError):
    """A file that matches a glob has a name that cannot be declared as an input of a job."""


def list_glob_items(
    spec: GlobListingSpec, upstream: FileView | None, access: LocalAccess, upload: UploadedFiles | None = None
) -> dict[str, Json]:
    """Return the items of a glob by path, sorted by path. This blocks on disk I/O.

    Args:
        spec: The glob, with its templates rendered.
        upstream: The outputs of the upstream tasks, or None to list only the files that exist before the run.
        access: The paths that this host may read.
        upload: The files that were uploaded with the workflow.

    Raises:
        TaskFailedError: If nothing matches, if a matching name cannot be used as an item, or if this host may not read
            the files.
        OSError: If a directory cannot be examined.
    """
    pattern = normalize_path(to_star_pattern(spec.pattern))
    paths, places = list[str](), list[str]()
    if spec.in_run and upstream is not None and not is_external_path(pattern):
        depth = pattern.count("/") + 1
        paths += {"/".join(entry.path.split("/")[:depth]) for entry in upstream.select(pattern)}
        places.append("the outputs of the upstream tasks")
    hint, sources = "", list[str]()
    if upload is not None and not is_external_path(pattern):
        sources += upload.manifest.match(pattern)
        places.append("the uploaded files")
    if (base := _get_source_directory(spec, access, is_optional=bool(places or spec.code))) is not None:
        fixed = pattern.partition("*")[0].rpartition("/")[0]
        access.resolve(base / fixed)  # Do not reveal whether a forbidden file exists.
        for path in match_source_paths(base, pattern):
            access.resolve(base / path)
            sources.append(path)
        places.append(fixed or "/" if pattern.startswith("/") else str(spec.directory))
        hint = suggest_path(base, fixed) if fixed and not sources else ""
    paths += (path for path in sources if upstream is None or not upstream.is_replaced(path))
    return _build_items(spec, paths, f"in {' or in '.join(places) or 'the uploaded files'}{hint}")


async def list_remote_glob_items(
    spec: GlobListingSpec, site: SiteLayout, report_wait: WaitReporter = lambda _: None, *, wait_for_host: bool = True
) -> dict[str, Json] | None:
    """Return the items of an absolute glob whose jobs run on a remote target, or None for any other glob.

    A glob inside the workflow's directory is also left to `list_glob_items`, which raises the same errors.
    """
    from warrener.core.ids import DEFAULT_PROJECT
    from warrener.files.base import wait_reporter
    from warrener.files.relay import RelayedStore, list_hosts
    from warrener.fs.project_roots import current_project
    from warrener.fs.threads import run_in_thread

    if not spec.pattern.startswith("/") or spec.pattern.startswith(f"{spec.directory}/"):
        return None
    if (host := (await run_in_thread(list_hosts, site)).get(spec.task_queue)) is None:
        return None
    wait_reporter.set(report_wait)
    store = RelayedStore(site, current_project.get() or DEFAULT_PROJECT, host.store, can_wait=wait_for_host)
    return _build_items(spec, await store.match_paths(normalize_path(to_star_pattern(spec.pattern))), f"on {host.host}")


async def list_url_glob_items(spec: GlobListingSpec, transfer: ObjectStoreTransfer) -> dict[str, Json]:
    """Return the items of a glob in an object store. Raises `TaskFailedError` like `list_glob_items`."""
    return _build_items(spec, [*await transfer.match(normalize_path(to_star_pattern(spec.pattern)))], "in its bucket")


def _build_items(spec: GlobListingSpec, paths: list[str], where: str) -> dict[str, Json]:
    """Return the items for those paths that match a glob. `where` ends the error message if there are none."""
    items = match_glob(spec.pattern, paths)
    if not items:
        raise TaskFailedError(FailureCause.ERROR, f"no file matches {spec.pattern} {where}")
    for path in items:
        _validate_name(path)
    return items


def _get_source_directory(spec: GlobListingSpec, access: LocalAccess, *, is_optional: bool) -> Path | None:
    if spec.pattern.startswith("/"):
        return Path("/")
    try:
        return access.resolve_workflow_directory(spec.directory, spec.directory_inode)
    except TaskFailedError:
        if spec.needs_directory or not is_optional:
            raise
        return None


def _validate_name(path: str) -> None:
    """Reject the names that cannot be declared as an input of a job."""
    if "*" in path:
        reason = "contains *, which inputs and outputs would treat as a wildcard"
    elif "\n" in path:
        reason = "contains a line break"
    elif path.encode(errors="replace").decode() != path:
        reason = "is not valid UTF-8"
    else:
        return
    raise UnusableNameError(FailureCause.ERROR, f"the file name {path!a} {reason}; rename the file")
