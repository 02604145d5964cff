"""The host of the jobs: its folder, its clock, its keeper, and what the targets file promises of it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Final

from warrener.settings import Settings
from warrener.target import Words
from warrener.targets.remote.survey import HostFacts
from warrener.values.sizes import size_text
from warrener.worker.keeper import KeepersWords
from warrener.workflows.sections import SetupSection
from warrener.workflows.targets_file.described import Described, TargetFields
from warrener_services.cli.doctor.findings import Finding, fault, unused, warning, well
from warrener_services.cli.screen import span
from warrener_services.job_submission.setup import behind

from .visit import Visit, complaint

_FEW_BYTES: Final = 10**9
_FEW_FILES: Final = 10_000
_SKEW_S: Final = 60.0
_IS_THERE: Final = 'test -x "$(type -P "$0")" || { echo "there is no command $0" >&2; exit 1; }'


def judge_host(facts: HostFacts, root: Path, now_s: float) -> Iterator[Finding]:
    """Judge the folder of the jobs, and the clock there."""
    about = "jobs' folder"
    files = "" if facts.free_files is None else f", for {facts.free_files:,} more files"
    room = f"{root} has {size_text(facts.free_bytes)} free{files}; a quota may allow less"
    is_tight = facts.free_bytes < _FEW_BYTES or (facts.free_files is not None and facts.free_files < _FEW_FILES)
    yield warning(about, room, "make room: `warrener targets clean`") if is_tight else well(about, room)
    if not facts.has_links:
        says = "its file system has no hard links, which keep a job from running twice"
        yield fault(about, says, "choose a folder on another file system")
    if not facts.is_private:
        yield warning(about, "other accounts there can enter it", f"chmod 700 {root}")
    if abs(skew_s := facts.now_s - now_s) > _SKEW_S:
        says = f"it is {abs(skew_s):,.0f} s {'ahead of' if skew_s > 0 else 'behind'} ours; no decision rests on it"
        yield warning("clock there", says, "mind that when you compare logs")


def judge_keeper(name: str, words: Words) -> Finding:
    """Say which worker looks after the jobs."""
    about = "keeper"
    if not words.token:
        return unused(about, f"no worker {name} has been at work there yet")
    said = KeepersWords.read(words.said)
    if words.silent_s < said.lease_s and not said.left:
        return well(about, f"worker {name} on {said.host} looks after the jobs")
    silent = f"nobody has looked after the jobs of {name} for {span(words.silent_s)}; they go on"
    return warning(about, silent, f"start a worker {name}, on {said.host} or another host")


def judge_accounts(described: Described, settings: Settings) -> Iterator[Finding]:
    """Say for each target whose accounts its jobs have, and whether a worker with these settings gets any."""
    about = "accounts"
    for name, target in described.targets.items():
        if target.accounts:
            says = f"jobs on {name} run under their owners' accounts, and owners are only claimed"
            yield warning(about, says, "give the gateway's token, and rights to submit by AMQP, to admins only")
        else:
            yield well(about, f"all jobs on {name} run under one account, and can read one another's files")
        if name == settings.target and settings.account not in (target.accounts.values() or ("",)):
            mend = "set WARRENER_ACCOUNT to one of its `accounts`" if target.accounts else "unset WARRENER_ACCOUNT"
            yield fault(about, f"a worker with these settings gets no job of {name}", mend)


async def try_programs(visit: Visit, name: str, target: TargetFields, described: Described) -> AsyncIterator[Finding]:
    """Run the `init` lines of a target, and look for each of its programs behind its modules."""
    if target.init:
        answer = await visit.run(behind(SetupSection(init=target.init), ["true"]))
        mend = f"correct targets.{name}.init in the targets file"
        yield well("init", "each line succeeds") if answer.code == 0 else fault("init", complaint(answer), mend)
    for program, places in described.programs.items():
        if (there := places.get(name)) is not None:
            setup = SetupSection(init=target.init, modules=there.modules)
            answer = await visit.run(behind(setup, ["bash", "-c", _IS_THERE, there.argv[0]]))
            if answer.code == 0:
                yield well("program", f"{program} is there")
            else:
                mend = f"correct programs.{program}.{name} in the targets file, unless only the nodes have it"
                if "module: command not found" in answer.err:
                    mend = f"jobs have no login shell: add `source /etc/profile` to targets.{name}.init"
                yield fault("program", f"{program}: {complaint(answer)}", mend)
