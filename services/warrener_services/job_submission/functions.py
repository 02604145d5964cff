"""The worker's side of function jobs: their command, their code and their stored values.

A function job is an ordinary job whose command is `warrener.sdk.job`. The stored values in its arguments are outputs of
upstream tasks below `.values/`, which it gets in the `support/` directory of its workspace. It writes its own large
results to `results/.values/` there.
"""

from __future__ import annotations

import hashlib
import os
import socket
import sys
from functools import cache
from importlib.resources import files
from pathlib import Path

from warrener.core.json_utils import dump_json
from warrener.files.base import WaitReporter
from warrener.files.manifest import Entry
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.sdk.encoding import VALUES_DIR, get_digest, iter_references
from warrener.sdk.job import BOOTSTRAP, CALL_ENV_PREFIX
from warrener.sdk.storage import ValueStore
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.job_files import JobFiles, translate_os_errors
from warrener_services.job_submission.url_inputs import replace_url_arguments

_ENV_VALUE_CHARS = 100_000
"""Linux limits one environment variable to 128 KiB."""


class FunctionJobs:
    """Prepares function jobs. `remote_python` is the interpreter on a host with its own file system."""

    def __init__(self, job_files: JobFiles, remote_python: str = "python3") -> None:
        self._files, self._site, self._remote_python = job_files, job_files.stores.site, remote_python

    def build_command(self, dispatch: Dispatch, spec: JobSpec) -> JobSpec:
        """Return the spec of a function job with the command and the variables that call the function. This blocks."""
        workspace, project_dir = (
            self._files.host.site.get_attempt_work_dir(dispatch.ref),
            self._files.get_project_dir(spec),
        )
        request = {
            "function": spec.function,
            "kwargs": replace_url_arguments(spec.kwargs, spec.inputs),
            "code": str(self._site.get_code_dir(dispatch.project, spec.code or "none")),
            "values": str(workspace / "results" / VALUES_DIR),
            "inputs": str(workspace / "support" / VALUES_DIR),
            "directory": project_dir and str(project_dir),
            "is_private": project_dir is None,
            "outputs": spec.outputs,
            "watch": None,
            "originals": {},
            "is_item": dispatch.task_name.endswith("]"),
            "note": "",
        }
        text = dump_json(request)
        parts = (text[start : start + _ENV_VALUE_CHARS] for start in range(0, len(text), _ENV_VALUE_CHARS))
        env = {**spec.env, **{f"{CALL_ENV_PREFIX}{n}": part for n, part in enumerate(parts)}}
        argv = (self._choose_interpreter(spec), "-u", "-c", BOOTSTRAP, str(self._site.code_dir / _read_sdk()[0]))
        return spec.model_copy(update={"argv": argv, "env": env})

    def _choose_interpreter(self, spec: JobSpec) -> str:
        if spec.is_in_container:
            return "python3"
        if spec.environment is not None and (spec.environment.python or spec.environment.manager != "modules"):
            return spec.environment.python or f"{spec.environment.path}/bin/python"
        if not self._files.host.is_local:
            return self._remote_python
        host, _, path = spec.python.partition(":")
        return path if host == socket.gethostname() and os.access(path, os.X_OK) else sys.executable

    async def list_support(self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter) -> list[Entry]:
        """Install a function's code, and return the entries of the stored values in its arguments."""
        with translate_os_errors("cannot stage the function's code and arguments"):
            await run_in_thread(_install_sdk, self._site.code_dir)
            if spec.code is not None:
                directory = self._site.get_code_dir(dispatch.project, spec.code)
                await self._files.code_fetcher.install(spec.code, dispatch.code_address, report_wait, directory)
            upstream = await self._files.open(dispatch).load(dispatch.layers)
        digests = {get_digest(found) for value in spec.kwargs.values() for found in iter_references(value)}
        return [*upstream.select_with_targets(f"{VALUES_DIR}/{digest}" for digest in digests)]


@cache
def _read_sdk() -> tuple[str, dict[str, bytes]]:
    """Return a directory name for the modules that function jobs import, and their source by path."""
    root = files("warrener")
    modules = {f"sdk/{file.name}": file.read_bytes() for file in (root / "sdk").iterdir() if file.name.endswith(".py")}
    modules["__init__.py"] = (root / "__init__.py").read_bytes()
    return f"sdk-{hashlib.sha256(repr(sorted(modules.items())).encode()).hexdigest()[:16]}", modules


def _install_sdk(directory: Path) -> None:
    """Copy the modules that function jobs import into a directory, unless they are there."""
    (name, modules), store = _read_sdk(), ValueStore(directory)
    if not store.contains(name):
        with store.create_staging_dir() as staging:
            for module, source in modules.items():
                (path := Path(staging, "warrener", module)).parent.mkdir(parents=True, exist_ok=True)
                with open_directory(path.parent) as dir_fd:
                    write_atomically(dir_fd, path.name, source, mode=0o666)
            store.commit(staging, name)
