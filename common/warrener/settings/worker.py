"""Workers: their name, their slots, and how much of the host they leave to others."""

from __future__ import annotations

import os
import re
import shlex
from datetime import timedelta
from typing import Annotated, Literal

from pydantic import BeforeValidator, Field, ValidationInfo, field_validator

from warrener.ids import is_name
from warrener.lanes import HERE, is_target_name, with_account
from warrener.rules.retries import PositiveDuration
from warrener.settings.common import CommonSettings
from warrener.settings.texts import Listed, Name
from warrener.values.sizes import read_size

_FOLDER_ON_A_HOST = re.compile(r"ssh://([A-Za-z0-9._-]+@)?[A-Za-z0-9._-]+(:(?P<port>[0-9]{1,5}))?/(?!~)\S+")


class WorkerSettings(CommonSettings):
    """Workers: their name, their slots, and how much of the host they leave to others."""

    worker: Name = ""
    """This worker's name; default `<kind>-<host>`. Two live workers must not share one, unless their jobs run on
    another host or in a batch system: then one works, and the other one stands by."""
    slots: int = Field(default_factory=lambda: max(2, os.cpu_count() or 2), ge=1, le=100_000)
    """The slots of a worker: so many tasks run at a time. More: better use of idle waiting; too many: the host
    swaps."""
    target: Name = ""
    """The name of the target that this worker of jobs has: it takes the jobs that name it (`target: hpc`), and no
    others. Default: those that name none."""
    account: Name = ""
    """The account that this worker has at a target whose owners have accounts of their own. It takes the jobs of that
    account alone, and logs in as that user unless `WARRENER_JOBS_AT` names another."""
    jobs_at: str = ""
    """Where the jobs of this worker run, if not on its host: `ssh://hpc.example.org/scratch/warrener`, a host and a
    folder there; `ssh://ada@hpc.example.org:2222/…` with a user and a port."""
    jobs_python: str = "python3"
    """The Python 3.11 or newer of that host, by its name or path."""
    other_sites: Listed = ()
    """The ways of this worker of jobs to sites whose folders it does not share, separated by commas:
    `east=ssh://warrener@gw.example.org/var/lib/warrener/site`. Jobs of runs there get their files that way."""
    other_sites_python: str = "python3"
    """The Python 3.11 or newer of those hosts, by its name or path."""
    batch_system: Literal["", "slurm"] = ""
    """The batch system that runs the jobs of this worker: `slurm`; default this host. Its `slots` say how many jobs may
    wait or run there."""
    batch_options: str = ""
    """Further options of each submission there, as on a command line: `--partition=long --account=chemistry`."""
    orphan_after: PositiveDuration | Literal["never"] = timedelta(days=7)
    """How long jobs on another host or in a batch system go on while no worker looks after them; with `never`
    they go on to their own end. Longer: they outlive longer failures; forgotten ones cost as much more."""
    software: Listed = (
        "apptainer", "docker", "gcc", "git", "mpirun", "nvidia-smi", "podman", "python3", "R", "sbatch", "ssh",
    )  # fmt: skip
    """Programs, separated by commas, that a worker looks for on its PATH and among the modules of MODULEPATH;
    `warrener workers NAME` shows those that it has."""
    labels: Listed = ()
    """Labels of a worker's host, separated by commas: `ssd`, `rack=a3`. Tasks can require them."""
    build: str = Field(default="", max_length=100)
    """The build of this worker's own code, such as a commit. Tasks can require it."""
    dedicated: Listed = ()
    """The only tasks that this worker does, separated by commas: `class=urgent`, `owner=ada`, `project=nisar`."""
    cpus: int = Field(default=0, ge=0, le=100_000)
    """The cores that the jobs of this worker may ask for together; 0: those of its host. More: jobs share cores."""
    memory: Annotated[int, BeforeValidator(lambda size: read_size(str(size))), Field(le=2**59)] = 0
    """The memory that the jobs of this worker may ask for together; 0: that of its host. More: the host may swap."""
    gpus: Listed = ()
    """The GPUs that this worker gives to its jobs, by number or UUID, separated by commas; default: all of them."""
    honour_load: bool = True
    """Whether a worker keeps slots empty while its host is busy with other things, or short of memory."""
    load_from: float = Field(default=3.0, ge=0.5, le=1000)
    """From how many runnable threads per core, besides its own tasks, a worker keeps slots empty. Larger: other
    programs there are slower. Too small: the worker yields to the broker and the database beside it."""
    load_full: float = Field(default=8.0, ge=0.5, le=1000)
    """At how many runnable threads per core, besides its own tasks, a worker begins no more tasks. Larger: more of the
    host is used, and all programs there are slower."""
    memory_from: float = Field(default=0.08, ge=0, le=1)
    """Below which share of free memory (of at most 32 GiB) a worker keeps slots empty; 0: never.

    Larger: less danger that the host runs out of memory; more slots stay empty.
    """
    memory_full: float = Field(default=0.03, ge=0, le=1)
    """Below which share of free memory (of at most 32 GiB) a worker begins no more tasks.

    Larger: less danger that the host runs out of memory; more slots stay empty.
    """

    @property
    def ways_to_sites(self) -> dict[str, str]:
        """The URLs of the other sites, by their names."""
        return dict(way.split("=", 1) for way in self.other_sites)

    @field_validator("other_sites")
    @classmethod
    def _are_ways_to_sites(cls, ways: tuple[str, ...]) -> tuple[str, ...]:
        urls = {name: url for name, _, url in (way.partition("=") for way in ways)}
        if len(urls) < len(ways) or not all(is_name(name) and _is_on_a_host(url) for name, url in urls.items()):
            raise ValueError("write SITE=ssh://USER@HOST/FOLDER once for each site, with its WARRENER_SITE_ROOT")
        return ways

    @field_validator("dedicated")
    @classmethod
    def _are_dedications(cls, words: tuple[str, ...]) -> tuple[str, ...]:
        pairs = [word.partition("=")[::2] for word in words]
        if pairs[16:] or not all(what in ("class", "owner", "project") and is_name(name) for what, name in pairs):
            raise ValueError("write up to 16 of class=NAME, owner=NAME and project=NAME")
        return words

    @field_validator("gpus")
    @classmethod
    def _are_devices(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        if len({*names}) < len(names) or not all(re.fullmatch(r"[0-9]{1,3}|(GPU|MIG)-\S{1,80}", one) for one in names):
            raise ValueError("name each device once, as in CUDA_VISIBLE_DEVICES: 0,1")
        return names

    @field_validator("target")
    @classmethod
    def _names_no_account(cls, text: str) -> str:
        if text and not is_target_name(text):
            raise ValueError("the name of a target has no --; WARRENER_ACCOUNT names an account")
        return text

    @field_validator("account")
    @classmethod
    def _is_at_a_target(cls, text: str, info: ValidationInfo) -> str:
        target = info.data.get("target", "")
        if text and (target in ("", HERE) or not is_name(with_account(target, text))):
            raise ValueError(
                "an account belongs to a target: set WARRENER_TARGET, and both as the targets file has them"
            )
        return text

    @field_validator("jobs_at")
    @classmethod
    def _is_a_folder_on_a_host(cls, text: str) -> str:
        if text and not _is_on_a_host(text):
            raise ValueError(
                "write ssh://HOST/FOLDER or ssh://USER@HOST:PORT/FOLDER, with the whole path of the folder"
            )
        return text

    @field_validator("batch_options")
    @classmethod
    def _is_a_command_line(cls, text: str) -> str:
        words = shlex.split(text)  # a ValueError says what is wrong with it
        if words and not words[0].startswith("-"):
            raise ValueError(f"{words[0]!r} is no option: write them as on a command line, such as --partition=long")
        return text


def _is_on_a_host(url: str) -> bool:
    found = _FOLDER_ON_A_HOST.fullmatch(url)
    return found is not None and 0 < int(found["port"] or 22) < 2**16
