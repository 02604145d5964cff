"""Changes what neither an option nor an executor can change in Snakemake, from inside its process.

To Snakemake, Warrener's executor is always a cluster. On one host it would therefore apply `group`, and would not count
the threads of the jobs against `--cores`. And a default on its command line would override the user's profile.
"""

from __future__ import annotations

from functools import cache
from typing import Any

_CLUSTER_JOBS = 500


def adapt_snakemake(host_cores: int | None) -> None:
    """Prepare a Snakemake that is about to parse its arguments. `host_cores` is None if the jobs go to a cluster."""
    from snakemake.common.argparse import ArgumentParser  # Most of its other modules are still being imported.

    parse_args = ArgumentParser.parse_args

    def parse_with_defaults(parser: Any, *arguments: Any, **options: Any) -> Any:
        args = parse_args(parser, *arguments, **options)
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
