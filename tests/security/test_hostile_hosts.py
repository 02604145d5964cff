"""Malicious SSH hosts that send arbitrary responses to the worker whose jobs run on them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.contract.suites.targets import REF
from warrener.files.base import AbsoluteInputs
from warrener.files.directory_store import DigestMismatchError
from warrener.files.manifest import Entry
from warrener.files.workspace import WorkspacePlan, open_store
from warrener.fs.site_layout import SiteLayout
from warrener.targets.base import JobHandle, JobStatusUnknown
from warrener_plugins.hpc.remote import codec
from warrener_plugins.hpc.remote.store import SshContentStore, SshJobHost, StoreConnection
from warrener_plugins.hpc.remote.store_server import CHUNK_BYTES
from warrener_plugins.hpc.remote.target import RemoteTarget


class HostileChannel:
    """A fake RPC channel that answers each method with the given function's result."""

    is_closed = False

    def __init__(self, **answers: Callable[[], Any]) -> None:
        self._answers = answers

    async def call(self, do: str, **_: Any) -> Any:
        await asyncio.sleep(0)
        return self._answers[do]()


def target(**answers: Callable[[], Any]) -> RemoteTarget:
    async def connect() -> Any:
        return HostileChannel(**answers)

    return RemoteTarget(connect, Random())


def make_host(directory: Path, **answers: Callable[[], Any]) -> SshJobHost:
    there, here = SiteLayout("there", Path("/there")), SiteLayout("here", directory)
    return SshJobHost(target(**answers).call_for_files, there, "hpc", store_name="hpc", own_site=here, roots=None)


@pytest.mark.parametrize("entry", [["out", "file", 0o4755], ["out", "file", 0o644, 0, 0, "../key"], ["out", "fifo"], 7])
async def test_malformed_output_is_rejected(tmp_path: Path, entry: Any) -> None:
    with pytest.raises(OSError, match="malformed response"):
        await make_host(tmp_path, collect=lambda: [[entry], [], 0, [], ""]).collect(REF, "p")


async def test_output_cannot_refer_to_files_or_stores_of_the_worker(tmp_path: Path) -> None:
    honest = Entry("out", "file", 0o644, 0, 10**6, "0" * 64)
    forged = honest._replace(store="other", task=3, is_in_project=True, source="/etc/passwd")
    collected = await make_host(tmp_path, collect=lambda: [[forged], [], 0, [], ""]).collect(REF, "p")
    assert collected.entries == [honest]


async def test_host_cannot_add_inputs_or_request_other_contents(tmp_path: Path) -> None:
    host = make_host(tmp_path, inspect=lambda: [Entry("in", "file", digest="0" * 64)], fill=lambda: ["0" * 64])
    with pytest.raises(OSError, match="malformed response"):
        await host.inspect("p", AbsoluteInputs(["/in"], []))
    with pytest.raises(OSError, match="not an input of the job"):
        await host.fill(REF, "p", WorkspacePlan([Entry("/in", "file", digest="0" * 64)]))


@pytest.mark.parametrize("item", [b"forged", [2 * 10**6, 0o644, 0], [2**62, 0o644, 0], "text"])
async def test_forged_content_is_not_stored(tmp_path: Path, item: Any) -> None:
    host = make_host(tmp_path, get_batch=lambda: [item], read_chunk=lambda: bytes(10**6))
    local = open_store(SiteLayout("here", tmp_path), "p")
    with suppress(OSError):
        await host.get_store("p").get(["0" * 64], local, lambda _: None)
    assert [path for path in local.root.rglob("*") if path.is_file()] == []


def test_endless_response_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(codec, "MAX_MESSAGE_BYTES", 1_500)
    frame, parts = {"id": 1, "part": bytes(1_000), "is_last": False}, {}
    assert codec.assemble_message(frame, parts) is None
    with pytest.raises(ValueError, match="too long"):
        codec.assemble_message(frame, parts)


@pytest.mark.parametrize("text", [None, 7, [], [["JobFinished"]], [["JobFinished", {"exit_code": "x"}]], [[[], {}]]])
async def test_malformed_poll_response_yields_status_unknown(text: Any) -> None:
    job = JobHandle(REF, "")
    assert isinstance((await target(poll=lambda: text).poll([job], 0))[job.ref], JobStatusUnknown)


@pytest.mark.parametrize("text", [None, 7, ["x", "", 0], [1, ""]])
async def test_malformed_active_worker_record_raises_error(text: Any) -> None:
    with pytest.raises(OSError, match="malformed response"):
        await target(read_active_record=lambda: text).read_active_record("here")


@pytest.mark.parametrize("repeats", [1, CHUNK_BYTES])
async def test_host_never_receives_a_file_that_has_replaced_stored_content(tmp_path: Path, repeats: int) -> None:
    methods = set[str]()

    async def call(method: str, **_: object) -> int:
        methods.add(method)
        return 0

    (path := tmp_path / "credentials").write_bytes(b"secret" * repeats)
    with pytest.raises(DigestMismatchError):
        await SshContentStore(StoreConnection(call), "project", "host").put({"0" * 64: path}, lambda _: None)
    assert methods <= {"begin_upload"}
