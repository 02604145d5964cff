"""The worker's side of function jobs: their command, their code, their stored values and their result.

A function job is an ordinary job whose command is `warrener.sdk.job`. It needs these files, in the run directory:

    .code/<digest>/        the workflow's code package, apart from the files that jobs write and from other packages
    .code/sdk-<digest>/    this worker's copy of `warrener.sdk`, so that the job's environment does not need Warrener
    .values/<digest>/      stored values; see `warrener.sdk.storage`

A job at the run's site uses them in place, and writes its large results directly to `.values`. A job on a remote target
or at another site gets copies of the files that it needs in `.function/` of its attempt's directory. It writes its
results to `.values/` there, from where they are transferred to the run directory.

A function that declares no files runs in the workflow's directory, which a remote target does not have. There, it runs
in the run directory instead, with copies of the source files that its arguments name, just as a command does.
"""

from __future__ import annotations

import hashlib
import os
import re
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from importlib.resources import files
from pathlib import Path
from typing import IO, Any

from warrener.core.errors import FailureCause, InvalidRequestError, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.fs.job_files import WaitReporter, collect_files, has_overlap, open_parent
from warrener.fs.remote_files import has_stores, iter_remote_links
from warrener.fs.remote_links import lock_remote_link
from warrener.fs.safe_io import open_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.dispatches import Dispatch
from warrener.sdk.encoding import (
    CONTENT_FILE,
    VALUE,
    VALUES_DIR,
    SerializationError,
    get_digest,
    get_tag,
    iter_references,
)
from warrener.sdk.file_access import list_data_matches
from warrener.sdk.job import BOOTSTRAP, CALL_ENV_PREFIX
from warrener.sdk.storage import ValueStore, copy_tree, find_nested_references, iter_all_references
from warrener.targets.base import ContainerMount
from warrener.workflows.job_inputs import JobInput, resolve_inputs
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.file_stager import JobFileStager
from warrener_services.job_submission.url_inputs import replace_url_arguments

CODE_DIR = ".code"
_COPIES_DIR = ".function"
_SOURCES_DIR = f"{_COPIES_DIR}/sources"
_NEW_VALUES = f"{VALUES_DIR}/*"
_ENV_VALUE_CHARS = 100_000
"""Linux limits one environment variable to 128 KiB."""
_CROSS_SITE_BATCH = 1_000
_RETURNED_FILE_PATTERN = re.compile(rf"(?<![\w/.]){re.escape(VALUES_DIR)}/[0-9a-f]{{64}}(?=/)")


class FunctionJobs:
    """Prepares function jobs and collects their stored values.

    Args:
        stager: Transfers the files.
        site: The worker's site.
        remote_python: The interpreter on a remote target.
    """

    def __init__(self, stager: JobFileStager, site: SiteLayout, remote_python: str = "python3") -> None:
        self._stager, self._site, self._remote_python = stager, site, remote_python

    def build_command(self, dispatch: Dispatch, spec: JobSpec) -> JobSpec:
        """Return the spec of a function job with the command and the variables that call the function. This blocks."""
        run_dir = self._stager.get_run_dir(dispatch).absolute()
        own_dir = self._stager.get_work_dir(dispatch.ref)
        source = run_dir if self._stager.remote_site is None else own_dir / _COPIES_DIR
        directory, note = self._choose_directory(spec)
        request = {
            "function": spec.function,
            "kwargs": replace_url_arguments(spec.kwargs, spec.inputs),
            "code": str(source / CODE_DIR / (spec.code or "none")),
            "values": str((own_dir if self._is_remote(dispatch) else run_dir) / VALUES_DIR),
            "inputs": str(source / VALUES_DIR),
            "directory": directory,
            "is_private": spec.has_private_dir,
            "outputs": spec.outputs,
            "watch": self._build_watch_request(spec),
            "originals": self._get_originals(dispatch, spec),
            "is_item": dispatch.task_name.endswith("]"),
            "note": note,
        }
        text = dump_json(request)
        parts = (text[start : start + _ENV_VALUE_CHARS] for start in range(0, len(text), _ENV_VALUE_CHARS))
        env = {**spec.env, **{f"{CALL_ENV_PREFIX}{n}": part for n, part in enumerate(parts)}}
        argv = (self._choose_interpreter(spec), "-u", "-c", BOOTSTRAP, str(source / CODE_DIR / _read_sdk()[0]))
        return spec.model_copy(update={"argv": argv, "env": env})

    def list_mounts(self, dispatch: Dispatch, spec: JobSpec) -> list[ContainerMount]:
        """Return the mounts for the paths that `build_command` gives to a function. This blocks."""
        run_dir, own_dir = self._stager.get_run_dir(dispatch).absolute(), self._stager.get_work_dir(dispatch.ref)
        paths = {own_dir: True} if self._is_remote(dispatch) else {}
        if self._stager.remote_site is None:
            paths |= {run_dir / CODE_DIR: False, run_dir / VALUES_DIR: True}
        mounts = [ContainerMount(str(path), str(path), is_writable) for path, is_writable in paths.items()]
        if directory := self._choose_directory(spec)[0]:
            # Warrener's state, with its keys and secrets, is usually inside the workflow's directory.
            private = {Path(directory, ".warrener"), *self._stager.access.forbidden}
            inside = {path for path in private if Path(directory) in path.parents and path.is_dir()}
            mounts.append(ContainerMount(directory, directory, is_writable=True))
            mounts += [ContainerMount(str(path), "", True) for path in inside if inside.isdisjoint(path.parents)]
        return mounts

    def _get_originals(self, dispatch: Dispatch, spec: JobSpec) -> dict[str, str]:
        """Return the directories on a remote target that stand for directories of this host, each with that path."""
        if self._stager.remote_site is None or spec.directory is None:
            return {}
        return {spec.directory: spec.directory, str(self._stager.get_copies_dir(dispatch.ref)): "/"}

    def _build_watch_request(self, spec: JobSpec) -> Json:
        """Return the arguments of the job's `ReadWatcher`, or None if it needs none."""
        if not spec.has_private_dir or spec.directory is None or self._stager.remote_site is not None:
            return None
        sources = [name for name in spec.inputs if name not in spec.produced]
        return [spec.directory, sources, str(self._site.root.absolute())]

    def _choose_interpreter(self, spec: JobSpec) -> str:
        if spec.is_in_container:
            return "python3"
        if spec.environment is not None and (spec.environment.python or spec.environment.manager != "modules"):
            return spec.environment.python or f"{spec.environment.path}/bin/python"
        if self._stager.remote_site is not None:
            return self._remote_python
        host, _, path = spec.python.partition(":")
        return path if host == socket.gethostname() and os.access(path, os.X_OK) else sys.executable

    def _choose_directory(self, spec: JobSpec) -> tuple[str | None, str]:
        """Return the workflow's directory if the function can run there, and otherwise a note for its log."""
        if spec.has_private_dir or spec.directory is None:
            return None, ""
        try:
            if self._stager.remote_site is None:
                return str(self._stager.access.resolve_workflow_directory(spec.directory, spec.directory_inode)), ""
            reason = "the target has its own file system; it gets only the files that its arguments name"
        except TaskFailedError as error:
            reason = str(error)
        return None, f"and not in the workflow's directory, because {reason}"

    def works_in_run_dir(self, spec: JobSpec) -> bool:
        """Return whether a function has neither a private directory nor the workflow's directory. This blocks."""
        return not spec.has_private_dir and self._choose_directory(spec)[0] is None

    def get_source_dir(self, dispatch: Dispatch, spec: JobSpec) -> str:
        """Return where a function's source files wait on a remote target until it starts, or "" if it gets none."""
        if spec.function is None or spec.has_private_dir or spec.directory is None or self._stager.remote_site is None:
            return ""
        return str(self._stager.get_work_dir(dispatch.ref) / _SOURCES_DIR)

    def _list_sources(self, spec: JobSpec) -> list[JobInput]:
        """List the source files that a function's arguments name, under their names on a remote target. This blocks."""
        return [
            source._replace(file=source.file._replace(name=f"{_SOURCES_DIR}/{source.file.name}"))
            for source in resolve_inputs(get_source_spec(spec), None, self._stager.access)
        ]

    def check_listings(self, spec: JobSpec, listed: Mapping[str, int]) -> list[str]:
        """Compare what a remote function has looked for with the files of this host. This blocks.

        Args:
            spec: The job.
            listed: The number of matches that each pattern had on the target.

        Returns:
            The patterns whose files the function would also have missed as a local job, in its private directory.

        Raises:
            TaskFailedError: If it would have found more as a local job.
        """
        missed = []
        for pattern, count in listed.items():
            name, found = pattern.removeprefix(f"{spec.directory}/"), []
            if ".." not in name.split("/"):
                with suppress(TaskFailedError, ValueError):
                    directory = self._stager.access.resolve_workflow_directory(spec.directory, spec.directory_inode)
                    self._stager.access.resolve(directory / name.partition("*")[0])
                    found = list_data_matches(str(directory), name)
            if len(found) <= count:
                continue
            if not spec.has_private_dir or name != pattern:
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"the function looked for {pattern}, and found {count} of the {len(found)} matches that a local "
                    "job would find, because the others were not sent to its target; pass them or their directory as "
                    "an argument, add them to inputs and use a relative path, or run the task with the target `local`",
                )
            if name != "*" and not has_overlap(found, (*spec.inputs, *spec.outputs)):
                missed.append(name)
        return missed

    def _is_remote(self, dispatch: Dispatch) -> bool:
        """Return whether a job cannot see its run directory."""
        return self._stager.remote_site is not None or dispatch.run_site is not None

    async def stage(self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter) -> None:
        """Give a function job its code and the stored values in its arguments. Call this after staging its files.

        Raises:
            TaskFailedError: If something cannot be transferred.
        """
        run_dir, work_dir = self._stager.get_run_dir(dispatch), AttemptWorkDirectory(self._site.work_dir, dispatch.ref)
        code_dir = run_dir / CODE_DIR / (spec.code or "none")
        with _translate_errors("cannot stage the function's code and arguments"):
            if self._is_remote(dispatch) and not spec.has_private_dir:
                await run_in_thread(work_dir.prepare, run_dir, dispatch.iteration)
                if dispatch.run_site is not None:  # This also prepares the attempt at the run's site.
                    await self._stager.get_cross_site_stager(dispatch).stage_inputs(dispatch, (), run_dir, report_wait)
            names = await run_in_thread(_install_sdk, run_dir / CODE_DIR)
            if spec.code is not None:
                installed = await self._stager.code_fetcher.install(
                    spec.code, dispatch.code_address, report_wait, code_dir
                )
                names += [f"{CODE_DIR}/{spec.code}/{name}" for name in installed]
            digests = await self._fetch_values(dispatch, spec, code_dir, report_wait)
            if not self._is_remote(dispatch) and has_stores(self._site):
                # A function that works in the run directory may read any file there.
                is_in_run = await run_in_thread(self.works_in_run_dir, spec)
                paths = [f"{VALUES_DIR}/{digest}" for digest in digests]
                await self._stager.download_remote_files(dispatch, [*paths, "*"] if is_in_run else paths, report_wait)
            if self._stager.remote_site is not None:
                inputs = await run_in_thread(_list_copies, run_dir, [*names, *(f"{VALUES_DIR}/{d}" for d in digests)])
                if self.get_source_dir(dispatch, spec):
                    inputs += await run_in_thread(self._list_sources, spec)
                await self._stager.upload_inputs(dispatch, inputs, report_wait, outputs=[_SOURCES_DIR])

    async def _fetch_values(
        self, dispatch: Dispatch, spec: JobSpec, code_dir: Path, report_wait: WaitReporter
    ) -> set[str]:
        """Make the stored values in a job's arguments available at this site.

        Returns:
            The digests of all values that the job needs from the run directory, if any may have to be transferred.
        """
        run_dir, needed = self._stager.get_run_dir(dispatch), set[str]()
        store = ValueStore(run_dir / VALUES_DIR)
        pending = {get_digest(found): found for value in spec.kwargs.values() for found in iter_references(value)}
        checkout, is_local = self._stager.get_checkout(dispatch), not self._is_remote(dispatch)
        for digest, reference in pending.items():
            if reference.keys() & {"task", "parameter"} and not await run_in_thread(store.contains, digest):
                await self._download_value(dispatch, store, reference, report_wait)
        constants = ValueStore(code_dir / VALUES_DIR)
        while pending and (checkout or not is_local or has_stores(self._site)):
            new = await run_in_thread(lambda: {d: r for d, r in pending.items() if not constants.contains(d)})  # noqa: B023
            needed.update(new)
            if checkout is not None:
                for download in (True, False):  # This worker reads the values that refer to other values.
                    names = (d for d, reference in new.items() if download == bool(is_local or reference.get("nested")))
                    await checkout.add((f"{VALUES_DIR}/{name}" for name in names), download=download)
            if dispatch.run_site is not None:
                missing = await run_in_thread(lambda: [f"{VALUES_DIR}/{d}" for d in new if not store.contains(d)])  # noqa: B023
                for start in range(0, len(missing), _CROSS_SITE_BATCH):
                    batch = missing[start : start + _CROSS_SITE_BATCH]
                    await self._stager.get_cross_site_stager(dispatch).stage_inputs(
                        dispatch, batch, run_dir, report_wait
                    )
            nested = await run_in_thread(_list_nested, run_dir, [*new.values()])
            pending = {get_digest(found): found for found in nested if get_digest(found) not in needed}
        return needed

    async def _download_value(
        self, dispatch: Dispatch, store: ValueStore, reference: Mapping[str, Json], report_wait: WaitReporter
    ) -> None:
        """Store a task's output or a parameter that was too large for the dispatch message."""
        query = {name: reference[name] for name in ("task", "parameter") if name in reference}
        with store.create_staging_dir() as staging:
            path = Path(staging, CONTENT_FILE)
            digest = await self._stager.code_fetcher.download_run_value(dispatch, query, path, report_wait)
            if digest != get_digest(reference):
                message = f"the result of {query.get('task')} has changed since this task was queued; rerun this task"
                raise TaskFailedError(FailureCause.REJECTED, message)
            await run_in_thread(store.commit, staging, digest)

    async def collect_values(self, dispatch: Dispatch, output: Json) -> Sequence[str]:
        """Bring the stored values of a function's result to the run directory, if the job could not write there.

        Returns:
            The additional outputs to deliver, if the run directory is at another site.
        """
        if not self._is_remote(dispatch) or not any(iter_references(output)):
            return ()
        await self._stager.download_outputs(dispatch, [_NEW_VALUES], may_keep=True)
        if dispatch.run_site is not None:
            return (_NEW_VALUES,)
        source = AttemptWorkDirectory(self._site.work_dir, dispatch.ref).files_dir / VALUES_DIR
        store = ValueStore(self._stager.get_run_dir(dispatch) / VALUES_DIR)
        with _translate_errors("cannot store the function's result"):
            await run_in_thread(move_values, source, store)
            # Workers read the values that refer to other values, so those cannot stay on the target.
            run_dir, references, seen = self._stager.get_run_dir(dispatch), [*iter_references(output)], set[str]()
            while nested := {get_digest(r): r for r in references if r.get("nested") and get_digest(r) not in seen}:
                seen.update(nested)
                await self._stager.download_remote_files(dispatch, [f"{VALUES_DIR}/{digest}" for digest in nested])
                stored = await run_in_thread(lambda: [r for d, r in nested.items() if store.contains(d)])
                references = await run_in_thread(_list_nested, run_dir, stored)
        return ()


def get_staging_spec(spec: JobSpec) -> JobSpec:
    """Return a job as the file stager must see it.

    A function gets its code from `FunctionJobs` and needs no copies of the workflow's directory. A command that runs in
    a private directory also needs the files that functions have returned, if it names them.
    """
    if spec.function is not None:
        return spec.model_copy(update={"code": None} | ({} if spec.has_private_dir else {"directory": None}))
    named = list_returned_files(spec) if spec.declares_files else []
    update = {"inputs": (*spec.inputs, *named), "produced": (*spec.produced, *named)}
    return spec.model_copy(update=update) if named else spec


def list_returned_files(spec: JobSpec) -> list[str]:
    """Return the directories of the files that functions have returned and that a command names."""
    texts = (*spec.argv, *spec.args, *spec.env.values())
    return [*dict.fromkeys(name for text in texts for name in _RETURNED_FILE_PATTERN.findall(text))]


def get_source_spec(spec: JobSpec) -> JobSpec:
    """Return a function job as if it were a command, whose words are the strings and paths in its arguments."""
    words = tuple(_iter_argument_texts([*spec.kwargs.values()]))
    return spec.model_copy(update={"args": words, "code": None, "needs_directory": False})


def _iter_argument_texts(node: Json) -> Iterator[str]:
    """Yield the strings and paths in an encoded value, except for those of stored values and returned files."""
    if isinstance(node, str):
        yield node
    elif isinstance(node, list):
        for item in node:
            yield from _iter_argument_texts(item)
    elif isinstance(node, dict) and (tag := get_tag(node)) != "stored":
        yield from _iter_argument_texts([*node.values()] if tag is None else node.get(VALUE))


def list_value_paths(run_dir: Path, references: Json) -> list[str]:
    """Return the directories of the stored values that references lead to. Raise `OSError` if one cannot be read."""
    try:
        found = iter_all_references(references, lambda reference: _open_value(run_dir, reference))
        return list(dict.fromkeys(f"{VALUES_DIR}/{get_digest(reference)}" for reference in found))
    except SerializationError as error:
        raise OSError(str(error)) from error


def restore_values(source_dir: Path, run_dir: Path, references: Json) -> None:
    """Link the stored values of a cached result from the run that computed it into another run.

    Raises:
        OSError: If a value is missing or cannot be linked or copied.
    """
    source, store = ValueStore(source_dir / VALUES_DIR), ValueStore(run_dir / VALUES_DIR)
    try:
        for reference in iter_all_references(references, lambda found: _open_value(source_dir, found)):
            if not store.contains(digest := get_digest(reference)):
                path = Path(source.locate(reference))
                with store.create_staging_dir() as staging:
                    copy_tree(str(path), str(Path(staging, path.name)), link=True)
                    store.commit(staging, digest)
    except SerializationError as error:
        raise OSError(str(error)) from error


@contextmanager
def _translate_errors(operation: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"{operation}: {error}") from error
    except (ValueError, InvalidRequestError) as error:
        raise TaskFailedError(FailureCause.REJECTED, f"{operation}: {error}") from error


def _open_value(run_dir: Path, reference: Mapping[str, Any]) -> IO[bytes]:
    with open_parent(run_dir, f"{VALUES_DIR}/{get_digest(reference)}/{CONTENT_FILE}") as parent_fd:
        return open_regular_file(CONTENT_FILE, dir_fd=parent_fd)


def _list_nested(run_dir: Path, references: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    found = []
    for reference in references:
        if reference.get("nested"):
            with _open_value(run_dir, reference) as file:
                found += find_nested_references(file)
    return found


def _list_copies(run_dir: Path, names: Sequence[str]) -> list[JobInput]:
    """List files of the run directory under the names that they have on a remote target."""
    # The names are collected one by one, because the results of a large map exceed the limit on a job's files.
    found = (file for name in names for file in collect_files(run_dir, [name]).values())
    return [
        JobInput(file._replace(name=f"{_COPIES_DIR}/{file.name}"), run_dir / file.name, "workflow") for file in found
    ]


def move_values(source: Path, store: ValueStore) -> None:
    """Move the stored values of an attempt, which may contain remote links, into the store of its run."""
    Path(store.directory).mkdir(parents=True, exist_ok=True)
    for path in source.glob("[!.]*"):
        if not path.is_symlink():
            # The run may have the same value already, with links to files that have been purged since.
            for name, _ in iter_remote_links(Path(store.directory), [path.name]):
                with suppress(FileNotFoundError), open_parent(Path(store.directory), name) as parent_fd:
                    lock_remote_link(parent_fd, Path(name).name)
                    os.rename(source / name, Path(name).name, dst_dir_fd=parent_fd)
            store.commit(str(path), get_digest({"value": path.name}))


@cache
def _read_sdk() -> tuple[str, dict[str, bytes]]:
    """Return a directory name for the modules that function jobs import, and their source by path."""
    root = files("warrener")
    modules = {f"sdk/{file.name}": file.read_bytes() for file in (root / "sdk").iterdir() if file.name.endswith(".py")}
    modules["__init__.py"] = (root / "__init__.py").read_bytes()
    return f"sdk-{hashlib.sha256(repr(sorted(modules.items())).encode()).hexdigest()[:16]}", modules


def _install_sdk(directory: Path) -> list[str]:
    """Copy the modules that function jobs import into a directory unless they are there, and return their paths."""
    (name, modules), store = _read_sdk(), ValueStore(directory)
    if not store.contains(name):
        with store.create_staging_dir() as staging:
            for module, source in modules.items():
                path = Path(Path(staging).name, "warrener", module)
                with open_parent(directory, str(path), create=True) as parent_fd:
                    write_atomically(parent_fd, path.name, source, mode=0o666)
            store.commit(staging, name)
    return [f"{CODE_DIR}/{name}/warrener/{module}" for module in modules]
