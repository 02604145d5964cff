"""Processes are identified, listed and measured correctly, through interfaces that every host has."""

from __future__ import annotations

import os
import re
import resource
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from warrener.core.system.files import open_input_pipe
from warrener.core.system.host import BOOT_ID, count_cpus
from warrener.core.system.memory import get_memory_limit_bytes
from warrener.core.system.processes import _HAS_CHILDREN_FILES, ProcessStatus, list_descendants
from warrener.runner.files import read_secrets
from warrener.targets.processes import ProcessIdentity, get_current_process, is_alive, send_signal, wait_for_exit

ROOT = Path(__file__).parents[3]
OPTIONAL_FUNCTIONS = re.compile(r"\.(pidfd_\w+|memfd_create|copy_file_range|eventfd|splice|F_ADD_SEALS)\b|setsid=True")
LINUX_INTERFACES = re.compile(
    r"\.(O_PATH|O_TMPFILE|CLOCK_BOOTTIME|SOCK_SEQPACKET|F_SETSIG|sched_\w+|prctl|prlimit|\w+xattr|fdatasync)\b"
    r"|/proc/self/fd|MSG_CMSG_CLOEXEC|socket\.MSG_NOSIGNAL"
)


def test_only_the_system_package_uses_linux_interfaces_and_none_uses_optional_functions():
    sources = {
        path: path.read_text() for top in ("common", "services", "plugins") for path in (ROOT / top).rglob("*.py")
    }
    assert [path.name for path, text in sources.items() if OPTIONAL_FUNCTIONS.search(text)] == []
    assert {path.parent.name for path, text in sources.items() if LINUX_INTERFACES.search(text)} == {"system"}


def test_command_points_to_wsl_on_windows():
    program = "import sys; sys.platform = 'win32'; import warrener_services.cli.__main__"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    [line] = done.stderr.splitlines()
    assert (done.returncode, "Install it in WSL" in line) == (1, True)


def test_is_alive_raises_if_file_descriptors_run_out():
    process, limits = get_current_process(), resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        with pytest.raises(OSError, match="Too many open files"):
            is_alive(process)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


async def test_signal_spares_a_process_that_only_has_the_same_pid():
    with subprocess.Popen(["sleep", "60"]) as child:
        process = ProcessIdentity(child.pid, ProcessStatus(child.pid).start_time, BOOT_ID)
        send_signal(process._replace(start_time="1"), signal.SIGKILL)
        send_signal(process._replace(boot_id="earlier"), signal.SIGKILL)
        send_signal(process, signal.SIGTERM)
        await wait_for_exit(process)
    assert child.returncode == -signal.SIGTERM


@pytest.mark.parametrize("has_children_files", sorted({False, _HAS_CHILDREN_FILES}))
def test_descendants_are_those_that_psutil_finds(has_children_files, monkeypatch):
    monkeypatch.setattr("warrener.core.system.processes._HAS_CHILDREN_FILES", has_children_files)
    script = "sleep 60 & (sleep 60 & echo; wait) & wait"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE, start_new_session=True) as shell:
        shell.stdout.readline()
        found, expected = list_descendants(shell.pid), psutil.Process(shell.pid).children(recursive=True)
        os.killpg(shell.pid, signal.SIGKILL)
    assert len(found) == 3
    assert set(found) == {process.pid for process in expected}


@pytest.mark.parametrize("size", [0, 65_532, 65_533, 3_000_000])
def test_secrets_of_any_size_pass_through_a_pipe(size):
    record = b"A=" + b"x" * size
    with os.fdopen(open_input_pipe(record + b"\0\0")) as pipe:
        assert read_secrets(pipe.fileno()) == [record]
    with os.fdopen(open_input_pipe(record + b"\0")) as pipe, pytest.raises(EOFError):
        read_secrets(pipe.fileno())


@pytest.mark.parametrize(
    "variables", [{"MEM_PER_NODE": "300"}, {"MEM_PER_CPU": "300"}, {"MEM_PER_GPU": "100", "GPUS_ON_NODE": "3"}]
)
def test_host_resources_stay_within_a_slurm_allocation(variables, monkeypatch):
    for name, value in {"CPUS_ON_NODE": "1", "MEM_PER_NODE": "", "MEM_PER_CPU": "", **variables}.items():
        monkeypatch.setenv(f"SLURM_{name}", value)
    assert (count_cpus(), get_memory_limit_bytes()) == (1, 300 * 2**20)
