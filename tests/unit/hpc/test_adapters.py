"""The adapters for Grid Engine and HTCondor, in the cases that a test cluster does not readily produce."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from warrener.core.errors import InvalidSettingsError, TaskFailedError
from warrener.targets.base import Job, JobResources, JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.base import (
    BatchSubmitDeferred,
    BatchSubmitRejected,
    BatchSubmitTooLarge,
    BatchSubmitUnconfirmed,
    JobArray,
)
from warrener_plugins.hpc.batch.htcondor import HtCondor
from warrener_plugins.hpc.batch.sge import GridEngine
from warrener_plugins.hpc.batch_systems import parse_templates

BATCH = JobArray("wr1", Path("/batches/wr1"), 2, "true")


def make_job(**fields):
    return Job(["true"], Path("/work"), **fields)


def test_site_templates_replace_the_defaults():
    templates = {"memory": "-l h_vmem={memory_mib_per_cpu}M", "tasks": "-pe mpi {slots}", "qos": ""}
    system = GridEngine(["-q", "short.q", "-P", "lab"], templates=templates)
    resources = JobResources(2, 8 << 30, nodes=2, tasks=4)
    job = make_job(resources=resources, timeout_s=61, options={"qos": "high", "partition": "long.q"})
    options = system.merge_options(system.build_resource_options(job))
    assert " ".join(options) == "-P lab -l h_vmem=2048M -q long.q -pe mpi 8 -l h_rt=120"


@pytest.mark.parametrize("fields", [{"options": {"qos": "high"}}, {"resources": JobResources(tasks=2)}])
def test_request_without_a_template_is_rejected_with_its_remedy(fields):
    with pytest.raises(TaskFailedError, match=r"set `target_config\.(qos|tasks)`"):
        HtCondor().build_resource_options(make_job(**fields))


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"memroy": ""}, "memory"),
        ({"cpus": 4}, "as one text"),
        ({"cpus": "-pe smp {cores}"}, "it may contain {cpus}"),
        ({"cpus": "-pe 'smp"}, "is invalid"),
    ],
)
def test_invalid_template_is_explained(config, message):
    with pytest.raises(InvalidSettingsError, match=message):
        parse_templates(GridEngine, json.dumps(config))


@pytest.mark.parametrize(
    ("system", "code", "error", "expected"),
    [
        (GridEngine, 1, "error: commlib error: got select error (Connection refused)", BatchSubmitDeferred),
        (GridEngine, 1, "Unable to run job: failed receiving gdi request response for mid=1", BatchSubmitUnconfirmed),
        (GridEngine, 25, "job rejected: only 10 jobs are allowed per user", BatchSubmitTooLarge),
        (GridEngine, 1, 'Job was rejected because job requests unknown queue "x"', BatchSubmitRejected),
        (GridEngine, 0, "", BatchSubmitUnconfirmed),
        (HtCondor, 1, "ERROR: Can't find address of local schedd", BatchSubmitDeferred),
        (HtCondor, 1, "ERROR: Failed to commit job submission into the queue.", BatchSubmitUnconfirmed),
        (HtCondor, 1, "ERROR: Failed to commit job submission into the queue.\nERROR: No group", BatchSubmitRejected),
        (HtCondor, 1, "ERROR: Failed to create proc\nwould exceed MAX_JOBS_PER_OWNER", BatchSubmitTooLarge),
        (HtCondor, -9, "", BatchSubmitUnconfirmed),
    ],
)
def test_failed_submission_is_classified(system, code, error, expected):
    assert type(system().build_submit_command(BATCH).parse(HostCommandResult(code, "", error))) is expected


@pytest.mark.parametrize("system", [GridEngine, HtCondor])
@pytest.mark.parametrize("result", [HostCommandResult(None), HostCommandResult(1), HostCommandResult(0, "Welcome!")])
def test_failed_query_is_not_an_empty_list(system, result):
    assert isinstance(system().build_status_command().parse(result), JobStatusUnknown)


@pytest.mark.parametrize(
    ("failed", "elapsed", "category", "cause"),
    [
        ("37  : qmaster enforced h_rt, h_cpu, or h_vmem limit", "61s", "-l h_rt=60,h_vmem=1G", "time"),
        ("37  : qmaster enforced h_rt, h_cpu, or h_vmem limit", "5s", "-l h_rt=60,h_vmem=1G", "memory"),
        ("37  : qmaster enforced h_rt, h_cpu, or h_vmem limit", "900s", "NONE", "time"),
        ("28  : changing into working directory", "0s", "NONE", "node_failure"),
        ("0", "5s", "NONE", ""),
    ],
)
def test_grid_engine_record_names_the_cause(failed, elapsed, category, cause):
    record = {"jobname": "w.t.wr1", "jobnumber": 7, "taskid": 2, "failed": failed, "exit_status": 0}
    record |= {"ru_wallclock": elapsed, "category": category}
    text = "====\n" + "".join(f"{name:13}{value}\n" for name, value in record.items())
    (row,) = GridEngine().build_history_command(batch_id="7").parse(HostCommandResult(0, text))
    assert (row.member, row.id, row.termination_cause) == (("wr1", 1), "7.2", cause)


@pytest.mark.parametrize(("code", "cause"), [(1, ""), (8, "parked"), (34, "memory"), (47, "time")])
def test_htcondor_job_is_given_up_unless_a_person_has_held_it(code, cause):
    job = {"ClusterId": 7, "ProcId": 0, "WarrenerBatch": "wr1", "JobStatus": 5, "HoldReasonCode": code}
    (row,) = HtCondor().build_status_command().parse(HostCommandResult(0, json.dumps([job])))
    assert (row.phase, row.termination_cause) == ("held", cause)
