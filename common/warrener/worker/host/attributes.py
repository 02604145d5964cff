"""The attributes of a worker's host: found once, at the start of a life."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path

from warrener.messages.heartbeats import Attributes
from warrener.worker.host.site_inventory import disk_mib

_NVIDIA = Path("/proc/driver/nvidia/gpus")
_MOST_SOFTWARE = 500
_MIB = 1024 * 1024


def attributes_of_host(
    *, software: Iterable[str] = (), labels: Iterable[str] = (), targets: Iterable[str] = (), folder: Path = Path()
) -> Attributes:
    """Look at this host, and at the disk of a folder. A label is `name` or `name=value`.

    `software` is looked for on the PATH, and among the modules of MODULEPATH.
    """
    devices, size_mib = gpu_devices(), 0
    model, gpu_memory_mib = _smallest_gpu() if devices else ("", 0)
    with suppress(OSError):
        size_mib, _ = disk_mib(folder)
    pairs = (label.partition("=") for label in labels)
    return Attributes(
        cores=_cores(),
        memory_mib=_memory_mib(),
        gpus=len(devices),
        gpu_model=model,
        gpu_memory_mib=gpu_memory_mib,
        disk_mib=size_mib,
        warrener=version("warrener"),
        platform=f"{platform.system()} {platform.machine()}",
        python=platform.python_version(),
        software=sorted({found for name in software for found in _software(name)})[:_MOST_SOFTWARE],
        labels={name.strip(): value.strip() for name, _, value in pairs},
        targets=sorted(targets),
    )


def _cores() -> int:
    """Count the cores that this process may use, which may be fewer than the host has."""
    try:
        return len(os.sched_getaffinity(0))
    except AttributeError:
        return os.cpu_count() or 1


def _memory_mib() -> int:
    """Return the memory that this process may use: the host's, or its control group's limit if that is less."""
    whole = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    try:
        limit = Path("/sys/fs/cgroup/memory.max").read_text().strip()
    except OSError:
        limit = "max"
    return min(whole, int(limit) if limit.isdecimal() else whole) // _MIB


def _software(name: str) -> Iterator[str]:
    """Yield the name of a program or a module that is there, and `name/version` for each version of the module."""
    if shutil.which(name):
        yield name
    for folder in filter(None, os.environ.get("MODULEPATH", "").split(":")):
        with suppress(OSError):
            for file in (Path(folder) / name).iterdir():
                if re.fullmatch(r"[0-9][\w.+-]{0,40}", file.name, re.ASCII):
                    yield from (name, f"{name}/{file.name.removesuffix('.lua')}"[:100])


def gpu_devices() -> list[str]:
    """Return the GPUs that this process may use, as CUDA_VISIBLE_DEVICES names them."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    if visible is None or not _gpus():
        return [*map(str, range(_gpus()))]
    return [name for name in dict.fromkeys(visible.split(",")) if re.fullmatch(r"[0-9]+|(GPU|MIG)-\S+", name)]


def _smallest_gpu() -> tuple[str, int]:
    """Return the model and the mebibytes of the GPU with the least memory, if `nvidia-smi` tells them."""
    command = ["nvidia-smi", "--query-gpu=name,memory.total", "--format=csv,noheader,nounits"]
    try:
        told = subprocess.run(command, capture_output=True, text=True, errors="replace", timeout=10, check=False)  # noqa: S603
    except (OSError, subprocess.TimeoutExpired):
        return "", 0
    found = [(model, int(mib)) for model, mib in re.findall(r"^(.{1,100}), ([0-9]{1,9})$", told.stdout, re.MULTILINE)]
    return min(found, key=lambda one: one[1], default=("", 0))


def _gpus() -> int:
    """Count the NVIDIA devices: those of the driver, or those that a container was given."""
    try:
        return len(list(_NVIDIA.iterdir()))
    except OSError:
        try:
            return sum(re.fullmatch(r"nvidia\d+", device.name) is not None for device in Path("/dev").iterdir())
        except OSError:
            return 0
