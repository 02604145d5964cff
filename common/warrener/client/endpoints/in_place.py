"""The client methods that exchange a project's files with its directory on an SSH host. See `client.in_place`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import build_path
from warrener.core.errors import ConflictError, InvalidWorkflowError
from warrener.formats.json_utils import Json

if TYPE_CHECKING:
    from warrener.client.in_place.synchronization import Synchronization
    from warrener.client.transfer_progress import ProgressMessages
    from warrener.client.workflow_files import LoadedWorkflow

T = TypeVar("T")


class InPlaceApi(ClientApiBase):
    """The client methods for runs in place."""

    def _is_in_place(self, workflow: LoadedWorkflow) -> bool:
        remote = self._connection.remote
        if remote is None or not remote.location.host:
            return False
        from warrener.client.in_place.definitions import needs_project_directory

        return needs_project_directory(workflow.definition)

    async def _send_project(
        self, workflow: LoadedWorkflow, param_sets: Sequence[Mapping[str, Json] | None], *,
        choose: Sequence[str], on_progress: ProgressMessages | None, dry_run: bool, checks_inputs: bool,
    ) -> dict[str, Json]:  # fmt: skip
        """Send what has changed in a workflow's project, and return the definition for its directory on the host."""
        from warrener.client.in_place.definitions import locate_on_host, move_to_host
        from warrener.client.in_place.synchronization import open_remote_tree
        from warrener.client.in_place_inputs import WorkflowInputs

        remote = self._connection.remote
        assert remote is not None
        definition = workflow.definition
        project = (workflow.project or workflow.directory).resolve()
        directory = locate_on_host(definition, project, await self._connection.run_blocking(remote.get_directory))

        def plan(synchronization: Synchronization) -> None:
            inputs = WorkflowInputs(workflow, param_sets, project)
            synchronization.plan_sending(inputs.list_declared, inputs.list_all)

        def examine() -> dict[str, Json]:
            with open_remote_tree(remote) as tree:
                moved = move_to_host(definition, directory, tree.find_source_paths(definition.definition, directory))
                uploaded = workflow.package.paths if workflow.package else []
                if (
                    checks_inputs
                    and not dry_run
                    and (problems := tree.find_missing_inputs(moved, workflow.params, uploaded))
                ):
                    raise InvalidWorkflowError([f"on {remote.location.host}: {problem}" for problem in problems])
            return moved

        if not dry_run:
            await self._synchronize(project, plan, choose=choose, on_progress=on_progress)
        return await self._connection.run_blocking(examine)

    async def _synchronize(
        self, project: Path, plan: Callable[[Synchronization], T], *,
        choose: Sequence[str] = (), on_progress: ProgressMessages | None = None,
    ) -> T:  # fmt: skip
        """Make the changes that `plan` prepares, and return its result.

        Raises:
            ChoiceRequiredError: If a file has changed on both sides.
            ConflictError: If a file cannot be transferred, or would change on the host while a run is active there.
        """
        from warrener.client.in_place.synchronization import open_synchronization
        from warrener.files.workspace import format_names

        remote = self._connection.remote
        assert remote is not None
        run_blocking = self._connection.run_blocking
        with ExitStack() as stack:
            opening = open_synchronization(remote, project, choose, on_progress)
            synchronization = await run_blocking(partial(stack.enter_context, opening))
            result = await run_blocking(partial(plan, synchronization))
            changed = synchronization.list_remote_changes()
            if changed and (run := await self._find_active_run(await run_blocking(remote.get_directory))):
                raise ConflictError(
                    f"nothing was sent, because run {run} is working in the project's directory on "
                    f"{remote.location.host}, and a run uses one version of its sources. Changed here: "
                    f"{format_names(changed)}. Wait for it with `warrener status {run} --watch`, or stop it with "
                    f"`warrener cancel {run} --wait`"
                )
            await run_blocking(synchronization.apply)
            return result

    async def _find_active_run(self, remote_project: str) -> str | None:
        """Return an unfinished run whose directory is in the project's directory on the host."""
        from warrener.api.runs import RunPage
        from warrener.api.workflows import WorkflowDetailView
        from warrener.client.in_place.definitions import find_relative_directory
        from warrener.model.run_states import FINAL_RUN_STATES, RunState

        states = [state.value for state in RunState if state not in FINAL_RUN_STATES]
        before = None
        while True:
            page = await self._get(RunPage, "/runs", state=states, before=before)
            for run in page.runs:
                path = build_path("workflows", run.workflow)
                view = await self._get(WorkflowDetailView, path, project=run.project, source_run=run.id)
                if find_relative_directory(view.directory, remote_project) is not None:
                    return run.id
            if (before := page.next) is None:
                return None
