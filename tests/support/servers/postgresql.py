"""A private PostgreSQL server with fsync enabled and its own directory. By default it listens only on 127.0.0.1."""

from __future__ import annotations

import hashlib
import hmac
import itertools
import os
import pwd
import re
import shutil
import signal
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from tests.support.servers.process import (
    LOOPBACK,
    ManagedProcess,
    NetworkLocation,
    ServerError,
    find_free_port,
    find_program,
    run_command,
)
from tests.support.waiting import wait_until_sync

USER = "warrener"
PASSWORD = "burrows"
POSTGRESQL_18 = Path(__file__).parents[3] / ".warrener/postgresql18/bin"
_PACKAGE = "postgresql"


class PostgreSQLServer:
    """A PostgreSQL server that can be killed or stopped, and restarted with the same data.

    PostgreSQL refuses to run as root. If the tests run as root, the directory is therefore handed to the user
    `postgres` (or `nobody`), who must be able to reach it. `programs` is the directory of another version.
    """

    def __init__(self, directory: Path, location: NetworkLocation = LOOPBACK, programs: Path | None = None) -> None:
        self.directory, self.location = directory, location
        self._programs = programs
        self.port = find_free_port()
        self._user = _get_unprivileged_user()
        self._server: ManagedProcess | None = None
        self._numbers = itertools.count(1)

    @property
    def url(self) -> str:
        return self.get_url("warrener")

    def get_url(self, database: str) -> str:
        return f"postgresql://{USER}:{PASSWORD}@{self.location.address}:{self.port}/{database}"

    def start(self) -> None:
        fresh = not self._data.exists()
        if fresh:
            self._init_data_dir()
        command = [
            self._find_server_binary("postgres"), "-D", self._data, "-h", self.location.address, "-p", str(self.port),
            "-c", "unix_socket_directories=", "-c", "max_connections=200", "-c", "log_min_messages=warning",
        ]  # fmt: skip
        log = self.directory / "postgresql.log"
        self._server = ManagedProcess.start(
            "PostgreSQL", command, log=log, cwd=self.directory, user=self._user, location=self.location
        )
        self._server.wait_until(self._is_ready)
        if fresh:
            self.sql("CREATE DATABASE warrener")

    def stop(self) -> None:
        if self._server is not None:
            # SIGINT is PostgreSQL's fast shutdown: it rolls back, writes a checkpoint and exits.
            self._server.stop(number=signal.SIGINT)

    def kill(self) -> None:
        """Kill the server as a power cut would. `start` then recovers from the data on disk."""
        if self._server is not None:
            self._server.kill()

    def restart(self) -> None:
        """Restart the server with the same data. Open connections are lost."""
        self.stop()
        self.start()

    def pause(self) -> None:
        """Freeze the server. Connections stay open but get no response."""
        self._get_process().freeze()

    def unpause(self) -> None:
        """Resume a frozen server."""
        self._get_process().thaw()

    def start_as_standby(self, primary: PostgreSQLServer) -> None:
        """Discard this server's data, copy that of `primary`, and start to replicate from it."""
        self.kill()
        shutil.rmtree(self._data, ignore_errors=True)
        self.directory.mkdir(parents=True, exist_ok=True)
        if self._user is not None:
            shutil.chown(self.directory, self._user)
        command = [
            _find_binary("pg_basebackup"), "-D", self._data, "-d", primary.url, "--write-recovery-conf",
            "--checkpoint=fast", "--no-sync", "--no-manifest",
        ]  # fmt: skip
        log = self.directory / "basebackup.log"
        ManagedProcess.start("pg_basebackup", command, log=log, cwd=self.directory, user=self._user).wait()
        self.start()

    def create_database(self, name: str = "") -> str:
        """Create an empty database, with a generated name by default, and return its URL. This takes about 0.1 s."""
        name = name or f"warrener_{next(self._numbers)}"
        self.sql(f'CREATE DATABASE "{name}"')
        return self.get_url(name)

    def drop_database(self, url: str) -> None:
        """Drop a database that `create_database` created, and terminate the connections to it."""
        self.sql(f'DROP DATABASE IF EXISTS "{url.rpartition("/")[2]}" WITH (FORCE)')

    def sql(self, statement: str, database: str = "postgres") -> str:
        """Run one statement as the superuser, and return the output of psql."""
        flags = ["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1"]
        command = [str(_find_binary("psql")), *flags, "-c", statement, self.get_url(database)]
        return run_command(command, description=f"psql on {statement!r}")

    @property
    def _data(self) -> Path:
        return self.directory / "data"

    def _find_server_binary(self, name: str) -> Path:
        return self._programs / name if self._programs else _find_binary(name)

    def _get_process(self) -> ManagedProcess:
        if self._server is None:
            raise ServerError("this PostgreSQL server has not been started")
        return self._server

    def _is_ready(self) -> bool:
        command = [
            str(_find_binary("pg_isready")),
            "-q",
            "-h",
            self.location.address,
            "-p",
            str(self.port),
            "-d",
            "postgres",
        ]
        return subprocess.run(command, check=False, timeout=10).returncode == 0

    def _init_data_dir(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        password = self.directory / "password"
        password.write_text(_hash_password() + "\n")
        if self._user is not None:
            shutil.chown(self.directory, self._user)
            shutil.chown(password, self._user)
        command = [
            self._find_server_binary("initdb"), "-D", self._data, "-U", USER, f"--pwfile={password}",
            "--auth=scram-sha-256", "--encoding=UTF8", "--locale=C", "--no-sync", "--no-instructions",
        ]  # fmt: skip
        initdb = ManagedProcess.start(
            "initdb", command, log=self.directory / "initdb.log", cwd=self.directory, user=self._user
        )
        initdb.wait_until(lambda: not initdb.running)
        if initdb.returncode != 0:
            text = initdb.log.read_text(errors="replace").strip()
            raise ServerError(f"initdb failed in {self.directory} (can {self._user} reach that folder?): {text}")
        with (self._data / "pg_hba.conf").open("a") as rules:
            rules.write("host all all samenet scram-sha-256\n")  # Allow clients on other virtual hosts.
            rules.write("host replication all samenet scram-sha-256\n")


class PostgreSQLPair:
    """A primary with a synchronous standby. `url` lists both, in the format of `WARRENER_STORE`."""

    def __init__(self, primary: PostgreSQLServer, standby: PostgreSQLServer) -> None:
        self.primary, self.standby = primary, standby
        hosts = ",".join(f"{server.location.address}:{server.port}" for server in (primary, standby))
        self.url = f"postgresql://{USER}:{PASSWORD}@{hosts}/warrener"

    def start(self) -> None:
        self.primary.start()
        self.rebuild_standby()

    def stop(self) -> None:
        self.standby.kill()
        self.primary.kill()

    def promote(self) -> None:
        """Promote the standby, which then commits alone. `standby` is now the old primary, which is left as it is."""
        self.primary, self.standby = self.standby, self.primary
        self._set_standby_names("")
        self.primary.sql("SELECT pg_promote()")

    def rebuild_standby(self) -> None:
        """Create the standby from a copy of the primary, and wait until it is synchronous."""
        self.standby.start_as_standby(self.primary)
        self._set_standby_names("*")
        query = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming'"
        wait_until_sync(lambda: self.primary.sql(query))

    def _set_standby_names(self, names: str) -> None:
        self.primary.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        self.primary.sql("SELECT pg_reload_conf()")


@contextmanager
def run_pgbouncer(url: str, **settings: object) -> Iterator[str]:
    """Run PgBouncer in front of a database, and yield the URL that leads through it."""
    target, port = urlsplit(url), find_free_port()
    with TemporaryDirectory(prefix="warrener-pgbouncer-") as name:
        directory, user = Path(name), _get_unprivileged_user()
        login = f"host={target.hostname} port={target.port} user={target.username} password={target.password}"
        settings = {
            "listen_addr": "127.0.0.1",
            "listen_port": port,
            "unix_socket_dir": "",
            "auth_type": "any",
        } | settings
        lines = ["[databases]", f"* = {login}", "[pgbouncer]", *(f"{key} = {value}" for key, value in settings.items())]
        (directory / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
        directory.chmod(0o755)
        program = find_program("pgbouncer", package="pgbouncer", search_dirs=[Path("/usr/sbin")])
        log = directory / "log"
        process = ManagedProcess.start("PgBouncer", [program, "pgbouncer.ini"], log=log, cwd=directory, user=user)
        try:
            process.wait_until(lambda: "process up" in log.read_text())
            yield f"postgresql://{target.username}@127.0.0.1:{port}{target.path}"
        finally:
            process.kill()


def _find_binary(name: str) -> Path:
    versions = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=_parse_version, reverse=True)
    return find_program(name, package=_PACKAGE, search_dirs=versions)


def _parse_version(directory: Path) -> int:
    number = re.match(r"\d+", directory.parent.name)
    return int(number.group()) if number else 0


def _hash_password() -> str:
    """Return a SCRAM verifier (RFC 5803) with one iteration. asyncpg computes the usual 4,096 slowly at every login."""
    salt = b"salt"
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), salt, 1)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    return (b"SCRAM-SHA-256$1:%b$%b:%b" % tuple(map(b64encode, (salt, stored_key, server_key)))).decode()


def _get_unprivileged_user() -> str | None:
    if os.geteuid() != 0:
        return None
    names = {entry.pw_name for entry in pwd.getpwall()}
    return next(name for name in ("postgres", "nobody") if name in names)
