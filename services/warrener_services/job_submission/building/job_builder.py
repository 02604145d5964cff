"""Builds a `Job` from a job spec: its directory, its environment variables and its commands."""

from __future__ import annotations

import json
import shlex
from base64 import b64decode
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import takewhile
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import GIT_REPOSITORY_ENV_VARS, add_shell_fallback, hide_script
from warrener.files.run_directory import CHECKPOINTS_DIR
from warrener.formats.redaction import SECRET_PREFIX
from warrener.fs.secrets import read_secret
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.encryption import decrypt
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.trace_ids import TRACEPARENT_VARIABLE
from warrener.sdk import state_encryption
from warrener.sdk.encoding import SerializationError
from warrener.sdk.values.secret_arguments import SECRET_WORDS, reveal
from warrener.targets.attempt_creation import CHECKPOINT_ENV_VAR
from warrener.targets.base import (
    AfterCommand,
    BeforeCommand,
    CheckpointConfig,
    ContainerMount,
    Job,
    JobContainer,
    JobFinished,
)
from warrener.targets.environments.base import ACTIVATION_SCRIPT
from warrener.targets.environments.lifecycle import COMPLETE_MARKER
from warrener.targets.shell_setup import SETUP_ERROR_PREFIX, SETUP_FAILED_EXIT_CODE, wrap_with_setup
from warrener.workflows.spec.task_kinds import EnvironmentTaskOutput, JobSpec, TargetSetupSpec

MISSING_ENVIRONMENT_MESSAGE = "the job's environment is not on this host"


def apply_default_image(spec: JobSpec, image: str) -> JobSpec:
    """Return a job that runs in an image unless it has its own environment. An empty `image` changes nothing."""
    if not image or spec.environment is not None:
        return spec
    details = {"engine": "", "image": image}
    environment = EnvironmentTaskOutput(manager="container", path="", digest="", details=details)
    return spec.model_copy(update={"environment": environment})


def _wrap_command(spec: JobSpec, argv: Sequence[str], tracer: Sequence[str]) -> Sequence[str]:
    """Return one of a job's commands with the shell setup that it needs, which `tracer` does not observe."""
    argv = (*tracer, *add_shell_fallback(argv))
    if spec.is_in_container and not spec.is_in_default_image:  # That image takes the place of a host.
        return argv
    return _add_host_setup(spec, activate_environment(spec.environment, argv, spec.env.get("PYTHONPATH", "")))


def _add_host_setup(spec: JobSpec, argv: Sequence[str]) -> Sequence[str]:
    """Wrap a command with the target's `init` lines, and with the versions of the modules that the run has resolved."""
    setup = spec.setup or TargetSetupSpec()
    loaded = spec.environment.modules if spec.environment else ()
    modules = [next((full for full in loaded if full.rpartition("/")[0] == name), name) for name in spec.modules]
    return wrap_with_setup(argv, setup.init, (*setup.modules, *modules))


def activate_environment(
    environment: EnvironmentTaskOutput | None, argv: Sequence[str], python_path: str = ""
) -> Sequence[str]:
    """Return a command that executes `argv` in an environment. It fails instead of using the host's own software.

    Its packages come before what modules and profiles have put on `PYTHONPATH`, but after the task's `python_path`.
    """
    if environment is None or environment.manager in ("container", "modules"):
        return argv
    path = shlex.quote(environment.path)
    message = (
        f"{SETUP_ERROR_PREFIX}{MISSING_ENVIRONMENT_MESSAGE}: {environment.path}; unless it was removed, check that the "
        "env_setup worker has the job's target, and that this host shares that directory and its Python"
    )
    own = shlex.quote(python_path)
    own_first = shlex.quote(python_path and f"{python_path}:")
    lines = [
        f'warrener_command=("$@") warrener_markers=({path}/{COMPLETE_MARKER}*); set --',
        f"[ -e {path}/{shlex.quote(environment.details.get('stamp', ''))} ] &&",
        f'[ -e "$warrener_markers" ] && [ -x {shlex.quote(environment.python or environment.path)} ] ||',
        f"  {{ echo {shlex.quote(message)} >&2; exit {SETUP_FAILED_EXIT_CODE}; }}",
        f'export PATH={path}/bin:"$PATH" PYTHONNOUSERSITE=1; unset PYTHONHOME VIRTUAL_ENV',
        f"warrener_packages=({path}/lib/python3*/site-packages)",
        f'[ "$PYTHONPATH" = {own} ] || [ ! -d "$warrener_packages" ] ||',
        f"  PYTHONPATH={own_first}$warrener_packages:$PYTHONPATH",
        f"[ ! -e {path}/{ACTIVATION_SCRIPT} ] || . {path}/{ACTIVATION_SCRIPT} >&2",
        'exec -- "${warrener_command[@]}"',
    ]
    return ("bash", "-c", "\n".join(lines), "bash", *argv)


def extract_setup_error(ended: JobFinished, stderr_tail: str) -> tuple[JobFinished, str]:
    """Return a job's status and stderr, with the message of a failed `init` line or module moved into the status.

    Both are returned unchanged if the job's setup did not fail.
    """
    others, _, last = stderr_tail.rpartition("\n")
    if ended.exit_code != SETUP_FAILED_EXIT_CODE or not last.startswith(SETUP_ERROR_PREFIX):
        return ended, stderr_tail
    return replace(ended, error=last.removeprefix(SETUP_ERROR_PREFIX)), others


def get_checkpoint_dir(site: SiteLayout, dispatch: Dispatch) -> Path:
    """Return the directory in which an attempt finds and saves its checkpoint."""
    run, n = dispatch.checkpoint_ref
    return site.get_run_dir(run, dispatch.project) / CHECKPOINTS_DIR / str(n) / "state"


def build_job(
    dispatch: Dispatch, spec: JobSpec, directory: Path, base: Mapping[str, str], secrets: Path, *, site: SiteLayout,
    strace: Sequence[str] = (), key: str = "",
) -> Job:  # fmt: skip
    """Build the `Job` to run for an attempt: its commands, environment variables, secrets and resources.

    With `strace`, the commands are traced. `key` decrypts the dispatch's secrets.
    Raise `TaskFailedError` with the cause `REJECTED` if a secret is missing.
    """
    base = _hide_repository(base, directory, site.get_attempt_work_dir(dispatch.ref))
    trace_env = {TRACEPARENT_VARIABLE: dispatch.traceparent} if dispatch.traceparent else {}
    env = {**trace_env, **spec.env}
    task_env = {
        "WARRENER_RUN": dispatch.chain_id,
        "WARRENER_TASK": dispatch.task_name,
        "WARRENER_ATTEMPT": str(dispatch.attempt - dispatch.uncounted_attempts),
    }
    if dispatch.gpus is not None:
        task_env |= {"CUDA_VISIBLE_DEVICES": ",".join(dispatch.gpus), "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
    if dispatch.progress:
        task_env["WARRENER_LAST_PROGRESS"] = dispatch.progress
    if spec.checkpoint is not None:
        task_env[CHECKPOINT_ENV_VAR] = str(get_checkpoint_dir(site, dispatch))
    commands = {}
    after = spec.after
    for step, command in (("before", spec.before), ("main", spec), ("after", after)):
        if command is not None:
            argv, script_env = hide_script(command.argv, f"WARRENER_{step.upper()}_SCRIPT")
            tracer = strace and (*strace, "-o", str(site.get_trace(dispatch.ref, step).absolute()), "--")
            commands[step] = _wrap_command(spec, argv, tracer)
            task_env |= script_env
    reserved = {*task_env, "WARRENER_OUTPUT", "WARRENER_PROGRESS"}
    secret = spec.secrets.keys() - reserved
    container = None
    if spec.is_in_container:
        run_dir = site.get_run_dir(dispatch.run, dispatch.project)
        own_env = {name: value for name, value in env.items() if name not in reserved}
        container = _build_container(spec, own_env, run_dir, task_env.get(CHECKPOINT_ENV_VAR))
        env = {}
    return Job(
        argv=commands["main"],
        directory=directory,
        files=spec.files,
        subdirectories=_get_output_dirs(spec.outputs),
        outputs=spec.outputs,
        logs=spec.log_paths,
        result_dirs=_list_result_dirs(spec, directory, site.get_attempt_work_dir(dispatch.ref)),
        env={**base, **env, **task_env},
        container=container,
        secrets={name: _get_secret(dispatch, spec.secrets[name], secrets, key) for name in sorted(secret)},
        timeout_s=dispatch.timeout_s,
        expected_max_s=dispatch.expected_max_s,
        before=BeforeCommand(commands["before"], spec.before.skip_exit) if spec.before else None,
        after=AfterCommand(commands["after"], after.timeout.total_seconds(), after.always) if after else None,
        checkpoint=_build_checkpoint_config(spec),
        resources=spec.resources.to_resources(),
        options=spec.target_options,
        config=spec.setup.config if spec.setup else {},
        name=f"{dispatch.workflow}.{dispatch.task_name}",
        project=dispatch.project,
        priority=dispatch.priority,
    )


def decrypt_variables(spec: JobSpec, keys: Sequence[str]) -> JobSpec:
    """Return a spec with the values of the variables that a workflow function has set, or raise `TaskFailedError`."""
    if not spec.caller_env:
        return spec
    try:
        values = json.loads(state_encryption.decrypt(b64decode(spec.caller_env), keys))
        env = {name: str(values[name]) for name in spec.env.keys() & values}
    except (ValueError, TypeError) as error:
        raise TaskFailedError(FailureCause.REJECTED, f"cannot read the job's variables: {error}") from None
    return spec.model_copy(update={"env": spec.env | env})


def decrypt_arguments(spec: JobSpec, keys: Sequence[str]) -> JobSpec:
    """Return a spec with its secret arguments, or with the secret words of its command, or raise `TaskFailedError`."""
    fields = {name: getattr(spec, name) for name in ("argv", "kwargs", "is_workflow_function", SECRET_WORDS)}
    try:
        revealed = reveal(fields, keys).body
    except SerializationError as error:
        raise TaskFailedError(FailureCause.REJECTED, str(error)) from None
    return spec if revealed is fields else spec.model_copy(update={**revealed, "argv": tuple(revealed["argv"])})


def _hide_repository(inherited: Mapping[str, str], directory: Path, attempt_dir: Path) -> Mapping[str, str]:
    """Return inherited variables with which Git finds no repository outside a job's directory, if that is private."""
    if not str(directory).startswith(f"{attempt_dir}/"):
        return inherited
    kept = {name: value for name, value in inherited.items() if name not in GIT_REPOSITORY_ENV_VARS}
    return kept | {"GIT_CEILING_DIRECTORIES": str(attempt_dir.absolute())}


def _get_secret(dispatch: Dispatch, reference: str, directory: Path, key: str) -> str:
    """Return a secret from the dispatch or else, in the default project, from the worker's files."""
    name = reference.removeprefix(SECRET_PREFIX)
    project = dispatch.project
    if name not in dispatch.secrets and project == DEFAULT_PROJECT:
        return read_secret(reference, directory, Path())
    try:
        return decrypt(key, project, name, dispatch.secrets[name])
    except (KeyError, ValueError):
        problem = "was encrypted with another claims.key" if name in dispatch.secrets else "is not set"
        advice = f"a maintainer can set it with `warrener admin set secret/{name} --project {project}`"
        raise TaskFailedError(FailureCause.REJECTED, f"the secret {name!r} {problem}; {advice}") from None


def _build_container(spec: JobSpec, env: dict[str, str], run_dir: Path, checkpoint_dir: str | None) -> JobContainer:
    """Return a job's container. The mounts of its inputs and code are added when these have been staged."""
    assert spec.environment is not None
    details = spec.environment.details
    return JobContainer(
        image=details.get("image") or str(Path(spec.environment.path, details["file"])),
        engine=details["engine"],
        env=env,
        mounts=[ContainerMount(checkpoint_dir, checkpoint_dir, is_writable=True)] if checkpoint_dir else [],
        resources=spec.resources.to_resources(),
        launcher=_add_host_setup(spec, ()),
        run_dir=str(run_dir),
    )


def _list_result_dirs(spec: JobSpec, directory: Path, attempt_dir: Path) -> list[str]:
    """Return the directories of a job's `Workspace` that are collected besides its declared outputs."""
    found = []
    if not spec.outputs and str(directory).startswith(f"{attempt_dir}/"):
        found.append(".")
    if spec.function is not None:
        found.append(f"{attempt_dir.absolute()}/results")
    return found


def _get_output_dirs(outputs: Sequence[str]) -> list[str]:
    """Return the parent directory of each output, up to the first component with a wildcard."""
    parents = (takewhile(lambda part: "*" not in part, name.split("/")[:-1]) for name in outputs)
    return sorted({"/".join(parts) for parts in parents} - {""})


def _build_checkpoint_config(spec: JobSpec) -> CheckpointConfig | None:
    checkpoint = spec.checkpoint
    if checkpoint is None:
        return None
    interval_s = None if checkpoint.every is None else checkpoint.every.total_seconds()
    return CheckpointConfig(checkpoint.signal, checkpoint.stop_grace_period.total_seconds(), interval_s)
