"""Detects the attributes of a worker's host. This is done once, when the worker starts."""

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

from warrener.core.system.host import count_cpus
from warrener.core.system.memory import get_memory_limit_bytes
from warrener.messages.heartbeats import HostAttributes
from warrener.worker.host.site_inventory import get_disk_usage_mib

_NVIDIA_PROC_DIR = Path("/proc/driver/nvidia/gpus")
_MAX_SOFTWARE_ENTRIES = 500
_MIB = 1024 * 1024


def detect_host_attributes(
    *, software: Iterable[str] = (), labels: Iterable[str] = (), targets: Iterable[str] = (), directory: Path = Path()
) -> HostAttributes:
    """Detect the hardware and software of this host.

    Args:
        software: The names to search for on `PATH` and among the environment modules in `MODULEPATH`.
        labels: Labels of the form `name` or `name=value`.
        targets: The targets that the worker serves.
        directory: The directory whose file system size is reported.
    """
    devices = list_gpu_devices()
    size_mib = 0
    model, gpu_memory_mib = _find_smallest_gpu() if devices else ("", 0)
    with suppress(OSError):
        size_mib, _ = get_disk_usage_mib(directory)
    pairs = (label.partition("=") for label in labels)
    return HostAttributes(
        cores=count_cpus(),
        memory_mib=get_memory_limit_bytes() // _MIB,
        gpus=len(devices),
        gpu_model=model,
        gpu_memory_mib=gpu_memory_mib,
        disk_mib=size_mib,
        warrener=version("warrener"),
        platform=f"{platform.system()} {platform.machine()}",
        python=platform.python_version(),
        software=sorted({found for name in software for found in _find_software(name)})[:_MAX_SOFTWARE_ENTRIES],
        labels={name.strip(): value.strip() for name, _, value in pairs},
        targets=sorted(targets),
    )


def _find_software(name: str) -> Iterator[str]:
    """Yield `name` if it is an installed command or module, and `name/version` for each version of the module."""
    if shutil.which(name):
        yield name
    for directory in filter(None, os.environ.get("MODULEPATH", "").split(":")):
        with suppress(OSError):
            for file in (Path(directory) / name).iterdir():
                if re.fullmatch(r"[0-9][\w.+-]{0,40}", file.name, re.ASCII):
                    yield from (name, f"{name}/{file.name.removesuffix('.lua')}"[:100])


def list_gpu_devices() -> list[str]:
    """Return the GPUs that this process may use, in the notation of `CUDA_VISIBLE_DEVICES`."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    if visible is None or not _count_gpus():
        return [*map(str, range(_count_gpus()))]
    return [name for name in dict.fromkeys(visible.split(",")) if re.fullmatch(r"[0-9]+|(GPU|MIG)-\S+", name)]


def _find_smallest_gpu() -> tuple[str, int]:
    """Return the model and the memory in MiB of the smallest GPU, or empty values if `nvidia-smi` fails."""
    command = ["nvidia-smi", "--query-gpu=name,memory.total", "--format=csv,noheader,nounits"]
    try:
        result = subprocess.run(command, capture_output=True, text=True, errors="replace", timeout=10, check=False)  # noqa: S603
    except (OSError, subprocess.TimeoutExpired):
        return "", 0
    found = [(model, int(mib)) for model, mib in re.findall(r"^(.{1,100}), ([0-9]{1,9})$", result.stdout, re.MULTILINE)]
    return min(found, key=lambda gpu: gpu[1], default=("", 0))


def _count_gpus() -> int:
    """Count the NVIDIA GPUs that the driver lists, or else the device files that a container was given."""
    try:
        return len(list(_NVIDIA_PROC_DIR.iterdir()))
    except OSError:
        try:
            return sum(re.fullmatch(r"nvidia\d+", device.name) is not None for device in Path("/dev").iterdir())
        except OSError:
            return 0
