"""The stores and directories that both the examination of a job's inputs and its staging use."""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cachetools import LRUCache

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shared_lookups import share
from warrener.files.base import JobHost, WaitReporter
from warrener.files.local_access import LocalAccess
from warrener.files.run_files import RunFiles, SiteFiles
from warrener.files.workspace import get_job_dir
from warrener.formats.json_utils import Json
from warrener.messages.dispatches import Dispatch
from warrener.sdk.encoding import TAG, VALUE
from warrener.workflows.source_versions import SourceVersions
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.building.inherited_env import activate_project
from warrener_services.job_submission.inputs.url_inputs import UrlInputFetcher
from warrener_services.job_submission.project.project_writes import ProjectWrites

if TYPE_CHECKING:
    from warrener.targets.sandbox import Sandbox


_MAX_CACHED_RUNS = 64


class JobStorage:
    """Where one worker's jobs work, and where their files come from.

    Args:
        host: Where the jobs work.
        stores: The stores that the worker can reach.
        access: The files outside the site that jobs may use.
        url_inputs: Downloads the inputs that are URLs.
        default_image: The image of jobs without an environment, if the target runs every job in a container.
        sandbox: The sandbox of the jobs. With it, they cannot use the worker to reach files that they do not see.
        is_personal: Whether the worker belongs to the user's own server.
    """

    def __init__(
        self, host: JobHost, stores: SiteFiles, access: LocalAccess,
        url_inputs: UrlInputFetcher, *, default_image: str = "", sandbox: Sandbox | None = None,
        is_personal: bool = False,
    ) -> None:  # fmt: skip
        self.host = host
        self.stores = stores
        self.access = access
        self.sandbox = sandbox
        self._is_personal = is_personal
        self.writes = ProjectWrites(stores.site)
        self.url_inputs = url_inputs
        self.default_image = default_image
        self._versions = LRUCache[str, SourceVersions](_MAX_CACHED_RUNS)

    def open(self, dispatch: Dispatch, report_wait: WaitReporter = lambda _: None) -> RunFiles:
        """Return the files of an attempt's run."""
        return self.stores.open(
            dispatch.project, report_wait, run_site=dispatch.run_site, upload_link=dispatch.code_address
        )

    def activate_project(self, inherited: Mapping[str, str], directory: str | None) -> Mapping[str, str]:
        """Return the variables of a job, given those that it inherits and its workflow's directory."""
        return activate_project(inherited, directory) if self._is_personal else inherited

    def open_versions(self, dispatch: Dispatch) -> SourceVersions:
        """Return the versions of the sources that an attempt's run has used."""
        if dispatch.run not in self._versions:
            self._versions[dispatch.run] = SourceVersions(self.stores.site.sources_dir / dispatch.run)
        return self._versions[dispatch.run]

    def get_project_dir(self, spec: JobSpec) -> Path | None:
        """Return the workflow's directory if a job works there, or None if it has a private directory. This blocks."""
        if not spec.prefers_project_dir:
            return None
        try:
            if self.host.is_local and self.sandbox is None:
                resolve = partial(self.access.resolve_workflow_directory, spec.directory, spec.directory_inode)
                return share(("project", spec.directory, spec.directory_inode), resolve)
            problem = "it runs in a sandbox" if self.sandbox else f"its target {self.host.name} has its own file system"
        except TaskFailedError as error:
            problem = str(error)
        if spec.workdir is None:
            return None
        message = f"the task has `workdir: project`, but {problem}; or declare its files, and set `workdir: private`"
        raise TaskFailedError(FailureCause.REJECTED, message)

    def adapt_arguments(self, spec: JobSpec) -> JobSpec:
        """Return a job with relative paths in its function's arguments for what is sent to its host. This blocks."""
        if self.host.is_local or spec.function is None or spec.directory is None:
            return spec
        prefix = f"{spec.directory}/"

        def convert(node: Json) -> Json:
            if not isinstance(node, dict):
                return [*map(convert, node)] if isinstance(node, list) else node
            path = node.get(VALUE) if node.get(TAG) == "Path" else None
            if isinstance(path, str) and path.startswith(prefix) and ".." not in path.split("/"):
                return {**node, VALUE: path.removeprefix(prefix)} if os.path.lexists(path) else node
            return {key: convert(value) for key, value in node.items()}

        return spec.model_copy(update={"kwargs": convert(spec.kwargs)})

    def get_job_dir(self, dispatch: Dispatch, spec: JobSpec) -> Path:
        """Return a job's working directory on its host. This blocks."""
        return self.get_project_dir(spec) or get_job_dir(self.host.site, dispatch.ref, spec.inputs)
