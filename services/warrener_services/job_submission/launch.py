"""The launch of a job: its folder, its environment, its command."""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping, Sequence
from itertools import takewhile
from pathlib import Path, PurePosixPath

from warrener.files.secrets import fetch
from warrener.messages.orders import Order
from warrener.target import After, Before, Checkpoint, Job
from warrener.targets.job_files import CHECKPOINT
from warrener.workflows.sections import JobSection

from .setup import behind

CHECKPOINTS = ".checkpoints"
"""The directory in a run's directory where jobs save their state, in `<task number>/<first attempt>`."""
PASSED_ON = ("PATH", "HOME", "LANG", "TMPDIR")
"""The variables of this program that a job gets; others may hold passwords."""


def clean_surroundings() -> dict[str, str]:
    """Return the environment variables of this program that a job may see."""
    found = {name: os.environ[name] for name in PASSED_ON if name in os.environ}
    return {"PATH": os.defpath, "LANG": "C.UTF-8"} | found


def make_job(order: Order, section: JobSection, folder: Path, base: Mapping[str, str], secrets: Path) -> Job:
    """Put the job together; raises TaskFailed(REFUSED) if a secret is missing."""
    env = {**base, **section.env}
    if section.environment is not None:
        home = section.environment.path
        env |= {"VIRTUAL_ENV": home, "PATH": f"{home}/bin:{env['PATH']}"}
        env.pop("PYTHONHOME", None)
    own = {"WARRENER_RUN": order.run, "WARRENER_TASK": order.task_name, "WARRENER_ATTEMPT": str(order.attempt)}
    if order.gpus is not None:
        own |= {"CUDA_VISIBLE_DEVICES": ",".join(order.gpus), "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
    if order.progress:
        own["WARRENER_LAST_PROGRESS"] = order.progress
    if section.checkpoint is not None:
        own[CHECKPOINT] = str(folder / CHECKPOINTS / str(order.n) / str(order.first_attempt))
    secret = section.secrets.keys() - own.keys() - {"WARRENER_OUTPUT", "WARRENER_PROGRESS"}
    return Job(
        argv=behind(section.setup, section.argv),
        folder=folder,
        files=section.files,
        directories=_output_directories(section.outputs),
        env=env | own,
        secrets={name: fetch(section.secrets[name], secrets) for name in sorted(secret)},
        timeout_s=order.timeout_s,
        before=Before(behind(section.setup, section.before.argv), section.before.skip_exit) if section.before else None,
        after=_after(section),
        checkpoint=_checkpoint(section),
        resources=section.resources.resources(),
        options=section.options,
    )


def _output_directories(outputs: Sequence[str]) -> list[str]:
    """Return the parent directory of each output, up to the first component with a wildcard."""
    parents = (takewhile(lambda part: "*" not in part, PurePosixPath(name).parts[:-1]) for name in outputs)
    return sorted({"/".join(parts) for parts in parents} - {""})


def _after(section: JobSection) -> After | None:
    said = section.after
    if said is None:
        return None
    return After(behind(section.setup, said.argv), said.timeout.total_seconds(), said.always)


def _checkpoint(section: JobSection) -> Checkpoint | None:
    said = section.checkpoint
    if said is None:
        return None
    every_s = None if said.every is None else said.every.total_seconds()
    return Checkpoint(signal.Signals[f"SIG{said.signal}"].value, said.grace.total_seconds(), every_s)
