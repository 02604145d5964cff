"""Staging whole directories between this host and real SSH servers, and from one server to another."""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path

import asyncssh
import pytest

from tests.support.servers.process import list_descendants
from tests.support.servers.sshd import SshServer
from tests.support.staging import store_directory, write_outputs
from tests.support.transfers import open_transfers
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.receiver import IncomingFile
from warrener.formats.json_utils import Json
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.data_staging.transfers.file import LocalTransfer
from warrener_services.data_staging.transfers.sftp.files import ResumableSftpFile, SftpSource

RUN = RunId("0123456789abcdef")
TREE = {"a.csv": b"a", "deep/er/b c#%.csv": b"bb", "deep/empty": b"", "été/日本.txt": os.urandom(70_000)}


def write(directory: Path, files: dict[str, bytes]) -> None:
    for name, data in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(data)


def read(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture(scope="module")
def other_sshd(sshd: SshServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshServer]:
    """Provide a second SSH host, which offers only SFTP and cannot run commands."""
    server = SshServer(tmp_path_factory.mktemp("other"), ForceCommand="internal-sftp")
    server.directory.chmod(0o755)
    server.start()
    yield server
    server.stop()


class StagingTestbed:
    """The files of a run in `run`, and one data directory each on this host and on the SSH hosts."""

    def __init__(self, directory: Path, client: Path, hosts: dict[str, str], *, small: Path | None = None) -> None:
        self.site = SiteLayout("here", directory / "site")
        self.run, self.incoming = directory / "run", self.site.get_run_dir(RUN) / ".staging/0"
        self.places = {name: directory / name for name in ("file", *hosts)}
        for location in (self.run, *self.places.values()):
            location.mkdir(parents=True)
        self.urls = {"file": f"file:{directory}/file"} | {
            name: f"sftp://{host}{directory}/{name}" for name, host in hosts.items()
        }
        self.transfers = open_transfers(
            self.site,
            stage_roots=[directory / "file", *([small] if small else [])],
            stage_sftp=[
                *(f"{host}{directory}/{name}" for name, host in hosts.items()),
                *(f"{host}{small}" for host in hosts.values() if small),
            ],
            ssh=client,
        )
        self.printed: list[str] = []
        self.retried_causes: list[FailureCause] = []

    async def stage(self, source: str, to: str, **more: Json) -> dict[str, Json]:
        dispatch = Dispatch(
            run=RUN, n=0, attempt=1, task_name="stage", workflow="w", task_kind=TaskKind.STAGE,
            body={"items": [{"from": source, "to": to, **more}]}, layers=[store_directory(self.site, self.run)],
            retried_causes=self.retried_causes,
        )  # fmt: skip
        self.assignment = AssignedAttempt(
            dispatch, self.site, "", InstanceId("b"), None, lambda _stream, text, _missing=0: self.printed.append(text)
        )
        output = await StageExecutor(self.transfers).execute(self.assignment)
        write_outputs(self.site, self.assignment.files, self.run)
        assert isinstance(output, dict)
        return output


@pytest.fixture
async def testbed(sshd: SshServer, tmp_path: Path, other_sshd: SshServer) -> AsyncIterator[StagingTestbed]:
    client = tmp_path / "client"
    shutil.copytree(sshd.client, client)
    shutil.copy(other_sshd.client / "id_ed25519", client / "id_other")
    with (client / "known_hosts").open("a") as known:
        known.write((other_sshd.client / "known_hosts").read_text())
    hosts = {"one": f"127.0.0.1:{sshd.port}", "two": f"127.0.0.1:{other_sshd.port}"}
    world = StagingTestbed(tmp_path, client, hosts)
    yield world
    await world.transfers.close()


LOCATIONS = ["file", "one", "two"]


@pytest.mark.parametrize("direction", LOCATIONS)
async def test_directory_is_staged_in_and_out_completely(testbed: StagingTestbed, direction: str) -> None:
    write(testbed.places[direction] / "data", TREE)
    output = await testbed.stage(f"{testbed.urls[direction]}/data/", "in/data/")
    assert read(testbed.run) == {f"in/data/{name}": data for name, data in TREE.items()}
    assert [file["path"] for file in output["files"]] == [f"in/data/{name}" for name in sorted(TREE)]
    assert output["files"][0]["sha256"] == hashlib.sha256(b"a").hexdigest()
    assert "4 files, 70.0 kB" in testbed.printed[0]

    await testbed.stage("in/data/", f"{testbed.urls[direction]}/new/results/")
    assert read(testbed.places[direction] / "new") == {f"results/{name}": data for name, data in TREE.items()}


@pytest.mark.parametrize("direction", LOCATIONS)
async def test_empty_directory_is_staged(testbed: StagingTestbed, direction: str) -> None:
    (testbed.places[direction] / "data").mkdir()
    assert (await testbed.stage(f"{testbed.urls[direction]}/data/", "in/"))["files"] == []
    await testbed.stage("in/", f"{testbed.urls[direction]}/back/")
    assert (testbed.places[direction] / "back").is_dir()


@pytest.mark.parametrize("direction", LOCATIONS)
async def test_glob_stages_only_matching_files(testbed: StagingTestbed, direction: str) -> None:
    write(
        testbed.places[direction],
        {"2026-01/a.csv": b"1", "2026-01/a.txt": b"2", "2026-02/a.csv": b"3", "2025/a.csv": b"4"},
    )
    await testbed.stage(f"{testbed.urls[direction]}/2026-*/*.csv", "in/")
    assert read(testbed.run) == {"in/2026-01/a.csv": b"1", "in/2026-02/a.csv": b"3"}
    with pytest.raises(TaskFailedError, match="no file matches the pattern"):
        await testbed.stage(f"{testbed.urls[direction]}/2027-*/", "in/")


@pytest.mark.parametrize("direction", LOCATIONS)
async def test_existing_files_are_replaced_only_if_different(testbed: StagingTestbed, direction: str) -> None:
    write(testbed.run / "out", {"a": b"new", "b": b"same", "deep/c": b"c"})
    write(testbed.places[direction] / "out", {"a": b"old", "b": b"same", "mine": b"mine"})
    before = (testbed.places[direction] / "out/b").stat().st_ino
    await testbed.stage("out/", f"{testbed.urls[direction]}/out/")
    assert read(testbed.places[direction]) == {
        "out/a": b"new",
        "out/b": b"same",
        "out/deep/c": b"c",
        "out/mine": b"mine",
    }
    if direction != "two":  # That host cannot compute checksums.
        assert (testbed.places[direction] / "out/b").stat().st_ino == before
    assert [path.name for path in testbed.places[direction].iterdir()] == ["out"]


@pytest.mark.parametrize("direction", ["one two", "two one", "one one", "file one", "one file"])
async def test_files_and_directories_are_copied_between_hosts(testbed: StagingTestbed, direction: str) -> None:
    start, end = direction.split()
    write(testbed.places[start] / "data", TREE)
    await testbed.stage(f"{testbed.urls[start]}/data/", f"{testbed.urls[end]}/copy/")
    assert read(testbed.places[end] / "copy") == TREE
    url = f"{testbed.urls[end]}/table.csv"
    output = await testbed.stage(f"{testbed.urls[start]}/data/a.csv", url, sha256=hashlib.sha256(b"a").hexdigest())
    assert output["files"] == [{"url": url, "size_bytes": 1, "sha256": hashlib.sha256(b"a").hexdigest()}]
    with pytest.raises(TaskFailedError, match="was expected"):
        await testbed.stage(f"{testbed.urls[start]}/data/a.csv", f"{testbed.urls[end]}/bad", sha256="0" * 64)
    names = {path.name for path in testbed.places[end].iterdir()}
    assert names - {"data"} == {"copy", "table.csv"}
    assert not read(testbed.run)


async def test_symlink_in_place_of_run_directory_is_not_followed(testbed: StagingTestbed, tmp_path: Path) -> None:
    write(testbed.places["file"], {"data/a": b"a"})
    testbed.site.runs_dir.mkdir(parents=True)
    testbed.site.get_run_dir(RUN).symlink_to(tmp_path / "one")
    with pytest.raises(TaskFailedError, match="symbolic link") as failed:
        await testbed.stage(f"{testbed.urls['file']}/data/", "in/")
    assert failed.value.cause is FailureCause.REJECTED
    assert not read(tmp_path / "one")


@pytest.mark.parametrize("direction", LOCATIONS)
async def test_symlinks_fifos_and_invalid_names_are_rejected_before_transfer(
    testbed: StagingTestbed, direction: str
) -> None:
    write(testbed.places[direction] / "data", TREE)
    (testbed.places[direction] / "data/link").symlink_to("/etc")
    with pytest.raises(TaskFailedError, match="symbolic link 'link'") as failed:
        await testbed.stage(f"{testbed.urls[direction]}/data/", "in/")
    assert failed.value.cause is FailureCause.REJECTED
    (testbed.places[direction] / "data/link").unlink()
    os.mkfifo(testbed.places[direction] / "data/pipe")
    with pytest.raises(TaskFailedError, match="pipe"):
        await testbed.stage(f"{testbed.urls[direction]}/data/", "in/")
    (testbed.places[direction] / "data/pipe").unlink()
    (testbed.places[direction] / "data" / os.fsdecode(b"caf\xe9")).touch()
    with pytest.raises(TaskFailedError, match="not plain text"):
        await testbed.stage(f"{testbed.urls[direction]}/data/", "in/")
    assert not read(testbed.run)


@pytest.mark.parametrize("direction", LOCATIONS)
async def test_retry_transfers_only_missing_files(
    testbed: StagingTestbed, direction: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(testbed.places[direction] / "data", {f"{number:02}": os.urandom(1000) for number in range(20)})
    transfer = testbed.transfers.load("file" if direction == "file" else "sftp")
    opened, real = [], transfer.open
    testbed.retried_causes = [FailureCause.STAGE]

    def cut(location: str):
        opened.append(location)
        if len(opened) == 15:
            raise TaskFailedError(FailureCause.STAGE, "the line was cut")
        return real(location)

    monkeypatch.setattr(type(transfer), "open", lambda _self, location: cut(location))
    with pytest.raises(TaskFailedError, match="the line was cut"):
        await testbed.stage(f"{testbed.urls[direction]}/data/", "in/")
    assert not (testbed.run / "in").exists()
    await testbed.stage(f"{testbed.urls[direction]}/data/", "in/")
    assert read(testbed.run / "in") == read(testbed.places[direction] / "data")
    assert len(opened) <= 15 + 20 - 7  # At the failure, 14 transfers had started, and 7 of them were still in progress.
    assert [path.name for path in testbed.run.iterdir()] == ["in"]


@pytest.mark.parametrize("direction", ["file", "one"])
async def test_staged_file_that_lost_its_content_is_transferred_again(
    testbed: StagingTestbed, direction: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(testbed.places[direction] / "data", {"a": b"carrots", "b": b"beets"})
    source, to = f"{testbed.urls[direction]}/data/", f"{testbed.urls['file']}/copy/"
    testbed.retried_causes = [FailureCause.STAGE]
    with monkeypatch.context() as patch:
        patch.setattr(LocalTransfer, "commit_directory", lose_power)
        with pytest.raises(TaskFailedError, match="the power failed"):
            await testbed.stage(source, to)
    (staged,) = testbed.places["file"].glob(".*.part/a")
    before = staged.stat()
    staged.write_bytes(bytes(7))
    os.utime(staged, ns=(before.st_atime_ns, before.st_mtime_ns))
    await testbed.stage(source, to)
    assert read(testbed.places["file"] / "copy") == {"a": b"carrots", "b": b"beets"}


async def lose_power(*_args: object) -> None:
    raise TaskFailedError(FailureCause.STAGE, "the power failed")


async def test_last_attempt_removes_its_staging_directory(
    testbed: StagingTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(testbed.run / "out", TREE)
    write(testbed.places["file"], {".0123456789abcdef0123456789abcdef.part": b"of another task"})
    monkeypatch.setattr(LocalTransfer, "commit_directory", lose_power)
    with pytest.raises(TaskFailedError, match="the power failed"):
        await testbed.stage("out/", f"{testbed.urls['file']}/out/")
    assert [path.name for path in testbed.places["file"].iterdir()] == [".0123456789abcdef0123456789abcdef.part"]


async def cut_off(moving: asyncio.Task[object], directory: Path) -> None:
    """Cancel a transfer in the middle of a file, as a worker restart would."""
    await wait_until(lambda: any(part.stat().st_size > 25_000_000 for part in directory.rglob(".*.part")))
    moving.cancel()
    with suppress(asyncio.CancelledError):
        await moving


@pytest.mark.parametrize("direction", ["one run", "run one", "one one", "two one"])
async def test_large_file_transfer_resumes_after_restart(
    testbed: StagingTestbed, direction: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    start, end = direction.split()
    data = os.urandom(60_000_000)
    places, urls = {**testbed.places, "run": testbed.run}, {**testbed.urls, "run": "."}
    (places[start] / "large").write_bytes(data)
    source, to = f"{urls[start]}/large".removeprefix("./"), f"{urls[end]}/arrived".removeprefix("./")
    monkeypatch.setattr("asyncssh.SFTPClient.supports_remote_copy", False)
    await cut_off(asyncio.create_task(testbed.stage(source, to)), testbed.incoming if end == "run" else places[end])

    written = []
    for arrival in (IncomingFile, ResumableSftpFile):
        write = arrival.write
        monkeypatch.setattr(
            arrival, "write", lambda self, *a, write=write: written.append(len(a[-1])) or write(self, *a)
        )
    await testbed.stage(source, to)
    assert (places[end] / "arrived").read_bytes() == data
    assert sum(written) <= len(data) - 25_000_000 + 8 * 1024 * 1024
    assert not list(places[end].glob(".*.part"))


def unread(*_args: object) -> AsyncIterator[bytes]:
    raise AssertionError("nobody reads it")


@pytest.mark.parametrize("direction", ["file", "one"])
async def test_free_space_is_checked_before_transfer(
    sshd: SshServer, tmp_path: Path, small_disk: Path, direction: str
) -> None:
    host = f"127.0.0.1:{sshd.port}"
    world = StagingTestbed(tmp_path, sshd.client, {"one": host}, small=small_disk)
    write(world.run / "out", {"a": bytes(1_500_000), "b": bytes(1_500_000)})
    to = f"file:{small_disk}/x/" if direction == "file" else f"sftp://{host}{small_disk}/x/"
    with pytest.raises(TaskFailedError, match=r"MiB free at the destination, 2\.861 MiB needed") as failed:
        await world.stage("out/", to)
    assert failed.value.cause is FailureCause.STAGE
    assert not read(small_disk)
    await world.transfers.close()


async def test_copy_within_one_host_is_done_on_that_host(
    testbed: StagingTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(testbed.places["one"], {"a": os.urandom(100_000)})
    monkeypatch.setattr(SftpSource, "read", unread)
    await testbed.stage(f"{testbed.urls['one']}/a", f"{testbed.urls['one']}/b")
    assert (testbed.places["one"] / "b").read_bytes() == (testbed.places["one"] / "a").read_bytes()


async def test_task_reports_transferred_bytes_as_progress(
    testbed: StagingTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.data_staging.progress._PROGRESS_INTERVAL_S", 0.0)
    write(testbed.places["one"] / "data", {"a": bytes(3_000_000), "b": bytes(1_000_000)})
    await testbed.stage(f"{testbed.urls['one']}/data/", "in/")
    assert testbed.assignment.progress is not None
    assert (testbed.assignment.progress.fraction, testbed.assignment.progress.message) == (1.0, "4.0 MB of 4.0 MB")


@pytest.mark.parametrize("direction", ["one run", "run one"])
async def test_directory_transfer_resumes_after_disconnect(
    sshd: SshServer, testbed: StagingTestbed, direction: str
) -> None:
    start, end = direction.split()
    places, urls = {**testbed.places, "run": testbed.run}, {**testbed.urls, "run": "."}
    write(places[start] / "data", {f"{number:03}": os.urandom(50_000) for number in range(300)})
    source, to = f"{urls[start]}/data/".removeprefix("./"), f"{urls[end]}/new/".removeprefix("./")
    moving = asyncio.create_task(testbed.stage(source, to))
    arriving = testbed.incoming if end == "run" else places[end]
    await wait_until(lambda: len([path for path in arriving.rglob("*") if path.is_file()]) > 30)
    for pid in list_descendants(sshd.process.pid):
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)
    await moving
    assert read(places[end] / "new") == read(places[start] / "data")
    assert not list(places[end].glob(".*.part"))


async def test_file_is_transferred_if_connection_drops_before_it_is_created(
    testbed: StagingTestbed, monkeypatch
) -> None:
    opens, cuts = asyncssh.SFTPClient.open, [asyncssh.SFTPConnectionLost("cut")]

    def cut_once(session, path, mode, **more):
        if cuts and mode == "wb":
            raise cuts.pop()
        return opens(session, path, mode, **more)

    monkeypatch.setattr(asyncssh.SFTPClient, "open", cut_once)
    write(testbed.run, {"a": b"carrots"})
    await testbed.stage("a", f"{testbed.urls['one']}/a")
    assert not cuts
    assert (testbed.places["one"] / "a").read_bytes() == b"carrots"
