"""Changes what neither an option nor an executor can change in Snakemake, from inside its process.

To Snakemake, Warrener's executor is always a cluster. On one host it would therefore apply `group`, and would not count
the threads of the jobs against `--cores`. And a default on its command line would override the user's profile.
"""

from __future__ import annotations

import json
import os
from functools import cache
from pathlib import Path
from typing import Any

_CLUSTER_JOBS = 500
_PLANNING_OPTIONS = (
    *("snakefile", "targets", "directory", "config", "configfile", "profile", "workflow_profile", "executor", "dryrun"),
    *("until", "omit_from", "batch", "allowed_rules", "set_scatter", "cores", "jobs"),
)
"""The options that apply while sources are listed. Others, such as `--unlock`, are meant for the host of the run."""


def adapt_snakemake(host_cores: int | None, sources_file: str = "") -> None:
    """Prepare a Snakemake that is about to parse its arguments.

    Args:
        host_cores: The number of cores that the jobs share, or None if they go to a cluster.
        sources_file: If given, Snakemake ends once it has planned its jobs, and writes `_list_sources` there as JSON.
    """
    from snakemake.common.argparse import ArgumentParser  # Most of its other modules are still being imported.

    parse_args = ArgumentParser.parse_args

    def parse_with_defaults(parser: Any, *arguments: Any, **options: Any) -> Any:
        args = parse_args(parser, *arguments, **options)
        if sources_file:
            defaults = vars(parse_args(parser, []))
            vars(args).update({name: value for name, value in defaults.items() if name not in _PLANNING_OPTIONS})
            _stop_after_planning(sources_file)
        if host_cores is None:
            args.jobs = args.jobs or _CLUSTER_JOBS
        else:
            args.cores = args.cores or args.jobs or host_cores
            args.jobs = args.jobs or args.cores
            _act_as_on_one_host()
        return args

    ArgumentParser.parse_args = parse_with_defaults


@cache  # With a profile, Snakemake parses its arguments twice.
def _act_as_on_one_host() -> None:
    from snakemake.rules import Rule
    from snakemake.scheduling.job_scheduler import JobScheduler

    initialize = JobScheduler.__init__

    def initialize_with_cores(scheduler: Any, workflow: Any, *args: Any, **kwargs: Any) -> None:
        initialize(scheduler, workflow, *args, **kwargs)
        scheduler.resources["_cores"] = scheduler.global_resources["_cores"] = workflow.cores

    JobScheduler.__init__ = initialize_with_cores
    Rule.group = Rule.group.getter(lambda _: None)  # The jobs at the ends of a pipe still form a group.


def _stop_after_planning(sources_file: str) -> None:
    from snakemake.scheduling.job_scheduler import JobScheduler

    def write_sources(_: Any, workflow: Any, *_args: Any, **_kwargs: Any) -> None:
        Path(sources_file).write_text(json.dumps(_list_sources(workflow)))
        os._exit(0)

    JobScheduler.__init__ = write_sources


def _list_sources(workflow: Any) -> tuple[list[str], bool]:
    """Return the absolute paths that the jobs read and do not write, and whether that is all that a run can need."""
    jobs = [*workflow.dag.jobs]
    sources = {path for job in jobs for path in job.input if not path.is_storage}
    sources -= {path for job in jobs for path in job.products()}
    # A checkpoint adds jobs later. If a source has a rule, the inputs of that rule may be on another host.
    is_open = any(rule.is_checkpoint or any(map(rule.is_producer, sources)) for rule in workflow.rules)
    return sorted(map(os.path.abspath, [*sources, *workflow.configfiles])), not is_open
