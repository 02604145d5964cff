"""The servers that a campaign's projects share, and the `warrener` commands that their user runs."""

from __future__ import annotations

import json
import os
import secrets
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

import psutil

from tests.support.account import get_ordinary_account
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import HOST, ManagedProcess, ServerError, find_free_port
from tests.support.servers.reaper import HOME_VARIABLE
from tests.support.servers.s3 import MinioServer
from tests.support.servers.sshd import SshServer
from tests.support.slurm import get_shared_slurm

SERVERS = ("up", "embedded", "remote", "bucket")
_PROJECT_VARIABLE = "TEST_PROJECT_ROOT"
_POLL_S = 0.02
_LAB_GID = 54_321


@dataclass(frozen=True)
class Options:
    """Where and as whom the projects run.

    Attributes:
        server: With `up`, nine of ten projects share one `warrener up`, and the others use embedded servers. `remote`
            is a gateway that does not read the user's directories. `bucket` is a fleet with `storage` in MinIO.
        target: `ssh`, `slurm` and `slurm+ssh` start private servers. Any other value is passed to `--target`.
        gateway: The URL of an existing gateway to use instead of `server`.
        profile: Passed to `--profile`.
        config: The text of each project's `warrener.toml`.
        env: Additional environment variables, such as a token.
        as_ordinary_user: Whether commands and local servers run without privileges. This needs root.
        has_switches: Whether jobs see this machine's temporary directory, which failures and interruptions need.
        python: The interpreter whose Warrener is tested, unless `as_ordinary_user` is set.
        timeout_s: The time after which a command counts as stuck.
    """

    server: str = "up"
    target: str = ""
    gateway: str = ""
    profile: str = ""
    config: str = ""
    env: Mapping[str, str] = field(default_factory=dict)
    as_ordinary_user: bool = False
    has_switches: bool = True
    python: str = sys.executable
    timeout_s: float = 180


@contextmanager
def use_umask(umask: int) -> Iterator[None]:
    previous = os.umask(umask)
    try:
        yield
    finally:
        os.umask(previous)


class Command:
    """A command that the launcher has started."""

    def __init__(self, replies_fd: int, log: Path, timeout_s: float) -> None:
        self._replies_fd, self._log, self._timeout_s = replies_fd, log, timeout_s
        self._pid = self._read_number()
        self.exit_code: int | None = None
        self.output = ""

    def wait(self, until: Callable[[], bool] = bool) -> bool:
        """Wait until the command ends or the condition holds. Return `False` after the timeout."""
        deadline_s = time.monotonic() + self._timeout_s
        while self.exit_code is None and not until() and time.monotonic() < deadline_s:
            if select.select([self._replies_fd], [], [], _POLL_S)[0]:
                self.exit_code = self._read_number()
        self.output = self._log.read_text(errors="replace")
        return self.exit_code is not None or until()

    def send_signal(self, number: signal.Signals) -> None:
        if self.exit_code is None:
            with suppress(ProcessLookupError):
                os.kill(self._pid, number)

    def press_ctrl_c(self) -> None:
        """Interrupt the command together with its children, as a terminal does."""
        if self.exit_code is None:
            with suppress(ProcessLookupError):
                os.killpg(self._pid, signal.SIGINT)

    def _read_number(self) -> int:
        line = b""
        while not line.endswith(b"\n"):
            if not (byte := os.read(self._replies_fd, 1)):
                raise ServerError("the launcher has exited")
            line += byte
        return int(line)


class Installation(ExitStack):
    """Starts the servers that the options ask for. It runs one command at a time.

    Attributes:
        directory: Contains the projects, the user's home directory and the servers' files.
        state: The state directory of the shared server.
        run_options: The options that every `warrener run` gets.
        lab_gid: A group of the user. It is not the primary one, if this process can arrange that.
        keeps_files: Whether `directory` remains after the exit.
    """

    def __init__(self, options: Options) -> None:
        super().__init__()
        self.options = options
        self.directory = Path(tempfile.mkdtemp(prefix="warrener-files-"))
        self.state = self.directory / "server/state"
        self.run_options = ["--profile", options.profile] if options.profile else []
        self.keeps_files = False
        self.lab_gid = _LAB_GID if os.geteuid() == 0 else max({*os.getgroups()} - {os.getegid()}, default=os.getegid())
        self.is_local = options.server in ("up", "embedded") and not options.gateway
        self._account = get_ordinary_account() if options.as_ordinary_user else None
        self._python = str(self._account.python) if self._account else options.python
        self._env = {
            "HOME": str(self.directory / "home"),
            HOME_VARIABLE: os.environ.get(HOME_VARIABLE, ""),
            "PATH": f"{Path(self._python).parent}:/usr/local/bin:/usr/bin:/bin",
            "LANG": "C.UTF-8",
            "COLUMNS": "1000",
            "WARRENER_LOAD_THROTTLE": "false",
            **options.env,
        }
        self._client_env: dict[str, str] = {}
        self._server_env: dict[str, str] = {}
        self._server: ManagedProcess | None = None
        self._command: Command | None = None
        self._help: dict[tuple[str, ...], str] = {}

    def __enter__(self) -> Self:
        self.callback(lambda: self.keeps_files or shutil.rmtree(self.directory, ignore_errors=True))
        self.enter_context(use_umask(0o022))
        try:
            self.directory.chmod(0o755)
            for name in ("home", "server", "target"):
                (self.directory / name).mkdir()
                self.give_to_user(self.directory / name)
            self._start_target()
            self._start_launcher()
            if self.options.gateway:
                self._client_env = {"WARRENER_GATEWAY": self.options.gateway}
            elif self.options.server == "bucket":
                self._start_fleet()
            elif self.options.server == "remote":
                self._start_remote_gateway()
            elif self.options.server == "up":
                self._client_env = self._server_env = {"WARRENER_STATE": str(self.state)}
                self._start_server()
        except BaseException:
            self.close()
            raise
        return self

    def give_to_user(self, path: Path) -> None:
        """Make the user the owner of a file, and of its parents below `directory`."""
        for each in (path, *path.parents):
            if self._account and self.directory in each.parents and each.stat().st_uid != self._account.uid:
                os.chown(each, self._account.uid, -1)

    def start(self, arguments: Sequence[str], root: Path, *, is_embedded: bool = False, **env: str) -> Command:
        """Start a command in a project's directory, with the shared server unless `is_embedded` is set.

        The command inherits this process's umask.
        """
        self._end_command()
        (log := self.directory / "command.log").unlink(missing_ok=True)
        log.touch()
        self.give_to_user(log)
        env = self._env | ({_PROJECT_VARIABLE: str(root)} if is_embedded else self._client_env) | env
        umask = os.umask(0o022)
        os.umask(umask)
        request = {"arguments": arguments, "cwd": str(root), "env": env, "log": str(log), "umask": umask}
        assert self._launcher.stdin
        assert self._launcher.stdout
        os.write(self._launcher.stdin.fileno(), json.dumps(request).encode() + b"\n")
        self._command = Command(self._launcher.stdout.fileno(), log, self.options.timeout_s)
        return self._command

    def get_help(self, *command: str) -> str:
        if command not in self._help:
            self._help[command] = self._call(*command, "--help")
        return self._help[command]

    def kill_server(self, embedded_root: Path | None) -> None:
        """Kill a project's embedded server, or else kill and restart the shared one. The jobs survive."""
        if embedded_root:
            for process in _list_processes(embedded_root):
                with suppress(psutil.Error):
                    if any(word.endswith(".embedded") for word in process.cmdline()):
                        process.kill()
        elif self._server:
            os.kill(self._server.pid, signal.SIGKILL)
            self._server.reap()
            self._start_server()

    def stop_project(self, root: Path, *, is_embedded: bool, has_failed: bool) -> None:
        """End what a scenario has left running."""
        self._end_command()
        if is_embedded:
            for process in _list_processes(root):
                with suppress(psutil.Error):
                    process.kill()
        elif has_failed:
            self.start(["cancel", "last"], root).wait()

    def _end_command(self) -> None:
        if self._command:
            self._command.send_signal(signal.SIGKILL)
            self._command.wait()

    def _call(self, *arguments: str, **env: str) -> str:
        command = self.start(arguments, self.directory / "home", is_embedded=False, **env)
        if not command.wait() or command.exit_code:
            raise ServerError(f"warrener {' '.join(arguments)} has failed: {command.output}")
        return command.output

    def _wrap(self, env: Mapping[str, str], *arguments: object) -> list[str]:
        """Return a command line that runs Python as the user, with exactly these variables."""
        argv = [
            "env",
            "-i",
            *(f"{name}={value}" for name, value in env.items()),
            self._python,
            "-P",
            *map(str, arguments),
        ]
        return self._account.wrap_command(*argv, extra_gid=self.lab_gid) if self._account else argv

    def _start_launcher(self) -> None:
        argv = self._wrap(self._env, Path(__file__).with_name("launcher.py"))
        pipe = subprocess.PIPE
        self._launcher = self.enter_context(subprocess.Popen(argv, stdin=pipe, stdout=pipe, cwd=self.directory))
        self.callback(self._end_command)

    def _start_target(self) -> None:
        target, remote = self.options.target, self.directory / "target"
        slurm_env = get_shared_slurm().env if target in ("slurm", "slurm+ssh") else {}
        self._env |= slurm_env
        if target in ("ssh", "slurm+ssh"):
            variables = " ".join(f"{name}={value}" for name, value in {"HOME": remote, **slurm_env}.items())
            sshd = SshServer(remote / "sshd", user=self._account.name if self._account else "", SetEnv=variables)
            self.callback(sshd.stop)
            sshd.start()
            for path in sshd.client.iterdir():
                self.give_to_user(path)
            self._env |= {"WARRENER_SSH": str(sshd.client), "WARRENER_TARGET_PYTHON": self._python}
            target = f"{target}://{HOST}:{sshd.port}"
        self.run_options += ["--target", target] if target else []

    def _start_server(self) -> None:
        argv = self._wrap(self._env | self._server_env, "-m", "warrener_services.cli", "up", "--slots", 4)
        log = self.directory / "server/up.log"
        offset = log.stat().st_size if log.exists() else 0
        with use_umask(0o022):
            self._server = ManagedProcess.start("warrener up", argv, log=log, cwd=log.parent)
        self.callback(self._server.stop)
        self._server.wait_until(lambda: b"  gateway" in log.read_bytes()[offset:], timeout_s=self.options.timeout_s)

    def _start_remote_gateway(self) -> None:
        url, admin_token = f"http://{HOST}:{find_free_port()}", secrets.token_hex(24)
        self._server_env = {
            "HOME": str(self.state.parent),
            "WARRENER_STATE": str(self.state),
            "WARRENER_LISTEN": url,
            "WARRENER_TOKEN": admin_token,
            "WARRENER_TRUST_WORKFLOW_DIRECTORIES": "false",
        }
        self._start_server()
        self._client_env = {"WARRENER_GATEWAY": url, "WARRENER_TOKEN": admin_token}
        self._call("admin", "set", "project/lab", "members={ada: submitter}")
        created = self._call("auth", "tokens", "create", "laptop", "--user", "ada", "--json")
        self._client_env["WARRENER_TOKEN"] = json.JSONDecoder().raw_decode(created, created.index("{"))[0]["token"]

    def _start_fleet(self) -> None:
        minio = MinioServer(self.directory / "minio")
        self.callback(minio.stop)
        minio.start()
        settings = {
            **minio.env,
            "WARRENER_STORAGE": f"{minio.create_bucket().url}/runs",
            "WARRENER_STAGE_ROOTS": str(self.directory),
            "WARRENER_SLOTS": "4",
        }
        fleet = self.enter_context(LocalInstallation(self.state.parent, database="sqlite", settings=settings))
        for service in ("scheduler", "gateway", "data_staging", "job_submission"):
            # Each service has its own disk, so that files can pass only through the bucket.
            disk = str(self.directory / "disks" / service)
            fleet.run(service, [self.options.python, "-m", f"warrener_services.{service}"], WARRENER_SITE_ROOT=disk)
        fleet.wait_until("gateway", (self.state / "gateway.sock").exists)
        self._client_env = {"WARRENER_GATEWAY": f"unix:{self.state}/gateway.sock"}


def _list_processes(root: Path) -> list[psutil.Process]:
    """Return the embedded server of a project and its jobs, which have inherited a variable from the command."""
    processes = psutil.process_iter(["environ"])
    return [process for process in processes if (process.info["environ"] or {}).get(_PROJECT_VARIABLE) == str(root)]
