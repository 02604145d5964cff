"""The built wheel works on conda-forge's newest Python, with the oldest dependencies on an old kernel, and on macOS.

Linux simulates macOS. A real Mac runs the tests of the portable path without `conftest.py`.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest
from uv import find_uv_bin

from tests.support.portable_path import WITHOUT_LINUX_NAMES, WITHOUT_PROC
from tests.support.servers.sshd import SshServer
from tests.support.waiting import wait_until_sync
from warrener.config.state_directory import read_record
from warrener.core.system.processes import ProcessStatus
from warrener_services.env_setup.builders import pip_config

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

ROOT = Path(__file__).parents[3]
CONDA_PYTHON = ROOT / ".warrener/conda-python/bin/python"

# Since Linux 5.1, new system calls have numbers from 424 on every architecture. See seccomp(2) for the filter.
WITHOUT_NEW_SYSTEM_CALLS = """
import ctypes, errno, os, struct, sys
class Program(ctypes.Structure):
    _fields_ = [("length", ctypes.c_ushort), ("instructions", ctypes.c_char_p)]
load_number, skip_unless_new = (0x20, 0, 0, 0), (0x35, 0, 1, 424)
refuse, allow = (0x06, 0, 0, 0x50000 + errno.ENOSYS), (0x06, 0, 0, 0x7FFF0000)
program = Program(4, struct.pack("HBBI" * 4, *load_number, *skip_unless_new, *refuse, *allow))
libc, PR_SET_NO_NEW_PRIVS, PR_SET_SECCOMP = ctypes.CDLL(None), 38, 22
assert libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == libc.prctl(PR_SET_SECCOMP, 2, ctypes.byref(program)) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""
GATED = """\
workflow: gated
tasks:
  first: {shell: echo ran >> $CONTROL/first}
  second:
    needs: [first]
    shell: echo $$ > $CONTROL/new; mv $CONTROL/new $CONTROL/pid; until [ -e $CONTROL/gate ]; do sleep 0.1; done
"""
ORPHANS = """
import subprocess, sys
argv = [sys.executable, "-c", "import time; time.sleep(600)"]
print(subprocess.Popen(argv, start_new_session=True).pid, subprocess.Popen(argv, process_group=0, env={}).pid)
"""
LARGE_MESSAGES = """
from warrener import task, workflow

@task
def echo(text: str) -> str:
    return text

@workflow
def large() -> int:
    return len("".join(echo.map([str(n) * 3000 for n in range(8)])))
"""


def run_uv(*arguments: object) -> None:
    command = [sys.executable, "-I", pip_config.__file__, find_uv_bin(), "-q", *arguments]
    subprocess.run(command, env=os.environ | {"UV_SYSTEM_CERTS": "1"}, check=True)


def simulate_macos(environment: Path) -> tuple[str, ...]:
    """Remove the Linux-only names from an environment's Python, and return the prefix for its commands."""
    if subprocess.run([*WITHOUT_PROC, "true"], check=False).returncode:
        pytest.skip("Simulating macOS needs user namespaces.")
    [packages] = environment.glob("lib/*/site-packages")
    (packages / "without_linux_names.py").write_text(WITHOUT_LINUX_NAMES)
    (packages / "without_linux_names.pth").write_text("import without_linux_names")  # Debian has a `sitecustomize`.
    return WITHOUT_PROC


def read_readme_example(language: str) -> str:
    return re.search(rf"```{language}\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)[1]


@pytest.fixture(scope="module", params=["newest conda Python", "oldest dependencies and kernel", "portable"])
def command(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[object]:
    """Install the wheel into a new environment, and return its `warrener` command."""
    directory, is_conda = tmp_path_factory.mktemp("installation"), "conda" in request.param
    if is_conda and not CONDA_PYTHON.exists():
        pytest.skip("conda-forge's Python is not installed. Install micromamba, and run `scripts/setup conda-python`.")
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", directory], cwd=ROOT, check=True)
    run_uv("venv", "--python", CONDA_PYTHON if is_conda else sys.executable, directory / "venv")
    if request.param == "portable":
        run_uv("pip", "install", "--python", directory / "venv/bin/python", *directory.glob("*.whl"))
        return [
            *(simulate_macos(directory / "venv") if sys.platform == "linux" else ()),
            directory / "venv/bin/warrener",
        ]
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    options = [] if is_conda else ["--resolution", "lowest-direct", "--only-binary", ":all:", *dependencies]
    run_uv("pip", "install", "--python", directory / "venv/bin/python", *directory.glob("*.whl"), *options)
    return [*([] if is_conda else [sys.executable, "-c", WITHOUT_NEW_SYSTEM_CALLS]), directory / "venv/bin/warrener"]


@dataclass
class Project:
    command: list[object]
    directory: Path

    def run(self, *arguments: str) -> str:
        done = subprocess.run(
            [*self.command, *arguments], cwd=self.directory, capture_output=True, text=True, check=False
        )
        assert (done.returncode, "Warning" in done.stderr) == (0, False), done.stdout + done.stderr
        return done.stdout

    def run_job(self, program: str, **fields: object) -> str:
        """Run a Python program below a job's shell, and return what `warrener run` has printed, even for a failure."""
        task = {"shell": f'{sys.executable} -c "$PROGRAM"; true', "env": {"PROGRAM": program}, "retries": 0, **fields}
        (self.directory / "w.yaml").write_text(json.dumps({"workflow": "w", "tasks": {"a": task}}))
        done = subprocess.run([*self.command, "run", "w.yaml"], cwd=self.directory, capture_output=True, check=False)
        return (done.stdout + done.stderr).decode()

    @contextmanager
    def start_gated_run(self) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
        """Yield a `warrener run` whose second job is running, and the PID of that job. Then let that job finish."""
        control = self.directory.parent
        (self.directory / "gated.yaml").write_text(GATED)
        with subprocess.Popen([*self.command, "run", "gated.yaml"], cwd=self.directory) as process:
            try:
                wait_until_sync(lambda: (control / "pid").exists() or process.poll() is not None, timeout_s=200)
                yield process, int((control / "pid").read_text())
            finally:
                (control / "gate").touch()


@pytest.fixture
def project(command: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    (tmp_path / "project").mkdir()
    monkeypatch.setenv("CONTROL", str(tmp_path))
    (tmp_path / "link").symlink_to(".")  # On macOS, /tmp and /var are links.
    monkeypatch.setenv("TMPDIR", str(tmp_path / "link"))
    monkeypatch.delenv("WARRENER_STATE", raising=False)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    return Project(command, tmp_path / "project")


def test_python_example_of_the_readme(project: Project) -> None:
    (project.directory / "squares.py").write_text(read_readme_example("python"))
    assert "Returned: 30" in project.run("run", "squares.py", "-p", "n=4")


def check_file_example(project: Project, *options: str) -> None:
    (project.directory / "texts").mkdir()
    for name, text in {"words.yaml": read_readme_example("yaml"), "texts/a.txt": "a b", "texts/b.txt": "c"}.items():
        (project.directory / name).write_text(text)
    assert "3 ran, 0 cached" in project.run("run", f"{project.directory.parent}/link/project/words.yaml", *options)
    assert (project.directory / "results/total.txt").read_text() == "3\n"


def test_file_example_of_the_readme(project: Project) -> None:
    check_file_example(project)


def test_file_example_over_ssh(
    project: Project, sshd: SshServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WARRENER_SSH", str(sshd.client))
    monkeypatch.setenv("WARRENER_TARGET_PYTHON", sys.executable)
    check_file_example(project, f"--target=ssh://127.0.0.1:{sshd.port}{tmp_path}/there")


def test_job_gets_its_secret(project: Project, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "secrets").mkdir(0o700)
    (tmp_path / "secrets/key").touch(0o600)
    (tmp_path / "secrets/key").write_text("hunter-two")
    monkeypatch.setenv("WARRENER_SECRETS", str(tmp_path / "secrets"))
    task = "{env: {KEY: 'secret://key'}, shell: 'echo $KEY ${#KEY}'}"
    (project.directory / "w.yaml").write_text(f"workflow: w\ntasks: {{a: {task}}}")
    project.run("run", "w.yaml")
    assert project.run("logs", "last/a") == "*** 10\n"


def test_ctrl_c_stops_the_job(project: Project) -> None:
    with project.start_gated_run() as (process, job):
        process.send_signal(signal.SIGINT)
        assert process.wait() == 130
        assert not ProcessStatus(job).is_running


def test_run_resumes_after_its_command_and_its_server_were_killed(project: Project, tmp_path: Path) -> None:
    with project.start_gated_run() as (process, _):
        os.kill(server := read_record(project.directory / ".warrener").pid, signal.SIGKILL)
        process.kill()
        wait_until_sync(lambda: not ProcessStatus(server).is_running)
    assert "succeeded" in project.run("run", "gated.yaml")
    assert (tmp_path / "first").read_text() == "ran\n"


def test_job_dies_with_its_runner_even_without_a_server(project: Project) -> None:
    with project.start_gated_run() as (process, job):
        for pid in (process.pid, read_record(project.directory / ".warrener").pid, ProcessStatus(job).parent):
            os.kill(pid, signal.SIGKILL)
        wait_until_sync(lambda: not ProcessStatus(job).is_running)


def test_orphans_end_with_their_job(project: Project) -> None:
    project.run_job(ORPHANS)
    assert [ProcessStatus(int(pid)).is_running for pid in project.run("logs", "last/a").split()] == [False, False]


def test_job_is_killed_for_its_memory(project: Project) -> None:
    program = "import os, time; data = os.urandom(2**20) * 150; time.sleep(60)"
    assert "memory limit of 64 MiB was exceeded" in project.run_job(program, resources={"memory": "64MiB"})


def test_checkpoint_signal_reaches_the_program_that_handles_it(project: Project) -> None:
    program = "import signal; signal.signal(signal.SIGUSR1, lambda *_: print('saved')); signal.pause()"
    project.run_job(program, checkpoint={"every": "5s"})
    assert project.run("logs", "last/a") == "saved\n"


def test_up_runs_a_workflow_and_serves_the_web_ui(project: Project) -> None:
    (project.directory / "large.py").write_text(LARGE_MESSAGES)
    (project.directory / "warrener.toml").touch()
    with subprocess.Popen([*project.command, "up"], cwd=project.directory) as server:
        try:
            wait_until_sync(lambda: read_record(project.directory / ".warrener"), timeout_s=200)
            assert "Returned: 24000" in project.run("run", "large.py")
            link = re.search(r"http://\S+", project.run("ui", "--no-browser"))[0]
            assert httpx.get(link, trust_env=False, timeout=120).status_code == 200
            project.run("down")
            assert server.wait() == 0
        finally:
            server.kill()
