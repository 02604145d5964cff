"""The `env_setup` executor on this host and behind SSH, with real installers and locally made packages."""

from __future__ import annotations

import asyncio
import hashlib
import io
import json
import shutil
import subprocess
import tarfile
import time
import zipfile
from collections.abc import AsyncIterator, Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.integration.env_setup.test_env_setup import assignment
from tests.integration.env_setup.test_pip_builder import is_gone, package
from tests.support.ssh import cut_connections, make_ssh_settings
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailedError
from warrener.files.run_files import SiteFiles
from warrener.maintenance.site_cleanup import SiteCleanupPlan
from warrener.targets.provider import TargetProvider
from warrener.worker.environment_executor import EnvironmentTaskExecutor
from warrener.worker.targets import create_provider
from warrener.workflows.spec.task_kinds import EnvironmentTaskOutput
from warrener_services.job_submission.building.job_builder import activate_environment


@pytest.fixture
def local(tmp_path: Path) -> TargetProvider:
    return create_provider(Settings(site_root=tmp_path / "a site"))


@pytest.fixture
async def remote(tmp_path: Path, sshd: Any) -> AsyncIterator[TargetProvider]:
    async with create_provider(make_ssh_settings(tmp_path, sshd, venv_installer="pip")) as provider:
        yield provider


async def build(provider: TargetProvider, **spec: Any) -> Any:
    return await EnvironmentTaskExecutor(provider).execute(assignment(provider.site, spec, []))


def run_in(built: Any, script: str) -> str:
    argv = activate_environment(EnvironmentTaskOutput(**built), ["sh", "-c", script])
    done = subprocess.run(argv, env={"PATH": "/bin"}, capture_output=True, text=True, check=False)
    return (done.stdout + done.stderr).strip()


def release_wheel(directory: Path, version: int) -> dict[str, Any]:
    """Add a version of the package `tool` to a directory, and return a request for the newest one."""
    info = f"tool-{version}.dist-info"
    with zipfile.ZipFile(directory / f"tool-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr("tool.py", f"print({version})")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: tool\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")
    return {"pip": {"text": f"--no-index\n--find-links {directory}\ntool\n"}}


def release_conda_package(channel: Path, version: int) -> dict[str, Any]:
    """Do the same for a conda channel. The package's activation script sets the variable `TOOL`."""
    record = {"name": "tool", "version": str(version), "build": "0", "build_number": 0, "subdir": "noarch"}
    script, path = "etc/conda/activate.d/tool.sh", channel / f"noarch/tool-{version}-0.tar.bz2"
    path.parent.mkdir(exist_ok=True)
    with tarfile.open(path, "w:bz2") as archive:
        for name, text in {
            "info/index.json": json.dumps(record),
            "info/files": script,
            script: f"export TOOL={version}",
        }.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))
    index = path.with_name("repodata.json")
    packages = json.loads(index.read_text())["packages"] if index.exists() else {}
    packages[path.name] = record | {"sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
    index.write_text(json.dumps({"packages": packages}))
    return {"conda": {"channels": [channel.as_uri()], "dependencies": ["tool"]}}


async def test_200_requests_on_two_sites_build_twice(
    local: TargetProvider, remote: TargetProvider, tmp_path: Path
) -> None:
    spec = release_wheel(tmp_path, 1)
    results = await asyncio.gather(*(build(provider, **spec) for provider in (local, remote) * 100))
    built = [result for result in results if not result["reused"]]
    assert [run_in(result, "python -m tool") for result in built] == ["1", "1"]
    assert len({result["path"] for result in results}) == 2
    assert len({result["digest"] for result in results}) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "script"), [(release_wheel, "python -m tool"), (release_conda_package, "echo $TOOL")]
)
async def test_removed_environment_is_rebuilt_and_a_resumed_run_keeps_its_versions(
    local: TargetProvider, tmp_path: Path, release: Any, script: str
) -> None:
    first = await build(local, **release(tmp_path, 1))
    spec = release(tmp_path, 2)
    assert (await build(local, **spec, pinned=first["packages"]))["digest"] == first["digest"]
    shutil.rmtree(first["path"])
    assert "is not on this host" in run_in(first, script)
    new = await build(local, **spec)
    assert "is not on this host" in run_in(first, script)  # The directory now has other packages.
    resumed = await build(local, **spec, pinned=first["packages"], pinned_digest=first["digest"])
    assert (run_in(resumed, script), run_in(new, script)) == ("1", "2")
    assert first["digest"] == resumed["digest"] != new["digest"]
    with pytest.raises(TaskFailedError, match=r"cannot be restored: the target now has .*tool=+2.* --from "):
        await build(local, **spec, pinned_digest=first["digest"])


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["md5", "sha256"])
async def test_conda_lock_file_is_verified_and_equals_the_solved_environment(
    local: TargetProvider, tmp_path: Path, algorithm: str
) -> None:
    solved = await build(local, **release_conda_package(tmp_path, 1))
    (path,) = tmp_path.glob("noarch/*.bz2")
    lock = f"@EXPLICIT\n{path.as_uri()}#"
    locked = await build(local, conda={"lock": lock + hashlib.new(algorithm, path.read_bytes()).hexdigest()})
    assert (locked["digest"], run_in(locked, 'echo "$TOOL $CONDA_PREFIX"')) == (solved["digest"], f"1 {locked['path']}")
    assert set(run_in(locked, 'echo "$PATH"').split(":")) == {f"{locked['path']}/bin", "/bin"}
    with pytest.raises(TaskFailedError, match="does not have the checksum"):
        await build(local, conda={"lock": lock + "0" * 32})


@pytest.fixture
def mirror(tmp_path: Path) -> Iterator[str]:
    """Serve the conda channel `lab` over HTTP, also as a proxy, and return the server's address."""

    class Handler(SimpleHTTPRequestHandler):
        def translate_path(self, path: str) -> str:
            return f"{tmp_path}{urlsplit(path).path}"

    (tmp_path / "lab").mkdir()
    release_conda_package(tmp_path / "lab", 1)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("condarc", "conda"),
    [
        ("channels: [URL/lab]", ["tool"]),
        ("channels: [lab]\nchannel_alias: URL/\ncustom_channels:\nauto_activate: false", ["lab::tool"]),
        ("channels: [unused]\ncustom_channels: {lab: URL}", {"channels": ["lab"], "dependencies": ["tool"]}),
        ("channels: [defaults]\ndefault_channels: [URL/lab]", ["tool"]),
        ("custom_multichannels: {conda-forge: [URL/lab]}", ["tool"]),
        ("mirrored_channels: {conda-forge: [URL/lab]}", ["conda-forge::tool >=1"]),
        ("channels: [http://mirror.invalid/lab]\nproxy_servers: {http: URL}", ["tool"]),
        ("channel_alias: URL", {"lock": "@EXPLICIT\nhttps://conda.anaconda.org/lab/noarch/tool-1-0.tar.bz2"}),
    ],
)
async def test_condarc_leads_to_the_mirror(local, tmp_path, mirror, condarc, conda) -> None:
    (tmp_path / ".condarc").write_text(condarc.replace("URL", f"http://me:s3cr3t@{mirror}"))
    spec, lines = {"conda": conda, "init": [f"export HOME={tmp_path}"]}, []
    built = await EnvironmentTaskExecutor(local).execute(assignment(local.site, spec, lines))
    assert run_in(built, "echo $TOOL") == "1"
    assert "s3cr3t" not in f"{built} {lines}"
    assert run_in(built, 'grep -r s3cr3t "$CONDA_PREFIX"') == ""


@pytest.mark.slow
async def test_user_condarc_comes_before_that_of_the_installation(local: TargetProvider, tmp_path: Path) -> None:
    spec = {"conda": ["tool"], "init": [f"export HOME={tmp_path} CONDA_EXE={tmp_path}/root/bin/conda"]}
    (tmp_path / "root/condarc.d").mkdir(parents=True)
    for version, file in ((2, tmp_path / "root/condarc.d/site.yml"), (1, tmp_path / ".condarc")):
        release_conda_package(file.parent, version)
        file.write_text(f"channels: [{file.parent}]")
        assert run_in(await build(local, **spec), "echo $TOOL") == str(version)
    file.write_text("channels: [")
    with pytest.raises(TaskFailedError, match=r"\.condarc is invalid:\nline 1"):
        await build(local, **spec)


async def test_pylock_gives_the_same_packages_with_uv_and_pip(
    local: TargetProvider, remote: TargetProvider, tmp_path: Path
) -> None:
    release_wheel(tmp_path, 1)
    (wheel,) = tmp_path.glob("*.whl")
    text = (
        'lock-version = "1.0"\ncreated-by = "test"\n[[packages]]\nname = "tool"\nversion = "1"\n[[packages.wheels]]\n'
        f'url = "{wheel.as_uri()}"\nhashes.sha256 = "{hashlib.sha256(wheel.read_bytes()).hexdigest()}"\n'
    )
    listed = []
    for provider in (local, remote):
        listed += (await build(provider, pip={"text": text}))["packages"][1:]
    assert listed == [listed[0]] * 2
    assert listed[0].startswith("tool==1 (")


async def test_unsolvable_environment_quotes_the_solver(local: TargetProvider, tmp_path: Path) -> None:
    conda = release_conda_package(tmp_path, 1)["conda"] | {"dependencies": ["tool=2"]}
    with pytest.raises(TaskFailedError, match=r"(?s)No candidates were found for tool 2.*Check the names"):
        await build(local, conda=conda)


async def test_full_disk_quotes_the_installer_and_frees_the_space(small_disk: Path) -> None:
    with pytest.raises(TaskFailedError, match=r"(?s)uv ended.*No space left on device.*your quota is full"):
        await build(create_provider(Settings(site_root=small_disk)), pip=["pygments"])
    assert [*small_disk.glob("envs/[!.]*")] == []


@pytest.mark.slow
async def test_build_runs_after_the_init_lines(local: TargetProvider, tmp_path: Path) -> None:
    release_wheel(tmp_path, 1)
    built = await build(local, pip=["tool"], init=["echo Welcome", f"export PIP_NO_INDEX=1 PIP_FIND_LINKS={tmp_path}"])
    assert run_in(built, "python -m tool") == "1"


async def test_interrupted_remote_build_is_stopped_and_never_used(remote: Any, tmp_path: Path) -> None:
    pids, gate = tmp_path / "pids", tmp_path / "gate"
    pids.touch()
    requirement = package(
        tmp_path / "slow",
        f"import time\nprint(os.getpid(), file=open({str(pids)!r}, 'a'), flush=True)\n"
        f"os.path.exists({str(gate)!r}) or time.sleep(300)",
    )

    async def start(count: int) -> tuple[asyncio.Task[Any], int]:
        building = asyncio.create_task(build(remote, pip=[requirement]))
        await wait_until(lambda: len(pids.read_text().split()) == count, timeout_s=120)
        return building, int(pids.read_text().split()[-1])

    building, pid = await start(1)
    building.cancel()
    await asyncio.wait([building])
    assert is_gone(pid)
    assert [*tmp_path.glob("there/envs/[!.]*")] == []

    building, pid = await start(2)
    (directory,) = tmp_path.glob("there/envs/[!.]*")
    (directory / "partial").touch()
    await cut_connections(remote._pool)
    gate.touch()
    assert run_in(await building, "python -c 'import slow; print(slow.x)'") == "1"
    assert is_gone(pid)
    assert not (directory / "partial").exists()


async def test_remote_environment_is_removed_only_after_its_runs_have_finished(remote: TargetProvider) -> None:
    path = Path((await build(remote))["path"])
    async with remote.open_job_host(await remote.create_target(), SiteFiles(remote.site)) as host:
        (run,) = (await host.survey_site("default")).runs
        for runs, is_kept in (({}, True), ({run: "finished"}, True), ({run: "expired"}, False)):
            await host.clean_site(SiteCleanupPlan("default", runs, time.time(), time.time(), [], is_dry_run=False))
            assert path.exists() is is_kept
    assert not (await build(remote))["reused"]


@pytest.mark.parametrize("manager", ["pip", "conda"])
async def test_credentials_from_variables_reach_neither_log_nor_error(local, monkeypatch, manager) -> None:
    monkeypatch.setenv("KEY", "s3cr3t-value")
    monkeypatch.setenv("UV_HTTP_RETRIES", "0")
    url, lines = "http://me:${KEY}@127.0.0.1:9/${KEY}/x", []
    fields = {"text": f"-i {url}\ntool"} if manager == "pip" else {"channels": [url], "dependencies": ["tool"]}
    with pytest.raises(TaskFailedError, match=r"127\.0\.0\.1:9") as failed:
        await EnvironmentTaskExecutor(local).execute(assignment(local.site, {manager: fields}, lines))
    assert "s3cr3t" not in f"{failed.value} {lines}"
