"""Turns a finished run of a Python workflow into the workflow's return value."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Protocol

from warrener.core.errors import ConflictError, NotFoundError
from warrener.core.json_utils import Json
from warrener.core.run_states import RunState
from warrener.core.task_states import TaskState
from warrener.sdk.encoding import VALUES_DIR, SerializationError, get_digest, iter_references, wrap_templates
from warrener.sdk.serialization import Decoder
from warrener.sdk.storage import MissingValueError, ValueStore, hash_file, hash_tree, iter_all_references
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.templates.compiler import compile_template, iter_strings
from warrener.workflows.templates.evaluator import evaluate
from warrener.workflows.templates.filters import TemplateCostBudget, TemplateError, TemplateOutputBudget

if TYPE_CHECKING:
    from warrener.api.runs import RunDetailView
    from warrener.api.tasks import TaskDetailView
    from warrener.client.connection import GatewayConnection
    from warrener.client.uploads import Upload

_UNLIMITED = 2**62


class RunReader(Protocol):
    """The part of a client that reads a run's results."""

    _connection: GatewayConnection

    async def get_status(self, run: str, *, max_tasks: int | None = None) -> RunDetailView: ...
    async def get_task(self, run: str, task: str) -> TaskDetailView: ...
    async def get_output(self, run: str, task: str) -> Json: ...
    async def locate_file(self, run: str, path: str) -> Path | None: ...
    async def download_file(self, run: str, path: str, destination: Path | str) -> None: ...


async def read_run_result(
    client: RunReader, run: str, definition: Mapping[str, Json], package: Upload | None = None
) -> Any:
    """Return the Python value that a succeeded run's workflow returns.

    Large values are read in place if the server is on this host, and are downloaded otherwise. Files that tasks have
    returned are then kept in a new temporary directory. Unless the server is the user's own on this host, or the user
    allows pickles, nothing from it is unpickled, imported or called, so the classes in the value must be imported.

    Args:
        client: A connection to the run's server.
        run: The ID of the run.
        definition: The definition that was submitted. Its field `returns` describes the value.
        package: The workflow's code, which is needed if the value includes a large constant.

    Raises:
        ConflictError: If the run has not succeeded.
        SerializationError: If the value cannot be decoded, for example because its files have been cleaned up.
    """
    detail = await client.get_status(run, max_tasks=1)
    if detail.state != RunState.SUCCEEDED:
        raise ConflictError(f"run {run} has no result, because its state is {detail.state}")
    template = wrap_templates(definition.get("returns"))
    templates = [compile_template(text) for _, text in iter_strings(template, ()) if "{{" in text]
    tasks = {
        name: await _get_result(client, detail.id, name) for name in {n for t in templates for n in t.references.tasks}
    }
    logical_time = detail.logical_time and detail.logical_time.isoformat()
    attributes = {"id": detail.id, "owner": detail.owner, "workflow": detail.workflow, "logical_time": logical_time}
    uses_params = any(template.references.params for template in templates)
    params = WorkflowDefinition.parse(definition).resolve_params(detail.params) if uses_params else {}
    try:
        node = _render(template, {"params": params, "run": attributes, "tasks": tasks})
    except TemplateError as error:
        raise SerializationError(f"the result of run {run} cannot be computed: {error}") from None
    if not any(iter_references(node)):
        return _create_decoder(client, ValueStore(VALUES_DIR)).decode_definition(node)
    return await _decode_with_files(client, detail.id, node, package)


def _create_decoder(client: RunReader, store: ValueStore) -> Decoder:
    is_own = client._connection.is_local  # noqa: SLF001 - the jobs of such a server run as this user anyway
    return Decoder(store, may_import=False, trusts_all=is_own)


async def _get_result(client: RunReader, run: str, task: str) -> dict[str, Json]:
    """Return a task as templates see it. One that was skipped or was allowed to fail has the result `None`."""
    try:
        output, state = await client.get_output(run, task), TaskState.SUCCEEDED.value
    except NotFoundError:
        output, state = None, (await client.get_task(run, task)).state
    return {"state": state, "output": output, "value": output}


def _render(node: Json, context: Mapping[str, Json]) -> Json:
    """Render templates without the limits on size that protect a server."""
    if isinstance(node, dict):
        return {key: _render(item, context) for key, item in node.items()}
    if isinstance(node, list):
        return [_render(item, context) for item in node]
    if not isinstance(node, str) or "{{" not in node:
        return node
    template, budget = compile_template(node), TemplateOutputBudget(TemplateCostBudget(_UNLIMITED), _UNLIMITED)
    first, *others = template.pieces
    return template.render(context, budget) if others or isinstance(first, str) else evaluate(first, context, budget)


async def _decode_with_files(client: RunReader, run: str, node: Json, package: Upload | None) -> Any:
    run_blocking = client._connection.run_blocking  # noqa: SLF001 - this module is part of the client
    directory, kept = Path(tempfile.mkdtemp(prefix="warrener-result-")), set[str]()
    try:
        await run_blocking(partial(_extract_constants, package, directory))
        local = await _locate_values(client, run, node)
        store = ValueStore(directory, [local] if local else [])
        references = iter_all_references(node, partial(_open_value, store))
        while (reference := await run_blocking(lambda: next(references, None))) is not None:
            try:
                store.locate(reference)
            except MissingValueError:
                await _download(client, run, digest := get_digest(reference), directory)
                await run_blocking(partial(_verify, store, reference))
                kept.update([digest] if reference.get("format") == "file" else ())
        return await run_blocking(partial(_create_decoder(client, store).decode_definition, node))
    finally:
        _remove_values(directory, kept)


async def _locate_values(client: RunReader, run: str, node: Json) -> Path | None:
    """Return the directory of a run's stored values, if the values in `node` can be read there."""
    with suppress(NotFoundError):
        if local := await client.locate_file(run, VALUES_DIR):
            return local
        # Some values have stayed on a remote target, but the result may not need them.
        for reference in iter_references(node):
            value = await client.locate_file(run, f"{VALUES_DIR}/{get_digest(reference)}")
            if value is None or reference.get("nested"):
                return None
            local = value.parent
        return local
    return None


def _extract_constants(package: Upload | None, directory: Path) -> None:
    for name, content in package.modules.items() if package else ():
        if name.startswith(f"{VALUES_DIR}/"):
            (path := directory / name.removeprefix(f"{VALUES_DIR}/")).parent.mkdir()
            path.write_bytes(content)


def _remove_values(directory: Path, kept: set[str]) -> None:
    for path in [path for path in directory.iterdir() if path.name not in kept] if kept else [directory]:
        shutil.rmtree(path, ignore_errors=True)


async def _download(client: RunReader, run: str, digest: str, directory: Path) -> None:
    try:
        await client.download_file(run, f"{VALUES_DIR}/{digest}", directory / digest)
    except NotFoundError as error:
        raise MissingValueError(f"a part of the result is gone; run the workflow again: {error}") from error


def _verify(store: ValueStore, reference: dict[str, Json]) -> None:
    """Check a downloaded value against its reference, because the messages that have carried it are not signed."""
    path = store.locate(reference)
    if (hash_tree(path) if reference.get("format") == "file" else hash_file(path)) != get_digest(reference):
        raise SerializationError(
            "a part of the result was changed after its task had stored it; run the workflow again"
        )


def _open_value(store: ValueStore, reference: dict[str, Json]) -> IO[bytes]:
    return Path(store.locate(reference)).open("rb")
