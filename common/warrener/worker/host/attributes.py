"""Detects the attributes of a worker's host. This is done once, when the worker starts."""

from __future__ import annotations

import os
import platform
import re
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from importlib.metadata import version
from pathlib import Path

from warrener.core.system.gpus import Gpu, list_gpus
from warrener.core.system.host import count_cpus
from warrener.core.system.memory import get_memory_limit_bytes
from warrener.messages.heartbeats import HostAttributes
from warrener.worker.host.site_inventory import get_disk_usage_mib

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
    gpus = list_visible_gpus()
    smallest = min(gpus, key=lambda gpu: gpu.memory_mib, default=None)
    size_mib = 0
    with suppress(OSError):
        size_mib, _ = get_disk_usage_mib(directory)
    pairs = (label.partition("=") for label in labels)
    return HostAttributes(
        cores=count_cpus(),
        memory_mib=get_memory_limit_bytes() // _MIB,
        gpus=len(gpus),
        gpu_model=smallest.model if smallest else "",
        gpu_memory_mib=smallest.memory_mib if smallest else 0,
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


@cache
def list_visible_gpus() -> list[Gpu]:
    """Return the GPUs that this process may use, with the names that `CUDA_VISIBLE_DEVICES` gives them."""
    gpus = list_gpus()
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    if visible is None:
        return gpus
    found = list[Gpu]()
    for name in filter(None, dict.fromkeys(visible.split(","))):  # CUDA accepts the start of a UUID too.
        matches = [gpu for gpu in gpus if gpu.name == name or (name[3:4] == "-" and gpu.uuid.startswith(name))]
        found += (gpu._replace(name=name) for gpu in matches[:1])
    return found
