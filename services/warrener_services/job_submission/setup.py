"""The setup of a job: lines of shell, and modules that are loaded, before each of its commands.

Both are words of admins. The words of users are arguments of the shell, and never a part of its script.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from warrener.target import Ended
from warrener.values.shell import with_shell_fallback
from warrener.workflows.sections import SetupSection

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
