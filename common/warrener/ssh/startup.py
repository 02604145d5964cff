"""Starts Python on an SSH host, in the environment that its user has there.

sshd runs commands in a shell that has not read the login profile, where clusters set up Slurm and modules. A start-up
script therefore imports the environment of a login shell first. That shell is a separate process with its own streams,
so a profile may print, read, hang or start another shell without harm.
"""

from __future__ import annotations

import shlex
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from warrener.core.errors import InvalidSettingsError, WarrenerError
from warrener.ssh.client import SshHost
from warrener.ssh.connections import SshConnectionPool
from warrener.ssh.session import SshSession

_SSH_ERROR_STATUS: Final = 255
_NOT_FOUND_STATUS: Final = 127
_DEFAULT_PYTHON: Final = "python3"
_PYTHONS: Final = [
    _DEFAULT_PYTHON,
    *(f"{directory}python3.{minor}" for directory in ("", "~/.local/bin/") for minor in range(15, 10, -1)),
]

_COMMAND: Final = """exec sh -c 'read -r it; exec "$(command -v bash || echo sh)" -c "$(printf %b "$it")"'"""
"""Runs the script on the first line of the input. Every login shell, also csh and fish, passes this on unchanged."""

# Some profiles reset PATH, so the directories that only the shell's other startup files add are put back.
# Those files may also export shell options, or a TMPDIR that is full or exists only on the compute nodes.
_LOGIN_ENVIRONMENT_SCRIPT: Final = r"""
set +euC
if [ -n "$BASH" ] && wr_file=$(TMPDIR=/tmp mktemp 2>/dev/null || mktemp); then
    wr_path=$PATH wr_save='exec "$WARRENER_BASH" -c "$WARRENER_SAVE"'
    case $SHELL in *csh) set -- -l;; *) set -- -l -c "$wr_save";; esac
    set -- "${SHELL:-sh}" "$@"
    command -v timeout >/dev/null && set -- timeout -s KILL 30 "$@"
    wr_it='exec >|"$WARRENER_FILE"; unset WARRENER_BASH WARRENER_FILE WARRENER_SAVE PWD OLDPWD; export -p; declare -fx'
    echo "$wr_save" | WARRENER_BASH=$BASH WARRENER_FILE=$wr_file WARRENER_SAVE=$wr_it "$@" >/dev/null 2>&1
    [ -s "$wr_file" ] || echo "the login shell failed or hung, so its environment is not used" >&2
    . "$wr_file" 2>/dev/null
    wr_missing= IFS=:
    for wr_it in $wr_path; do
        case :$PATH:/bin:/usr/bin: in *":$wr_it:"*) ;; *) wr_missing=$wr_missing$wr_it:;; esac
    done
    unset IFS; set --; PATH=$wr_missing$PATH
    rm -f "$wr_file"
fi
"""
# `set -e` would also apply within `module` and sourced files, which are not written for it.
_INIT_SCRIPT: Final = r"""
{
    command -v module >/dev/null || [ ! -r "$MODULESHOME/init/bash" ] || . "$MODULESHOME/init/bash"
    trap '[ -n "${BASH_SOURCE-}" ] || { echo "WARRENER_TARGET_INIT failed at: $BASH_COMMAND" >&2; exit 1; }' ERR
    eval "$wr_init"
    trap - ERR; set +eu
} </dev/null >&2
"""
_PYTHON_SCRIPT: Final = r"""
wr_python=$1
[ $# = 1 ] || for wr_it; do
    "$wr_it" -ESc 'import sys; sys.exit(sys.version_info < (3, 11))' </dev/null >/dev/null 2>&1 &&
        wr_python=$wr_it && break
done
exec "$wr_python" -I -u -c 'import sys; exec(sys.stdin.buffer.read(int(sys.stdin.buffer.readline())))'
"""


@dataclass(frozen=True, slots=True)
class RemotePython:
    """The Python of an SSH host.

    Attributes:
        hosts: The connections.
        host: The host.
        python: The name or the path of the program. For `python3`, a newer one is searched if that is too old.
        init: Bash lines that run before it.
    """

    hosts: SshConnectionPool
    host: SshHost
    python: str = _DEFAULT_PYTHON
    init: str = ""

    async def start(self, script: str) -> SshSession:
        """Run a script, which gets the rest of the session's input. Raise `UnavailableError` if there is no session."""
        session = await self.hosts.start_process(self.host, _COMMAND)
        with suppress(BrokenPipeError):  # If the account has no shell, the command may already have exited.
            session.write(_build_startup_line(self.python, self.init))
            session.write(b"%d\n" % len(script.encode()) + script.encode())
        return session

    def explain_exit(self, status: int | None, output: str, lost: type[WarrenerError]) -> WarrenerError:
        """Return the error for a script that has ended without an answer. It is a `lost` if the connection was."""
        name = self.host[0]
        if status is None or status < 0 or status == _SSH_ERROR_STATUS:
            return lost(f"the connection to {name} was lost: {output}")
        if status == _NOT_FOUND_STATUS:
            return InvalidSettingsError(
                f"{name} has no Python ({output}); Warrener needs Python 3.11 or newer there. Name it with the setting "
                '`target_python`, or load it with `target_init = ["module load python"]`'
            )
        return InvalidSettingsError(f"Warrener cannot be started on {name}: {output}")


def _build_startup_line(python: str, init: str) -> bytes:
    """Return the start-up script as one line, escaped for `printf %b`."""
    script = _LOGIN_ENVIRONMENT_SCRIPT
    if init:
        script += "wr_init=" + shlex.quote(f"{init}\n:") + _INIT_SCRIPT
    names = _PYTHONS if python == _DEFAULT_PYTHON else [python]
    words = (f'"$HOME"{shlex.quote(name[1:])}' if name.startswith("~/") else shlex.quote(name) for name in names)
    script += f"set -- {' '.join(words)}{_PYTHON_SCRIPT}"
    return script.replace("\\", "\\\\").replace("\n", "\\n").encode() + b"\n"
