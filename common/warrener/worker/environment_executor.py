"""The executor of env tasks, which build an environment where the jobs run, or reuse an existing one."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from warrener.core.errors import FailureCause, InvalidRequestError, TaskFailedError, UnavailableError
from warrener.formats.control_characters import shorten_reason
from warrener.formats.json_utils import Json, dump_json
from warrener.model.resources import get_cache_keys
from warrener.model.task_kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.targets.environments.agent import EnvironmentAgent, SandboxedEnvironmentAgent
from warrener.targets.environments.base import ENVIRONMENT_BUILDERS, EnvironmentBuilder, EnvironmentRequest
from warrener.targets.environments.host import AgentCall, EnvironmentHost, build_failure
from warrener.targets.environments.lifecycle import EnvironmentIntegrityChecker
from warrener.targets.environments.store import BuiltEnvironment, get_or_build
from warrener.targets.provider import ResolvedImage, TargetProvider
from warrener.targets.shell_setup import wrap_with_setup
from warrener.worker.executor import AssignedAttempt
from warrener.worker.host.site_inventory import register_environment
from warrener.workflows.spec.task_kinds import EnvironmentTaskSpec

_RECONNECT_DELAY_S = 5.0


class EnvironmentTaskExecutor:
    """Executes the tasks that build software environments, using the builder for the requested package manager."""

    kind = TaskKind.ENV

    def __init__(self, provider: TargetProvider) -> None:
        self._provider = provider
        self._sandbox = provider.sandbox
        self._checker = EnvironmentIntegrityChecker()
        self._builders: dict[str, EnvironmentBuilder] = {}

    async def execute(self, assignment: AssignedAttempt) -> Json:
        spec = assignment.parse_spec(EnvironmentTaskSpec)
        started_s = time.monotonic()
        built = await (self._restore if spec.pinned_digest else self._build_when_reachable)(assignment, spec)
        if spec.to_request().manager != "modules" and not self._provider.default_image:
            if not self._provider.is_remote:
                (key,) = get_cache_keys(self.kind, assignment.dispatch.body)
                await asyncio.to_thread(register_environment, assignment.site, key, built.path)
            if not built.reused:
                assignment.log("stdout", f"built in {time.monotonic() - started_s:.1f} s: {built.path}\n")
        output = {
            "manager": "container" if self._provider.default_image else spec.to_request().manager,
            "path": str(built.path),
            "python": built.python and str(built.python),
            "digest": built.digest,
            "details": dict(built.details),
            "reused": built.reused,
        } | ({"modules": [*built.modules]} if built.modules else {})
        if spec.locked_versions is not None and not self._provider.default_image:
            output["is_project"] = True
        listed = output | {"packages": [*built.packages]}
        return listed if len(dump_json(listed)) <= MAX_OUTPUT_BYTES else output

    async def _restore(self, assignment: AssignedAttempt, spec: EnvironmentTaskSpec) -> BuiltEnvironment:
        """Provide the software with which the run's earlier results were made, or raise `TaskFailedError`."""
        run = assignment.dispatch.run
        name = assignment.dispatch.task_name
        problem = "the software of the run's earlier results cannot be restored"
        advice = f"To repeat those jobs with the current versions: warrener rerun {run} --from {name}"
        try:
            built = await self._build_when_reachable(assignment, spec)
        except TaskFailedError as error:
            message = shorten_reason(f"{problem}: {error}\n{advice}")
            raise TaskFailedError(error.cause, message, exit_code=error.exit_code) from error
        if built.digest != spec.pinned_digest:
            found = ", ".join(sorted({*built.packages} - {*spec.pinned}) or built.modules) or "fewer packages"
            raise TaskFailedError(FailureCause.ENV, shorten_reason(f"{problem}: the target now has {found}. {advice}"))
        return built

    async def _build_when_reachable(self, assignment: AssignedAttempt, spec: EnvironmentTaskSpec) -> BuiltEnvironment:
        """Build the environment, and start again whenever the connection to the target is lost."""
        request = spec.to_request()
        reason = ""
        builder = None if request.manager == "modules" else self._get_builder(request.manager)
        while True:
            try:
                if self._provider.default_image:
                    return await self._resolve_image(assignment, spec)
                async with self._open_agent(assignment, request.manager) as call:
                    host = await EnvironmentHost.connect(
                        call, assignment.log, is_remote=self._provider.is_remote, run_id=assignment.dispatch.run
                    )
                    assignment.progress = None
                    host.project = assignment.dispatch.project
                    host.hidden_variables = sorted({*re.findall(r"\$\{?(\w+)", repr(request))})
                    if builder is None:
                        return await _resolve_modules(host, spec)
                    await _apply_shell_setup(host, spec)
                    built = await get_or_build(builder, request, host, spec.pinned)
                    return replace(built, modules=_list_loaded_modules(host)) if spec.modules else built
            except UnavailableError as error:
                if reason != (reason := f"waiting for the target: {error}"):
                    assignment.log("stderr", f"{reason}\n")
                assignment.report_wait(reason)
            except OSError as error:
                advice = "Check that the directory is writable, and that its file system supports flock."
                raise build_failure("its directory cannot be written", str(error), advice) from error
            await asyncio.sleep(_RECONNECT_DELAY_S)

    async def _resolve_image(self, assignment: AssignedAttempt, spec: EnvironmentTaskSpec) -> BuiltEnvironment:
        """Pin an image for a target that pulls images itself. Nothing is built, so the environment has no directory."""
        from warrener.targets.environments.image_references import ImageReference

        request = spec.to_request()
        if spec.locked_versions is not None:  # The image takes the place of the project's environment.
            request = EnvironmentRequest("container", (self._provider.default_image,))
        target = self._provider.settings.target_address.type
        if request.manager != "container":
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"`{request.manager}` is not available on the target {target}, which runs every job in a container; "
                "replace it with `container: IMAGE`, or give the task `target: local`",
            )
        request = self._get_builder(request.manager).pin(request, spec.pinned) if spec.pinned else request
        name = request.requirements[0].removeprefix("docker://")
        try:
            reference = ImageReference.parse(name)
        except ValueError:
            message = f"the target {target} cannot run the Apptainer image {name}; name a Docker image instead"
            raise TaskFailedError(FailureCause.REJECTED, message) from None
        if reference.digest or name.startswith("sha256:"):
            exact = str(reference) if reference.digest else name
            image = ResolvedImage(exact, exact)
        else:
            report = assignment.report_wait
            image = await self._provider.resolve_image(assignment.ref, name, spec.config, report)
            report("")
        if image.warning:
            assignment.log("stderr", f"warning: {image.warning}\n")
        assignment.log("stdout", f"using the image {image.identity}\n")
        return BuiltEnvironment(Path(), [image.identity], None, {"engine": "", "image": image.reference}, reused=True)

    @asynccontextmanager
    async def _open_agent(self, assignment: AssignedAttempt, manager: str) -> AsyncIterator[AgentCall]:
        if self._provider.is_remote:
            async with self._provider.open_environment_agent() as call:
                yield call
            return
        site = self._provider.site
        agent = EnvironmentAgent(site.environments_dir, self._checker)
        if self._sandbox is not None and manager == "container":
            from warrener.workflows.spec.confinement import confine_container

            confine_container(assignment.dispatch)
        elif self._sandbox is not None:
            scratch = site.get_attempt_work_dir(assignment.ref)
            environ = self._sandbox.select_env(is_installer=True)
            agent = SandboxedEnvironmentAgent(
                site.environments_dir, self._checker, self._sandbox.build_command, environ, scratch
            )
        try:
            yield agent.call
        finally:
            await agent.close()

    def _get_builder(self, manager: str) -> EnvironmentBuilder:
        if manager not in self._builders:
            try:
                self._builders[manager] = ENVIRONMENT_BUILDERS.load(manager).from_settings(self._provider.settings)
            except InvalidRequestError as error:
                raise TaskFailedError(FailureCause.REJECTED, str(error)) from error
        return self._builders[manager]


async def _apply_shell_setup(host: EnvironmentHost, spec: EnvironmentTaskSpec) -> None:
    """Give the build the variables and the Python that the target's `init` lines and the job's modules provide."""
    if not (spec.init or spec.modules):
        return
    python = await host.which("python3")
    argv = wrap_with_setup(["bash", "-c", r"printf '\0'; env -0"], spec.init, spec.modules)
    _, *variables, _ = (await host.run(argv, tool="the shell setup")).stdout.split("\0")
    host.environ = dict(variable.partition("=")[::2] for variable in variables)
    if (loaded := await host.which("python3")) and loaded != python:
        host.python = loaded


async def _resolve_modules(host: EnvironmentHost, spec: EnvironmentTaskSpec) -> BuiltEnvironment:
    """Return the environment of a job that has only modules. Nothing is built, so it has no directory."""
    default_python = host.python
    try:
        await _apply_shell_setup(host, spec)
    except TaskFailedError as error:  # They may exist only on the compute nodes. Otherwise the job reports the error.
        host.log("stderr", f"warning: the versions of the modules are unknown: {error}\n")
        return BuiltEnvironment(Path(), (), None, {}, reused=True, modules=spec.modules)
    python = None if host.python == default_python else Path("python3")
    return BuiltEnvironment(Path(), (), python, {}, reused=True, modules=_list_loaded_modules(host))


def _list_loaded_modules(host: EnvironmentHost) -> list[str]:
    modules = [*filter(None, host.environ.get("LOADEDMODULES", "").split(":"))]
    host.log("stdout", f"loaded the modules {', '.join(modules)}\n")
    return modules
