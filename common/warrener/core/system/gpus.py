"""Lists this host's GPUs with `nvidia-smi`, which also works in WSL and knows the instances of a MIG card."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from typing import NamedTuple

_WSL_DIRECTORY = "/usr/lib/wsl/lib"
_TIMEOUT_S = 30
_CARD_PATTERN = re.compile(r"(\d+), (GPU-\S+), (.{1,100}), (\d{1,9}|\[.*\])")
_INSTANCE_PATTERN = re.compile(r"\s+MIG (\S*?(\d+)gb\S*) +Device +\d+: \(UUID: (MIG-\S+)\)")
_MIB_PER_GIGABYTE = 953


class Gpu(NamedTuple):
    """A card, or one instance of a card that MIG has divided.

    Attributes:
        name: What selects it in `CUDA_VISIBLE_DEVICES`: the number of a card, or the UUID of an instance.
        uuid: The name that means the same in every container and control group.
        model: The model of its card.
        memory_mib: Its memory, or 0 if that is unknown.
    """

    name: str
    uuid: str
    model: str
    memory_mib: int


def list_gpus() -> list[Gpu]:
    """Return the GPUs that this process can reach, whatever `CUDA_VISIBLE_DEVICES` says. This starts a program."""
    rows = _run_nvidia_smi("--query-gpu=index,uuid,name,memory.total", "--format=csv,noheader,nounits")
    cards = [found for row in rows if (found := _CARD_PATTERN.fullmatch(row))]
    instances = _list_instances() if cards else {}
    gpus = list[Gpu]()
    for index, uuid, model, memory in (card.groups() for card in cards):
        whole = Gpu(index, uuid, model, int(memory) if memory.isdigit() else 0)
        gpus += [Gpu(name, name, model, memory_mib) for name, memory_mib in instances.get(index, ())] or [whole]
    return gpus


def to_uuids(devices: str) -> str:
    """Replace the numbers in a value of `CUDA_VISIBLE_DEVICES`, which Slurm may count from 0 for each job."""
    uuids = {gpu.name: gpu.uuid for gpu in list_gpus()}
    return ",".join(uuids.get(name, name) for name in devices.split(","))


def _list_instances() -> dict[str, list[tuple[str, int]]]:
    """Return the UUID and the nominal memory of each MIG instance, by the number of its card."""
    instances = dict[str, list[tuple[str, int]]]()
    index = ""
    for line in _run_nvidia_smi("--list-gpus"):
        if card := re.match(r"GPU (\d+):", line):
            index = card[1]
        elif instance := _INSTANCE_PATTERN.fullmatch(line):
            instances.setdefault(index, []).append((instance[3], int(instance[2]) * _MIB_PER_GIGABYTE))
    return instances


def _run_nvidia_smi(*arguments: str) -> list[str]:
    """Return the lines that it prints, or none if it is missing or fails."""
    program = shutil.which("nvidia-smi", path=os.pathsep.join([*os.get_exec_path(), _WSL_DIRECTORY]))
    if program is None:
        return []
    try:
        command = [program, *arguments]
        done = subprocess.run(command, capture_output=True, timeout=_TIMEOUT_S, check=False)  # noqa: S603
    except (OSError, subprocess.TimeoutExpired):
        return []
    return done.stdout.decode(errors="replace").splitlines()
