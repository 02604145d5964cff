"""The client methods that upload a workflow's files to the gateway."""

from __future__ import annotations

import os
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from io import BytesIO
from itertools import islice
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

from warrener.client.endpoints.in_place import InPlaceApi
from warrener.client.requests import (
    LARGE_TIMEOUT_S,
    HttpRequest,
    as_dict,
    build_path,
    is_python_workflow,
    load_definition,
)
from warrener.client.transfer_progress import ProgressMessages, TransferProgress
from warrener.core.errors import InvalidRequestError
from warrener.files.manifest import VARIABLES_DIR, Entry, Manifest, parse_entry
from warrener.formats.json_utils import Json
from warrener.model.run_states import RerunChoice
from warrener.model.users import TokenScanner

if TYPE_CHECKING:
    from warrener.client.requests import WorkflowSource
    from warrener.client.workflow_files import LoadedWorkflow, ParamsReader
    from warrener.packaging.uploads import Upload

ANY_PARAMS: Sequence[Mapping[str, Json] | None] = (None,)
"""The `param_sets` of a deployment, whose runs can have any parameters."""
_PART_BYTES = 1024 * 1024
_MAX_TOKEN_BYTES = 1024


class UploadApi(InPlaceApi):
    """The client methods that upload files."""

    _sealed_key: tuple[str, str | None, str] = ("", None, "")

    async def prepare(
        self,
        workflow: WorkflowSource,
        *,
        code: Path | str | None = None,
        env: str | None = None,
        project: str | None = None,
        choose: Sequence[str] = (),
    ) -> dict[str, Json]:
        """Upload a workflow's files, and return a definition that is ready for `submit` or `deploy`.

        If the workers cannot read the directory of a workflow file, the files that it may read there are included.

        Args:
            workflow: Anything that `submit` accepts. If `code` is a Git URL, a path is relative to the root of the
                repository.
            code: A directory, or a commit given as `git+URL@COMMIT`, all of whose files are uploaded.
            env: The name of the set of `values` to use.
            project: The project in which the workflow will run.
            choose: As for `deploy`.

        Raises:
            ChoiceRequiredError: As for `deploy`.
            InvalidRequestError: If a file cannot be uploaded, or the workflow is missing or invalid.
            ConflictError: If the files exceed the project's quota.
        """
        self._connection.expect_workflow()
        loaded = await self._connection.run_blocking(partial(_load_with_code, workflow, code, env))
        if not isinstance(loaded, tuple):
            return await self.upload_workflow(loaded, ANY_PARAMS, project=project, choose=choose)
        if loaded[1] is not None:
            await self.upload(loaded[1], project=project)
        return loaded[0]

    async def _prepare_file(
        self, workflow: WorkflowSource, param_sets: Sequence[Mapping[str, Json] | None], project: str | None, *,
        dry_run: bool = False, choose: Sequence[str] = (),
    ) -> WorkflowSource:  # fmt: skip
        """Load and upload a file or a Python workflow, and return its definition. Leave others unchanged."""
        if not (is_python_workflow(workflow) or isinstance(workflow, (str, Path))):
            return workflow
        loaded = await self._connection.run_blocking(partial(_load, workflow, None))
        return await self.upload_workflow(loaded, param_sets, project=project, dry_run=dry_run, choose=choose)

    async def _prepare_run(
        self, workflow: WorkflowSource, params: Mapping[str, Any] | None, project: str | None
    ) -> tuple[WorkflowSource, Mapping[str, Json] | None]:
        """Like `_prepare_file`, but for a single run. Also return its parameters as JSON."""
        if not is_python_workflow(workflow):
            return await self._prepare_file(workflow, [as_dict("params", params)], project), params
        return await self._prepare_python(workflow, lambda _: as_dict("params", params), project)

    async def _prepare_python(
        self, workflow: WorkflowSource, read_params: ParamsReader, project: str | None
    ) -> tuple[dict[str, Json], Mapping[str, Json]]:
        loaded = await self._connection.run_blocking(partial(_load, workflow, read_params))
        return await self.upload_workflow(loaded, project=project), loaded.params

    async def upload_workflow(
        self,
        workflow: LoadedWorkflow,
        param_sets: Iterable[Mapping[str, Json] | None] | None = None,
        *,
        project: str | None = None,
        target: str | None = None,
        dry_run: bool = False,
        on_progress: ProgressMessages | None = None,
        choose: Sequence[str] = (),
    ) -> dict[str, Json]:
        """Upload what a loaded workflow needs on this server, and return the definition to submit.

        Args:
            workflow: The workflow.
            param_sets: The parameters of its runs, if not its own. None among them stands for unknown ones.
            project: The project in which it will run.
            target: The name of the target of its runs, unless that is the server's default.
            dry_run: Whether to return the definition without uploading anything.
            on_progress: Receives messages for the user, if source files are uploaded.
            choose: `local-files` or `remote-files`, if the workflow runs in place on another host, and files have
                changed on both sides. `pin-data`, if a schedule or a trigger is to use a copy of its data files.
        """
        from warrener.client.overrides import add_overrides
        from warrener.workflows.spec.value_types import add_value_types

        workflow = await self._connection.run_blocking(partial(add_overrides, workflow, self._connection.configuration))
        self._connection.expect_workflow()
        workflow = await self._connection.run_blocking(partial(self._add_project_environment, workflow, target))
        definition = workflow.definition.definition
        upload = workflow.package
        is_deployment = param_sets is ANY_PARAMS
        configuration = () if is_deployment else workflow.configuration  # A deployment keeps its values.
        is_single_run = param_sets is None
        if is_deployment:
            from warrener.packaging.deployments import list_deployment_params

            param_sets = list_deployment_params(workflow.definition)
        param_sets = [*(param_sets or [workflow.params])]
        # The users of a deployed application must not share a directory, so it always gets its files as an upload.
        is_offered = "application" in definition and is_deployment and "directory_inode" in definition
        is_in_place = not is_offered and self._is_in_place(workflow)
        is_shared = is_in_place or (not is_offered and await self._is_directory_shared(definition, project))
        if is_in_place:
            definition = await self._send_project(
                workflow,
                param_sets,
                choose=choose,
                on_progress=on_progress,
                dry_run=dry_run,
                checks_inputs=is_single_run,
            )
        elif not is_shared:
            from warrener.packaging.uploads import replace_directory

            definition, upload = await self._connection.run_blocking(
                partial(replace_directory, workflow.definition, param_sets, upload)
            )
            if is_deployment and RerunChoice.PIN_DATA not in choose:
                from warrener.packaging.deployments import check_frozen_data

                await self._connection.run_blocking(
                    partial(check_frozen_data, workflow.definition, upload, workflow.package)
                )
        if upload is not None:
            from warrener.packaging.uploads import admit_declared_files

            upload = replace(upload, left_out={}) if is_shared and workflow.definition.directory else upload
            upload = await self._connection.run_blocking(
                partial(admit_declared_files, upload, workflow.definition, param_sets)
            )
            upload.check_files(is_local=self._connection.is_local, is_embedded=self._connection.is_embedded)
        if upload is not None and not dry_run:
            await self.upload(upload, project=project, on_progress=on_progress if upload.paths else None)
        definition = add_value_types(definition, workflow.value_types)
        if workflow.state_key and not dry_run:
            definition["state_key"] = await self.seal_state_key(workflow.state_key, project=project)
        return {**definition, "configuration_files": [*configuration]} if configuration else definition

    async def seal_state_key(self, key: str, *, project: str | None = None) -> str:
        """Return the `state_key` for a definition whose values have been encrypted with a key."""
        from warrener.api.uploads import SealedKeyView

        return (await self._post(SealedKeyView, "/uploads/state-key", {"key": key}, project=project)).sealed

    async def _seal_once(self, key: str, *, project: str | None = None) -> str:
        """Return the result of `seal_state_key`, without another request for the latest key."""
        latest = self._sealed_key
        if latest[:2] != (key, project):
            latest = self._sealed_key = key, project, await self.seal_state_key(key, project=project)
        return latest[2]

    def _add_project_environment(self, workflow: LoadedWorkflow, target: str | None) -> LoadedWorkflow:
        from warrener.client.project_environment import add_project_environment
        from warrener.workflows.spec.software import PROJECT_ENVIRONMENT_FIELD

        workflow = add_project_environment(workflow, self._connection.find_local_session, target)
        remote = self._connection.remote
        locked = workflow.definition.definition.get(PROJECT_ENVIRONMENT_FIELD, {}).get("pip", {})
        if remote is not None and remote.location.host and locked.get("text"):
            from warrener.client.remote.wheels import WHEELS_SERVICE, send_wheels

            send = partial(
                send_wheels,
                lock=locked["text"],
                python=locked.get("python"),
                directory=workflow.directory,
                notify=remote.notify,
            )
            remote.use_service(WHEELS_SERVICE, send)
        return workflow

    async def _is_directory_shared(self, definition: Mapping[str, Json], project: str | None) -> bool:
        # A directory without an inode is one that the workflow names on the workers.
        if (inode := definition.get("directory_inode")) is None or self._connection.is_embedded:
            return True
        if self._connection.remote is not None and self._connection.remote.location.host:
            return False
        from warrener.api.uploads import DirectoryAccessView

        query = {"path": definition["directory"], "inode": inode, "project": project}
        return (await self._get(DirectoryAccessView, "/uploads/directory", **query)).is_shared

    async def upload(
        self, upload: Upload, *, project: str | None = None, on_progress: ProgressMessages | None = None
    ) -> None:
        """Upload files to a project, so that its workflows can have `upload.code` as their `code`.

        Only what the project lacks is sent, so calling this again continues an interrupted upload.

        Raises:
            InvalidRequestError: If a file contains a Warrener token, may hold credentials, or has changed since it was
                listed.
            ConflictError: If the files exceed the project's quota.
        """
        upload.check_files(is_local=self._connection.is_local, is_embedded=self._connection.is_embedded)
        stored = {*upload.manifest.select(VARIABLES_DIR)} if upload.are_variables_stored else set()
        files = {entry.digest: entry for entry in upload.manifest if entry.kind == "file" and entry not in stored}
        listing = Entry("the list of files", "file", size_bytes=len(upload.manifest_bytes), digest=upload.digest)
        reader = _ContentReader(
            {**files, upload.digest: listing},
            {**upload.contents, upload.digest: upload.manifest_bytes},
            self._connection.token,
        )
        missing = await self.find_missing_uploads(reader.files, project=project)
        pending = [files[digest] for digest in missing if digest in files]
        progress = TransferProgress(
            "Uploading",
            [file.size_bytes for file in pending],
            sum(missing[file.digest] for file in pending),
            on_progress,
        )
        await self._send_contents(reader, missing, project, progress)
        path = build_path("uploads", "manifests", upload.digest)
        register = HttpRequest("PUT", path, {"project": project}, {}, timeout_s=LARGE_TIMEOUT_S)
        try:
            await self._send(object, register)
        except InvalidRequestError:  # A cleanup may have deleted the first files meanwhile, or one was damaged.
            missing = await self.find_missing_uploads(reader.files, project=project)
            await self._send_contents(reader, missing, project, progress)
            await self._send(object, register)

    async def find_missing_uploads(self, digests: Iterable[str], *, project: str | None = None) -> dict[str, int]:
        """Return the SHA-256 digests of the contents that a project lacks, each with how many bytes it has of them."""
        from warrener.api.uploads import MAX_LISTED_DIGESTS, MissingContentsResponse

        missing = dict[str, int]()
        pending = iter(digests)
        while batch := [*islice(pending, MAX_LISTED_DIGESTS)]:
            response = await self._post(
                MissingContentsResponse, "/uploads/missing", {"digests": batch}, project=project
            )
            missing |= response.missing
        return missing

    async def get_upload(self, digest: str, *, project: str | None = None) -> Manifest:
        """Return the files of an upload, given the `digest` in a workflow's `code`."""
        entries = await self._get(list[list[Any]], build_path("uploads", "manifests", digest), project=project)
        return Manifest(map(parse_entry, entries))

    async def _send_contents(
        self, reader: _ContentReader, missing: Mapping[str, int], project: str | None, progress: TransferProgress
    ) -> None:
        from warrener.api.uploads import CHUNK_BYTES, MAX_CHUNKS, MissingContentsResponse
        from warrener.messages.base import split_into_batches

        files = [reader.files[digest] for digest in missing]
        small = [file for file in files if file.size_bytes <= CHUNK_BYTES]
        for batch in split_into_batches(small, attrgetter("size_bytes"), max_items=MAX_CHUNKS, max_size=CHUNK_BYTES):
            body = {"chunks": await self._connection.run_blocking(partial(reader.read_chunks, batch))}
            request = HttpRequest("POST", "/uploads/chunks", {"project": project}, body, timeout_s=LARGE_TIMEOUT_S)
            for digest, problem in (await self._send(MissingContentsResponse, request)).rejected.items():
                raise _build_changed_error(reader.files[digest], problem)
            progress.add(sum(file.size_bytes - missing[file.digest] for file in batch))
        for file in files:
            if file.size_bytes > CHUNK_BYTES:
                await self._stream_content(reader, file, missing[file.digest], project, progress)

    async def _stream_content(
        self, reader: _ContentReader, file: Entry, sent_bytes: int, project: str | None, progress: TransferProgress
    ) -> None:
        """Upload a large file, of which `progress` already counts `sent_bytes`."""
        from warrener.api.uploads import MissingContentsResponse, format_content_range

        def read(start: int) -> Iterator[bytes]:
            nonlocal sent_bytes
            for part in reader.read(file, start):
                yield part
                start += len(part)
                progress.add(start - sent_bytes)
                sent_bytes = start

        async def put(start: int | None) -> MissingContentsResponse:
            headers = {
                "Content-Type": "application/octet-stream",
                "Content-Range": format_content_range(start, file.size_bytes),
                "Content-Length": str(0 if start is None else file.size_bytes - start),
            }
            path = build_path("uploads", "contents", file.digest)
            # The gateway verifies the file before it responds.
            request = HttpRequest("PUT", path, {"project": project}, timeout_s=LARGE_TIMEOUT_S, headers=headers)
            body = await self._connection.transfer(request, b"" if start is None else read(start))
            return MissingContentsResponse.model_validate_json(body)

        async def send() -> None:
            # Asking first also gets a refusal that could be lost while a large body is still being sent.
            state = await put(None)
            while file.digest in state.missing:
                start = min(state.missing[file.digest], file.size_bytes)
                state = await put(start)
                if state.rejected and start == 0:  # Otherwise the part from an earlier command may be the wrong one.
                    raise _build_changed_error(file, state.rejected[file.digest])

        await self._connection.keep_trying(send, lambda: sent_bytes)


class _ContentReader(NamedTuple):
    """Reads the files of an upload by digest. The methods block on disk I/O, and raise `InvalidRequestError`."""

    files: Mapping[str, Entry]
    contents: Mapping[str, bytes]
    own_token: str

    def read(self, file: Entry, start: int) -> Iterator[bytes]:
        """Yield a file from an offset, and stop before the end of any token in it."""
        scanner = TokenScanner(self.own_token)
        try:
            with self._open(file) as opened:
                overlap_bytes = min(start, _MAX_TOKEN_BYTES)
                opened.seek(start - overlap_bytes)
                scanner.update(opened.read(overlap_bytes))
                while start < file.size_bytes:
                    part = opened.read(min(_PART_BYTES, file.size_bytes - start))
                    if not part:
                        raise _build_changed_error(file, "has become shorter")
                    scanner.update(part)
                    if scanner.has_token:
                        raise _build_token_error(file)
                    start += len(part)
                    yield part
        except OSError as error:
            raise InvalidRequestError(f"{file.path} cannot be uploaded: {error.strerror}") from error

    def _open(self, file: Entry) -> BinaryIO:
        return BytesIO(self.contents[file.digest]) if file.digest in self.contents else Path(file.source).open("rb")

    def read_chunks(self, files: Iterable[Entry]) -> list[dict[str, Json]]:
        """Return the `ContentChunk` of each of some small files."""
        return [
            {
                "digest": file.digest,
                "size_bytes": file.size_bytes,
                "content": b64encode(b"".join(self.read(file, 0))).decode(),
            }
            for file in files
        ]


def _build_token_error(file: Entry) -> InvalidRequestError:
    return InvalidRequestError(
        f"{file.path} contains a Warrener token, which every member of the project could read after an upload; "
        "move the file out of the directory, or exclude it from --dir in .warrenerignore"
    )


def _build_changed_error(file: Entry, problem: str) -> InvalidRequestError:
    return InvalidRequestError(f"{file.path} changed while it was uploaded, and {problem}; repeat the command")


class SubmissionCodeAndValues(NamedTuple):
    """The files that are submitted with a workflow, and the name of the workflow's `values` set to use (`env`).

    `checkout` is the directory of the Git checkout, if the code comes from Git.
    """

    package: Upload | None = None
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
    """List the files of a directory or a Git commit. A checkout exists only while the context is open.

    Raises:
        InvalidRequestError: If the code cannot be checked out or read.
    """
    from warrener.packaging.source_trees import GIT_PREFIX, checkout_git_source
    from warrener.packaging.uploads import read_directory

    if isinstance(code, str) and code.startswith(GIT_PREFIX):
        with checkout_git_source(code) as (directory, source):
            yield SubmissionCodeAndValues(read_directory(directory, source), env, directory)
    else:
        yield SubmissionCodeAndValues(None if code is None else read_directory(Path(code)), env)


def _load(
    workflow: Any, read_params: ParamsReader | None, attachments: SubmissionCodeAndValues | None = None
) -> LoadedWorkflow:
    """Load a workflow file or a decorated function."""
    from warrener.client.workflow_files import (
        LoadedWorkflow,
        load_python_workflow,
        load_workflow_file,
        split_workflow_name,
    )
    from warrener.workflows.loader import load_workflow

    attachments = attachments or SubmissionCodeAndValues()
    fields = attachments.workflow_fields
    if not isinstance(workflow, (str, Path)):
        from warrener.client.caller_key import get_caller_key
        from warrener.packaging.python_definitions import CallerOptions

        directory = None if read_params is None else Path.cwd()  # A deployment outlives this directory.
        caller = CallerOptions(get_caller_key(Path.cwd()), directory)
        return load_python_workflow(workflow, read_params=read_params, overrides=fields, caller=caller)
    if not is_python_workflow(workflow):
        path = attachments.resolve_path(workflow)
        definition = load_workflow(path, str(workflow), overrides=fields)
        return LoadedWorkflow(definition, attachments.package, path.absolute().parent, {})
    path, name = split_workflow_name(workflow)
    loaded = load_workflow_file(
        attachments.resolve_path(path), name, read_params=read_params, overrides=fields, has_python_values=True
    )
    return replace(loaded, package=loaded.package or attachments.package)


def _load_with_code(
    workflow: WorkflowSource, code: Path | str | None, env: str | None
) -> LoadedWorkflow | tuple[dict[str, Json], Upload | None]:
    """Load a workflow. One that comes from no file is not validated, and is returned beside its files."""
    with prepare_attachments(code, env) as attachments:
        if is_python_workflow(workflow) or isinstance(workflow, (str, Path)):
            return _load(workflow, None, attachments)
        return load_definition(workflow) | attachments.workflow_fields, attachments.package
