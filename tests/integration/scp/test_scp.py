"""`scp:` transfers beyond the contract suite, on a real SSH server that has no SFTP and a noisy login shell."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.servers.sshd import SshServer
from tests.support.ssh import get_noisy_sshd, replace_program
from tests.support.transfers import deliver_file, fetch_file, open_transfers
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.files.transfers.base import TransferSourceFile
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener_services.data_staging.executor import StageExecutor

RUN = RunId("0123456789abcdef")


class ScpTestbed:
    """An SSH host with the file `archive/a`, and a run directory with the file `b`."""

    def __init__(self, directory: Path) -> None:
        self.server, self.site = get_noisy_sshd("old", with_sftp=False), SiteLayout("here", directory / "site")
        self.archive, self.run = directory / "archive", self.site.get_run_dir(RUN)
        for file, text in ((self.archive / "a", "there"), (self.run / "b", "here")):
            file.parent.mkdir(parents=True)
            file.write_text(text)
        root = f"127.0.0.1:{self.server.port}{self.archive}"
        self.transfers = open_transfers(self.site, stage_sftp=[root], ssh=self.server.client)
        self.url, self.hosts, self.transfer = f"scp://{root}", self.transfers.context.ssh, self.transfers.load("scp")

    async def fetch(self, name: str) -> None:
        await fetch_file(self.transfer, f"{self.url}/{quote(name)}", self.run / "a")

    async def deliver(self, name: str) -> None:
        await deliver_file(self.transfer, self.run / "b", f"{self.url}/{quote(name)}")

    def is_untouched(self) -> bool:
        files = [*self.archive.iterdir(), *self.run.iterdir()]
        return [file.name for file in files] == ["a", "b"] and files[0].read_text() == "there"


@pytest.fixture
async def testbed(sshd: SshServer, tmp_path: Path) -> AsyncIterator[ScpTestbed]:
    place = ScpTestbed(tmp_path)
    async with place.transfers:
        yield place


async def test_large_executable_is_uploaded_and_downloaded_without_sftp(testbed: ScpTestbed) -> None:
    with pytest.raises(UnavailableError, match="cannot open an SFTP session"):
        await testbed.hosts.get_sftp(("127.0.0.1", testbed.server.port))
    data = os.urandom(9_000_000)
    (testbed.run / "b").write_bytes(data)
    (testbed.run / "b").chmod(0o777)
    await testbed.deliver("deep/er/b")
    await testbed.fetch("deep/er/b")
    assert ((testbed.run / "a").read_bytes(), (testbed.archive / "deep/er/b").stat().st_mode & 0o777) == (data, 0o755)


async def test_file_name_is_never_interpreted_by_shell(testbed: ScpTestbed) -> None:
    odd = "-rf $(echo x) `echo y`;'\" * \\n é "
    await testbed.deliver(f"{odd}/{odd}")
    await testbed.fetch(f"{odd}/{odd}")
    assert (testbed.archive / odd / odd).read_text() == (testbed.run / "a").read_text() == "here"
    with pytest.raises(TaskFailedError, match="line break"):
        await testbed.fetch("a\n")


async def test_symlinks_cannot_escape_root(testbed: ScpTestbed, tmp_path: Path) -> None:
    secret = tmp_path / "archive2"
    secret.write_text("secret")
    (testbed.archive / "link\n").write_text("harmless")
    for name, to in {"link": secret, "out": tmp_path, "sly": testbed.archive / "link\n"}.items():
        (testbed.archive / name).symlink_to(to)
    for operation, name in ((testbed.fetch, "link"), (testbed.fetch, "out/archive2"), (testbed.deliver, "out/new/b")):
        with pytest.raises(TaskFailedError, match="outside") as failed:
            await operation(name)
        assert failed.value.cause is FailureCause.REJECTED
    await testbed.fetch("sly")
    await testbed.deliver("link")
    assert ((testbed.run / "a").read_text(), secret.read_text()) == ("harmless", "secret")
    assert not (tmp_path / "new").exists()


async def test_more_concurrent_copies_than_ssh_sessions_all_succeed(testbed: ScpTestbed) -> None:
    async def copy(number: int) -> None:
        dispatch = Dispatch(
            run=RUN, n=number, attempt=1, task_name="stage", workflow="w", task_kind=TaskKind.STAGE,
            body={"items": [{"from": f"{testbed.url}/a", "to": f"{testbed.url}/{number}"}]},
        )  # fmt: skip
        assignment = AssignedAttempt(dispatch, testbed.site, "", InstanceId("b"), None, lambda *_: None)
        await StageExecutor(testbed.transfers).execute(assignment)

    await asyncio.gather(*map(copy, range(11)))
    assert [file.read_text() for file in testbed.archive.iterdir()] == ["there"] * 12


async def test_disconnect_keeps_old_file_and_leaves_no_partial_file(testbed: ScpTestbed) -> None:
    async def pieces(_start: int) -> AsyncIterator[bytes]:
        yield b"half"
        await wait_until(lambda: any(part.stat().st_size for part in testbed.archive.glob(".*.part")))
        await testbed.hosts.close()

    with pytest.raises(TaskFailedError):
        await testbed.transfer.store(TransferSourceFile("data", pieces), f"{testbed.url}/a")
    await wait_until(testbed.is_untouched)


async def test_full_remote_disk_is_reported(testbed: ScpTestbed) -> None:
    (testbed.run / "b").write_bytes(bytes(9_000_000))
    with (
        replace_program(testbed.server, "head", 'head "$@" >/dev/full'),
        pytest.raises(TaskFailedError, match="No space left"),
    ):
        await testbed.deliver("a")
    assert testbed.is_untouched()


@pytest.mark.parametrize(
    ("program", "script", "text"),
    [
        ("head", 'head "$@" | tr e x', "has the sha256"),
        ("sh", "yes", "prints too much"),
        ("sh", "cat /dev/zero", "prints too much"),
        ("sh", "cat >/dev/null", "too slow"),
        ("sh", "echo only scp here", "must be able to run sh .*only scp here"),
        ("stat", "echo -1 644 0", "unexpected response"),
    ],
)
async def test_hostile_host_causes_clear_error_and_changes_no_files(
    testbed: ScpTestbed, monkeypatch: pytest.MonkeyPatch, program: str, script: str, text: str
) -> None:
    if text == "too slow":
        monkeypatch.setattr("warrener_plugins.scp.script_session._STEP_TIMEOUT_S", 0.1)
    for operation in (testbed.fetch, testbed.deliver):
        with replace_program(testbed.server, program, script), pytest.raises(TaskFailedError, match=text):
            await operation("a")
    assert testbed.is_untouched()
