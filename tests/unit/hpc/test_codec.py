"""Tests for encoding jobs that are sent to a remote host."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.targets.base import BeforeCommand, Job, JobResources
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.remote.codec import FRAME_LENGTH, decode_frame, decode_job, encode_frame, encode_job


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


@given(
    st.recursive(
        st.binary() | st.text() | st.integers(), lambda v: st.lists(v) | st.dictionaries(st.text(), v), max_leaves=8
    )
)
def test_message_with_bytes_round_trips(message: object) -> None:
    assert decode_frame(encode_frame(message)[FRAME_LENGTH.size :]) == message


def test_bytes_are_sent_unencoded_and_truncation_is_detected() -> None:
    data = bytes(range(256)) * 100
    frame = encode_frame({"data": data})
    assert len(frame) < len(data) + 100
    with pytest.raises(ValueError, match="shorter"):
        decode_frame(frame[FRAME_LENGTH.size : -1])
