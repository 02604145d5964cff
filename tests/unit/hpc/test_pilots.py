"""How pilots choose their jobs, and how their size is chosen."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.model.pilots import PilotConfig
from warrener.targets.base import Job, JobResources
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.pilot_script import PilotRequest, PilotSize, select_next
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem

TOTAL = PilotSize(8, 8, 2, 8)
NEEDS = st.builds(PilotSize, st.integers(1, 9), st.integers(0, 9), st.integers(0, 3), st.integers(1, 9))
NODES = "Welcome\nmain*|64|256000|2-00:00:00\nmain*|32|64000|2-00:00:00\ndebug|4|8000|30:00\nplain|4|1|infinite\n"


@given(st.lists(NEEDS, max_size=20))
def test_every_job_that_fits_starts_despite_endless_small_ones_and_none_overfills_the_pilot(needs) -> None:
    queue, small = [PilotRequest(str(n), need, False) for n, need in enumerate(needs)], PilotSize(1, 1, 0, 1)
    running = [small] * 8
    for _ in range(8 * len(needs) + 8):
        running.pop(0)
        while chosen := select_next([*queue, PilotRequest("small", small, False)], TOTAL, running):
            queue = [request for request in queue if request != chosen]
            running.append(chosen.need)
            assert all(sum(need[index] for need in running) <= TOTAL[index] for index in range(3))
    assert [request.need for request in queue] == [need for need in needs if max(need) > 8 or need.gpus > 2]


@pytest.mark.parametrize(
    ("options", "fields", "cpus", "memory_mib", "time_s"),
    [
        ("", {}, 32, 57600, 14400),
        ("", {"cpus": 40, "time_s": 60}, 40, 144000, 60),
        ("-p debug", {}, 4, 7200, 1800),
        ("--partition=plain", {}, 4, 0, 14400),
        ("-c2 --mem-per-cpu=1G --time=1-2", {}, 2, 2048, 93600),
        ("--mem=500 -t 90", {}, 32, 500, 5400),
    ],
)
def test_default_size_fits_every_node_of_the_partition(options, fields, cpus, memory_mib, time_s) -> None:
    command = SlurmBatchSystem(options.split()).build_pilot_size_command(PilotConfig(1, **fields))
    assert command.parse(HostCommandResult(0, NODES)) == (cpus, memory_mib * 2**20, 0, time_s)


def test_type_of_gpus_comes_from_the_batch_options(tmp_path) -> None:
    system = SlurmBatchSystem(["--gres=gpu:a100:1"])
    assert system.build_resource_options(Job([], tmp_path, resources=JobResources(gpus=4))) == ["--gres=gpu:a100:4"]
    fits = [system.has_default_options(Job([], tmp_path, options={"gpu": name})) for name in ("a100", "v100")]
    assert fits == [True, False]
