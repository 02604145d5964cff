"""Jobs on their way to another host."""

from __future__ import annotations

import json
from pathlib import Path

from warrener.targets.base import Before, Job, Resources
from warrener.targets.batch.slurm import Slurm
from warrener.targets.remote.codec import read_job, written_job


def test_a_job_arrives_with_everything_that_it_asks_of_its_batch_system() -> None:
    asked = {"partition": "gpu", "account": "chem1"}
    job = Job(["a"], Path("/there"), before=Before(["b"]), resources=Resources(cpus=2), options=asked)
    there = read_job(json.loads(json.dumps(written_job(job))))
    assert (there.options, there.resources, there.before) == (asked, job.resources, job.before)
    assert Slurm().asks_for(there) == ["--account=chem1", "--partition=gpu", "--cpus-per-task=2"]
