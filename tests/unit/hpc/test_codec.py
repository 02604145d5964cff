"""Tests for encoding jobs that are sent to a remote host."""

from __future__ import annotations

import json
from pathlib import Path

from warrener.targets.base import BeforeCommand, Job, JobResources
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.remote.codec import decode_job, encode_job


def test_job_round_trips_with_resources_and_batch_options() -> None:
    request = {"partition": "gpu", "account": "chem1"}
    job = Job(["a"], Path("/there"), before=BeforeCommand(["b"]), resources=JobResources(cpus=2), options=request)
    there = decode_job(json.loads(json.dumps(encode_job(job))))
    assert (there.options, there.resources, there.before) == (request, job.resources, job.before)
    assert SlurmBatchSystem().build_resource_options(there) == [
        "--account=chem1",
        "--partition=gpu",
        "--cpus-per-task=2",
    ]
