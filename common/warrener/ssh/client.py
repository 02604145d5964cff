"""Builds command lines for the system's OpenSSH client, and reads the configuration that it applies to a host.

Warrener never parses `ssh_config` itself. It asks `ssh -G`, so that `Include`, `Match` and every other feature mean
what they mean to `ssh HOST`.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import signal
import stat
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import DEVNULL
from typing import Final, NamedTuple

from warrener.core.errors import UnavailableError

DEFAULT_SSH_PORT: Final = 22
LOGIN_TIMEOUT_S: Final = 60.0
DEBUG_PREFIX: Final = re.compile(r"debug\d: |OpenSSH_|Authenticated |Transferred: sent|Bytes per second")
_MAX_QUOTED_CHARS: Final = 250
_HOST_PATTERN: Final = re.compile(r"[\w:][\w.:+-]{0,254}", re.ASCII)
_USER_PATTERN: Final = re.compile(r"\w[\w.@+-]{0,254}", re.ASCII)
"""Neither a host nor a user may look like an option, or mean anything to the shell that runs a `ProxyCommand`."""

_OVERRIDES: Final = {
    "clearallforwardings": "yes", "permitlocalcommand": "no", "remotecommand": "none", "sessiontype": "default",
    "stdinnull": "no", "forkafterauthentication": "no",
}  # fmt: skip
"""Turns off what a configuration sets up for interactive use. Older clients do not know all of these options."""
_DEFAULTS: Final = {"connecttimeout": "30", "serveraliveinterval": "15"}

SshHost = tuple[str, int | None]
"""A host name or alias, and a port or `None` for the configured port."""


class ProgramResult(NamedTuple):
    """The exit status and the output of a local program."""

    status: int
    stdout: str
    stderr: str


@dataclass(frozen=True, slots=True)
class SshClient:
    """The credentials with which `ssh` runs.

    Attributes:
        directory: A directory with `known_hosts`, keys named `id_*` and an optional `config` file, which replaces
            `~/.ssh`. With `None`, `ssh` uses the user's own files.
        key: A private key to use instead of those in the directory.
        user: A user name that overrides the configured one.
        is_single_user: Whether all work belongs to the user who runs this process. If not, a directory's configuration
            cannot turn off the host key check, and an agent is used only if that configuration names it.
    """

    directory: Path | None = None
    key: Path | None = None
    user: str = ""
    is_single_user: bool = False

    async def resolve(self, host: SshHost) -> SshDestination:
        """Return the effective configuration for a host, without connecting to it.

        Raises:
            UnavailableError: If `ssh` is missing, or the host, the user, the key or the configuration is invalid.
        """
        name, port = host
        if not _HOST_PATTERN.fullmatch(name):
            raise UnavailableError(f"{name[:100]!r} is not a valid SSH host name")
        if self.user and not _USER_PATTERN.fullmatch(self.user):
            raise UnavailableError(f"{self.user[:100]!r} is not a valid SSH user name")
        arguments = [*self._build_credential_arguments(), *(["-l", self.user] if self.user else [])]
        arguments += [*(["-p", str(port)] if port else []), "--", name]
        result = await run_program(["ssh", "-G", "-T", *arguments])
        if result.status:
            raise UnavailableError(f"the SSH configuration for {name} is invalid: {quote_output(result.stderr)}")
        options: dict[str, list[str]] = {}
        for option, _, value in (line.partition(" ") for line in result.stdout.splitlines()):
            options.setdefault(option, []).append(value)
        return SshDestination(self, host, arguments, options)

    def _build_credential_arguments(self) -> list[str]:
        try:
            if self.key is not None and self.key.stat().st_mode & 0o077:
                raise UnavailableError(f"WARRENER_SSH_KEY: other users can access {self.key}; run chmod 600 on it")
        except OSError as error:
            raise UnavailableError(f"WARRENER_SSH_KEY: {self.key} cannot be read: {error.strerror}") from None
        if self.directory is None:
            return ["-i", str(self.key), "-oIdentitiesOnly=yes"] if self.key else []
        # A file is needed, because `ssh` passes -F on to the process for a jump host, but no other option.
        text = self._build_config(self.directory.absolute())
        file = get_control_dir() / f"{compute_digest(text)}.config"
        if not file.exists():
            write_private_file(file, text)
        return ["-F", str(file)]

    def _build_config(self, directory: Path) -> str:
        """Return a configuration that uses a directory in place of `~/.ssh`. The first value of each option wins."""
        found = [self.key] if self.key else sorted(key for key in directory.glob("id_*") if key.suffix != ".pub")
        keys = found or [directory / "id_ed25519"]  # Without any IdentityFile, `ssh` would try those in ~/.ssh.
        link = get_control_dir() / f"{compute_digest(directory)}.include"  # Versions differ in how Include is escaped.
        try:
            with suppress(FileExistsError):
                link.symlink_to(directory / "config")
        except OSError as error:
            raise UnavailableError(f"{link} cannot be written: {error.strerror}") from error
        lines = [
            "" if self.is_single_user else "StrictHostKeyChecking yes",
            "IdentitiesOnly yes" if self.key else "",
            f"Include {link}",
            "Host *",
            "UserKnownHostsFile " + _quote(str(directory / "known_hosts").replace("%", "%%")),
            *("IdentityFile " + _quote(str(key.absolute()).replace("%", "%%")) for key in keys),
            "" if self.is_single_user else "IdentityAgent none",
        ]
        return "".join(f"{line}\n" for line in lines if line)


@dataclass(frozen=True, slots=True)
class SshDestination:
    """A host and its effective configuration.

    Attributes:
        client: The credentials.
        host: The host as the user named it.
        arguments: The arguments of `ssh` that select the credentials and the host.
        options: The output of `ssh -G`, by lower-case option name.
    """

    client: SshClient
    host: SshHost
    arguments: Sequence[str]
    options: Mapping[str, Sequence[str]]

    def get(self, option: str) -> str:
        """Return the value of an option, or an empty string if it is not set."""
        value = self.options.get(option, [""])[0]
        return "" if value == "none" else value

    @property
    def address(self) -> str:
        """The host as `[USER@]HOST[:PORT]`, for Warrener's commands."""
        name, port = self.host
        user = f"{self.client.user}@" if self.client.user else ""
        return user + (f"[{name}]" if ":" in name else name) + (f":{port}" if port else "")

    @property
    def proxy(self) -> str:
        """The jump hosts or the proxy command, or an empty string for a direct connection."""
        return self.get("proxyjump") or self.get("proxycommand")

    @property
    def login_id(self) -> str:
        """A name that is the same for all aliases of one account with one set of credentials."""
        account = [self.get(option) for option in ("user", "hostname", "port")]
        return compute_digest(self.client.directory, self.client.key, account, self.proxy)

    @property
    def known_hosts_name(self) -> str:
        """The name under which `ssh` looks up the host's key."""
        name = self.get("hostname")
        port = int(self.get("port"))
        return self.get("hostkeyalias") or (name if port == DEFAULT_SSH_PORT else f"[{name}]:{port}")

    @property
    def known_hosts_files(self) -> list[Path]:
        """The files with trusted host keys, starting with the one that `ssh` writes."""
        text = f"{self.get('userknownhostsfile')} {self.get('globalknownhostsfile')}".strip()
        return [Path(name).expanduser() for name in re.split(r" (?=[/~])", text)]  # `ssh -G` does not quote spaces.

    def build_argv(self, *options: str, has_tty: bool = False) -> list[str]:
        """Return an `ssh` command line that ends with the host. It forwards nothing."""
        overrides = [f"-o{name}={value}" for name, value in _OVERRIDES.items() if name in self.options]
        defaults = [f"-o{name}={value}" for name, value in _DEFAULTS.items() if self.get(name) in ("", "0")]
        return ["ssh", *options, "-a", "-x", "-t" if has_tty else "-T", *overrides, *defaults, *self.arguments]

    async def list_host_keys(self) -> list[str]:
        """Return the trusted keys of the host, each as its type and its Base64 text."""
        keys = []
        for file in filter(os.path.isfile, self.known_hosts_files):
            found = await run_program(["ssh-keygen", "-F", self.known_hosts_name, "-f", str(file)])
            keys += [" ".join(line.split()[1:3]) for line in found.stdout.splitlines() if line[:1] not in "#@"]
        return keys

    async def hash_credentials(self) -> str:
        """Return a digest that changes with the configuration, keys, certificates, agent or trusted host keys."""
        names = [*self.options.get("identityfile", ()), *self.options.get("certificatefile", ())]
        files = [*self.known_hosts_files, *(Path(name + end) for name in names for end in ("", "-cert.pub"))]
        parts: list[object] = [self.options]
        for file in files:
            with suppress(OSError, RuntimeError):
                parts.append(file.expanduser().read_bytes())
        agent = self.options.get("identityagent", ["SSH_AUTH_SOCK"])[0]
        socket = os.environ.get(agent.removeprefix("$"), agent)
        if "/" in socket:
            with suppress(UnavailableError):
                parts.append((await run_program(["ssh-add", "-L"], {"SSH_AUTH_SOCK": socket})).stdout)
        return compute_digest(*parts)

    async def run_unattended(self, *options: str) -> ProgramResult:
        """Connect with these options. Prompts fail, unless the user has set up a program that answers all of them."""
        if self.client.is_single_user and os.environ.get("SSH_ASKPASS_REQUIRE") == "force":
            return await run_program(self.build_argv(*options, "-oNumberOfPasswordPrompts=1"))
        env = {
            "SSH_ASKPASS": str(Path(__file__).with_name("askpass.sh")),
            "SSH_ASKPASS_REQUIRE": "force",
            "DISPLAY": os.environ.get("DISPLAY") or "none",  # Before OpenSSH 8.4, this enables SSH_ASKPASS.
        }
        return await run_program(self.build_argv(*options, "-oBatchMode=yes"), env)


async def run_program(argv: Sequence[str], env: Mapping[str, str] | None = None) -> ProgramResult:
    """Run one of OpenSSH's programs without a terminal, with additional variables, for up to `LOGIN_TIMEOUT_S`.

    Raises:
        UnavailableError: If the program cannot be started.
    """
    variables = {**os.environ, **(env or {})}
    if variables.get("SHELL", "").endswith(("/nologin", "/false")):  # `ssh` starts proxies with this shell.
        variables["SHELL"] = "/bin/sh"
    try:
        # Pipes would stay open for as long as a background connection or its proxy runs.
        with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile("ab+") as stderr:
            process = await asyncio.create_subprocess_exec(
                *argv, stdin=DEVNULL, stdout=stdout, stderr=stderr, env=variables, start_new_session=True
            )
            try:
                await asyncio.wait_for(process.wait(), LOGIN_TIMEOUT_S)
            except TimeoutError:
                stderr.write(f"\n{argv[0]} timed out after {LOGIN_TIMEOUT_S:g} s".encode())
            finally:
                if process.returncode is None:
                    with suppress(OSError):
                        os.killpg(process.pid, signal.SIGKILL)
                status = await process.wait()
            stdout.seek(0)
            stderr.seek(0)
            return ProgramResult(status, os.fsdecode(stdout.read()), stderr.read().decode(errors="replace"))
    except OSError as error:
        remedy = "; install the OpenSSH client (openssh-client)" if isinstance(error, FileNotFoundError) else ""
        raise UnavailableError(f"{argv[0]} cannot be started: {error.strerror}{remedy}") from error


async def run_in_foreground(argv: Sequence[str]) -> int:
    """Run `ssh` as a separate foreground job of the terminal, as a shell would, and return its exit status.

    When `ssh` goes to the background, the process for its jump host stays in the original process group. In the
    caller's group, it would be killed when the terminal closes, or by a later Ctrl-C.
    """
    with ExitStack() as stack:
        is_foreground = False
        with suppress(OSError):
            terminal = os.open(os.ctermid(), os.O_RDWR)
            stack.callback(os.close, terminal)
            is_foreground = os.tcgetpgrp(terminal) == os.getpgrp()
        if not is_foreground:
            return await (await asyncio.create_subprocess_exec(*argv)).wait()
        # Taking the terminal back raises SIGTTOU. The job inherits the mask, because nothing could resume it.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU, signal.SIGTSTP})
        stack.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        process = await asyncio.create_subprocess_exec(*argv, process_group=0)
        try:
            with suppress(OSError):
                os.tcsetpgrp(terminal, process.pid)
                os.killpg(process.pid, signal.SIGCONT)  # It is stopped if it has already tried to read.
            return await process.wait()
        finally:
            with suppress(OSError):
                os.tcsetpgrp(terminal, os.getpgrp())


def quote_output(output: str) -> str:
    """Return the end of a program's error output as one quoted line, without the debug messages of `ssh`."""
    lines = [line.strip() for line in output.splitlines() if not DEBUG_PREFIX.match(line) and re.search(r"\w", line)]
    kept = lines[-1:]
    for line in reversed(lines[:-1]):
        if len(" ".join([line, *kept])) > _MAX_QUOTED_CHARS:
            break
        kept.insert(0, line)
    text = "".join(filter(str.isprintable, " ".join(kept)[-_MAX_QUOTED_CHARS:]))
    return f'"{text.removesuffix(".")}"' if text else "no message"


def get_control_dir() -> Path:
    """Return the private directory in which all processes of this user share connections and record failed logins.

    It does not depend on the environment, and its path is short enough for sockets and free of spaces.

    Raises:
        UnavailableError: If no such directory can be created.
    """
    name = f"warrener-ssh-{os.geteuid()}"
    for parent in ("/tmp", "/var/tmp", "/dev/shm"):  # noqa: S108 - the owner and the mode are checked
        with suppress(OSError):
            directory = Path(parent, name)
            directory.mkdir(mode=0o700, exist_ok=True)
            found = directory.lstat()
            if stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077:
                return directory
    raise UnavailableError(f"cannot create the private directory {name} in /tmp; remove it if it exists")


def write_private_file(file: Path, text: str) -> None:
    """Replace a file atomically. Raises `UnavailableError` on failure."""
    try:
        with tempfile.NamedTemporaryFile(dir=file.parent, delete=False) as new:
            new.write(os.fsencode(text))
        Path(new.name).replace(file)
    except OSError as error:
        raise UnavailableError(f"{file} cannot be written: {error.strerror}") from error


def compute_digest(*parts: object) -> str:
    """Return a short digest of some values, for use in a file name."""
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:24]


def _quote(text: str) -> str:
    return '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'
