"""Staging with real files, a real web server and real certificates."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.mail_server import CertificateAuthority
from tests.support.plugins import register_plugin
from tests.support.run_files import read_outputs
from tests.support.staging import UPSTREAM_TASK, store_directory
from tests.support.transfers import deliver_file, fetch_file, open_transfers
from tests.support.waiting import wait_until
from tests.support.web_server import FakeResponse, WebServer
from warrener.core.errors import FailureCause, InvalidSettingsError, TaskFailedError
from warrener.files.base import MissingContentError
from warrener.files.transfers.base import SensorFileStatus
from warrener.files.transfers.confined_paths import open_source
from warrener.files.workspace import open_store
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_size
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.sensors import SensorCheck, SensorResult
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.data_staging.transfers.file import FileUrlTransfer
from warrener_services.data_staging.transfers.http import HttpTransfer

RUN = RunId("0123456789abcdef")


@pytest.fixture
def site(tmp_path: Path) -> SiteLayout:
    return SiteLayout("here", tmp_path / "site")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "open").mkdir()
    return tmp_path / "open"


@pytest.fixture
def web() -> Iterator[WebServer]:
    with WebServer().serve() as server:
        yield server


def open_in_workflow(site: SiteLayout, directory: Path, **settings: object) -> FileUrlTransfer:
    """Return the `file:` transfer for a workflow in `directory`, which is also the worker's root by default."""
    transfer = open_transfers(site, **{"stage_roots": (directory,), **settings}).load("file")
    assert isinstance(transfer, FileUrlTransfer)
    return transfer.for_workflow(str(directory), None)


def assignment(site: SiteLayout, items: list[dict[str, Json]], printed: list[str], **fields: object) -> AssignedAttempt:
    dispatch = Dispatch(
        run=RUN, n=0, attempt=1, task_name="stage", workflow="w", task_kind=TaskKind.STAGE,
        body={"items": items, "directory": str(site.root.with_name("open"))}, **fields,
    )  # fmt: skip
    return AssignedAttempt(dispatch, site, "", InstanceId("b"), None, lambda _stream, text: printed.append(text))


# ── file: ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_equivalent_file_urls_resolve_to_same_file(site: SiteLayout, directory: Path) -> None:
    (directory / "a b#1").write_bytes(b"a")
    transfer = open_in_workflow(site, directory)
    for number, url in enumerate(
        (
            f"file:{directory}/a%20b#1",
            f"file://{directory}/a b#1",
            "file:a%20b#1",
            f"file://localhost{directory}/a%20b%231",
        )
    ):
        to = site.get_run_dir(RUN) / str(number)
        assert (await fetch_file(transfer, url, to)).size_bytes == 1


async def test_executable_bit_is_kept_and_setuid_is_dropped(site: SiteLayout, directory: Path) -> None:
    (directory / "run.sh").write_text("#!/bin/sh\n")
    (directory / "run.sh").chmod(0o4755)
    to = site.get_run_dir(RUN) / "run.sh"
    await fetch_file(open_in_workflow(site, directory), "file:run.sh", to)
    assert to.stat().st_mode & 0o7777 == 0o755 & ~_umask()


def _umask() -> int:
    mask = os.umask(0)
    os.umask(mask)
    return mask


@pytest.mark.parametrize(
    "url",
    [
        "file:/etc/passwd",
        "file:///etc/passwd",
        "file:../secret",
        "file:{directory}/../secret",
        "file:{directory}/%2e%2e/secret",
        "file:{directory}x/y",
    ],
)
async def test_paths_outside_roots_are_rejected(site: SiteLayout, directory: Path, url: str) -> None:
    (directory.parent / "secret").write_bytes(b"secret")
    transfer = open_in_workflow(site, directory)
    local = site.get_run_dir(RUN) / "x"
    with pytest.raises(TaskFailedError) as failed:
        await fetch_file(transfer, url.format(directory=directory), local)
    assert failed.value.cause is FailureCause.REJECTED
    assert "WARRENER_STAGE_ROOTS" in str(failed.value) or "'..'" in str(failed.value)
    local.parent.mkdir(parents=True, exist_ok=True)
    local.write_bytes(b"x")
    with pytest.raises(TaskFailedError) as failed:
        await deliver_file(transfer, local, url.format(directory=directory))
    assert failed.value.cause is FailureCause.REJECTED


async def test_symlink_out_of_root_is_rejected(site: SiteLayout, directory: Path) -> None:
    (directory.parent / "secret").write_bytes(b"secret")
    (directory / "file").symlink_to(directory.parent / "secret")
    (directory / "up").symlink_to(directory.parent)
    for path in ("file", "up/secret"):
        with pytest.raises(TaskFailedError, match="symbolic link") as failed:
            await fetch_file(
                open_transfers(site, stage_roots=(directory,)).load("file"),
                f"file:{directory}/{path}",
                site.get_run_dir(RUN) / "x",
            )
        assert failed.value.cause is FailureCause.REJECTED


def test_workflow_directory_that_becomes_a_symlink_is_not_followed(site: SiteLayout, directory: Path) -> None:
    (directory.parent / "secret").write_bytes(b"secret")
    (project := directory / "project").mkdir()
    checked = open_in_workflow(site, project, stage_roots=(directory,)).resolve("file:secret")
    project.rmdir()
    project.symlink_to(directory.parent)
    with pytest.raises(TaskFailedError, match="symbolic link"):
        open_source(checked)


async def test_root_may_be_symlink(site: SiteLayout, directory: Path) -> None:
    (directory / "a").write_bytes(b"a")
    root = directory.parent / "root"
    root.symlink_to(directory)
    transfer = open_transfers(site, stage_roots=(root,)).load("file")
    for url in (f"file:{root}/a", f"file:{directory}/a"):
        await fetch_file(transfer, url, site.get_run_dir(RUN) / "a")


async def test_site_directory_cannot_be_read(site: SiteLayout, directory: Path) -> None:
    site.get_run_dir(RUN).mkdir(parents=True)
    (site.get_run_dir(RUN) / "a").write_bytes(b"a")
    with pytest.raises(TaskFailedError, match="WARRENER_STAGE_ROOTS"):
        await fetch_file(
            open_in_workflow(site, directory), f"file:{site.get_run_dir(RUN)}/a", site.get_run_dir(RUN) / "b"
        )


async def test_directory_and_fifo_sources_are_rejected_with_clear_error(site: SiteLayout, directory: Path) -> None:
    (directory / "d").mkdir()
    os.mkfifo(directory / "p")
    transfer = open_in_workflow(site, directory)
    with pytest.raises(TaskFailedError, match="is a directory"):
        await fetch_file(transfer, "file:d", site.get_run_dir(RUN) / "x")
    with pytest.raises(TaskFailedError, match="a pipe"):
        await fetch_file(transfer, "file:p", site.get_run_dir(RUN) / "x")


async def test_deliver_creates_parent_directories(site: SiteLayout, directory: Path) -> None:
    local = site.get_run_dir(RUN) / "out.csv"
    local.parent.mkdir(parents=True)
    local.write_bytes(b"1,2\n")
    there = await deliver_file(open_in_workflow(site, directory), local, f"file:{directory}/results/2026/out.csv")
    assert (directory / "results/2026/out.csv").read_bytes() == b"1,2\n"
    assert there.sha256 == hashlib.sha256(b"1,2\n").hexdigest()
    assert len(list((directory / "results/2026").iterdir())) == 1


@pytest.mark.parametrize("name", ["x" * 255, "ä" * 127 + "x", "日" * 85])
async def test_maximum_length_file_names_can_be_staged(site: SiteLayout, directory: Path, name: str) -> None:
    (directory / name).write_bytes(b"here")
    to = site.get_run_dir(RUN) / name
    await fetch_file(open_in_workflow(site, directory), f"file:{directory}/{quote(name)}", to)
    assert to.read_bytes() == b"here"


@pytest.mark.slow
async def test_sparse_file_stays_sparse(site: SiteLayout, directory: Path) -> None:
    with (directory / "disk.img").open("wb") as image:
        image.write(b"begin")
        image.seek(10_000_001)
        image.write(b"end")
        image.truncate(20_000_000)
    to = site.get_run_dir(RUN) / "disk.img"
    there = await fetch_file(open_in_workflow(site, directory), "file:disk.img", to)
    assert to.stat().st_size == there.size_bytes == 20_000_000
    assert to.stat().st_blocks * 512 < 1_000_000
    assert there.sha256 == hashlib.sha256(to.read_bytes()).hexdigest()
    assert to.read_bytes() == (directory / "disk.img").read_bytes()


async def test_read_only_root_rejects_deliveries(site: SiteLayout, directory: Path) -> None:
    (directory / "a").write_bytes(b"a")
    transfer = open_in_workflow(site, directory, stage_roots=(Path(f"ro:{directory}"),))
    local = site.get_run_dir(RUN) / "a"
    await fetch_file(transfer, "file:a", local)
    with pytest.raises(TaskFailedError, match="may write") as failed:
        await deliver_file(transfer, local, f"file:{directory}/b")
    assert failed.value.cause is FailureCause.REJECTED
    assert not (directory / "b").exists()


async def test_protected_directories_are_inaccessible_even_inside_root(site: SiteLayout, directory: Path) -> None:
    keys = directory / "keys"
    keys.mkdir()
    (keys / "dispatch.key").write_bytes(b"secret")
    (directory / "data").write_bytes(b"data")
    transfer = open_in_workflow(site, directory, keys=keys)
    local = site.get_run_dir(RUN) / "x"
    await fetch_file(transfer, "file:data", local)
    for url in ("file:keys/dispatch.key", f"file:{keys}/dispatch.key"):
        with pytest.raises(TaskFailedError, match="cannot read or write"):
            await fetch_file(transfer, url, local)
        with pytest.raises(TaskFailedError, match="cannot read or write"):
            await deliver_file(transfer, local, url)


@pytest.mark.parametrize("root", ["/", "{directory}/keys", "{directory}/keys/deeper", "ro:/"])
def test_root_that_exposes_everything_or_keys_is_rejected(site: SiteLayout, directory: Path, root: str) -> None:
    with pytest.raises(InvalidSettingsError, match=r"WARRENER_STAGE_ROOTS .* which (would expose|is inside)"):
        open_transfers(site, stage_roots=(Path(root.format(directory=directory)),), keys=directory / "keys").load(
            "file"
        )


async def test_only_site_is_readable_without_roots(site: SiteLayout, directory: Path) -> None:
    (directory / "a").write_bytes(b"a")
    with pytest.raises(TaskFailedError, match="WARRENER_STAGE_ROOTS"):
        await fetch_file(open_transfers(site).load("file"), f"file:{directory}/a", site.get_run_dir(RUN) / "a")


# ── http: ────────────────────────────────────────────────────────────────────────────────────────────────────────


def http(site: SiteLayout, web: WebServer, **options: object) -> HttpTransfer:
    return HttpTransfer((f"127.0.0.1:{web.port}", f"data.example:{web.port}"), **options)  # type: ignore[arg-type]


async def fetch(transfer: HttpTransfer, site: SiteLayout, url: str) -> bytes:
    to = site.get_run_dir(RUN) / "x"
    await fetch_file(transfer, url, to)
    return to.read_bytes()


async def expect_failure(transfer: HttpTransfer, site: SiteLayout, url: str) -> TaskFailedError:
    with pytest.raises(TaskFailedError) as failed:
        await fetch(transfer, site, url)
    run = site.get_run_dir(RUN)
    assert not run.exists() or list(run.iterdir()) == []
    return failed.value


async def test_private_addresses_are_rejected_unless_allowed(site: SiteLayout, web: WebServer) -> None:
    web.pages["/a"] = FakeResponse(b"a")
    failed = await expect_failure(HttpTransfer(), site, web.url("/a"))
    assert failed.cause is FailureCause.REJECTED
    assert "WARRENER_STAGE_HOSTS" in str(failed)
    assert web.hosts == []
    assert await fetch(http(site, web), site, web.url("/a")) == b"a"


async def test_connection_uses_address_that_was_checked(site: SiteLayout, web: WebServer) -> None:
    web.pages["/a"] = FakeResponse(b"a")
    request: list[str] = []

    async def resolve(host: str, _port: int) -> list[str]:
        request.append(host)
        return ["127.0.0.1"]

    assert await fetch(http(site, web, resolve=resolve), site, web.url("/a", "data.example")) == b"a"
    assert request == ["data.example"]
    assert web.hosts == [f"data.example:{web.port}"]


async def test_host_with_any_private_address_is_rejected(site: SiteLayout) -> None:
    async def resolve(_host: str, _port: int) -> list[str]:
        return ["93.184.215.14", "169.254.169.254"]

    failed = await expect_failure(HttpTransfer(resolve=resolve), site, "http://rebind.example/latest/meta-data")
    assert failed.cause is FailureCause.REJECTED
    assert "169.254.169.254" in str(failed)


async def test_redirects_are_followed_and_each_is_checked(site: SiteLayout, web: WebServer) -> None:
    web.pages["/a"] = FakeResponse(b"a")
    web.pages["/here"] = FakeResponse(status=302, headers={"Location": "/a"})
    web.pages["/inside"] = FakeResponse(status=302, headers={"Location": "http://169.254.169.254/"})
    web.pages["/file"] = FakeResponse(status=302, headers={"Location": "file:///etc/passwd"})
    web.pages["/round"] = FakeResponse(status=307, headers={"Location": "/round"})
    assert await fetch(http(site, web), site, web.url("/here")) == b"a"
    (site.get_run_dir(RUN) / "x").unlink()
    assert (await expect_failure(http(site, web), site, web.url("/inside"))).cause is FailureCause.REJECTED
    assert (await expect_failure(http(site, web), site, web.url("/file"))).cause is FailureCause.REJECTED
    assert "more than 20 redirects" in str(await expect_failure(http(site, web), site, web.url("/round")))


async def test_truncated_body_fails_and_leaves_no_file(site: SiteLayout, web: WebServer) -> None:
    web.pages["/short"] = FakeResponse(b"half", announced_bytes=8)
    failed = await expect_failure(http(site, web), site, web.url("/short"))
    assert failed.cause is FailureCause.STAGE
    assert str(failed).endswith("the server closed the connection in the middle of its response")


@pytest.mark.slow
async def test_status_size_timeout_and_connection_errors_have_clear_messages(site: SiteLayout, web: WebServer) -> None:
    web.pages["/busy?signature=s3cr3t"] = FakeResponse(b"", 502)
    web.pages["/big"] = FakeResponse(b"x" * 2000)
    web.pages["/endless"] = FakeResponse(b"x" * 2000, unannounced=True)
    web.pages["/slow"] = FakeResponse(b"xy", stalls=True)
    busy = str(await expect_failure(http(site, web), site, web.url("/busy?signature=s3cr3t")))
    assert "HTTP 502" in busy
    assert "s3cr3t" not in busy
    for path in ("/big", "/endless"):
        assert "(maximum: 1000)" in str(await expect_failure(http(site, web, limit_bytes=1000), site, web.url(path)))
    quick = http(site, web, timeout=timedelta(milliseconds=200))
    assert "no data for 0.2 s" in str(await expect_failure(quick, site, web.url("/slow")))
    nobody = HttpTransfer(("127.0.0.1",))
    refused = str(await expect_failure(nobody, site, "http://127.0.0.1:1/a"))
    assert refused.endswith(
        "cannot connect to 127.0.0.1: nothing is listening at that address, or the host is unreachable"
    )
    not_tls = str(await expect_failure(nobody, site, web.url("/big", scheme="https")))
    assert not_tls.endswith("the server does not use TLS: try http: instead of https:")


async def test_download_from_trickling_server_times_out(site: SiteLayout, web: WebServer) -> None:
    web.pages["/drips"] = FakeResponse(b"xy", unannounced=True, drips=True)
    quick = http(site, web, chunk_timeout=timedelta(milliseconds=200))
    assert "less than 1 MiB was received in 0.2 s" in str(await expect_failure(quick, site, web.url("/drips")))


async def test_full_disk_during_download_leaves_no_partial_file(web: WebServer, small_disk: Path) -> None:
    web.pages["/big"] = FakeResponse(b"x" * 3_000_000, unannounced=True)
    site = SiteLayout("tiny", small_disk)
    failed = await expect_failure(http(site, web), site, web.url("/big"))
    assert failed.cause is FailureCause.STAGE
    assert "the disk is full: writing failed after" in str(failed)


async def test_download_of_unknown_size_may_use_half_of_free_space(web: WebServer, small_disk: Path) -> None:
    web.pages["/more"] = FakeResponse(b"x" * 600_000, unannounced=True)
    web.pages["/less"] = FakeResponse(b"x" * 300_000, unannounced=True)
    site = SiteLayout("tiny", small_disk)
    assert "the disk is full: writing failed after" in str(
        await expect_failure(http(site, web), site, web.url("/more"))
    )
    assert len(await fetch(http(site, web), site, web.url("/less"))) == 300_000


async def test_url_with_password_is_rejected_without_echoing_it(site: SiteLayout) -> None:
    failed = await expect_failure(HttpTransfer(), site, "https://user:hunter2@data.example/a")
    assert failed.cause is FailureCause.REJECTED
    assert "hunter2" not in str(failed)


async def test_cancelled_fetch_leaves_no_partial_file(site: SiteLayout, web: WebServer) -> None:
    web.pages["/slow"] = FakeResponse(b"x" * 4_000_000, stalls=True)
    directory = site.get_run_dir(RUN)
    fetching = asyncio.create_task(fetch_file(http(site, web), web.url("/slow"), directory / "x"))
    await wait_until(lambda: any(path.stat().st_size for path in site.root.glob(f"runs/{RUN}/*")))
    fetching.cancel()
    with pytest.raises(asyncio.CancelledError):
        await fetching
    assert list(site.get_run_dir(RUN).iterdir()) == []


async def test_certificate_is_checked_against_host_name_not_address(
    site: SiteLayout, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def resolve(_host: str, _port: int) -> list[str]:
        return ["127.0.0.1"]

    authority = CertificateAuthority(tmp_path)
    with WebServer(authority.make_server_context("data.example")).serve() as web:
        web.pages["/a"] = FakeResponse(b"a")
        allowed = (f"data.example:{web.port}", f"other.example:{web.port}")
        transfer = HttpTransfer(allowed, resolve=resolve)
        url = web.url("/a", "data.example", "https")
        assert "the server's TLS certificate is not trusted" in str(await expect_failure(transfer, site, url))
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
        wrong = web.url("/a", "other.example", "https")
        assert "the server's TLS certificate is not trusted" in str(await expect_failure(transfer, site, wrong))
        assert await fetch(transfer, site, url) == b"a"


# ── StageExecutor ────────────────────────────────────────────────────────────────────────────────────────────────


async def test_stage_task_transfers_in_and_out_and_reports_files(
    site: SiteLayout, directory: Path, web: WebServer
) -> None:
    (directory / "in.bin").write_bytes(b"x" * 48_200)
    web.pages["/page"] = FakeResponse(b"page")
    (upstream := directory.with_name("upstream")).mkdir()
    (upstream / "result").write_bytes(b"result")
    printed: list[str] = []
    executor = StageExecutor(open_transfers(site, stage_roots=(directory,), stage_hosts=("127.0.0.1",)))
    items: list[dict[str, Json]] = [
        {"from": "file:in.bin", "to": "data/in.bin"},
        {"from": web.url("/page"), "to": "page", "sha256": hashlib.sha256(b"page").hexdigest()},
        {"from": "result", "to": f"file:{directory}/out/result"},
    ]
    for _ in range(2):
        output = await executor.execute(
            task := assignment(site, items, printed, layers=[store_directory(site, upstream)])
        )
    assert read_outputs(site, task.files) == {"data/in.bin": "x" * 48_200, "page": "page"}
    assert [path for path in (*site.runs_dir.rglob("*"), *site.work_dir.rglob("*")) if path.is_file()] == []
    assert output["files"][0]["path"] == "data/in.bin"
    assert output["files"][0]["size_bytes"] == 48_200
    assert output["files"][2] == {
        "url": f"file:{directory}/out/result",
        "size_bytes": 6,
        "sha256": hashlib.sha256(b"result").hexdigest(),
    }
    assert any("48.2 kB, sha256 " in line for line in printed)
    assert len(printed) == 6


@pytest.mark.parametrize(
    ("item", "text"),
    [
        ({"from": "a", "to": "b"}, "must be a URL"),
        ({"from": "file:a", "to": "../b"}, "inside the run directory"),
        ({"from": "ftp://host/a", "to": "b"}, "ftp:"),
        ({"from": "a", "to": "http://host/a"}, "supports only downloads"),
        ({"form": "file:a", "to": "b"}, "form"),
    ],
)
async def test_invalid_items_are_rejected(site: SiteLayout, directory: Path, item: dict[str, Json], text: str) -> None:
    executor = StageExecutor(open_transfers(site, stage_roots=(directory,)))
    with pytest.raises(TaskFailedError, match=text) as failed:
        await executor.execute(assignment(site, [item], []))
    assert failed.value.cause is FailureCause.REJECTED


async def test_broken_plugin_affects_only_its_scheme(
    site: SiteLayout, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    register_plugin(monkeypatch, "warrener.transfers", "broken", "no_such_module:BrokenTransfer")
    (directory / "a").write_bytes(b"a")
    executor = StageExecutor(open_transfers(site, stage_roots=(directory,)))
    with pytest.raises(TaskFailedError, match="The transfer 'broken' cannot be imported") as failed:
        await executor.execute(assignment(site, [{"from": "broken:a", "to": "a"}], []))
    assert failed.value.cause is FailureCause.REJECTED
    await executor.execute(assignment(site, [{"from": "file:a", "to": "a"}], []))


@pytest.mark.slow
async def test_download_with_checksum_is_repeated_only_if_its_project_lacks_it(
    site: SiteLayout, web: WebServer
) -> None:
    digest, executor = (
        hashlib.sha256(b"remote").hexdigest(),
        StageExecutor(open_transfers(site, stage_hosts="127.0.0.1")),
    )

    async def download(project: str = "default") -> dict[str, str]:
        task = assignment(site, [{"from": web.url("/b"), "to": "b", "sha256": digest}], [], project=project)
        await executor.execute(task)
        return read_outputs(site, task.files, project=project)

    web.pages["/b"] = FakeResponse(b"remote")
    await download()
    assert [file.read_bytes() for file in site.input_cache_dir.iterdir()] == [b"remote"]
    web.pages["/b"] = FakeResponse(b"unread")
    assert await download() == {"b": "remote"}
    with pytest.raises(TaskFailedError, match="was expected"):
        await download("other")
    del web.pages["/b"]
    with pytest.raises(TaskFailedError, match="404"):
        await download()
    web.pages["/b"] = FakeResponse(b"remote")
    (stored := open_store(site, "default").get_path(digest)).chmod(0o600)
    stored.write_bytes(b"damage")
    assert await download() == {"b": "remote"}


async def test_outgoing_file_must_be_an_output_with_content(site: SiteLayout, directory: Path) -> None:
    (directory / "a").write_text("a")
    executor, layers = StageExecutor(open_transfers(site, stage_roots=(directory,))), [store_directory(site, directory)]
    with pytest.raises(TaskFailedError, match="not among the outputs"):
        await executor.execute(assignment(site, [{"from": "b", "to": "file:c"}], [], layers=layers))
    open_store(site, "default").delete([hashlib.sha256(b"a").hexdigest()])
    with pytest.raises(MissingContentError) as missing:
        await executor.execute(assignment(site, [{"from": "a", "to": "file:c"}], [], layers=layers))
    assert missing.value.tasks == [UPSTREAM_TASK]


async def test_first_failure_cancels_other_items(site: SiteLayout, directory: Path, web: WebServer) -> None:
    web.pages["/slow"] = FakeResponse(b"x" * 100, stalls=True)
    executor = StageExecutor(open_transfers(site, stage_roots=(directory,), stage_hosts=("127.0.0.1",)))
    items: list[dict[str, Json]] = [
        {"from": web.url("/slow"), "to": "slow"},
        {"from": "file:none", "to": "none"},
    ]
    with pytest.raises(TaskFailedError, match="no such file"):
        await executor.execute(assignment(site, items, []))
    assert not [path for path in site.root.rglob("*") if path.is_file()]


@pytest.mark.parametrize(("source", "to"), [("none/notes.txt", "notes.txt"), ("none/", "none/")])
async def test_missing_file_error_shows_resolved_path(site: SiteLayout, directory: Path, source: str, to: str) -> None:
    executor = StageExecutor(open_transfers(site, stage_roots=(directory,)))
    with pytest.raises(TaskFailedError, match=re.escape(f"no such file ({directory / source})")):
        await executor.execute(assignment(site, [{"from": f"file:{source}", "to": to}], []))


async def test_cancelled_task_leaves_no_partial_files(site: SiteLayout, directory: Path, web: WebServer) -> None:
    web.pages["/slow"] = FakeResponse(b"x" * 100, stalls=True)
    executor = StageExecutor(open_transfers(site, stage_roots=(directory,), stage_hosts=("127.0.0.1",)))
    execution = asyncio.create_task(executor.execute(assignment(site, [{"from": web.url("/slow"), "to": "slow"}], [])))
    await asyncio.to_thread(web.request_received.wait, 10)
    execution.cancel()
    with pytest.raises(asyncio.CancelledError):
        await execution
    assert not [path for path in site.root.rglob("*") if path.is_file()]


@pytest.mark.slow
async def test_output_accounts_for_files_omitted_from_long_list(site: SiteLayout, directory: Path) -> None:
    (directory / "a").write_bytes(b"a")
    executor = StageExecutor(open_transfers(site, stage_roots=(directory,)))
    items: list[dict[str, Json]] = [{"from": "file:a", "to": f"{'n' * 100}{n}"} for n in range(400)]
    output = await executor.execute(assignment(site, items, []))
    assert len(output["files"]) + output["omitted"] == 400


def test_sizes_are_formatted_with_units() -> None:
    assert [format_size(size) for size in (0, 999, 48_200, 3_000_000, 5 * 10**15)] == [
        "0 B", "999 B", "48.2 kB", "3.0 MB", "5000.0 TB",
    ]  # fmt: skip


# ── file sensors ─────────────────────────────────────────────────────────────────────────────────────────────────


async def check_sensor(site: SiteLayout, directory: Path, location: str, **fields: str) -> SensorResult:
    check = SensorCheck.model_construct(type="file", location=location, directory=str(directory), **fields)
    return await StageExecutor(open_transfers(site, stage_roots=(directory,))).check_sensor(check)


@pytest.mark.parametrize(("location", "size_bytes"), [("set/", 3), ("file:set/a", 1), ("set/*", 3)])
async def test_sensor_waits_for_location_and_done_marker(
    site: SiteLayout, directory: Path, location: str, size_bytes: int
) -> None:
    assert (await check_sensor(site, directory, location)).state == "absent"
    (directory / "set").mkdir()
    (directory / "set/a").write_bytes(b"a")
    (directory / "set/b").write_bytes(b"bb")
    assert "done marker" in (await check_sensor(site, directory, location, done_marker="done")).message
    (directory / "set/done").touch()
    result = await check_sensor(site, directory, location, done_marker="done")
    assert (result.state, result.output["size_bytes"]) == ("present", size_bytes)


@pytest.mark.parametrize("pattern", ["set/*.csv", "*/*.csv", "./s*/*v"])
async def test_sensor_reports_what_a_pattern_matches(site: SiteLayout, directory: Path, pattern: str) -> None:
    results = [await check_sensor(site, directory, pattern)]
    (directory / "set").mkdir()
    for name in (".hidden.csv", "b c.csv", "other.txt", "a.csv"):
        (directory / "set" / name).touch()
        results.append(await check_sensor(site, directory, pattern))
    assert [result.state for result in results] == ["absent", "absent", "present", "present", "present"]
    assert results[2].fingerprint == results[3].fingerprint != results[4].fingerprint
    assert [*map(Path, results[4].output["files"])] == [Path("set/a.csv"), Path("set/b c.csv")]


class BucketTransfer(HttpTransfer):
    async def stat(self, location: str) -> SensorFileStatus:
        return SensorFileStatus(is_directory=False, size_bytes=7, version="etag")


async def test_sensor_supports_schemes_whose_transfer_reports_status(
    site: SiteLayout, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    register_plugin(monkeypatch, "warrener.transfers", "bucket", f"{__name__}:BucketTransfer")
    assert (await check_sensor(site, directory, "bucket://b/key")).fingerprint == "7 etag"
    with pytest.raises(TaskFailedError, match="cannot check https: URLs") as failed:
        await check_sensor(site, directory, "https://example.org/a")
    assert failed.value.cause is FailureCause.REJECTED


# ── destinations that collide ────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(("first", "second"), [
    (("one/x", "same"), ("two/x", "./same")),
    (("one/x", "d/same"), ("two/x", "d//./same")),
    (("one/", "d/"), ("two/", "./d/")),
    (("one/*", "d/"), ("two/x", "d/x")),
    (("one/x", "file:out"), ("two/x", "file://ROOT/./%6fut")),
    (("one/", "file:d/"), ("two/x", "file:ROOT/d/x")),
    (("one/x", "sftp://Host/a//b"), ("two/x", "scp://host:22/a/b")),
])  # fmt: skip
async def test_two_items_with_same_destination_are_rejected(
    site: SiteLayout, directory: Path, first: tuple[str, str], second: tuple[str, str]
) -> None:
    for name in ("one", "two"):
        (directory / name).mkdir()
        (directory / name / "x").write_text(name)
    (directory / "d").mkdir()
    items = [{"from": f"file:{source}", "to": to.replace("ROOT", str(directory))} for source, to in (first, second)]
    with pytest.raises(TaskFailedError, match="two items have the destination"):
        await StageExecutor(open_transfers(site, stage_roots=(directory,))).execute(assignment(site, items, []))
