"""Turns a finished run of a Python workflow into the workflow's return value."""

from __future__ import annotations

import shutil
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Protocol

from warrener.core.errors import ConflictError, NotFoundError, UnavailableError
from warrener.formats.json_utils import Json
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener.sdk.encoding import VALUE, VALUES_DIR, SerializationError, get_digest, has_pickle, iter_references
from warrener.sdk.exceptions import build_exception, decode_exception
from warrener.sdk.storage import MissingValueError, ValueStore, hash_file, hash_tree, iter_all_references
from warrener.sdk.values.serialization import Decoder
from warrener.sdk.workflow_function.call_names import DRIVER_TASK

if TYPE_CHECKING:
    from warrener.api.runs import RunDetailView
    from warrener.api.tasks import TaskDetailView
    from warrener.client.connection import GatewayConnection


class RunReader(Protocol):
    """The part of a client that reads a run's results."""

    _connection: GatewayConnection

    async def get_status(self, run: str, *, max_tasks: int | None = None) -> RunDetailView: ...
    async def get_task(self, run: str, task: str) -> TaskDetailView: ...
    async def get_output(self, run: str, task: str) -> Json: ...
    async def locate_file(self, run: str, path: str) -> Path | None: ...
    async def download_file(
        self,
        run: str,
        path: str,
        destination: Path | str,
        *,
        inputs_of: str | None = None,
        exception_of: str | None = None,
    ) -> None: ...


async def read_run_result(client: RunReader, run: str) -> Any:
    """Return the Python value that a succeeded run's workflow returns.

    Large values are read in place if the server is on this host, and are downloaded otherwise. Files that tasks have
    returned are then kept in a new temporary directory. Unless the server is the user's own on this host, or the user
    allows pickles, nothing from it is unpickled, imported or called, so the classes in the value must be imported.

    Args:
        client: A connection to the run's server.
        run: The ID of the run.

    Raises:
        ConflictError: If the run has not succeeded.
        SerializationError: If the value cannot be decoded, for example because its files have been cleaned up.
    """
    detail = await client.get_status(run, max_tasks=1)
    if detail.state != RunState.SUCCEEDED:
        raise ConflictError(f"run {run} has no result, because its state is {detail.state}")
    return await decode_value(client, detail.id, await client.get_output(detail.id, DRIVER_TASK))


async def read_call_result(client: RunReader, run: str, task: str) -> tuple[Any, BaseException | None]:
    """Return the value and the exception of a function job that has ended. See `read_run_result` for the rules."""
    detail = await client.get_task(run, task)
    if detail.state is TaskState.SUCCEEDED:
        return await decode_value(client, run, detail.output), None
    value = await _decode_exception_value(client, run, detail)
    return None, build_exception(detail.model_dump(), "", lambda _: value)


async def read_run_exception(client: RunReader, run: str) -> BaseException | None:
    """Return the exception with which a run's workflow function has ended, or None if it has none.

    The rules of `read_run_result` apply to its class and to each attribute. What may not be loaded is left out.
    """
    return await read_task_exception(client, run, DRIVER_TASK, "the workflow function")


async def read_task_exception(client: RunReader, run: str, name: str, origin: str) -> BaseException | None:
    """Do what `read_run_exception` does for any task. The note with the traceback calls that `origin`."""
    try:
        task = await client.get_task(run, name)
    except (NotFoundError, UnavailableError):  # The caller must learn of the run's failure in any case.
        return None
    if not isinstance(task.exception, dict):
        return None
    value = await _decode_exception_value(client, run, task)
    return decode_exception(task.exception, origin, lambda _: value)


async def _decode_exception_value(client: RunReader, run: str, task: TaskDetailView) -> Any:
    """Return the decoded `value` of a task's exception, or None if there is none, or if it is gone."""
    node = task.exception.get(VALUE) if isinstance(task.exception, dict) else None
    with suppress(SerializationError, ConflictError):
        return await decode_value(client, run, node, exception_of=task.name)
    return None


async def decode_value(client: RunReader, run: str, node: Json, exception_of: str | None = None) -> Any:
    """Return the Python value of a task's output, or of a part of its exception. See `read_run_result`."""
    if has_pickle(node):  # It may hold a secret.
        from warrener.client.caller_key import get_caller_key

        get_caller_key(Path.cwd())
    if not any(iter_references(node)):
        return _create_decoder(client, ValueStore(VALUES_DIR)).decode(node)
    return await _decode_with_files(client, run, node, exception_of)


async def download_call_arguments(client: RunReader, run: str, call: str, node: Json, directory: Path) -> None:
    """Download the stored values to which the encoded arguments of a call refer, into the directory of a store.

    Raises:
        SerializationError: If a value has been cleaned up or changed.
    """
    run_blocking = client._connection.run_blocking  # noqa: SLF001
    store = ValueStore(directory)
    references = iter_all_references(node, partial(_open_value, store))
    while (reference := await run_blocking(lambda: next(references, None))) is not None:
        await _download(client, run, get_digest(reference), directory, inputs_of=call)
        await run_blocking(partial(_verify, store, reference))


def _create_decoder(client: RunReader, store: ValueStore) -> Decoder:
    is_own = client._connection.is_own  # noqa: SLF001 - the jobs of such a server run as this user anyway
    return Decoder(store, may_import=False, trusts_all=is_own)


async def _decode_with_files(client: RunReader, run: str, node: Json, exception_of: str | None) -> Any:
    run_blocking = client._connection.run_blocking  # noqa: SLF001 - this module is part of the client
    directory = Path(tempfile.mkdtemp(prefix="warrener-result-"))
    kept = set[str]()
    try:
        local = None if exception_of else await _locate_values(client, run, node)
        store = ValueStore(directory, [local] if local else [])
        references = iter_all_references(node, partial(_open_value, store))
        while (reference := await run_blocking(lambda: next(references, None))) is not None:
            try:
                store.locate(reference)
            except MissingValueError:
                digest = get_digest(reference)
                await _download(client, run, digest, directory, exception_of=exception_of)
                await run_blocking(partial(_verify, store, reference))
                kept.update([digest] if reference.get("format") == "file" else ())
        return await run_blocking(partial(_create_decoder(client, store).decode, node))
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


def _remove_values(directory: Path, kept: set[str]) -> None:
    for path in [path for path in directory.iterdir() if path.name not in kept] if kept else [directory]:
        shutil.rmtree(path, ignore_errors=True)


async def _download(client: RunReader, run: str, digest: str, directory: Path, **scope: str | None) -> None:
    try:
        await client.download_file(run, f"{VALUES_DIR}/{digest}", directory / digest, **scope)
    except NotFoundError as error:
        raise MissingValueError(f"a stored value is gone; run the workflow again: {error}") from error


def _verify(store: ValueStore, reference: dict[str, Json]) -> None:
    """Check a downloaded value against its reference, because the messages that have carried it are not signed."""
    path = store.locate(reference)
    if (hash_tree(path) if reference.get("format") == "file" else hash_file(path)) != get_digest(reference):
        raise SerializationError(
            "a part of the result was changed after its task had stored it; run the workflow again"
        )


def _open_value(store: ValueStore, reference: dict[str, Json]) -> IO[bytes]:
    return Path(store.locate(reference)).open("rb")
