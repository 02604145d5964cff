"""Slurm at the place of the jobs: whether it answers, its limits, and whether it takes what jobs may choose."""

from __future__ import annotations

import re
import shlex
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import replace
from typing import Final

from warrener.targets.base import CannotTell, Job
from warrener.targets.batch.slurm import Slurm
from warrener.targets.batch.submitter import AS_USUAL
from warrener_services.cli.doctor.findings import Finding, fault, warning, well
from warrener_services.cli.doctor.targets.probe import Visit, complaint

_ABOUT: Final = "batch system"
_LINE: Final = re.compile(r"^(\w{1,64}) {1,64}= (\S{1,500})", re.MULTILINE)
_TOLD: Final = ("MaxArraySize", "MaxJobCount", "MinJobAge", "MessageTimeout", "JobRequeue")


async def ask_slurm(visit: Visit, uid: int) -> AsyncIterator[Finding]:
    """Ask for our jobs, for the configuration, and for the accounts of jobs."""
    look = Slurm(uid=uid).look()
    rows = look.read(await visit.run(look.argv))
    if isinstance(rows, CannotTell):
        yield fault(_ABOUT, rows.why, "`squeue` has to work there without a login shell: look at PATH and SLURM_CONF")
        return
    config = dict(_LINE.findall((await visit.run(("scontrol", "show", "config"))).out))
    slurm = f"Slurm {config.get('SLURM_VERSION', '')}".strip()
    yield well(_ABOUT, f"{slurm} answers; {sum(row.phase != 'ended' for row in rows)} of our jobs are there")
    history = await visit.run(Slurm().history(["warrener-check"]).argv)
    for finding in judge_config(config, visit.place.settings.slots, "" if history.code == 0 else complaint(history)):
        yield finding


def judge_config(config: Mapping[str, str], slots: int, no_history: str) -> Iterator[Finding]:
    """Judge the words of `scontrol show config`. `no_history`: why `sacct` fails, if it does."""
    about = "its limits"
    numbers = {name: int(config[name]) for name in _TOLD if config.get(name, "").isdecimal()}
    if numbers:
        rate = "; it limits requests" if "rl_enable" in config.get("SlurmctldParameters", "") else ""
        yield well(about, ", ".join(f"{name} {number}" for name, number in numbers.items()) + rate)
    if numbers.get("MaxArraySize") == 0:
        yield fault(about, "it takes no arrays, and each of our jobs is in one", "ask its admins to raise MaxArraySize")
    if numbers.get("MaxJobCount", slots) < slots:
        yield warning(about, f"our {slots:,} jobs would leave no room for anybody else", "lower WARRENER_SLOTS")
    if not no_history:
        yield well("accounting", "sacct answers")
    elif 0 < numbers.get("MinJobAge", 0) < 2 * AS_USUAL.ask:
        says = f"{no_history}, and ended jobs are forgotten soon: a job that Slurm kills is lost without a reason"
        yield warning("accounting", says, "ask its admins for accounting, or for a MinJobAge of 300")
    else:
        yield well("accounting", f"{no_history}; jobs run without it")


async def try_options(visit: Visit, usual: Job, offered: Mapping[str, tuple[str, ...]]) -> AsyncIterator[Finding]:
    """Ask whether Slurm would take a job with the defaults, and one with each option; none is submitted."""
    own = shlex.split(visit.place.settings.batch_options)

    async def refusal(job: Job) -> str:
        answer = await visit.run(("sbatch", "--test-only", *own, *Slurm().asks_for(job), "--wrap=true"))
        return "" if answer.code == 0 else complaint(answer)

    if why := await refusal(usual):
        mend = "correct WARRENER_BATCH_OPTIONS, or the `defaults` in the targets file"
        yield fault("options", f"it refuses a job that chooses nothing: {why}", mend)
    else:
        yield well("options", "it takes a job that chooses nothing")
    for name, value in ((name, value) for name, values in offered.items() for value in values):
        resources = usual.resources._replace(gpus=1) if name == "gpu" else usual.resources
        if why := await refusal(replace(usual, options={name: value}, resources=resources)):
            mend = "take it out of the targets file, unless it works together with another option"
            yield warning("options", f"it refuses the {name} {value}: {why}", mend)
        else:
            yield well("options", f"it takes the {name} {value}")
