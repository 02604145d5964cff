"""Interrupted transfers continue if their source is provably the same, and otherwise start again."""

from __future__ import annotations

import asyncio
import gzip
import math
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

import pytest
from structlog.testing import capture_logs

from tests.support.sampling import SEED
from tests.support.servers.nginx import StaticNginxServer
from tests.support.servers.s3 import MinioServer
from tests.support.servers.sshd import SshServer
from tests.support.staging import store_directory, write_outputs
from tests.support.transfers import open_transfers
from tests.support.waiting import wait_until
from tests.support.web_server import FakeResponse, WebServer
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.base import TransferSourceFile
from warrener.files.transfers.registry import TransferRegistry
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener_plugins.s3.client import S3Client
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.data_staging.progress import StagingProgressTracker

RUN = RunId("0123456789abcdef")
CHUNK_BYTES = 10_000
SFTP_CHUNK_BYTES = "warrener_services.data_staging.transfers.sftp.files.CHUNK_BYTES"
S3_CHUNK_BYTES = "warrener_plugins.s3.client.PART_BYTES"
DATA = Random(0).randbytes(200_000)
OTHER_DATA = Random(1).randbytes(200_000)
ETAG = {"ETag": '"one"'}
OLD_DATE = {"Last-Modified": "Mon, 01 Jan 2024 00:00:00 GMT"}


class Task:
    """A stage task on a worker, whose attempts can be interrupted after a given number of bytes.

    Attributes:
        read_bytes: How many bytes all attempts have taken from their sources.
        interruption: After how many of those the current attempt awaits a function, once.
    """

    def __init__(self, directory: Path) -> None:
        self.site = SiteLayout("here", directory / "site")
        self.archive = directory / "archive"
        self.archive.mkdir()
        self.outputs = directory / "outputs"
        self.outputs.mkdir()
        self.items: list[dict[str, str]] = []
        self.printed: list[str] = []
        self.read_bytes = 0
        self.interruption: tuple[int, Callable[[], Awaitable[object]]] | None = None
        self.transfers = self.open_transfers()
        self._attempts = count(1)

    def open_transfers(self, roots: tuple[str, ...] = (), **settings: object) -> TransferRegistry:
        return open_transfers(self.site, stage_hosts=["127.0.0.1"], stage_roots=[self.archive, *roots], **settings)

    def observe(self, source: TransferSourceFile) -> TransferSourceFile:
        async def read(start: int) -> AsyncIterator[bytes]:
            async for chunk in source.read(start):
                for offset in range(0, len(chunk), CHUNK_BYTES):
                    if self.interruption is not None and self.read_bytes >= self.interruption[0]:
                        action = self.interruption[1]
                        self.interruption = None
                        await action()
                    piece = chunk[offset : offset + CHUNK_BYTES]
                    self.read_bytes += len(piece)
                    yield piece

        return replace(source, read=read)

    def start(self, *retried_causes: FailureCause) -> asyncio.Task[None]:
        """Start the next attempt. Its outputs are written to `outputs`."""
        dispatch = Dispatch(
            run=RUN, n=0, attempt=next(self._attempts), task_name="stage", workflow="w", task_kind=TaskKind.STAGE,
            body={"items": self.items}, retried_causes=retried_causes,
            layers=[store_directory(self.site, self.outputs)],
        )  # fmt: skip
        assignment = AssignedAttempt(
            dispatch, self.site, "", InstanceId("b"), math.inf, lambda _stream, text: self.printed.append(text)
        )
        self.assignment = assignment

        async def run() -> None:
            await StageExecutor(self.transfers).execute(assignment)
            write_outputs(self.site, assignment.files, self.outputs)

        return asyncio.create_task(run())

    async def start_and_freeze(
        self, after_bytes: int, *retried_causes: FailureCause
    ) -> tuple[asyncio.Task[None], asyncio.Event]:
        """Start an attempt, and return it once it has stopped in mid-transfer, with the event that wakes it up."""
        is_frozen = asyncio.Event()
        may_continue = asyncio.Event()

        async def freeze() -> None:
            is_frozen.set()
            await may_continue.wait()

        self.interruption = (self.read_bytes + after_bytes, freeze)
        attempt = self.start(*retried_causes)
        await wait_until(lambda: is_frozen.is_set() or attempt.done())
        assert is_frozen.is_set(), attempt.result()
        return attempt, may_continue

    async def stop_after(self, size_bytes: int, reason: str | None, *retried_causes: FailureCause) -> None:
        """Run an attempt that its worker stops in mid-transfer."""
        attempt, _ = await self.start_and_freeze(size_bytes, *retried_causes)
        self.assignment.stop_reason = "cancelled" if reason == "timeout" else reason
        self.assignment.timed_out = reason == "timeout"
        attempt.cancel()
        with pytest.raises(asyncio.CancelledError):
            await attempt

    async def fail_after(self, size_bytes: int, *retried_causes: FailureCause) -> None:
        """Run an attempt that fails in mid-transfer."""

        async def fail() -> None:
            raise TaskFailedError(FailureCause.STAGE, "the line was cut")

        self.interruption = (self.read_bytes + size_bytes, fail)
        with pytest.raises(TaskFailedError, match="the line was cut"):
            await self.start(*retried_causes)

    def is_waiting(self) -> bool:
        return self.assignment.progress is not None and self.assignment.progress.is_waiting

    def list_leftovers(self) -> list[Path]:
        return [*self.site.runs_dir.glob("*/.staging/*"), *self.archive.rglob(".*")]

    def list_partial_files(self) -> list[Path]:
        """Return the partial files and their records, the largest first."""
        files = [path for path in self.site.root.parent.rglob(".*.part") if path.is_file()]
        return sorted(files, key=lambda path: -path.stat().st_size)


@pytest.fixture
async def task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Task]:
    task = Task(tmp_path)
    monkeypatch.setattr(StagingProgressTracker, "observe", lambda _, source: task.observe(source))
    monkeypatch.setattr("warrener_services.data_staging.transfers.http._CHUNK_BYTES", CHUNK_BYTES)
    impatient_client = partial(S3Client, retry_delays_s=(), resume_delays_s=(0.01,))
    monkeypatch.setattr("warrener_plugins.s3.transfer.S3Client", impatient_client)
    monkeypatch.setattr(SFTP_CHUNK_BYTES, 3 * CHUNK_BYTES)
    monkeypatch.setattr(S3_CHUNK_BYTES, 3 * CHUNK_BYTES)
    yield task
    await task.transfers.close()


# ── Real servers ─────────────────────────────────────────────────────────────────────────────────────────────────


@dataclass
class Server:
    """The URL of a directory on a real server, and a function that creates or replaces a file in it."""

    url: str
    put: Callable[[str, bytes], None]
    process: StaticNginxServer | SshServer | MinioServer

    @asynccontextmanager
    async def outage(self) -> AsyncIterator[None]:
        await asyncio.to_thread(self.process.stop)
        try:
            yield
        finally:
            await asyncio.to_thread(self.process.start)


def serve_directory(url: str, directory: Path, process: StaticNginxServer | SshServer) -> Server:
    times_s = count(1_700_000_000)

    def put(name: str, data: bytes) -> None:
        (directory / name).write_bytes(data)
        time_s = next(times_s)
        os.utime(directory / name, (time_s, time_s))

    return Server(url, put, process)


@pytest.fixture(scope="module")
def file_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StaticNginxServer]:
    directory = tmp_path_factory.mktemp("nginx")
    server = StaticNginxServer(directory, f"location /dates/ {{ alias {directory}/www/; etag off; }}")
    server.start()
    yield server
    server.stop()


NGINX = pytest.param("etags", marks=pytest.mark.nginx)
NGINX_WITHOUT_ETAGS = pytest.param("dates", marks=pytest.mark.nginx)
SFTP = pytest.param("sftp", marks=pytest.mark.ssh)
S3 = pytest.param("s3", marks=pytest.mark.s3)


@pytest.fixture(params=[NGINX, NGINX_WITHOUT_ETAGS, SFTP, S3])
def server(request: pytest.FixtureRequest, task: Task, tmp_path: Path) -> Server:
    if request.param == "s3":
        bucket = request.getfixturevalue("bucket")
        task.transfers = task.open_transfers((bucket.url,))
        minio = request.getfixturevalue("minio")
        return Server(f"{bucket.url}/data", lambda name, data: bucket.write(f"data/{name}", data), minio)
    if request.param == "sftp":
        sshd = request.getfixturevalue("sshd")
        root = f"127.0.0.1:{sshd.port}{tmp_path}/remote"
        (tmp_path / "remote").mkdir()
        task.transfers = task.open_transfers(stage_sftp=[root], ssh=sshd.client)
        return serve_directory(f"sftp://{root}", tmp_path / "remote", sshd)
    nginx = request.getfixturevalue("file_server")
    return serve_directory(nginx.url + "/dates" * (request.param == "dates"), nginx.root, nginx)


def damage(file: Path, rng: Random) -> int:
    """Do to a file what a power failure can do, and return the offset of the first byte that is lost."""
    content = file.read_bytes()
    offset = rng.randrange(len(content))
    file.write_bytes(content[:offset] + rng.choice([b"", bytes(len(content) - offset), b"?!" + content[offset + 2 :]]))
    return offset


@pytest.mark.parametrize("seed", range(8))
async def test_result_is_the_final_version_and_no_intact_byte_is_fetched_twice(
    task: Task, server: Server, seed: int
) -> None:
    rng = Random(f"{SEED} {seed}")
    data = rng.randbytes(rng.randrange(300_000, 400_000))
    server.put("big", data)
    to, result = rng.choice([("big", task.outputs / "big"), (f"file:{task.archive}/big", task.archive / "big")])
    task.items = [{"from": f"{server.url}/big", "to": to}]
    intact_bytes = 0  # How much of the current version has certainly been kept.
    for _ in range(rng.randint(1, 5)):
        before = task.read_bytes
        cut = rng.randrange(1, 40_000)
        if rng.random() < 0.5:
            await task.fail_after(cut, FailureCause.STAGE)
        else:
            await task.stop_after(cut, rng.choice([None, "revoked", "timeout"]), FailureCause.TIMEOUT)
        assert not result.exists()
        intact_bytes += task.read_bytes - before
        event = rng.choice(["nothing", "nothing", "change", "damage"])
        if event == "change":
            data = rng.randbytes(rng.choice([len(data), rng.randrange(300_000, 400_000)]))
            server.put("big", data)
            intact_bytes = 0
        elif event == "damage":
            intact_bytes = max(0, min(intact_bytes, damage(task.list_partial_files()[0], rng) - CHUNK_BYTES))
    before = task.read_bytes
    await task.start()
    assert result.read_bytes() == data
    assert task.read_bytes - before <= len(data) - intact_bytes
    assert task.list_leftovers() == []


async def test_finished_items_are_fetched_again_only_if_they_have_changed(
    task: Task, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.data_staging.item_copies.MAX_CONCURRENT_ITEMS", 1)
    destinations = {"a": "a", "b": f"file:{task.archive}/b%20b", "c": "c", "d": "d"}
    for name, to in destinations.items():
        server.put(name, DATA)
        task.items.append({"from": f"{server.url}/{name}", "to": to})
    await task.stop_after(700_000, "revoked")
    server.put("c", OTHER_DATA)
    await task.start()
    assert task.read_bytes == 1_000_000
    assert {path.name: path.read_bytes() for path in task.outputs.iterdir()} == {"a": DATA, "c": OTHER_DATA, "d": DATA}
    assert (task.archive / "b b").read_bytes() == DATA
    assert task.list_leftovers() == []


@pytest.mark.parametrize("server", [SFTP, S3], indirect=True)
async def test_directory_resumes_in_the_middle_of_its_files(task: Task, server: Server) -> None:
    for name in "abc":
        server.put(name, DATA)
    task.items = [{"from": f"{server.url}/", "to": f"file:{task.archive}/copy/"}]
    await task.fail_after(300_000, FailureCause.STAGE)
    await task.start()
    assert task.read_bytes <= 600_000 + 2 * CHUNK_BYTES  # The failure may cancel the writes of the two other files.
    assert {path.name: path.read_bytes() for path in (task.archive / "copy").iterdir()} == dict.fromkeys("abc", DATA)
    assert task.list_leftovers() == []


@pytest.mark.parametrize("server", [SFTP, S3], indirect=True)
@pytest.mark.parametrize("item", [{"from": "big", "to": "big"}, {"from": "", "to": "./"}], ids=["file", "directory"])
async def test_source_that_changes_during_its_download_is_fetched_again(
    task: Task, server: Server, item: dict[str, str]
) -> None:
    server.put("big", DATA)
    task.items = [{"from": f"{server.url}/{item['from']}", "to": f"file:{task.archive}/{item['to']}"}]
    attempt, may_continue = await task.start_and_freeze(CHUNK_BYTES)
    server.put("big", OTHER_DATA)
    may_continue.set()
    await attempt
    assert (task.archive / "big").read_bytes() == OTHER_DATA
    assert task.list_leftovers() == []


@pytest.mark.slow
@pytest.mark.parametrize("server", [NGINX, SFTP], indirect=True)
async def test_file_that_is_rewritten_within_the_same_second_is_not_mixed(
    task: Task, server: Server, tmp_path: Path
) -> None:
    file = (server.process.root if isinstance(server.process, StaticNginxServer) else tmp_path / "remote") / "big"
    server.put("big", DATA)
    task.items = [{"from": f"{server.url}/big", "to": "big"}]
    async with task.transfers.get_for_url(server.url).open(f"{server.url}/big"):
        pass  # This connects, so that the attempt could start within the second.
    await asyncio.sleep(1.02 - time.time() % 1)  # Start at the beginning of a second.
    file.write_bytes(DATA)
    await task.stop_after(CHUNK_BYTES, "revoked")
    file.write_bytes(OTHER_DATA)
    await task.start()
    assert (task.outputs / "big").read_bytes() == OTHER_DATA


@pytest.mark.slow
@pytest.mark.nginx
async def test_file_that_was_just_written_can_be_resumed(task: Task, file_server: StaticNginxServer) -> None:
    task.items = [{"from": f"{file_server.url}/new", "to": "new"}]
    await asyncio.sleep(1.02 - time.time() % 1)  # Start at the beginning of a second.
    (file_server.root / "new").write_bytes(DATA)
    await task.stop_after(100_000, "revoked")
    await task.start()
    assert (task.outputs / "new").read_bytes() == DATA
    assert task.read_bytes == len(DATA)


@pytest.mark.slow
@pytest.mark.parametrize("server", [NGINX, SFTP, S3], indirect=True)
@pytest.mark.parametrize("seed", range(3))
async def test_outages_of_the_source_discard_nothing(
    task: Task, server: Server, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in (f"{__name__}.CHUNK_BYTES", SFTP_CHUNK_BYTES, S3_CHUNK_BYTES):
        monkeypatch.setattr(name, 500_000)
    rng = Random(f"{SEED} {seed}")
    data = rng.randbytes(50_000_000)  # More than the sockets can buffer.
    server.put("huge", data)
    task.items = [{"from": f"{server.url}/huge", "to": "huge"}]
    attempt, may_continue = await task.start_and_freeze(rng.randrange(1, 5_000_000))
    async with server.outage():
        may_continue.set()
        await wait_until(task.is_waiting)
        if seed % 2:  # The worker is replaced too, and its successor cannot even open the source.
            attempt.cancel()
            await asyncio.wait([attempt])
            attempt = task.start()
            await wait_until(task.is_waiting)
    await attempt
    assert (task.outputs / "huge").read_bytes() == data
    assert task.read_bytes == len(data)
    assert not task.is_waiting()


@pytest.mark.slow
@pytest.mark.parametrize("server", [NGINX, SFTP], indirect=True)
async def test_source_that_changes_during_its_outage_is_fetched_again(
    task: Task, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in (f"{__name__}.CHUNK_BYTES", SFTP_CHUNK_BYTES):
        monkeypatch.setattr(name, 500_000)
    server.put("huge", DATA * 250)
    task.items = [{"from": f"{server.url}/huge", "to": "huge"}]
    attempt, may_continue = await task.start_and_freeze(1_000_000)
    async with server.outage():
        may_continue.set()
        await wait_until(task.is_waiting)
        server.put("huge", OTHER_DATA * 250)
    await attempt
    assert (task.outputs / "huge").read_bytes() == OTHER_DATA * 250


# ── HTTP servers that prove nothing, or misbehave ────────────────────────────────────────────────────────────────


@pytest.fixture
def web(task: Task) -> Iterator[WebServer]:
    with WebServer().serve() as server:
        task.items = [{"from": server.url("/big"), "to": f"file:{task.archive}/big"}]
        server.pages["/big"] = FakeResponse(DATA, headers=ETAG)  # This server ignores ranges.
        yield server


def part(data: bytes, start: int, headers: dict[str, str], end: int = len(DATA)) -> FakeResponse:
    return FakeResponse(data[start:end], 206, {"Content-Range": f"bytes {start}-{end - 1}/{len(data)}", **headers})


@pytest.mark.parametrize(
    ("headers", "second", "ranges"),
    [
        (ETAG, part(DATA, 5000, ETAG), ["bytes=5000-"]),
        (OLD_DATE, part(DATA, 5000, {}), ["bytes=5000-"]),
        (ETAG, FakeResponse(DATA, headers=ETAG), ["bytes=5000-"]),
        (ETAG, part(DATA, 4096, ETAG), ["bytes=5000-"]),
        (ETAG, replace(part(DATA, 5000, ETAG, 6000), then=part(DATA, 6000, ETAG)), ["bytes=5000-", "bytes=6000-"]),
        (ETAG, replace(part(DATA, 6000, ETAG), then=FakeResponse(DATA, headers=ETAG)), ["bytes=5000-", ""]),
        (ETAG, FakeResponse(status=502, then=part(DATA, 5000, ETAG)), ["bytes=5000-", "bytes=5000-"]),
    ],
    ids=["etag", "date", "range-ignored", "earlier-range", "shorter-range", "later-range", "restarting"],
)
async def test_dropped_download_continues(
    task: Task, web: WebServer, headers: dict[str, str], second: FakeResponse, ranges: list[str]
) -> None:
    web.pages["/big"] = FakeResponse(DATA, headers=headers, sent_bytes=5000, then=second)
    await task.start()
    assert (task.archive / "big").read_bytes() == DATA
    assert web.ranges == ["", *ranges]


@pytest.mark.parametrize(
    "second",
    [
        FakeResponse(OTHER_DATA, headers={"ETag": '"two"'}),
        part(OTHER_DATA, 5000, {"ETag": '"two"'}),
        part(OTHER_DATA, 5000, {}),
        part(OTHER_DATA, 5000, {**ETAG, "Content-Encoding": "gzip"}),
        part(OTHER_DATA + b"more", 5000, ETAG),
        FakeResponse(status=416),
        FakeResponse(status=302, headers={"Location": "/mirror"}),
    ],
    ids=["new-etag", "if-range-ignored", "no-etag", "compressed", "new-size", "shrunk", "same-etag-elsewhere"],
)
async def test_dropped_download_of_changed_file_starts_again(task: Task, web: WebServer, second: FakeResponse) -> None:
    changed = FakeResponse(OTHER_DATA, headers={"ETag": '"two"'})
    web.pages["/big"] = FakeResponse(DATA, headers=ETAG, sent_bytes=5000, then=replace(second, then=changed))
    web.pages["/mirror"] = part(OTHER_DATA, 5000, ETAG)
    await task.start()
    assert (task.archive / "big").read_bytes() == OTHER_DATA


@pytest.mark.parametrize(
    ("parameter", "expected"),
    [("id", OTHER_DATA), ("X-Amz-Signature", DATA[:5000] + OTHER_DATA[5000:])],
    ids=["id", "signed"],
)
async def test_redirect_with_other_query_is_same_file_only_if_signed(
    task: Task, web: WebServer, parameter: str, expected: bytes
) -> None:
    later = FakeResponse(status=302, headers={"Location": f"/get?{parameter}=2"})
    web.pages["/big"] = FakeResponse(status=302, headers={"Location": f"/get?{parameter}=1"}, then=later)
    web.pages[f"/get?{parameter}=1"] = FakeResponse(DATA, headers=ETAG, sent_bytes=5000)
    whole = FakeResponse(OTHER_DATA, headers=ETAG)
    web.pages[f"/get?{parameter}=2"] = replace(part(OTHER_DATA, 5000, ETAG), then=whole)
    await task.start()
    assert (task.archive / "big").read_bytes() == expected


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"ETag": 'W/"one"', **OLD_DATE},
        {"Last-Modified": "Fri, 01 Jan 2100 00:00:00 GMT"},
    ],
    ids=["no-validator", "weak-etag", "recent-date"],
)
async def test_dropped_download_without_proof_starts_again(task: Task, web: WebServer, headers: dict[str, str]) -> None:
    web.pages["/big"] = FakeResponse(
        DATA, headers=headers, sent_bytes=5000, then=FakeResponse(OTHER_DATA, 200, headers)
    )
    await task.start()
    assert (task.archive / "big").read_bytes() == OTHER_DATA
    assert web.ranges == ["", ""]


@pytest.mark.parametrize("unannounced", [False, True], ids=["length", "no-length"])
async def test_dropped_download_of_encoded_body_starts_again(task: Task, web: WebServer, unannounced: bool) -> None:
    whole = FakeResponse(gzip.compress(DATA), headers={**ETAG, "Content-Encoding": "gzip"}, unannounced=unannounced)
    web.pages["/big"] = replace(whole, sent_bytes=50_000, then=whole)
    await task.start()
    assert (task.archive / "big").read_bytes() == DATA
    assert web.ranges == ["", ""]


async def test_encoded_body_stays_compressed_if_the_destination_says_so(task: Task, web: WebServer) -> None:
    body = gzip.compress(DATA)
    web.pages["/big"] = FakeResponse(body, headers={"Content-Encoding": "gzip"})
    task.items[0]["to"] += ".gz"
    await task.start()
    assert (task.archive / "big.gz").read_bytes() == body


async def test_download_continues_after_a_busy_server_and_logs_the_wait(task: Task, web: WebServer) -> None:
    busy = FakeResponse(status=503, headers={"Retry-After": "1"}, then=part(DATA, 5000, ETAG))
    web.pages["/big"] = FakeResponse(DATA, headers=ETAG, sent_bytes=5000, then=busy)
    await task.start()
    assert (task.archive / "big").read_bytes() == DATA
    assert web.ranges == ["", "bytes=5000-", "bytes=5000-"]
    assert task.printed[0].startswith("waiting 1 s for 127.0.0.1: the server answered HTTP 503 Service Unavailable")


@pytest.mark.parametrize("headers", [ETAG, {}], ids=["range-ignored", "no-validator"])
async def test_download_that_cannot_advance_fails(task: Task, web: WebServer, headers: dict[str, str]) -> None:
    web.pages["/big"] = FakeResponse(DATA, headers=headers, sent_bytes=5000)
    with pytest.raises(TaskFailedError, match="closed the connection"):
        await task.start(FailureCause.STAGE)
    assert task.list_partial_files() == []


async def test_new_file_behind_a_single_use_link_is_downloaded(
    task: Task, web: WebServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("http.server.BaseHTTPRequestHandler.date_time_string", lambda _: OLD_DATE["Last-Modified"])
    web.pages["/big"] = FakeResponse(DATA, headers={**ETAG, **OLD_DATE}, then=FakeResponse(status=410))
    await task.start()
    assert (task.archive / "big").read_bytes() == DATA
    assert web.ranges == ["", ""]


# ── Partial files ────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("seed", range(4))
async def test_damaged_record_does_not_damage_the_result(task: Task, web: WebServer, seed: int) -> None:
    await task.stop_after(100_000, None)
    damage(task.list_partial_files()[1], Random(seed))
    await task.stop_after(50_000, None)
    await task.start()
    assert (task.archive / "big").read_bytes() == DATA


async def test_record_does_not_reveal_the_url(task: Task, web: WebServer) -> None:
    web.pages["/s3cr3t?signature=s3cr3t"] = web.pages["/big"]
    task.items[0]["from"] = web.url("/s3cr3t?signature=s3cr3t")
    await task.stop_after(100_000, None)
    _, record = task.list_partial_files()
    assert b"s3cr3t" not in record.read_bytes()


@pytest.mark.parametrize("new", [DATA, OTHER_DATA], ids=["same", "changed"])
@pytest.mark.parametrize("is_finished", [False, True], ids=["during", "after"])
async def test_attempt_that_wakes_up_does_not_disturb_its_successor(
    task: Task, web: WebServer, new: bytes, is_finished: bool
) -> None:
    old, wake_old = await task.start_and_freeze(100_000)
    old_assignment = task.assignment
    web.pages["/big"] = FakeResponse(new, headers={"ETag": '"one"' if new == DATA else '"two"'})
    successor, wake_successor = await task.start_and_freeze(50_000)
    if is_finished:
        wake_successor.set()
        await successor

    async def revoke() -> None:
        old_assignment.stop_reason = "revoked"
        raise asyncio.CancelledError

    task.interruption = (task.read_bytes + 70_000, revoke)
    wake_old.set()
    with suppress(asyncio.CancelledError):
        await old
    wake_successor.set()
    await successor
    assert (task.archive / "big").read_bytes() == new
    assert task.list_leftovers() == []


@pytest.mark.parametrize("to", ["big", "file:{archive}/big"])
@pytest.mark.parametrize("end", ["cancelled", "timeout", "failure"])
async def test_partial_files_go_when_the_task_ends_for_good(task: Task, web: WebServer, to: str, end: str) -> None:
    task.items[0]["to"] = to.format(archive=task.archive)
    await task.fail_after(50_000, FailureCause.STAGE)
    assert len(task.list_partial_files()) == 2
    await (task.fail_after(50_000) if end == "failure" else task.stop_after(50_000, end, FailureCause.STAGE))
    assert task.list_leftovers() == []


# ── Outages ──────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(("headers", "is_read"), [(ETAG, False), ({}, True)], ids=["pauses", "cannot-pause"])
async def test_download_appears_only_after_its_lease_is_extended(
    task: Task, web: WebServer, headers: dict[str, str], is_read: bool
) -> None:
    web.pages["/big"] = FakeResponse(DATA, headers=headers)
    attempt, may_continue = await task.start_and_freeze(50_000)
    task.assignment.lease_until_s = 0.0
    with capture_logs() as logs:
        may_continue.set()
        await wait_until(lambda: any(entry["event"].startswith("suspended a transfer") for entry in logs))
    assert (task.read_bytes == len(DATA)) is is_read
    assert not (task.archive / "big").exists()
    task.assignment.lease_until_s = math.inf
    task.assignment.on_lease_extended()
    await attempt
    assert (task.archive / "big").read_bytes() == DATA
    assert web.ranges == [""]
    assert task.printed[0].startswith("note: suspended for ")
