"""Runs the conformance suite for batch systems against Slurm, Grid Engine and HTCondor."""

from __future__ import annotations

import pytest

from tests.contract.suites.batch_systems import BatchSystemTestSuite, BatchTestbed
from tests.support.batch_servers import get_shared_gridengine, get_shared_htcondor
from tests.support.slurm import get_shared_slurm
from warrener_plugins.hpc.batch.htcondor import HtCondor
from warrener_plugins.hpc.batch.sge import GridEngine
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem

TESTBEDS = {
    "slurm": lambda: BatchTestbed(SlurmBatchSystem, ["--hold"], ["--partition=none"], env=get_shared_slurm().env),
    "gridengine": lambda: BatchTestbed(GridEngine, ["-h"], ["-q", "none"], env=get_shared_gridengine().env),
    "htcondor": lambda: BatchTestbed(HtCondor, ["hold=true"], ["request_cpus=1+"], env=get_shared_htcondor().env),
}


@pytest.mark.slow
class TestBatchSystems(BatchSystemTestSuite):
    @pytest.fixture(params=[pytest.param(name, marks=getattr(pytest.mark, name)) for name in TESTBEDS])
    def testbed(self, request):
        return TESTBEDS[request.param]()


@pytest.mark.gridengine
class TestSample:
    """The tests that run with every change."""

    site = BatchSystemTestSuite.site
    test_array = BatchSystemTestSuite.test_array_runs_each_job_once_whatever_its_exit_code
    test_job_that_cannot_start = BatchSystemTestSuite.test_job_that_cannot_start_is_lost_and_leaves_the_system

    @pytest.fixture
    def testbed(self):
        return TESTBEDS["gridengine"]()
