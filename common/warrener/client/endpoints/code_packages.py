"""The client methods that package a workflow's code and upload it to the gateway."""

from __future__ import annotations

import hashlib
import os
from base64 import urlsafe_b64encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from warrener.api.code_packages import MissingChunksResponse
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import as_dict, build_path, is_python_workflow, load_definition
from warrener.core.errors import InvalidRequestError
from warrener.core.json_utils import Json
from warrener.fs.code_package import (
    GIT_PREFIX,
    PACKAGE_CHUNK_BYTES,
    CodePackage,
    build_package,
    check_upload,
    checkout_git_source,
)

if TYPE_CHECKING:
    from warrener.client.requests import WorkflowSource
    from warrener.client.workflow_files import LoadedWorkflow, ParamsReader


class CodePackageApi(ClientApiBase):
    """The client methods that upload code packages."""

    async def prepare(
        self,
        workflow: WorkflowSource,
        *,
        code: Path | str | None = None,
        env: str | None = None,
        project: str | None = None,
    ) -> dict[str, Json]:
        """Upload a workflow's code, and return a definition that is ready for `submit` or `deploy`.

        Args:
            workflow: Anything that `submit` accepts. If `code` is a Git URL, a path is relative to the root of the
                repository.
            code: A directory, or a commit given as `git+URL@COMMIT`. The gateway stores its files.
            env: The name of the set of `values` to use.
            project: The project in which the workflow will run.

        Raises:
            InvalidRequestError: If the code cannot be packaged, or the workflow is missing or invalid.
        """
        self._connection.expect_workflow()
        definition, package = await self._connection.run_blocking(lambda: _prepare_definition(workflow, code, env))
        if package is not None:
            await self.upload_package(package, project=project)
        return definition

    async def _prepare_python(
        self, workflow: WorkflowSource, project: str | None, *, upload: bool = True
    ) -> WorkflowSource:
        """Trace a Python workflow for any parameter values, and upload its code. Return other workflows unchanged."""
        if not is_python_workflow(workflow):
            return workflow
        return (await self._trace(workflow, None, project, upload=upload)).definition.definition

    async def _prepare_python_run(
        self, workflow: WorkflowSource, params: Mapping[str, Any] | None, project: str | None, *, upload: bool = True
    ) -> tuple[WorkflowSource, Mapping[str, Json] | None]:
        """Like `_prepare_python`, but for a single run. Also return the parameters as JSON."""
        if not is_python_workflow(workflow):
            return workflow, params
        loaded = await self._trace(workflow, lambda _: as_dict("params", params), project, upload=upload)
        return loaded.definition.definition, loaded.params

    async def _trace(
        self, workflow: WorkflowSource, read_params: ParamsReader | None, project: str | None, *, upload: bool
    ) -> LoadedWorkflow:
        loaded = await self._connection.run_blocking(lambda: _load_python(workflow, read_params))
        if upload and loaded.package is not None:
            await self.upload_package(loaded.package, project=project)
        return loaded

    async def upload_package(self, package: CodePackage, *, project: str | None = None) -> None:
        """Upload a code package to a project. Only the chunks that the project does not have yet are sent."""
        check_upload(package.content, self._connection.token)
        path, content = build_path("code-packages", package.digest), memoryview(package.content)
        chunks = [content[start : start + PACKAGE_CHUNK_BYTES] for start in range(0, len(content), PACKAGE_CHUNK_BYTES)]
        digests = [hashlib.sha256(chunk).hexdigest() for chunk in chunks]
        while missing := (await self._put(MissingChunksResponse, path, {"chunks": digests}, project=project)).missing:
            for digest in missing:
                body = {"content": urlsafe_b64encode(chunks[digests.index(digest)]).decode()}
                await self._post(object, f"{path}/chunks", body, project=project)


class SubmissionCodeAndValues(NamedTuple):
    """The code package that is submitted with a workflow, and the name of the workflow's `values` set to use (`env`).

    `checkout` is the directory of the Git checkout, if the code comes from Git.
    """

    package: CodePackage | None = None
    env: str | None = None
    checkout: Path | None = None

    @property
    def workflow_fields(self) -> dict[str, Json]:
        """The fields to add to the workflow definition."""
        fields = {"code": None if self.package is None else self.package.code, "values_for": self.env}
        # A checkout is temporary, so it cannot be the workflow's directory.
        no_directory = {} if self.checkout is None else {"directory": None}
        return {name: value for name, value in fields.items() if value is not None} | no_directory

    def resolve_path(self, file: Path | str) -> Path:
        """Return the local path of a workflow file, or raise `InvalidRequestError` if it is not in the checkout."""
        if self.checkout is None:
            return Path(file)
        path = Path(os.path.realpath(self.checkout / file))
        if not path.is_relative_to(self.checkout) or not path.is_file():
            raise InvalidRequestError(
                f"this commit has no file {file}; specify the workflow by its path within the repository"
            )
        return path


@contextmanager
def prepare_attachments(code: Path | str | None, env: str | None) -> Iterator[SubmissionCodeAndValues]:
    """Build a code package from a directory or a Git commit. A checkout exists only while the context is open.

    Raises:
        InvalidRequestError: If the code cannot be checked out or packaged.
    """
    if isinstance(code, str) and code.startswith(GIT_PREFIX):
        with checkout_git_source(code) as (directory, source):
            yield SubmissionCodeAndValues(build_package(directory, source), env, directory)
    else:
        yield SubmissionCodeAndValues(None if code is None else build_package(Path(code)), env)


def _load_python(
    workflow: Any, read_params: ParamsReader | None, attachments: SubmissionCodeAndValues | None = None
) -> LoadedWorkflow:
    from warrener.client.workflow_files import load_python_workflow, load_workflow_file, split_workflow_name

    attachments = attachments or SubmissionCodeAndValues()
    if not isinstance(workflow, (str, Path)):
        return load_python_workflow(workflow, read_params=read_params, overrides=attachments.workflow_fields)
    path, name = split_workflow_name(workflow)
    return load_workflow_file(
        attachments.resolve_path(path), name, read_params=read_params, overrides=attachments.workflow_fields
    )


def _prepare_definition(
    workflow: WorkflowSource, code: Path | str | None, env: str | None
) -> tuple[dict[str, Json], CodePackage | None]:
    from warrener.workflows.loader import load_workflow

    with prepare_attachments(code, env) as attachments:
        if is_python_workflow(workflow):
            loaded = _load_python(workflow, None, attachments)
            return loaded.definition.definition, loaded.package or attachments.package
        if isinstance(workflow, (str, Path)):
            return load_workflow(
                attachments.resolve_path(workflow), str(workflow), overrides=attachments.workflow_fields
            ).definition, attachments.package
        return load_definition(workflow) | attachments.workflow_fields, attachments.package
