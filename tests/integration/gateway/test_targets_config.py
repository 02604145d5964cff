"""The gateway stores versions of the targets file, and validates submissions against the latest one."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from warrener.client.async_client import AsyncClient
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError

FILE: dict[str, Any] = {
    "targets": {"hpc": {"options": {"partition": ["batch"]}, "defaults": {"memory": "1GiB"}}},
    "applications": {"sim": {"hpc": {"argv": ["sim"]}}},
}


def workflow(**job: Any) -> dict[str, Any]:
    return {"workflow": "w", "tasks": {"t": job}}


async def test_targets_file_is_versioned(client: AsyncClient) -> None:
    assert (await client.get_targets()).version == 0
    applied = await client.apply_targets(FILE, after=0)
    assert (applied.version, applied.file) == (1, FILE)
    assert await client.apply_targets(FILE, after=0) == applied, "a repetition changes nothing"
    with pytest.raises(ConflictError, match="someone else has applied another"):
        await client.apply_targets({}, after=0)
    assert (await client.apply_targets({}, after=1)).version == 2
    assert (await client.get_targets()).file == {}


async def test_invalid_targets_file_changes_nothing(client: AsyncClient) -> None:
    with pytest.raises(InvalidWorkflowError) as wrong:
        await client.apply_targets({"targets": {"hpc": {"defualts": {}, "image": "x"}}}, after=0)
    assert len(wrong.value.problems) == 2
    assert (await client.get_targets()).version == 0


@pytest.mark.parametrize("long", [False, True])
async def test_submission_is_validated_against_targets_file(client: AsyncClient, long: bool) -> None:
    more = {"description": "x" * 1_100_000} if long else {}  # Large workflows are validated in a subprocess.
    await client.submit({**workflow(argv=["a"], target="hcp"), **more})
    await client.apply_targets(FILE, after=0)
    with pytest.raises(InvalidWorkflowError, match=r"tasks.t.target: there is no target 'hcp'.*did you mean 'hpc'"):
        await client.submit({**workflow(argv=["a"], target="hcp"), **more})
    with pytest.raises(InvalidWorkflowError, match="there is no application 'sin'"):
        await client.submit({**workflow(application="sin", target="hpc"), **more})
    await client.submit({**workflow(application="sim", target="hpc", options={"partition": "batch"}), **more})


async def test_repeated_submission_returns_its_run_after_target_is_removed(client: AsyncClient) -> None:
    definition = workflow(argv=["a"], target="old")
    run = await client.submit(definition, key="monday")
    await client.apply_targets(FILE, after=0)
    assert (await client.submit(definition, key="monday")).id == run.id
    with pytest.raises(InvalidWorkflowError, match="there is no target 'old'"):
        await client.submit(definition, key="tuesday")


async def test_target_can_be_paused_and_resumed(client: AsyncClient) -> None:
    with pytest.raises(NotFoundError, match="unknown target 'hpc'"):
        await client.pause_target("hpc")
    await client.apply_targets(FILE, after=0)
    assert (await client.pause_target("hpc", reason="new disks", by="ada")).scope == "target"
    assert (await client.get_targets()).paused == {"hpc": "by ada: new disks"}
    await client.resume_target("hpc")
    assert (await client.get_targets()).paused == {}
    with pytest.raises(NotFoundError, match="target 'hpc' is not drained"):
        await client.resume_target("hpc")


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"file": [], "after": 0},
        {"file": {}, "after": -1},
        {"file": {}, "after": 2**31},
        {"file": {}, "after": 0, "x": 1},
        {"file": {"targets": {"a\x00": {}}}, "after": 0},
        {"file": {}, "after": 0, "by": ""},
    ],
)  # fmt: skip
async def test_invalid_requests_are_rejected(raw: httpx.AsyncClient, body: dict[str, Any]) -> None:
    assert 400 <= (await raw.put("/api/v1/targets", json=body)).status_code < 500
