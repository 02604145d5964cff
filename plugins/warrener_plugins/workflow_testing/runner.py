"""Loads a workflow for a test, runs it, and collects the results before the services stop."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from os import PathLike
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from warrener.api.tasks import TaskView
from warrener.client.sync_client import Client
from warrener.client.workflow_files import PYTHON_SUFFIX, find_python_workflow, load_workflow_file, split_workflow_name
from warrener.core.errors import NotFoundError
from warrener.formats.json_utils import Json
from warrener.fs.site_layout import SiteLayout
from warrener.local.results import load_run_result
from warrener.local.run_progress.task_output import read_log_tail
from warrener.local.run_summary import summarize_run
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_states import BUILD_ROLES, TaskRole, TaskState
from warrener.packaging.python_definitions import CallerOptions, DefinitionBuilder
from warrener.packaging.uploads import Upload, read_directory
from warrener.packaging.user_code import is_user_file
from warrener.sdk.decorators import TaskFunction, WorkflowFunction
from warrener.sdk.encoding import VALUES_DIR
from warrener.sdk.state_encryption import create_key
from warrener.sdk.storage import ValueStore
from warrener.sdk.values.serialization import Decoder, to_plain_json
from warrener.sdk.workflow_function.call_names import DRIVER_TASK
from warrener.worker.startup import get_site
from warrener.workflows.loader import set_directory
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.workflow_testing.definitions import adapt_definition
from warrener_plugins.workflow_testing.engine import run_engine
from warrener_plugins.workflow_testing.models import RunResult, TaskResult
from warrener_plugins.workflow_testing.stubs import Stubs, get_map_name

_ADDED_ROLES = BUILD_ROLES | {TaskRole.PUBLISH}
"""The roles of the tasks that Warrener adds to a workflow."""
_MAX_LOG_LINES = 1_000_000


class _Workflow(NamedTuple):
    definition: dict[str, Json]
    params: Mapping[str, Json]
    package: Upload | None = None
    function_names: Collection[str] = ()


class WorkflowTestRunner:
    """The value of the fixture. `RunWorkflow` describes how it is called."""

    def __init__(self, tmp_path_factory: pytest.TempPathFactory, root: Path, invocation_dir: Path) -> None:
        self._state_key = create_key()
        self._tmp_path_factory = tmp_path_factory
        self._root = root
        self._invocation_dir = invocation_dir.resolve()

    def __call__(
        self,
        workflow: Callable[..., Any] | str | PathLike[str] | Mapping[str, Any],
        params: Mapping[str, Any] | None = None,
        *,
        stubs: Mapping[Any, Any] | None = None,
        check: bool = True,
        timeout: float = 60,
        secrets: Mapping[str, str] | None = None,
        logical_time: datetime | None = None,
        code: str | PathLike[str] | None = None,
    ) -> RunResult:
        __tracebackhide__ = True
        directory = self._tmp_path_factory.mktemp("warrener")
        roots = (self._tmp_path_factory.getbasetemp(), self._root, Path.cwd())
        published = directory / "results"
        with self._load(workflow, params or {}, code) as loaded:
            found = Stubs(stubs or {}, loaded.definition, loaded.function_names)
            definition = adapt_definition(loaded.definition, found.by_name, published)
            with run_engine(directory / "state", roots, found) as (client, settings):
                settings.secrets_dir.mkdir(mode=0o700, exist_ok=True)
                for name, secret in (secrets or {}).items():
                    path = settings.secrets_dir / name
                    path.touch(0o600)
                    path.write_text(secret)
                if loaded.package is not None:
                    client.upload(loaded.package)
                    definition = {**definition, "state_key": client.seal_state_key(self._state_key)}
                run = client.submit(definition, loaded.params, logical_time=logical_time)
                try:
                    has_succeeded = run.wait(timeout).state == RunState.SUCCEEDED
                except TimeoutError:
                    raise found.test_failure or TimeoutError(_explain_timeout(client, run.id, timeout)) from None
                if found.test_failure is not None:
                    raise found.test_failure
                if check and not has_succeeded:
                    summary = summarize_run(client, run.id)
                    failure = summary.failure
                    cause = None if failure is None else found.errors.get((failure.run, failure.task.name))
                    raise summary.build_error(with_commands=False) from cause
                value = load_run_result(client, run.id) if has_succeeded and found.is_python else None
                reader = _ResultReader(client, get_site(settings), found, published)
                result = reader.read_run(run.id, value)
            if has_succeeded:
                found.check_names(reader.names)
            return result

    @contextmanager
    def _load(
        self, workflow: object, params: Mapping[str, Any], code: str | PathLike[str] | None
    ) -> Iterator[_Workflow]:
        """Load a workflow without checking its inputs, which only the tasks that really run need."""
        if isinstance(workflow, WorkflowFunction):
            yield self._load_function(workflow, params)
            return
        package = None if code is None else read_directory(self._root / code)
        overrides = {} if package is None else {"code": package.code}
        if isinstance(workflow, Mapping):
            definition = WorkflowDefinition.parse(set_directory({**workflow, **overrides}, self._root))
        elif isinstance(workflow, (str, PathLike)):
            path, name = split_workflow_name(self._root / workflow)
            if path.suffix == PYTHON_SUFFIX:
                with _undo_imports():
                    yield self._load_function(find_python_workflow(path, name), params)
                return
            definition = load_workflow_file(path, name, overrides=overrides).definition
        else:
            raise TypeError(f"expected a @workflow function, the path of a file, or a mapping, got {workflow!r:.80}")
        yield _Workflow(definition.definition, {name: to_plain_json(value) for name, value in params.items()}, package)

    def _load_function(self, workflow: WorkflowFunction[..., Any], params: Mapping[str, Any]) -> _Workflow:
        builder = DefinitionBuilder(workflow)
        chosen = None if Path.cwd() == self._invocation_dir else Path.cwd()
        built = builder.build(params, caller=CallerOptions(self._state_key, chosen))
        fields = set_directory(built.definition, chosen or (self._root if builder.file is None else builder.directory))
        definition = WorkflowDefinition.parse(fields, locate=builder.locate)
        namespace = inspect.unwrap(workflow.function).__globals__
        names = [item.__name__ for item in namespace.values() if isinstance(item, TaskFunction)]
        return _Workflow(definition.definition, built.params, built.package, names)


@contextmanager
def _undo_imports() -> Iterator[None]:
    """Forget a workflow's file and its local imports afterwards. Another test may have modules of the same names."""
    path = [*sys.path]
    modules = dict(sys.modules)
    try:
        yield
    finally:
        added = [entry for entry in sys.path if entry not in path]
        sys.path[:] = path
        for name, module in [*sys.modules.items()]:
            file = getattr(module, "__dict__", {}).get("__file__") or "<frozen >"
            if modules.get(name) is module or not is_user_file(file):
                continue
            if name in modules:
                sys.modules[name] = modules[name]
            elif any(Path(file).is_relative_to(entry) for entry in added):
                del sys.modules[name]


def _explain_timeout(client: Client, run: str, timeout_s: float) -> str:
    found = client.explain_run(run)
    lines = [f"  {task.task}: {task.explanation}" for task in found.tasks] or [f"  {found.explanation}"]
    return "\n".join([f"the run has not ended after {timeout_s:g} s; stub these tasks, or raise timeout=", *lines])


class _ResultReader:
    """Reads the results of a run.

    Attributes:
        names: The names, as used for stubs, of the tasks that have been read.
    """

    def __init__(self, client: Client, site: SiteLayout, stubs: Stubs, published: Path) -> None:
        self._client = client
        self._site = site
        self._stubs = stubs
        self._published = published
        self.names: list[str] = []

    def read_run(self, run: str, value: Any = None) -> RunResult:
        detail = self._client.get_status(run, max_tasks=0)
        directory = self._site.get_run_dir(RunId(run))
        self._client.get_run_directory(run)  # This brings the directory up to date.
        views = [view for view in self._iter_tasks(run) if view.role not in _ADDED_ROLES]
        views = [view for view in views if not (self._stubs.is_python and view.name == DRIVER_TASK)]
        self.names += [view.name for view in views]
        tasks = {view.name: self._read_task(run, view, views) for view in views}
        state = Decoder(ValueStore(directory), trusts_all=True).decode(self._stubs.saved_state)
        return RunResult(str(detail.state), value, tasks, directory, self._published, state)

    def _iter_tasks(self, run: str) -> Iterator[TaskView]:
        page = self._client.list_tasks(run, limit=1_000)
        yield from page.tasks
        while page.next is not None:
            page = self._client.list_tasks(run, after=page.next, limit=1_000)
            yield from page.tasks

    def _read_task(self, run: str, view: TaskView, views: list[TaskView]) -> TaskResult:
        output = None
        has_succeeded = view.state is TaskState.SUCCEEDED
        if has_succeeded:
            with suppress(NotFoundError):
                output = self._client.get_output(run, view.name)
        is_function = self._stubs.is_function(view.name)
        decode = Decoder(ValueStore(self._site.get_run_dir(RunId(run)) / VALUES_DIR), trusts_all=True).decode
        members = [view] if view.items is None else [one for one in views if get_map_name(one.name) == view.name]
        return TaskResult(
            state=view.state.value,
            attempts=view.attempt,
            error="" if has_succeeded or view.state is TaskState.SKIPPED else view.message or "",
            log="".join(f"{line}\n" for line in read_log_tail(self._client, run, view, _MAX_LOG_LINES)),
            calls=[call for one in members for call in self._stubs.calls.get((run, one.name), ())],
            _load_output=partial(decode, output) if is_function else lambda: output,
        )
