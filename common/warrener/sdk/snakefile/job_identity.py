"""Tells the jobs of Snakemake apart. A `job` is one of Snakemake's objects, and may be a group of jobs."""

from __future__ import annotations

import hashlib
import os
from typing import Any

from warrener.sdk.snakefile.job_wrapper import read_stamp


def get_rule(job: Any) -> str:
    """Return the name of a job's rule or group."""
    return str(job.groupid if job.is_group() else job.name)


def get_wildcards(job: Any) -> dict[str, str]:
    """Return the wildcards of a job, or those of the first member of a group."""
    return dict(min([*(member.wildcards_dict or {}).items()] for member in _list_members(job)))


def compute_fingerprint(job: Any) -> str:
    """Return a digest that is equal in two Snakemake processes only if the job would do the same in both."""
    inputs = sorted((str(path), read_stamp(path)) for path in job.input)
    members = sorted(map(_describe, _list_members(job)))
    return hashlib.sha256(repr([inputs, members]).encode()).hexdigest()[:32]


def _list_members(job: Any) -> list[Any]:
    return [*job.jobs] if job.is_group() else [job]


def _describe(job: Any) -> str:
    rule = job.rule
    script = rule.script or rule.notebook
    code = [rule.shellcmd, rule.run_func_src, rule.wrapper, script and read_stamp(_locate(job, str(script)))]
    methods = {method.name for method in job.dag.workflow.deployment_settings.deployment_method}
    software = ["CONDA" in methods and job.conda_env and job.conda_env.hash, job.container_img_url]  # It runs conda.
    files = [[*map(str, group)] for group in (job.input, job.output)]
    return repr([rule.name, job.wildcards_dict, files, [*job.params], job.shellcmd, code, software])


def _locate(job: Any, script: str) -> str:
    directory = job.rule.basedir.get_path_or_uri(secret_free=True)
    return os.path.join(str(directory), str(job.format_wildcards(script)))
