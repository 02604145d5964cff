"""`warrener run Snakefile`: turns the command's options into a run of `warrener.sdk.snakefile.controller`."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from warrener.client.local_snakemake import run_local_snakemake
from warrener.client.workflow_files import LoadedWorkflow, load_built_in_workflow
from warrener.config.config_file import load_configuration
from warrener.core.errors import InvalidRequestError
from warrener.formats.json_utils import Json
from warrener.model.ids import sanitize_name
from warrener.model.task_queues import LOCAL_TARGET
from warrener.sdk.snakefile.controller import snakemake
from warrener.sdk.snakefile.session import close_abandoned_sessions
from warrener.sdk.snakefile.snakemake_command import DRY_RUN_OPTION, SnakemakeCommand
from warrener_services.cli.input_parsing import read_params

_REPORT_OPTION = "--report"


@dataclass(frozen=True)
class SnakefileRequest:
    """The arguments of `run_snakefile`."""

    snakefile: str
    targets: list[str]
    config: dict[str, Json]
    options: list[str]
    report: str | None
    on_cluster: bool

    def load(self, *, is_remote: bool) -> LoadedWorkflow:
        """Return the workflow, which works in the current directory, as Snakemake does."""
        name = sanitize_name(f"snakemake-{Path.cwd().name}", "snakemake")
        return load_built_in_workflow(snakemake, Path.cwd(), vars(self), {"workflow": name}, is_remote=is_remote)

    def run_dry(self) -> int | None:
        """Let the project's Snakemake show its plan, and return its exit code, or None if only a worker has one."""
        command = SnakemakeCommand(self.snakefile, self.targets, self.config, self.options, on_cluster=self.on_cluster)
        return run_local_snakemake(command)

    @contextmanager
    def unlock_after_interruption(self) -> Iterator[None]:
        """Remove Snakemake's locks after Ctrl-C has stopped the run, so that plain `snakemake` can be used too."""
        try:
            yield
        except KeyboardInterrupt:
            close_abandoned_sessions("")
            raise


def read_snakefile_request(
    file: str,
    targets: Sequence[str],
    passed: Sequence[str],
    *,
    pairs: Sequence[str],
    params_files: Sequence[Path],
    jobs: int | None,
    target: str | None,
    profile: str | None,
    dry_run: bool,
    force: bool,
    touch: bool,
) -> SnakefileRequest:
    """Translate the options of `warrener run`. `passed` are those that only Snakemake knows."""
    if not Path(file).is_file() and Path("workflow", file).is_file():  # Snakemake looks there too.
        file = str(Path("workflow", file))
    if not Path(file).is_file():
        raise InvalidRequestError(f"{file}: no such file")
    target = target or load_configuration(Path.cwd(), profile).get("target") or LOCAL_TARGET
    if "://" in target or target == "kubernetes":
        raise InvalidRequestError(
            f"the jobs of a Snakefile must see its directory, which those on {target} do not; "
            "use --on HOST --target slurm, or --on HOST"
        )
    options, report = _take_report([*passed])
    options += ["--configfile", *map(os.path.relpath, params_files)] if params_files else []
    options += [f"--jobs={jobs}"] if jobs else []
    options += [DRY_RUN_OPTION] if dry_run else []
    options += ["--force" if targets else "--forceall"] if force else []
    options += ["--touch"] if touch else []
    config = read_params({}, pairs)
    report = None if dry_run else report
    return SnakefileRequest(os.path.relpath(file), [*targets], config, options, report, target != LOCAL_TARGET)


def _take_report(options: list[str]) -> tuple[list[str], str | None]:
    """Take `--report [FILE]` out of some options. Snakemake would write the report instead of running the jobs."""
    for n, option in enumerate(options):
        name, _, path = option.partition("=")
        if name == _REPORT_OPTION:
            has_value = not path and n + 1 < len(options) and not options[n + 1].startswith("-")
            path = options[n + 1] if has_value else path or "report.html"
            return [*options[:n], *options[n + 1 + has_value :]], os.path.relpath(path)
    return options, None
