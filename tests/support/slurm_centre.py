"""Two Slurm clusters that are configured like a computing centre: accounting, limits, GPUs, a prolog and a banner."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.account import get_ordinary_account
from tests.support.servers.slurm import SlurmServer

_TASK_PROLOG = """\
#!/bin/sh
[ "$SLURM_JOB_NAME" != slow-prolog ] || until [ -e "$0.done" ]; do sleep 0.1; done
echo "export TMPDIR=/var/tmp"
echo "export OMP_NUM_THREADS=7"
"""
_JOB_SUBMIT = """\
function slurm_job_submit(job, partitions, uid)
    slurm.log_user("Welcome to the lab.\\nJobs share their nodes here.\\nMind MaxSubmitJobs.\\nCore hours are billed.")
    if job.partition == "percpu" and job.min_mem_per_node ~= nil then
        slurm.log_user("Request memory per CPU.")
        return slurm.ERROR
    end
    return slurm.SUCCESS
end
function slurm_job_modify(job, record, partitions, uid)
    return slurm.SUCCESS
end
"""
_QOS_LIMITS = {"few": "MaxSubmitJobsPerUser=1", "wall": "MaxWall=10", "deny": "MaxWall=10 Flags=DenyOnLimit"}
_PARTITIONS = {
    "secret": "Hidden=YES",
    "short": "MaxTime=10",
    "percpu": "MaxMemPerCPU=500",
    "urgent": "PriorityTier=9",
    "requeue": "PreemptMode=REQUEUE",
    "grace": "GraceTime=60",
    **{name: f"QOS={name}" for name in _QOS_LIMITS},
}


@contextmanager
def run_centre() -> Iterator[SlurmServer]:
    """Start the clusters `trial` and `second`, which the ordinary account may use, and yield the first."""
    with TemporaryDirectory(prefix="warrener-slurm-") as name, ExitStack() as stack:
        directory, user = Path(name), get_ordinary_account().name
        directory.chmod(0o755)
        (directory / "job_submit.lua").write_text(_JOB_SUBMIT)
        (directory / "prolog").write_text(_TASK_PROLOG)
        (directory / "prolog").chmod(0o755)
        config = {
            "TaskProlog": directory / "prolog", "JobSubmitPlugins": "lua", "AccountingStorageEnforce": "limits",
            "PreemptType": "preempt/partition_prio", "PreemptMode": "CANCEL", "DefMemPerCPU": 100,
        }  # fmt: skip
        first = SlurmServer(directory, extra_config=config, accounts=True, gpus=2)
        for server in (first, SlurmServer(directory / "second", primary=first)):
            stack.callback(server.stop)
            server.start()
        for qos, limits in _QOS_LIMITS.items():
            first.run("sacctmgr", "-i", "add", "qos", qos, *limits.split())
        first.run("sacctmgr", "-i", "add", "account", "lab")
        first.run("sacctmgr", "-i", "add", "user", user, "account=lab")
        first.controller.wait_until(lambda: user in first.run("scontrol", "show", "assoc_mgr"))
        for partition, settings in _PARTITIONS.items():
            first.run("scontrol", "create", f"PartitionName={partition}", "Nodes=ALL", settings)
        yield first
