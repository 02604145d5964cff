"""Starts a helper on an SSH host, opens an RPC channel to it, and forwards its log.

sshd runs commands in a shell that has not read the login profile, where clusters set up Slurm and modules. A start-up
script therefore imports the environment of a login shell first. That shell is a separate process with its own streams,
so a profile may print, read, hang or start another shell without harm.
"""

from __future__ import annotations

import json
import logging
import shlex
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import Any, Final

import structlog

from warrener.config.target_address import parse_target_address
from warrener.core.errors import UnavailableError
from warrener.ssh.client import SshHost
from warrener.ssh.connections import SshConnectionPool
from warrener_plugins.hpc.remote.bootstrap import BOOTSTRAP_SCRIPT
from warrener_plugins.hpc.remote.rpc_channel import ChannelFactory, RemoteHelperRpcChannel, RpcChannelClosedError

log = structlog.get_logger(__name__)

_MAX_LOG_LINES_PER_MINUTE: Final = 1_000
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


def build_url_connector(hosts: SshConnectionPool, url: str, python: str, **options: Any) -> ChannelFactory:
    """Return a function that opens a channel to the host and directory of a URL (`ssh://host/directory`)."""
    parts = parse_target_address(url)
    return build_ssh_connector(hosts, (parts.host, parts.port), python, {"root": parts.directory, **options})


def build_ssh_connector(
    hosts: SshConnectionPool, host: SshHost, python: str, options: Mapping[str, Any]
) -> ChannelFactory:
    """Return a function that starts a helper on a host and opens a channel to it.

    `options` is passed to the helper's `main` function. The helper is `target_server`, unless `options["module"]`
    names another module. `options["init"]` holds Bash lines that run before Python starts.
    """

    async def connect() -> RemoteHelperRpcChannel:
        session = await hosts.start_process(host, _COMMAND)
        session.on_error_line = _HelperLogForwarder(host[0]).forward
        # If the account has no shell, the command may already have exited. The handshake reports that.
        with suppress(BrokenPipeError):
            session.write(_build_startup_line(python, options.get("init", "")))
            session.write(b"%d\n" % len(BOOTSTRAP_SCRIPT.encode()) + BOOTSTRAP_SCRIPT.encode())
        channel = RemoteHelperRpcChannel(session.stdout, session, session.close)
        with ExitStack() as undo:
            undo.callback(channel.close)
            try:
                await channel.handshake(options)
            except RpcChannelClosedError as error:
                await session.wait()
                raise UnavailableError(f"{host[0]} reported {session.error_output}: {error}") from error
            except UnavailableError as error:
                raise UnavailableError(f"{host[0]}: {error}") from error
            undo.pop_all()
        return channel

    return connect


def _build_startup_line(python: str, init: str) -> bytes:
    """Return the start-up script as one line, escaped for `printf %b`."""
    script = _LOGIN_ENVIRONMENT_SCRIPT
    if init:
        script += "wr_init=" + shlex.quote(f"{init}\n:") + _INIT_SCRIPT
    names = _PYTHONS if python == _DEFAULT_PYTHON else [python]
    words = (f'"$HOME"{shlex.quote(name[1:])}' if name.startswith("~/") else shlex.quote(name) for name in names)
    script += f"set -- {' '.join(words)}{_PYTHON_SCRIPT}"
    return script.replace("\\", "\\\\").replace("\n", "\\n").encode() + b"\n"


class _HelperLogForwarder:
    """Writes a helper's error output to this process's log. The host is not trusted, so the rate is limited."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._minute = 0.0
        self._count = 0

    def forward(self, line: str) -> None:
        try:
            fields = dict(json.loads(line))
            level = logging.getLevelNamesMapping()[str(fields.pop("level")).upper()]
            event = str(fields.pop("event"))
        except (ValueError, TypeError, KeyError, RecursionError):
            level = logging.INFO
            event = "error output on an SSH host"
            fields = {"line": line}
        minute = time.monotonic() // 60
        self._count = self._count + 1 if minute == self._minute else 1
        self._minute = minute
        if self._count <= _MAX_LOG_LINES_PER_MINUTE:
            event = "".join(filter(str.isprintable, event))
            log.log(max(level, logging.DEBUG), event, remote_host=self._host, details=fields)
        elif self._count == _MAX_LOG_LINES_PER_MINUTE + 1:
            log.warning("dropping the log of an SSH host for up to a minute", remote_host=self._host)
