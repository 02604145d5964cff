"""`run_snakefile`, with which a workflow function lets Snakemake decide what its run does."""

from __future__ import annotations

import os
import shutil
import signal
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from warrener.core.errors import InvalidWorkflowError
from warrener.sdk.decorators import shell, task, workflow
from warrener.sdk.futures import current_run
from warrener.sdk.snakefile.conversation import Conversation, build_script
from warrener.sdk.snakefile.forced_jobs import ForcedJobs
from warrener.sdk.snakefile.job_resources import drop_cluster_limits
from warrener.sdk.snakefile.session import WRAPPER, Session, close_abandoned_sessions
from warrener.sdk.snakefile.snakemake_command import SnakemakeCommand
from warrener.sdk.snakefile.snakemake_process import JobRequest, SnakemakeProcess, find_snakemake
from warrener.sdk.watching.audit_events import unwatched

_LOCKED_MESSAGE = (
    "another Snakemake has locked this directory, so nothing was changed. Wait for it to end. If neither it nor any "
    "of its jobs is running, run `snakemake --unlock`, and repeat this command with --rerun-incomplete"
)
_MAX_STARTS = 4
"""How often a Snakemake that keeps being killed is started."""
_LISTEN_S = 0.1
_MIN_WAIT_S = 0.5
_MAX_WAIT_S = 120.0
"""The function cannot hear Snakemake while it waits for jobs. Each wait that brings no news doubles the next one."""


def run_snakefile(
    snakefile: str | os.PathLike[str] = "Snakefile",
    targets: Sequence[str] = (),
    *,
    config: Mapping[str, Any] | None = None,
    options: Sequence[str] = (),
    report: str | None = None,
    on_cluster: bool = False,
) -> list[Path]:
    """Run a Snakefile in the workflow's directory, with each of its jobs as a task of this run.

    Args:
        snakefile: The path of the Snakefile.
        targets: The files or rules to create. The default is the Snakefile's own.
        config: Values that are merged into its `config`.
        options: Further arguments for Snakemake, such as `["--keep-going"]`.
        report: The path of a report that Snakemake writes at the end, in a task of its own.
        on_cluster: Whether the jobs run on other hosts. Otherwise they share this host's cores.

    Returns:
        The files that were asked for, and then the report, relative to the workflow's directory.

    Raises:
        subprocess.CalledProcessError: If a job fails. Its `finished_results` has the paths of the requested files that
            are complete, and of the jobs' logs.
        InvalidWorkflowError: If Snakemake rejects the Snakefile, the options or the targets before it starts any job.
        RuntimeError: If Snakemake is missing or fails for another reason, or if this is not a workflow function.
    """
    if not (run := current_run().id):
        raise RuntimeError("run_snakefile needs a run; call it in a workflow function, and without --in-process")
    conversation = Conversation(run)
    conversation.replay()
    command = SnakemakeCommand(snakefile, targets, config or {}, options, on_cluster=on_cluster)
    if conversation.end is None:
        with unwatched():  # The guards for a function's side effects would take these for a repetition.
            conversation.finish(**_run_to_end(command, conversation))
    assert conversation.end is not None
    if "problem" in conversation.end:
        raise InvalidWorkflowError([conversation.end["problem"]])
    if "error" in conversation.end:
        failures = [conversation.failures.get(fingerprint) for fingerprint in conversation.end["jobs"]]
        error = next(filter(None, failures), RuntimeError(conversation.end["error"]))
        vars(error)["finished_results"] = [*filter(_is_in_project, conversation.end.get("finished", ()))]
        raise error
    results = [*map(Path, conversation.end["results"])]
    if report:
        program, args = conversation.end["command"]
        path = os.path.abspath(report)  # Snakemake may change its directory.
        script = build_script([*program, "--cores=all", f"--report={path}", *args])  # A rule may use `workflow.cores`.
        in_project = shell.options(name="report", target="local", workdir="project", cache=False)
        results.append(in_project(script, outputs=Path(report)))
    return results


@task(target="local", workdir="private")
def keep_report(path: str) -> Path:
    """Stores a copy of the report, which the run's page shows."""
    return Path(shutil.copyfile(path, f"snakemake-report{Path(path).suffix}"))


@workflow(driver={"workdir": "project"})
def snakemake(
    snakefile: str, targets: list[str], config: dict[str, Any], options: list[str], report: str | None,
    *, on_cluster: bool,
) -> dict[str, Any]:  # fmt: skip
    """Runs a Snakefile."""
    results = run_snakefile(snakefile, targets, config=config, options=options, report=report, on_cluster=on_cluster)
    paths: dict[str, Any] = {"report": keep_report(os.path.abspath(report))} if report else {}
    for path in map(str, results):
        paths.setdefault("results" if _is_in_project(path) else "elsewhere", []).append(path)
    return paths


def _is_in_project(path: str) -> bool:
    """Return whether a result can come back from another host."""
    return not path.startswith(("../", ".snakemake/"))


def _run_to_end(command: SnakemakeCommand, conversation: Conversation) -> dict[str, Any]:
    """Start Snakemake until it ends by itself.

    Returns:
        Its `results` and `command`, the `problem` of the workflow, or an `error` with the `jobs` that have failed
        and the files that are `finished`.
    """
    program = find_snakemake()
    forced_jobs = ForcedJobs(conversation.chain_name)
    for _ in range(_MAX_STARTS):
        if not command.is_dry_run:
            close_abandoned_sessions(conversation.name)
        conversation.failures.clear()
        session = Session(conversation.name)
        code = -1
        try:
            # Forcing the finished jobs brings them to the executor, which lets Snakemake record how they were made.
            forced = [] if command.is_dry_run else session.take_finished_jobs()
            remaining = forced_jobs.list_remaining()
            args = command.build_args([*forced, *(remaining or ())], forces_only_these=remaining is not None)
            process = SnakemakeProcess(program, args, command.host_cores, session.directory, session.lock)
            try:
                with _clean_up_on_sigterm(process, session, conversation):
                    results, finished = _serve(process, session, conversation, command)
            finally:
                code = process.stop()
            conversation.wait_for_all()
            if code == 0:
                session.forget_finished_jobs()
                session.note_success()
                forced_jobs.forget()
                return {"results": results, "command": [program, command.build_args()]}
            error = process.describe_failure()
            if session.has_foreign_locks and ("LockException" in error or "IncompleteFilesException" in error):
                return {"error": _LOCKED_MESSAGE, "jobs": []}
            if (forced or remaining) and "MissingRuleException" in error:  # Their rule may have been removed.
                session.forget_finished_jobs()
                forced_jobs.forget()
            elif code > 0:
                failure = {"error": error, "jobs": [*conversation.failures], "finished": finished}
                return failure if process.has_started else {"problem": error}
        finally:
            session.close(is_interrupted=code < 0)
    return {"error": f"Snakemake was killed {_MAX_STARTS} times; its host may be short of memory", "jobs": []}


@contextmanager
def _clean_up_on_sigterm(process: SnakemakeProcess, session: Session, conversation: Conversation) -> Iterator[None]:
    """Close the session if this process is stopped while it has no jobs. It then gets no `CancelledError`."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def handle(number: int, _: object) -> None:
        if not conversation.active:
            process.stop()
            session.close(is_interrupted=True)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    previous = signal.signal(signal.SIGTERM, handle)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)


def _serve(
    process: SnakemakeProcess, session: Session, conversation: Conversation, command: SnakemakeCommand
) -> tuple[list[str], list[str]]:
    """Run the jobs of a Snakemake until it ends, and return its last `results` and `finished`."""
    results: list[str] = []
    finished: list[str] = []
    wait_s = _MIN_WAIT_S
    while not process.has_ended:
        jobs: list[JobRequest] = []
        for message in process.receive(_LISTEN_S):
            jobs += message.get("jobs", ())
            results = message.get("results", results)
            finished = message.get("finished", finished)
            if "started" in message:
                session.note_snakemake_locks(message["started"])
                process.note_start(message["envvars"])
                if command.is_forcing:
                    ForcedJobs(conversation.chain_name).record(message["planned"])
        if not process.has_started:
            session.note_snakemake_locks()
        if command.host_cores is not None:
            for job in jobs:
                job["fields"] = drop_cluster_limits(job["fields"], command.host_cores)
        if jobs or conversation.active:
            wait_s = _MIN_WAIT_S if jobs else wait_s
            ended = conversation.exchange(jobs, str(session.directory / WRAPPER), wait_s)
            wait_s = _MIN_WAIT_S if ended else min(2 * wait_s, _MAX_WAIT_S)
            for fingerprint, error in ended.items():
                process.report(fingerprint, None if error is None else _describe_error(error))
    return [*map(os.path.relpath, results)], [*map(os.path.relpath, finished)]


def _describe_error(error: BaseException) -> str:
    return "\n".join([str(error), *getattr(error, "__notes__", ())])
