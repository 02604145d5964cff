"""The worker's side of function jobs: their command, their code, their stored values, and the files that they use.

A function job is an ordinary job that runs `warrener.sdk.job_main`. The stored values in its arguments are outputs of
upstream tasks below `.values/`, which it gets in the `support/` directory of its workspace. It writes all stored values
of its result to `results/.values/` there, even those that it has only passed on, so its manifest is complete by itself.

It also needs the workflow's code package, and this worker's `warrener.sdk` and cloudpickle, so that its environment
needs neither. A local job uses both in place. Any other job gets them as `support/code` and `support/sdk`.
"""

from __future__ import annotations

import glob
import hashlib
import marshal
import os
import secrets
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache, partial
from importlib import resources
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER, source_hash
from itertools import islice
from pathlib import Path
from typing import Any, cast

from cachetools import LRUCache, TTLCache

from warrener.core.errors import FailureCause, InvalidRequestError, TaskFailedError
from warrener.core.shared_lookups import share
from warrener.core.shell_and_paths import is_url
from warrener.core.system.host import get_host_name
from warrener.core.utf8_mode import get_utf8_variables
from warrener.files.base import WaitReporter
from warrener.files.directory_store import DigestMismatchError, DirectoryStore
from warrener.files.manifest import Entry, FileView, Manifest, is_inner_path
from warrener.files.patterns import PathPatterns
from warrener.files.run_files import RunFiles
from warrener.files.workspace import format_names, get_job_dir
from warrener.formats.json_utils import Json, dump_json
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.messages.files import MAX_KEY_FILE_NAME_CHARS
from warrener.model.ids import RunId
from warrener.sdk.caller.state import format_own_variables
from warrener.sdk.encoding import (
    CONTENT_FILE,
    FUNCTION_ARGUMENT,
    STATE_ARGUMENT,
    TAG,
    VALUE,
    VALUES_DIR,
    SerializationError,
    get_digest,
    get_named_files,
    iter_references,
)
from warrener.sdk.job_protocol import BOOTSTRAP, CALL_ENV_PREFIX, PICKLED_MODULE, JobRequest, is_executor_call
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.storage import ValueStore
from warrener.sdk.values.secret_arguments import reveal
from warrener.sdk.watching.path_marks import PASS, UPDATE, WATCH, WRITE
from warrener.sdk.watching.write_log import CREATED, REPLACED, UNCLEAR
from warrener.targets.base import ContainerMount, Job, JobFinished, JobLost, JobOutputReader, Preload, SharedImport
from warrener.worker.executor import AssignedAttempt
from warrener.worker.stored_values import fetch_sent_values, select_values
from warrener.workflows.job_inputs import SourceReader
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.errors import translate_os_errors
from warrener_services.job_submission.files.job_files import JobFiles
from warrener_services.job_submission.inputs.pattern_matches import Matches
from warrener_services.job_submission.inputs.undeclared_reads import list_observed
from warrener_services.job_submission.inputs.url_inputs import replace_url_arguments
from warrener_services.job_submission.kinds.preloading import list_preloaded_modules
from warrener_services.job_submission.outcome import (
    UsedFiles,
    get_function_result,
    get_used_files,
    raise_function_error,
)
from warrener_services.job_submission.project.project_writes import get_writer

PRIVATE_DIRECTORY_WARNING = (
    "it ran in a private directory with only its code, its inputs and the files that its arguments name, because its "
    "host cannot see the workflow's directory; set workdir='private' to do so on every host"
)
_INSTALLATION_CHECK_S = 1.0
"""For how long the calls of a run rely on an earlier one to have checked their code."""
_MAX_MATCHES = 100_000
_ENV_VALUE_CHARS = 100_000
"""Linux limits one environment variable to 128 KiB."""


class FunctionJobs:
    """Implements `JobKind` for functions.

    Args:
        job_files: The files of the worker's jobs.
        remote_python: The interpreter on a host with its own file system.
        is_driver_here: Returns whether this worker has the process of a run's workflow function.
    """

    def __init__(
        self,
        job_files: JobFiles,
        remote_python: str = "python3",
        *,
        is_driver_here: Callable[[RunId], bool] = lambda _: False,
    ) -> None:
        self._files = job_files
        self._site = job_files.stores.site
        self._remote_python = remote_python
        self._preloaded = LRUCache[tuple[str | None, str], tuple[str, ...]](256)
        self._installed: TTLCache[tuple[RunId, str], None] = TTLCache(256, _INSTALLATION_CHECK_S)
        self._is_driver_here = is_driver_here

    def get_support_dir(self, dispatch: Dispatch) -> Path:
        """Return where a job finds the entries of `list_support`."""
        return self._files.host.site.get_attempt_work_dir(dispatch.ref, "support").absolute()

    def get_values_dir(self, dispatch: Dispatch) -> Path:
        """Return where a job stores the values of its result."""
        return self._files.host.site.get_attempt_work_dir(dispatch.ref, f"results/{VALUES_DIR}").absolute()

    def get_code_dirs(self, dispatch: Dispatch, spec: JobSpec) -> dict[str, Path]:
        """Return the directories on this host with the `sdk` and with the workflow's `code`."""

        def locate() -> dict[str, Path]:
            code_dir = self._site.get_code_dir(dispatch.project, spec.code or "none")
            return {"sdk": (self._site.code_dir / _read_sdk()[0]).absolute(), "code": code_dir.absolute()}

        return share(("code", spec.code), locate)

    def build_command(self, dispatch: Dispatch, spec: JobSpec, state_keys: Sequence[str] = ()) -> JobSpec:
        """Install the SDK, and return a job's spec with the command that calls its function. This blocks."""
        with translate_os_errors("cannot install the modules that call the function"):
            share("sdk", partial(install_sdk, self._site.code_dir))
            if spec.is_in_container and (journal := self._get_journal_dir(dispatch)):  # It is mounted.
                Path(journal).mkdir(mode=0o700, parents=True, exist_ok=True)
        host = self._files.host
        support = self.get_support_dir(dispatch)
        project_dir = self._files.get_project_dir(spec)
        code = {n: path if host.is_local else support / n for n, path in self.get_code_dirs(dispatch, spec).items()}
        request: JobRequest = {
            "function": cast("str", spec.function),
            "kwargs": replace_url_arguments(self._files.adapt_arguments(spec).kwargs, spec.inputs),
            "code": str(code["code"]),
            "values": str(self.get_values_dir(dispatch)),
            "support": str(support),
            "site": str(host.site.root.absolute()),
            "directory": str(project_dir) if project_dir and spec.is_in_container else host.is_local and spec.directory,
            "is_private": project_dir is None,
            "is_strict": _lacks_project(spec, project_dir),
            "is_item": dispatch.is_item,
            "inputs": [name for name in spec.inputs if not is_url(name)],
            "outputs": spec.outputs,
            "task": f"{dispatch.run}/{dispatch.task_name}",
            "pickle_key": dispatch.pickle_key,
            "state_keys": state_keys,
            "secrets": [*spec.secrets],
            "masks": reveal(dispatch.body, state_keys).masks,
            "run": dispatch.run,
            "chain": dispatch.chain_id,
            "journal": self._get_journal_dir(dispatch),
            "attempt": dispatch.ref.file_name,
            "writer": get_writer(dispatch),
            "is_dynamic": spec.gets_upstream,
            "is_workflow_function": spec.is_workflow_function,
        }
        text = dump_json(request)
        parts = (text[start : start + _ENV_VALUE_CHARS] for start in range(0, len(text), _ENV_VALUE_CHARS))
        # A workflow function must iterate over a set in the same order when it is replayed. It shares its preloaded
        # libraries with its tasks, so these get the same seed.
        env = {"PYTHONHASHSEED": "0", **get_utf8_variables(), **spec.env}
        env |= {f"{CALL_ENV_PREFIX}{n}": part for n, part in enumerate(parts)}
        argv = (self._choose_interpreter(spec), "-u", "-c", BOOTSTRAP, str(code["sdk"]))
        return spec.model_copy(update={"argv": argv, "env": env})

    def _get_journal_dir(self, dispatch: Dispatch) -> str:
        """Return the directory of a job's journal, or nothing if the job cannot reach the site."""
        is_reachable = self._files.host.is_local and self._files.sandbox is None and not dispatch.is_confined
        return self._files.writes.open_write_log(dispatch.chain_id).directory if is_reachable else ""

    async def choose_preload(self, dispatch: Dispatch, spec: JobSpec, job: Job) -> Preload | None:
        """Return the `preload` of a job with installed code, or None if it needs a new interpreter."""
        is_special = job.before or job.after or spec.setup or spec.modules
        has_relative_path = any(path[:1] != "/" for path in job.env.get("PYTHONPATH", "/").split(":"))
        if spec.function is None or not self._files.host.is_local or is_special or has_relative_path:
            return None
        key = (spec.code, spec.function)
        modules = self._preloaded.get(key)
        if modules is None:
            code_dir = self.get_code_dirs(dispatch, spec)["code"]
            modules = self._preloaded[key] = await run_in_thread(list_preloaded_modules, code_dir, spec.function)
        return Preload(modules, self._describe_shared_import(dispatch, spec, job))

    def _describe_shared_import(self, dispatch: Dispatch, spec: JobSpec, job: Job) -> SharedImport | None:
        """Return the import from which a job continues, if plain Python would import its module only once."""
        module = (spec.function or "").partition(":")[0]
        is_call = (spec.gets_upstream and module != PICKLED_MODULE) or is_executor_call(spec.function or "")
        is_private = job.directory == get_job_dir(self._files.host.site, dispatch.ref, spec.inputs)
        journal = self._get_journal_dir(dispatch)
        if not is_call or is_private or spec.is_workflow_function or FUNCTION_ARGUMENT in spec.kwargs or not journal:
            return None
        state = spec.kwargs.get(STATE_ARGUMENT, {})
        state = state.get(VALUE) if isinstance(state, dict) and TAG in state else state
        if not isinstance(state, dict):
            return None
        imports_dir = state.get("imports", "")  # A call with its own environment keeps the values of its own import.
        key = (spec.code or "", spec.function or "" if module == PICKLED_MODULE else module, str(job.directory))
        return SharedImport(dispatch.run, key, str(imports_dir), self._is_driver_here(dispatch.run))

    def list_readable_dirs(self, dispatch: Dispatch, spec: JobSpec) -> list[Path]:
        sdk_dir = self.get_code_dirs(dispatch, spec)["sdk"]
        return [self.get_support_dir(dispatch), self._site.code_dir / dispatch.project, sdk_dir]

    def list_mounts(self, dispatch: Dispatch, spec: JobSpec) -> list[ContainerMount]:
        """Return the mounts for the paths that `build_command` gives to a job."""
        code_dirs = self.get_code_dirs(dispatch, spec).values() if self._files.host.is_local else ()
        results = str(self.get_values_dir(dispatch).parent)
        readable = (ContainerMount(path, path) for path in map(str, (self.get_support_dir(dispatch), *code_dirs)))
        writable = filter(None, (results, self._get_journal_dir(dispatch)))
        return [*readable, *(ContainerMount(path, path, is_writable=True) for path in writable)]

    def _choose_interpreter(self, spec: JobSpec) -> str:
        if spec.is_in_container:
            return "python3"
        if spec.environment is not None and (spec.environment.python or spec.environment.manager != "modules"):
            return spec.environment.python or f"{spec.environment.path}/bin/python"
        if not self._files.host.is_local:
            return self._remote_python
        return find_own_interpreter(spec.python) if self._files.sandbox is None else sys.executable

    async def list_support(
        self, dispatch: Dispatch, spec: JobSpec, report_wait: WaitReporter, _matches: Matches
    ) -> list[Entry]:
        """Install a function's code, and return what the job needs in its `support/` directory.

        Raises:
            MissingContentError: If a value that has to be read here is in no store.
            TaskFailedError: If anything else cannot be provided.
        """
        files = self._files.open(dispatch, report_wait)
        with translate_os_errors("cannot stage the function's code and arguments"):
            if spec.code is not None and (dispatch.run, spec.code) not in self._installed:
                await files.install_functions(spec.code)
                self._installed[dispatch.run, spec.code] = None
            try:
                values = await self._list_values(dispatch, spec, files, report_wait)
            except (SerializationError, InvalidRequestError) as error:
                raise TaskFailedError(FailureCause.REJECTED, f"cannot get the function's arguments: {error}") from error
            if not self._files.host.is_local:
                reader = SourceReader(self._files.access, files.local.digests)
                values += await run_in_thread(_list_code, reader, self.get_code_dirs(dispatch, spec))
        # A function creates the directory for its results when it needs one, unless that has to be mounted.
        is_plain = self._files.host.is_local and self._files.sandbox is None and not spec.is_in_container
        if is_plain and not (values or spec.is_workflow_function or dispatch.check_inputs or self._files.default_image):
            return []
        return [Entry(VALUES_DIR, "directory", 0o755), *values]

    async def _list_values(
        self, dispatch: Dispatch, spec: JobSpec, files: RunFiles, report_wait: WaitReporter
    ) -> list[Entry]:
        """Return the files of the stored values in a job's arguments, and of those to which they refer in turn."""
        if not (references := [*iter_references([*spec.kwargs.values()])]):
            return []
        if is_executor_call(spec.function or ""):
            return await fetch_sent_values(references, files)
        upstream = await files.load(dispatch.layers)
        constants = ValueStore(self.get_code_dirs(dispatch, spec)["code"] / VALUES_DIR)
        found = {
            get_digest(reference): [await self._download(dispatch, reference, files.local, report_wait)]
            for reference in references
            if "parameter" in reference
        }
        if spec.is_workflow_function:
            found |= {entry.digest: [entry] for entry in await fetch_callers_values(spec, files)}
        return await select_values(references, upstream, files, constants, found)

    async def _download(
        self, dispatch: Dispatch, reference: Mapping[str, Any], store: DirectoryStore, report_wait: WaitReporter
    ) -> Entry:
        """Store a parameter that was too large for the dispatch message."""
        digest = get_digest(reference)
        name = reference["parameter"]
        entry = Entry(f"{VALUES_DIR}/{digest}/{CONTENT_FILE}", "file", 0o444, digest=digest)
        if await run_in_thread(store.find_missing, [digest]):
            path = await run_in_thread(store.get_incoming_path, secrets.token_hex(16))
            await self._files.open(dispatch, report_wait).uploads.download_parameter(dispatch.run, name, path)
            try:
                await run_in_thread(store.adopt, digest, path)
            except DigestMismatchError:
                message = f"the parameter {name} has changed since this task was queued; rerun this task"
                raise TaskFailedError(FailureCause.REJECTED, message) from None
        return entry._replace(size_bytes=(await run_in_thread(store.get_path(digest).stat)).st_size)

    def raise_recorded_error(
        self, ended: JobFinished | JobLost, reader: JobOutputReader, redactor: SecretRedactor
    ) -> None:
        raise_function_error(ended, reader, redactor)

    def parse_output(self, output: Json, *, has_run: bool) -> tuple[Json, UsedFiles]:
        result = get_function_result(output) if has_run else None
        return result, get_used_files(output)

    def get_error_text(self, error: TaskFailedError, stderr_tail: str, written: Sequence[str]) -> str | None:
        if error.cause is FailureCause.ERROR:
            return "\n".join([str(error), *written])  # A missing database is created, and not named.
        return stderr_tail if error.cause is FailureCause.EXIT else None

    async def record_used_files(
        self, assignment: AssignedAttempt, spec: JobSpec, job: Job, used: UsedFiles, written: Mapping[str, str]
    ) -> list[str]:
        if used.read and written:
            used = await run_in_thread(_drop_own_results, used, spec, Path(job.directory), written)
        warnings = await self._check_used_files(assignment, spec, job, used, written)
        if assignment.dispatch.is_cached:
            opened = [name for name in used.read if "*" not in name and name not in used.written]
            await self._files.record_left(assignment, spec, written, [*used.absent, *opened])
            outputs = PathPatterns(spec.outputs)
            databases = (name for name in get_named_files(spec.kwargs).get(UPDATE, ()) if name not in outputs)
            if changed := [name for name in databases if os.path.realpath(Path(job.directory, name)) in written]:  # noqa: ASYNC240
                warnings.append(f"it will run again, because it changed {format_names(changed)}; add that to outputs")
        unclear = [path for path, use in written.items() if use == UNCLEAR]
        if unclear and not assignment.dispatch.is_cached:  # What is gone, such as a lock file, cannot be read again.
            unclear = await run_in_thread(list, filter(os.path.lexists, unclear))
        if assignment.files and unclear:
            name = unclear[0].removeprefix(f"{os.path.realpath(job.directory)}/")  # noqa: ASYNC240
            assignment.files = assignment.files._replace(unclear_input=name[-MAX_KEY_FILE_NAME_CHARS:])
            if assignment.dispatch.is_cached:
                assignment.is_uncacheable = True
                advice = "if it writes that file, add it to outputs"
                warnings.append(f"not cached, because {name} changed while it ran; {advice}")
        return warnings

    async def _check_used_files(
        self, assignment: AssignedAttempt, spec: JobSpec, job: Job, used: UsedFiles, written: Collection[str]
    ) -> list[str]:
        """Record what a finished function has used besides its inputs, and return warnings for the user.

        Raises:
            TaskFailedError: If it has not got a file that plain Python would have given it.
        """
        dispatch = assignment.dispatch
        warnings = list[str]()
        is_private = job.directory == get_job_dir(self._files.host.site, dispatch.ref, spec.inputs)
        project_dir = None if is_private else Path(job.directory)
        lacks_project = _lacks_project(spec, project_dir)
        if lacks_project and (used.missed or used.unwatched):
            warnings.append(PRIVATE_DIRECTORY_WARNING)
        if used.own_variables:
            warnings.append(format_own_variables(format_names(sorted(used.own_variables))))
        if used.read and dispatch.is_cached:
            warnings.append(f"not cached, because it used {format_names(used.read)}; add that to inputs")
        assignment.is_uncacheable |= bool(used.read)
        named = get_named_files(spec.kwargs).get(WATCH, []) if project_dir else []
        if assignment.files is None or not (used.read or named or (lacks_project and used.missed)):
            return warnings
        files = self._files.open(dispatch)
        digest = assignment.files.inputs
        with translate_os_errors("cannot check the files that the function has used"):
            inputs = (await files.load_manifests([digest] if digest else [], are_inputs=True)).get(digest, Manifest())
            if lacks_project and (unknown := await run_in_thread(self._check_missed, spec, used.missed, inputs)):
                if searched := [pattern for pattern in unknown if "*" in pattern]:
                    raise TaskFailedError(
                        FailureCause.REJECTED,
                        f"the function looked for {searched[0]}, but its host cannot see the workflow's directory; "
                        "add that to inputs, or set workdir='private' if it needs no files from there",
                    )
                assignment.is_uncacheable = True
                warnings.append(f"it looked for {format_names(unknown)}; if the project has that, add it to inputs")
            if project_dir is not None:
                reader = SourceReader(self._files.access, files.local.digests)
                seen = {*used.read}.difference(used.written)
                read = await run_in_thread(_list_observed, reader, project_dir, {*seen, *named}, written, inputs)
                if opened := [entry for entry in read if entry.path in seen and entry.kind == "file"]:
                    _check_not_stale(opened, await files.load(dispatch.layers), dispatch)
                if not read:
                    return warnings
                recorded = Manifest([*read, *inputs])
                assignment.files = assignment.files._replace(inputs=await files.save(recorded, is_durable=False))
        return warnings

    async def check_missed_files(self, spec: JobSpec, patterns: Sequence[str]) -> None:
        """Raise `TaskFailedError` if a workflow function has looked in the project, which its host cannot see."""
        if searched := await run_in_thread(self._check_missed, spec, patterns, Manifest()):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the workflow function looked for {searched[0]}, but its host cannot see the workflow's directory; "
                "to send a copy, add that to the inputs of @workflow. A deployment keeps its copy for all runs, so "
                "read data that changes from a shared disk, a bucket or a URL; see docs/how-to/live-data.md",
            )

    def _check_missed(self, spec: JobSpec, patterns: Sequence[str], inputs: Manifest) -> Sequence[str]:
        """Raise `TaskFailedError` if a pattern matches a file that was not sent. Return the unchecked patterns."""
        try:
            directory = self._files.access.resolve_workflow_directory(spec.directory, spec.directory_inode)
        except TaskFailedError:
            return patterns
        outputs = PathPatterns(spec.outputs)
        for pattern in filter(is_inner_path, patterns):
            for name in islice(glob.iglob(pattern, root_dir=directory, recursive=True), _MAX_MATCHES):  # noqa: PTH207
                path = Path(os.path.realpath(directory / name))
                is_known = any(inputs.select(name)) or outputs.overlaps(name) or name.endswith((".py", "__pycache__"))
                if not is_known and path.is_relative_to(directory) and not self._files.access.is_forbidden(path):
                    raise TaskFailedError(
                        FailureCause.REJECTED,
                        f"the function looked for {pattern}, but {name} was not sent to its host, which cannot see the "
                        "workflow's directory; pass it as an argument, add it to inputs, or set target='local'",
                    )
        return ()


def find_own_interpreter(python: str) -> str:
    """Return the interpreter that `UploadSpec.python` names if this host has it, and otherwise that of this process."""
    host, _, path = python.partition(":")
    return path if host == get_host_name() and os.access(path, os.X_OK) else sys.executable


async def fetch_callers_values(driver: JobSpec, files: RunFiles) -> list[Entry]:
    """Return the files of the values that a workflow function gets from the program that has started its run."""
    return await fetch_sent_values([*iter_references(driver.kwargs.get(STATE_ARGUMENT))], files)


def _lacks_project(spec: JobSpec, project_dir: Path | None) -> bool:
    """Return whether a function has a private directory only because its host cannot see the workflow's."""
    # A Python workflow always has a project, but no directory if its files have been uploaded.
    has_project = spec.directory is not None or spec.is_workflow_function or spec.gets_upstream
    return project_dir is None and spec.workdir is None and has_project


def _list_code(reader: SourceReader, directories: Mapping[str, Path]) -> list[Entry]:
    roots = {name: path.resolve() for name, path in directories.items() if path.exists()}
    return [reader.add_digest(e) for name, root in roots.items() for e in reader.list_entries(name, root, root=root)]


def _drop_own_results(used: UsedFiles, spec: JobSpec, directory: Path, written: Mapping[str, str]) -> UsedFiles:
    """Leave out of `read` the files that a library or a program of the function has written afresh."""
    files = get_named_files(spec.kwargs)
    named = PathPatterns(name.rstrip("/") for use in (PASS, WRITE) for name in files.get(use, ()))
    own = {name for name in used.read if written.get(os.path.realpath(directory / name)) in (CREATED, REPLACED)}
    return used.model_copy(update={"read": [name for name in used.read if not (name in own and name in named)]})


def _list_observed(
    reader: SourceReader, directory: Path, names: Iterable[str], written: Collection[str], inputs: Manifest
) -> list[Entry]:
    """Return what a function may have read in place, apart from its inputs and the real paths that it has written."""
    unchanged = (name for name in names if os.path.realpath(directory / name) not in written)
    return list_observed(reader, directory, (name for name in unchanged if name not in inputs.entries))


def _check_not_stale(read: Iterable[Entry], upstream: FileView, dispatch: Dispatch) -> None:
    """Raise `TaskFailedError` if a function has read a file of the project instead of the output with that path."""
    for entry in read:
        for output in upstream.select(entry.path):
            # Large files were not hashed, but a delivered copy has the time of the original.
            is_same = output.digest == entry.digest or (output.size_bytes, output.mtime_ns) == (
                entry.size_bytes,
                entry.mtime_ns,
            )
            if not (is_same or output.is_in_project or output.task == dispatch.n):
                raise TaskFailedError(
                    FailureCause.REJECTED,
                    f"the function read {entry.path} in the workflow's directory, which is not the {entry.path} that "
                    "an upstream task has written; to get that one, add it to inputs",
                )


@cache
def _read_sdk() -> tuple[str, dict[str, bytes]]:
    """Return a directory name for the modules that function jobs import, and their source and bytecode by path."""
    root = Path(str(resources.files("warrener")))
    digest = hashlib.sha256()
    modules = dict[str, bytes]()
    core = ("__init__.py", "core/__init__.py", "core/errors.py")
    files = {f"warrener/{name}": root / name for name in core}
    packages = {f"warrener/{name}": root / name for name in ("sdk", "runner", "core/system")}
    for name, directory in (*packages.items(), ("fallback/cloudpickle", Path(str(resources.files("cloudpickle"))))):
        files |= {f"{name}/{file.relative_to(directory)}": file for file in directory.rglob("*.py")}
    for name, file in sorted(files.items()):
        modules[name] = source = file.read_bytes()
        digest.update(repr((name, source)).encode())
        # Compiling the copy would delay a project's first run. See PEP 552 for the header.
        header = MAGIC_NUMBER + b"\3\0\0\0" + source_hash(source)
        code = SourceFileLoader(name, str(file)).get_code(name)
        cached = f"{Path(name).parent}/__pycache__/{Path(name).stem}.{sys.implementation.cache_tag}.pyc"
        modules[cached] = header + marshal.dumps(code)
    return f"sdk-{digest.hexdigest()[:16]}", modules


def install_sdk(directory: Path) -> Path:
    """Copy the modules that function jobs import below a directory, unless they are there, and return where."""
    (name, modules) = _read_sdk()
    store = ValueStore(directory)
    if not store.contains(name):
        with store.create_staging_dir() as staging:
            for module, source in modules.items():
                path = Path(staging, module)
                path.parent.mkdir(parents=True, exist_ok=True)
                with open_directory(path.parent) as dir_fd:
                    write_atomically(dir_fd, path.name, source, mode=0o666)
            store.commit(staging, name)
    return (directory / name).absolute()
