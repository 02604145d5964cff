"""`scp:` beyond the contract, on a real sshd that has no SFTP and a noisy shell."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.servers.sshd import SshServer
from tests.support.ssh import noisy_sshd, replaced
from tests.support.waiting import until
from warrener.core.errors import Cause, TaskFailed, Unavailable
from warrener.core.ids import BootId, RunId
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.ssh.connections import SshHosts
from warrener.transfers.base import Source
from warrener.transfers.scp import ScpTransfer
from warrener.worker.executor import Assignment
from warrener_services.data_staging.executor import StagePerformer

RUN = RunId("0123456789abcdef")


class Place:
    """A host with the file `archive/a`, and a run with the file `b`."""

    def __init__(self, folder: Path) -> None:
        self.server, self.site = noisy_sshd("old", with_sftp=False), Site("here", folder / "site")
        self.archive, self.run = folder / "archive", self.site.run_folder(RUN)
        for file, text in ((self.archive / "a", "there"), (self.run / "b", "here")):
            file.parent.mkdir(parents=True)
            file.write_text(text)
        root = f"127.0.0.1:{self.server.port}{self.archive}"
        self.url, self.hosts = f"scp://{root}", SshHosts(self.server.client)
        self.transfer = ScpTransfer(self.site, [root], self.hosts)

    async def fetch(self, name: str) -> None:
        await self.transfer.fetch(f"{self.url}/{quote(name)}", self.run / "a", sha256=None)

    async def deliver(self, name: str) -> None:
        await self.transfer.deliver(self.run / "b", f"{self.url}/{quote(name)}")

    def is_untouched(self) -> bool:
        files = [*self.archive.iterdir(), *self.run.iterdir()]
        return [file.name for file in files] == ["a", "b"] and files[0].read_text() == "there"


@pytest.fixture
async def place(sshd: SshServer, tmp_path: Path) -> AsyncIterator[Place]:
    place = Place(tmp_path)
    async with place.transfer:
        yield place


async def test_a_large_script_goes_there_and_back_without_sftp(place: Place) -> None:
    with pytest.raises(Unavailable, match="no SFTP session"):
        await place.hosts.sftp(("127.0.0.1", place.server.port))
    data = os.urandom(9_000_000)
    (place.run / "b").write_bytes(data)
    (place.run / "b").chmod(0o777)
    await place.deliver("deep/er/b")
    await place.fetch("deep/er/b")
    assert ((place.run / "a").read_bytes(), (place.archive / "deep/er/b").stat().st_mode & 0o777) == (data, 0o755)


async def test_a_name_is_never_a_command(place: Place) -> None:
    odd = "-rf $(echo x) `echo y`;'\" * \\n é "
    await place.deliver(f"{odd}/{odd}")
    await place.fetch(f"{odd}/{odd}")
    assert (place.archive / odd / odd).read_text() == (place.run / "a").read_text() == "here"
    with pytest.raises(TaskFailed, match="line break"):
        await place.fetch("a\n")


async def test_links_do_not_lead_out_of_the_root(place: Place, tmp_path: Path) -> None:
    secret = tmp_path / "archive2"
    secret.write_text("secret")
    (place.archive / "link\n").write_text("harmless")
    for name, to in {"link": secret, "out": tmp_path, "sly": place.archive / "link\n"}.items():
        (place.archive / name).symlink_to(to)
    for act, name in ((place.fetch, "link"), (place.fetch, "out/archive2"), (place.deliver, "out/new/b")):
        with pytest.raises(TaskFailed, match="outside") as failed:
            await act(name)
        assert failed.value.cause is Cause.REFUSED
    await place.fetch("sly")
    await place.deliver("link")
    assert ((place.run / "a").read_text(), secret.read_text()) == ("harmless", "secret")
    assert not (tmp_path / "new").exists()


async def test_more_copies_than_the_host_has_sessions_all_arrive(place: Place) -> None:
    async def copy(number: int) -> None:
        order = Order(
            run=RUN, n=number, attempt=1, task_name="stage", workflow="w", task_kind=Kind.STAGE,
            body={"items": [{"from": f"{place.url}/a", "to": f"{place.url}/{number}"}]},
        )  # fmt: skip
        assignment = Assignment(order, place.site, "", BootId("b"), None, lambda *_: None)
        await StagePerformer({"scp": place.transfer}).perform(assignment)

    await asyncio.gather(*map(copy, range(11)))
    assert [file.read_text() for file in place.archive.iterdir()] == ["there"] * 12


async def test_a_cut_leaves_the_old_file_and_no_rest(place: Place) -> None:
    async def pieces(_start: int) -> AsyncIterator[bytes]:
        yield b"half"
        await until(lambda: any(part.stat().st_size for part in place.archive.glob(".*.part")))
        (await place.hosts.connection(("127.0.0.1", place.server.port))).abort()

    with pytest.raises(TaskFailed):
        await place.transfer.store(Source("data", pieces), f"{place.url}/a")
    await until(place.is_untouched)


async def test_a_disk_that_fills_up_there_is_named(place: Place) -> None:
    (place.run / "b").write_bytes(bytes(9_000_000))
    with replaced(place.server, "head", 'head "$@" >/dev/full'), pytest.raises(TaskFailed, match="No space left"):
        await place.deliver("a")
    assert place.is_untouched()


@pytest.mark.parametrize(
    ("program", "script", "said"),
    [
        ("head", 'head "$@" | tr e x', "has the sha256"),
        ("sh", "yes", "prints too much"),
        ("sh", "cat /dev/zero", "prints too much"),
        ("sh", "cat >/dev/null", "too slow"),
        ("sh", "echo only scp here", "has to run sh .*only scp here"),
        ("stat", "echo -1 644 0", "strange answer"),
    ],
)
async def test_a_hostile_host_gets_a_sentence_and_changes_nothing(
    place: Place, monkeypatch: pytest.MonkeyPatch, program: str, script: str, said: str
) -> None:
    if said == "too slow":
        monkeypatch.setattr("warrener.ssh.script_session._STEP_WITHIN_S", 0.1)
    for act in (place.fetch, place.deliver):
        with replaced(place.server, program, script), pytest.raises(TaskFailed, match=said):
            await act("a")
    assert place.is_untouched()
