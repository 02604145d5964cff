"""Makes an environment available to the job workers of a run in storage, which cannot see the disk that has it.

An environment contains absolute paths, so it cannot be copied. Its env task stores the request with the resolved
packages instead, and each job worker builds exactly those before its first job that needs them.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from cachetools import LRUCache

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import Storage, wait_reporter
from warrener.formats.control_characters import shorten_reason
from warrener.formats.json_utils import Json, dump_json
from warrener.fs.threads import run_in_thread
from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener.targets.provider import TargetProvider
from warrener.worker.environment_executor import EnvironmentTaskExecutor
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.spec.confinement import check_dispatch
from warrener.workflows.spec.task_kinds import EnvironmentTaskOutput, JobSpec

_MAX_REMEMBERED_COPIES = 1_000


def builds_on_own_disk(provider: TargetProvider) -> bool:
    """Return whether a target's environments are in the site directory of the worker that builds them."""
    return not (provider.is_remote or provider.default_image)


class StoredEnvironments:
    """Executes env tasks in an environment worker, and reproduces their results in a job worker."""

    kind = TaskKind.ENV

    def __init__(self, provider: TargetProvider, storage: Storage) -> None:
        self._executor = EnvironmentTaskExecutor(provider)
        self._storage = storage
        self._copies = LRUCache[tuple[RunId, str], Json](_MAX_REMEMBERED_COPIES)

    async def execute(self, assignment: AssignedAttempt) -> Json:
        output = await self._executor.execute(assignment)
        key = _get_key(assignment.dispatch.project, EnvironmentTaskOutput.model_validate(output))
        request = {**assignment.dispatch.body, "pinned": output.get("packages", [])}
        request.pop("pinned_digest", None)
        with _use_storage(assignment):
            await self._storage.write(key, dump_json(request).encode())
        return output

    async def use_own_copy(self, assignment: AssignedAttempt) -> None:
        """Change a job's dispatch so that it uses this worker's copy of its environment, and build that if necessary.

        Raises:
            TaskFailedError: If the copy cannot be built, or has other packages.
        """
        if (original := assignment.parse_spec(JobSpec).environment) is None or original.manager == "modules":
            return
        dispatch = assignment.dispatch
        key = _get_key(assignment.dispatch.project, original)
        copy = self._copies.get((dispatch.run, key))
        if copy is None or not await run_in_thread(Path(copy["path"], copy["details"]["stamp"]).exists):
            with _use_storage(assignment):
                request = await self._storage.read(key)
            if request is None:
                return  # The job reports that its environment is missing, and the scheduler repeats the env task.
            copy = self._copies[dispatch.run, key] = await self._build(assignment, json.loads(request), original.digest)
        assignment.dispatch = dispatch.model_copy(update={"body": {**dispatch.body, "environment": copy}})

    async def _build(self, assignment: AssignedAttempt, request: dict[str, Json], digest: str) -> Json:
        dispatch = assignment.dispatch
        problem = "this worker cannot build its own copy of the job's environment"
        building = replace(assignment, dispatch=dispatch.model_copy(update={"body": request, "task_kind": self.kind}))
        check_dispatch(building.dispatch)
        building.log = lambda _stream, text, missing_bytes=0: assignment.log("stderr", text, missing_bytes)
        assignment.report_wait("building this worker's copy of the job's environment")
        try:
            copy = await self._executor.execute(building)
        except TaskFailedError as error:
            raise TaskFailedError(error.cause, shorten_reason(f"{problem}: {error}")) from error
        finally:
            assignment.report_wait("")
        others = ", ".join(sorted({*copy.pop("packages", ())} - {*request["pinned"]})) or "other packages or modules"
        if copy["digest"] != digest:
            advice = "give it the platform and the package indexes of the environment worker, or use a container"
            raise TaskFailedError(FailureCause.ENV, shorten_reason(f"{problem}: it gets {others}; {advice}"))
        return copy


def _get_key(project: str, environment: EnvironmentTaskOutput) -> str:
    digest = hashlib.sha256(ascii((environment.path, environment.digest)).encode()).hexdigest()
    return f"environments/{project}/{digest}"


@contextmanager
def _use_storage(assignment: AssignedAttempt) -> Iterator[None]:
    wait_reporter.set(assignment.report_wait)
    try:
        yield
    except OSError as error:
        raise TaskFailedError(FailureCause.STAGE, f"cannot share the environment's packages: {error}") from error
