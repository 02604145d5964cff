"""Runs on an SSH host that cannot see the user's files, because its server has a private mount over them."""

from __future__ import annotations

import json
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.e2e.hpc.test_data_on_cluster import Laptop
from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.sshd import SshServer

pytestmark = [pytest.mark.ssh, pytest.mark.slow]

FLOW = """
import glob, os
from pathlib import Path
from warrener import task, workflow

@task
def search(how: str, path: Path, directory: Path) -> int:
    assert path.read_text() == "b"
    return len({
        "given": lambda: [*directory.glob("*.txt"), *glob.glob("*.none")],
        "module": lambda: [*(Path(__file__).parent / "data").rglob("*.txt")],
    }[how]())

@workflow
def flow(how: str, path: Path) -> int:
    return search(how, path, Path("more"))
"""

CHANGES = """
from pathlib import Path
from warrener import task, workflow

@task(target="local")
def create() -> Path:
    Path("new.txt").write_text("new")
    return Path("new.txt").resolve()

@task
def read(path: Path) -> str:
    return path.read_text()

@task
def change(path: Path, is_deleted: bool) -> None:
    path.unlink() if is_deleted else path.write_text("changed")

@workflow
def flow() -> None:
    path = create()
    assert read(path) == read(create.submit()) == "new"
    for is_deleted in (False, True):
        print(change.submit(path, is_deleted).exception())
"""


@pytest.fixture
async def laptop(tmp_path: Path) -> AsyncIterator[Laptop]:
    """A laptop with `project` and `ref`. At those paths, the host has what is in `host/project` and `host/ref`."""
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False).returncode:
        pytest.skip("this system does not allow mount namespaces")
    sshd = SshServer(tmp_path / "sshd")
    sshd.start()  # This creates the client's configuration.
    sshd.stop()
    async with FaultyProxy(sshd.port) as proxy:
        laptop = Laptop(tmp_path, sshd, proxy)
        for name in ("project/data/a.txt", "project/more/b.txt", "ref/it's x", "ref/y", "ref/z.in", "ref/both"):
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(Path(name).stem[-1])
        for name in ("host/project/data/a.txt", "host/ref/both", "host/ref/only"):
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text("H")
        script = 'for d in project ref; do mount --bind "$0/host/$d" "$0/$d"; done; exec "$@"'
        sshd.wrapper = ["unshare", "--mount", "sh", "-ec", script, str(tmp_path)]
        sshd.start()
        try:
            yield laptop
        finally:
            await laptop.kill_server()
            sshd.stop()


async def test_host_gets_the_files_of_the_project_and_has_its_own_absolute_paths(
    laptop: Laptop, tmp_path: Path
) -> None:
    ref = tmp_path / "ref"
    good = {
        "named": {"shell": "cat {{ params.f }} > first"},
        "declared": {
            "needs": ["named"],
            "inputs": ["first", "{{ params.f }}", "../ref/y", f"{ref}/only"],
            "shell": "cat {{ inputs }} | grep aayH",
        },
    }
    for tasks, message in [
        (good, ""),
        ({"t": {"inputs": [f"{ref}/y"], "shell": "cat {{ inputs }}"}}, "exists only on the worker's host"),
        ({"t": {"shell": f"cat {ref}/y"}}, "exists only on the worker's host"),
        ({"t": {"shell": f"cat {laptop.project}/data/a.txt"}}, "only by their relative paths"),
        ({"t": {"shell": "true", "workdir": "project"}}, "cannot have `workdir: project`"),
    ]:
        workflow = {"workflow": "w", "params": {"f": {"type": "file", "default": "data/a.txt"}}, "tasks": tasks}
        (laptop.project / "w.yaml").write_text(json.dumps(workflow))
        assert message in " ".join((await laptop.call("run", "w.yaml", laptop.target, succeeds=not message)).split())


async def test_function_fails_if_it_finds_less_than_it_would_locally(laptop: Laptop, tmp_path: Path) -> None:
    (laptop.project / "flow.py").write_text(FLOW)
    for how, path, message in [
        ("given", "more/b.txt", ""),
        ("module", "more/b.txt", "data"),
        ("given", f"{tmp_path}/ref/it's x", "it's x exists only on the worker's host"),
    ]:
        params = ("-p", f"how={how}", "-p", f"path={path}")
        output = await laptop.call("run", "flow.py", laptop.target, *params, succeeds=not message)
        assert message in " ".join(output.split())


async def test_function_gets_a_copy_of_an_absolute_project_path_and_must_not_change_it(laptop: Laptop) -> None:
    (laptop.project / "flow.py").write_text(CHANGES)
    output = " ".join((await laptop.call("run", "flow.py", laptop.target)).split())
    assert "change() changed new.txt, but only in a copy" in output
    assert "change() deleted new.txt, but only in a copy" in output
    assert (laptop.project / "new.txt").read_text() == "new"
