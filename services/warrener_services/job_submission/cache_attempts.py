"""Attempts that serve the result cache: they hash a job's inputs, or copy the outputs that another run produced.

A cached job leaves a digest of its outputs in its run directory. If a copy has a different digest, it counts as a cache
miss, because a later task may have modified the outputs. Each attempt has its own digest file, because a rerun may
write different outputs under a different key.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path, PurePosixPath

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.fs.job_files import (
    JobFile,
    StatSignature,
    collect_inputs,
    expand_glob,
    hash_file,
    open_parent,
)
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.fs.work_directory import AttemptWorkDirectory
from warrener.messages.dispatches import Dispatch
from warrener_services.job_submission.file_stager import copy_in_thread


class ResultCacheFileHandler:
    """Does the file work for the result cache: hashes a job's inputs, or copies the cached outputs of another run.

    A job that runs at a different site than its run's directory cannot see these files, so it never gets a cache hit.
    """

    def __init__(self, site: SiteLayout) -> None:
        self._site = site
        self._digests: dict[StatSignature, str] = {}

    async def run(self, dispatch: Dispatch) -> Json:
        """Hash a job's inputs and return the digest, or copy cached outputs and return `None`, as `dispatch` asks.

        Raises:
            TaskFailedError: If an input is missing, or if the cached outputs are gone or have changed.
        """
        request = dispatch.body["cache_attempt"]
        if dispatch.run_site is not None and "digest" in request:
            return secrets.token_hex(16)
        if dispatch.run_site is not None:
            raise TaskFailedError(FailureCause.ERROR, "the run directory is at another site")
        if "digest" in request:
            # The digest must describe the inputs that the job will see, so earlier outputs are rolled back first.
            await run_in_thread(
                AttemptWorkDirectory(self._site.work_dir, dispatch.ref).prepare,
                self._get_run_dir(dispatch),
                dispatch.iteration,
            )
            return await run_in_thread(
                lambda: self._compute_digest(self._get_run_dir(dispatch), request["digest"], fast=request["fast"])
            )
        try:
            await self._copy_cached_outputs(dispatch, request)
        except (OSError, TaskFailedError) as error:
            raise TaskFailedError(
                FailureCause.ERROR, f"the cached outputs of run {request['run']} are missing or have changed"
            ) from error
        return None

    async def record_output_digest(self, dispatch: Dispatch, outputs: Sequence[str]) -> None:
        """Save a digest of a job's output files in its run directory, so that other runs can verify and reuse them."""

        def write(directory: Path) -> None:
            with suppress(OSError, TaskFailedError), open_directory(directory) as dir_fd:
                write_atomically(
                    dir_fd,
                    _get_digest_path(directory, dispatch.n, dispatch.attempt).name,
                    self._compute_digest(directory, outputs).encode(),
                )

        await run_in_thread(write, self._get_run_dir(dispatch))

    async def _copy_cached_outputs(self, dispatch: Dispatch, request: Json) -> None:
        work_dir, names = AttemptWorkDirectory(self._site.work_dir, dispatch.ref), request["fetch"]
        source_dir = self._site.get_run_dir(request["run"], dispatch.project)
        expected = await run_in_thread(
            read_regular_file, _get_digest_path(source_dir, request["n"], request["attempt"]), 100
        )
        await run_in_thread(work_dir.prepare, self._get_run_dir(dispatch), dispatch.iteration)
        await copy_in_thread(source_dir, await run_in_thread(collect_inputs, source_dir, names), work_dir.files_dir)
        if (await run_in_thread(self._compute_digest, work_dir.files_dir, names)).encode() != expected:
            raise OSError("its digest differs")
        run = self._get_run_dir(dispatch)
        # The message does not name the job's inputs, so treat every file that is replaced as a possible input.
        replaced = await run_in_thread(lambda: [name for name in names if expand_glob(run, name)])
        await run_in_thread(partial(work_dir.commit_outputs, names, run, inputs=replaced, iteration=dispatch.iteration))

    def _get_run_dir(self, dispatch: Dispatch) -> Path:
        return self._site.get_run_dir(dispatch.run, dispatch.project)

    def _compute_digest(self, directory: Path, names: Sequence[str], *, fast: bool = False) -> str:
        digest = hashlib.sha256()
        for file in collect_inputs(directory, names):
            content = (
                _get_file_stamp(directory, file)
                if fast and file.kind == "file"
                else hash_file(directory, file, self._digests).sha256
            )
            digest.update(ascii((file.name, file.kind, file.link, content)).encode())
        return digest.hexdigest()


def _get_digest_path(run: Path, n: int, attempt: int) -> Path:
    return run / f".cached-{n}-{attempt}"


def _get_file_stamp(directory: Path, file: JobFile) -> str:
    with open_parent(directory, file.name) as parent_fd:
        found = os.stat(PurePosixPath(file.name).name, dir_fd=parent_fd, follow_symlinks=False)
    return f"{found.st_size} {found.st_mtime_ns}"
