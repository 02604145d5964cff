"""The launch of a job: its folder, its environment, its command.

The setup of a job: lines of shell, and modules that are loaded, before each of its commands.

Both are words of admins. The words of users are arguments of the shell, and never a part of its script.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import takewhile
from pathlib import Path, PurePosixPath

from warrener.core.posix import with_shell_fallback
from warrener.fs.secrets import fetch
from warrener.messages.dispatches import Order
from warrener.targets.attempt_dir import CHECKPOINT
from warrener.targets.base import After, Before, Checkpoint, Ended, Job
from warrener.workflow.spec.kinds import JobSection, SetupSection

_NOT_SET_UP = 126
_MARK = "warrener: "


def behind(setup: SetupSection | None, argv: Sequence[str]) -> Sequence[str]:
    """Return a command that runs once the setup is done."""
    argv = with_shell_fallback(argv)
    if setup is None:
        return argv
    # Each line is checked separately: `-e` would also apply inside sourced profiles, which are not written for it.
    init = [line for number, text in enumerate(setup.init, 1) for line in (text, _check_init(number))]
    loaded = [line for module in setup.modules for line in (f"module load {module}", _check(module))]
    return ("bash", "-c", "\n".join(["set -o pipefail", *init, *loaded, 'exec "$@"']), "bash", *argv)


def _check_init(number: int) -> str:
    """Return the line that ends the job if the preceding `init` line has failed."""
    message = f"{_MARK}init line {number} has failed; an administrator can correct it in the targets file"
    return f"[ $? = 0 ] || {{ echo '{message}' >&2; exit {_NOT_SET_UP}; }}"


def _check(module: str) -> str:
    """Return the line that ends the job if a module is not there: `module load` may succeed without it."""
    says = f"{_MARK}the module {module} cannot be loaded on this host"
    return (
        f"""case ":$LOADEDMODULES:" in *:{module}:*|*:{module}/*) ;; *) echo '{says}' >&2; exit {_NOT_SET_UP};; esac"""
    )


def with_reason(ended: Ended, last_lines: str) -> tuple[Ended, str]:
    """Return the end of a job and its last lines; if its setup has failed, the last one is the reason."""
    others, _, last = last_lines.rpartition("\n")
    if ended.exit_code != _NOT_SET_UP or not last.startswith(_MARK):
        return ended, last_lines
    return replace(ended, error=last.removeprefix(_MARK)), others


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
