"""Cross-site jobs: the job runs at the site "west", and its run is at "east", behind a real SSH server."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.servers.sshd import SshServer
from tests.support.ssh_cluster import Cluster, open_cluster
from tests.support.waiting import wait_until
from warrener.core.doctor_findings import DoctorCheckStatus
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.dispatches import RunSite
from warrener.worker.host.site_inventory import get_site_dir_id
from warrener_services.cli.doctor.targets import check_target_host

EAST = RunSite(name="east")


@pytest.fixture
async def east(sshd: SshServer, tmp_path: Path) -> AsyncIterator[Cluster]:
    async with open_cluster(tmp_path, sshd) as cluster:
        get_site_dir_id(cluster.site.root)
        yield cluster


@pytest.fixture
def west(east: Cluster, tmp_path: Path) -> dict[str, Any]:
    """Provide the settings in which the workers of the other site differ."""
    return {
        "state": tmp_path / "west",
        "other_sites": (f"east=ssh://{east.address}{east.site.root}",),
        "other_sites_python": sys.executable,
    }


@pytest.mark.parametrize("is_behind_ssh", [False, True])
async def test_files_pass_between_the_sites_and_from_a_job_host(
    east: Cluster, west: dict[str, Any], tmp_path: Path, is_behind_ssh: bool
) -> None:
    await east.run("echo local > a", east.local, outputs=["a"])
    await east.run("seq 500000 > b", outputs=["b"])
    worker = await east.start_local_worker(
        **west, target=f"ssh://{east.address}{tmp_path}/third" if is_behind_ssh else "local"
    )
    await east.run("cat b a > c", worker, inputs=["a", "b"], outputs=["c"], run_site=EAST)
    await east.worker.aclose()
    assert await east.run("tail -n 2 c", east.local, inputs=["c"]) == "500000\nlocal"


async def test_job_waits_for_a_site_whose_directory_is_not_mounted(east: Cluster, west: dict[str, Any]) -> None:
    await east.run("echo a > a", east.local, outputs=["a"])
    worker, away = await east.start_local_worker(**west), east.site.root.rename(east.site.root.with_name("away"))
    east.site.root.mkdir()
    with pytest.raises(TaskFailedError, match="site east cannot be reached") as raised:
        await east.run("cat a", worker, run_site=RunSite(name="east", unreachable_timeout_s=0.1))
    assert raised.value.cause is FailureCause.LOST
    task = east.make_task("cat a", run_site=EAST)
    execution = asyncio.create_task(east.execute(task, worker))
    await wait_until(lambda: task.progress and "is not mounted" in task.progress.message)
    for name in ("store", "site-id"):
        (away / name).rename(east.site.root / name)
    assert await execution == "a"


@pytest.mark.parametrize(
    ("changes", "message"), [({"other_sites": ()}, "WARRENER_OTHER_SITES=east=ssh://"), ({}, "a different directory")]
)
async def test_missing_or_wrong_site_address_is_rejected(
    east: Cluster, west: dict[str, Any], changes: dict[str, Any], message: str
) -> None:
    await east.run("touch a", east.local, outputs=["a"])
    worker = await east.start_local_worker(**west | changes)
    with pytest.raises(TaskFailedError, match=message) as raised:
        await east.run("true", worker, run_site=RunSite(name="east", site_dir_id="0000x"))
    assert raised.value.cause is FailureCause.REJECTED


async def test_doctor_checks_connections_to_other_sites(east: Cluster, west: dict[str, Any]) -> None:
    settings = east.settings.model_copy(update={"target": "local", **west})
    assert (await check_target_host(settings))[-1].status is DoctorCheckStatus.OK
    (east.site.root / "site-id").unlink()
    assert (await check_target_host(settings))[-1].status is DoctorCheckStatus.FAULT
