"""The gateway stores versions of the targets file, and validates submissions against the latest one."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from warrener.client.async_client import AsyncClient
from warrener.client.gateway_address import get_default_owner
from warrener.core.errors import InvalidWorkflowError, NotFoundError

FILE: dict[str, Any] = {
    "targets": {"hpc": {"options": {"partition": ["batch"]}, "defaults": {"memory": "1GiB"}}},
    "programs": {"sim": {"hpc": {"argv": ["sim"]}}},
}


def workflow(**job: Any) -> dict[str, Any]:
    return {"workflow": "w", "tasks": {"t": job}}


async def test_invalid_targets_file_changes_nothing(client: AsyncClient) -> None:
    with pytest.raises(InvalidWorkflowError) as wrong:
        await client.apply({"targets": {"hpc": {"defualts": {}, "image": "x"}}})
    assert len(wrong.value.problems) == 2
    assert (await client.get("targets")).version == 0


@pytest.mark.parametrize("long", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_submission_is_validated_against_targets_file(client: AsyncClient, long: bool) -> None:
    more = {"description": "x" * 1_100_000} if long else {}  # Large workflows are validated in a subprocess.
    await client.submit({**workflow(argv=["a"], target="hcp"), **more})
    await client.apply(FILE)
    with pytest.raises(InvalidWorkflowError, match=r"tasks.t.target: there is no target 'hcp'.*did you mean 'hpc'"):
        await client.submit({**workflow(argv=["a"], target="hcp"), **more})
    with pytest.raises(InvalidWorkflowError, match="there is no program 'sin'"):
        await client.submit({**workflow(program="sin", target="hpc"), **more})
    await client.submit({**workflow(program="sim", target="hpc", target_options={"partition": "batch"}), **more})


async def test_repeated_submission_returns_its_run_after_target_is_removed(client: AsyncClient) -> None:
    definition = workflow(argv=["a"], target="old")
    run = await client.submit(definition, key="monday")
    await client.apply(FILE)
    assert (await client.submit(definition, key="monday")).id == run.id
    with pytest.raises(InvalidWorkflowError, match="there is no target 'old'"):
        await client.submit(definition, key="tuesday")


async def test_target_can_be_paused_and_resumed(client: AsyncClient) -> None:
    with pytest.raises(NotFoundError, match="unknown target 'hpc'"):
        await client.pause("target/hpc")
    await client.apply(FILE)
    assert (await client.pause("target/hpc", reason="new disks")).scope == "target"
    assert (await client.get("targets")).paused == {"hpc": f"by {get_default_owner()}: new disks"}
    await client.resume("target/hpc")
    assert (await client.get("targets")).paused == {}
    with pytest.raises(NotFoundError, match="target/hpc is not paused"):
        await client.resume("target/hpc")


@pytest.mark.sampled
@pytest.mark.parametrize(
    "body",
    [
        {},
        {"file": []},
        {"file": {}, "x": 1},
        {"file": {"targets": {"a\x00": {}}}},
        {"file": {}, "by": ""},
    ],
)  # fmt: skip
async def test_invalid_requests_are_rejected(raw: httpx.AsyncClient, body: dict[str, Any]) -> None:
    assert 400 <= (await raw.post("/api/v1/apply", json=body)).status_code < 500
