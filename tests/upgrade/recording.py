"""Records an installation with unfinished runs of the workflows in `project/`, and loads it again.

A recording is a dump of the database, and a JSON object with the project's files, its keys, its file store, the
journals and the spools. It has no attempt directories, so the running job counts as lost, and it has the directory
`uploaded/` only as an upload. Placeholders stand for what depends on the machine. The keys protect nothing else.
`scripts/freeze` runs this module.
"""

from __future__ import annotations

import hashlib
import json
import re
import select
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory

import asyncpg

from tests.support.isolation import isolate_process
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.terminal import Terminal, wait_until_ready
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.core.system.host import get_host_name
from warrener_services.control_plane.db import migrations

RELEASES = Path(__file__).with_name("releases")
# `warrener up` ignores WARRENER_STORE, but it is the cheapest way to run all services on PostgreSQL.
_UP = """
import os, select, sys, time
time.sleep = lambda seconds: select.select([], [], [], seconds)  # The real one fails under libfaketime 0.9.10.
from warrener.config.settings import Settings
from warrener.worker.persistence.spool import WorkerStorage
from warrener_services.cli.__main__ import main
from warrener_services.control_plane.db import postgresql
# Under libfaketime, PostgreSQL's signal handlers see the real date, so its timeouts expire at random.
postgresql._SHORT_QUERY_SETTINGS["idle_in_transaction_session_timeout"] = "0"
Settings.store_url = sys.argv.pop()
put = WorkerStorage.put
async def put_and_crash(self, entries):
    await put(self, entries)
    if "CRASH_AFTER_SPOOLING" in os.environ and "crash_after_spooling" in repr(entries):
        os._exit(9)
WorkerStorage.put = put_and_crash
main()
"""
_RECORDED_STATES = {
    "words.yaml": ("total", "running", 1),
    "squares.py": ("approve", "deferred", 0),
    "approval.yaml": ("ship", "deferred", 0),
    "retry.yaml": ("flaky", "waiting", 1),
    "login.yaml": ("connect", "deferred", 0),
}
"""The task, state and attempt at which each workflow is recorded."""
_PACKAGE_HISTORY = "@PACKAGE_HISTORY@"
_RECORDED_FILES = (
    *("*.yaml", "*.py", "*.txt", "texts/*", "state/keys/*", "state/site/site-id", "state/site/format"),
    *("state/site/store/*/*/*", "state/site/journals/**/*", "state/site/spool/*/journal"),
)


def hash_migrations() -> dict[str, str]:
    """Return the SHA-256 of every migration."""
    scripts = [*migrations.list_scripts("sqlite"), *migrations.list_scripts("postgresql")]
    return {f"{path.parent.name}/{path.name}": hashlib.sha256(path.read_bytes()).hexdigest() for path in scripts}


class Installation:
    """A project whose database is on PostgreSQL if a URL is given, and otherwise in its state directory."""

    def __init__(self, directory: Path, postgresql_url: str = "") -> None:
        self.directory, self._postgresql_url = directory, postgresql_url
        directory.mkdir()
        self.terminal = Terminal.create(
            directory, WARRENER_HOST="laptop", WARRENER_SHARDS="1", WARRENER_STOP_TIMEOUT="5s"
        )
        self._name, self.database = "postgresql" if postgresql_url else "sqlite", directory / "state/warrener.db"
        self._placeholders = {
            "@PROJECT@": str(directory),
            "@PYTHON@": f"{get_host_name()}:{sys.executable}",
            ":@INODE@": f":{directory.stat().st_ino}",
        }
        environment = hashlib.sha256(json.dumps(["default", "", sys.prefix, "True"]).encode())
        self._package_history = directory / f"state/site/packages/{environment.hexdigest()[:32]}.json"

    @contextmanager
    def serve(self, **variables: str) -> Iterator[Client]:
        """Run all services with some further environment variables, and yield a client."""
        url = self._postgresql_url or f"sqlite:///{self.database}"
        with subprocess.Popen(
            [sys.executable, "-P", "-c", _UP, "up", "--slots=4", url],
            cwd=self.directory,
            env=self.terminal.environment | variables,
            stdout=subprocess.PIPE,
            text=True,
        ) as up:
            try:
                wait_until_ready(up)
                with Client(f"unix:{self.directory}/state/gateway.sock") as client:
                    yield client
            finally:
                up.send_signal(signal.SIGINT)
                up.communicate()

    def record(self, release: Path) -> None:
        """Start the runs, stop the services, and write the recording into a release's directory."""
        shutil.copytree(Path(__file__).with_name("project"), self.directory, dirs_exist_ok=True)
        with self.serve() as client:
            self.terminal.check_output("deploy", "nightly.yaml", "prices.py")
            self.terminal.check_output("deploy", "uploaded/upload.yaml", "--dir", "uploaded")
            self.terminal.run("admin", "set", "secret/token", typed="recorded-password").check_returncode()
            payment = self.terminal.submit("payment.py").split()[0]
            wait_until_sync(
                lambda: (payment, "failed") in [(run.id, run.state) for run in client.list_runs().runs], timeout_s=120
            )
            for file, expected in _RECORDED_STATES.items():
                _wait_for_task(client, self.terminal.submit(file).split()[0], expected)
        with self.serve(CRASH_AFTER_SPOOLING="1"):
            self.terminal.run("submit", "spooled.yaml")
            wait_until_sync(self._has_spooled_report, timeout_s=120)
        dump = self._insert_placeholders(self._dump_database())
        paths = sorted(path for pattern in _RECORDED_FILES for path in self.directory.glob(pattern) if path.is_file())
        texts = {str(path.relative_to(self.directory)): path.read_text("latin-1") for path in paths}
        texts |= {name: self._insert_placeholders(texts[name]) for name in texts if "/journals/" in name}
        if self._package_history.exists():
            texts[_PACKAGE_HISTORY] = self._dump_package_history()
        files = json.dumps(texts, indent=1)
        assert not [path for path in (sys.prefix, str(self.directory.parent)) if path in dump + files]
        (release / f"{self._name}.sql").write_text(dump)
        (release / f"{self._name}-files.json").write_text(files + "\n")

    async def load(self, release: Path) -> None:
        """Recreate the database and the files that a release has recorded."""
        (self.directory / "state").mkdir(0o700)
        for name, text in json.loads((release / f"{self._name}-files.json").read_text()).items():
            path = self._package_history if name == _PACKAGE_HISTORY else self.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self._fill_placeholders(text), "latin-1")
            path.chmod(0o600)
        dump = self._fill_placeholders((release / f"{self._name}.sql").read_text())
        if self._postgresql_url:
            connection = await asyncpg.connect(self._postgresql_url)
            await connection.execute(dump)
            await connection.close()
        else:
            with closing(sqlite3.connect(self.database)) as connection:
                connection.executescript(dump)

    def _has_spooled_report(self) -> bool:
        journals = self.directory.glob("state/site/spool/*/journal")
        return any(b"crash_after_spooling" in path.read_bytes() for path in journals)

    def _insert_placeholders(self, text: str) -> str:
        for placeholder, value in self._placeholders.items():
            text = re.sub(rf"{re.escape(value)}\b", placeholder, text)
        return text

    def _fill_placeholders(self, text: str) -> str:
        for placeholder, value in self._placeholders.items():
            text = text.replace(placeholder, value)
        return text

    def _dump_package_history(self) -> str:
        """Return the history without its packages, so that they count as added in any later test environment."""
        generations = json.loads(self._package_history.read_text())
        return json.dumps([[generation_id, change, {}] for generation_id, change, _ in generations])

    def _dump_database(self) -> str:
        if not self._postgresql_url:
            with closing(sqlite3.connect(self.database)) as connection:
                return "\n".join(connection.iterdump()) + "\n"
        dump = subprocess.check_output(["pg_dump", "--inserts", "--no-owner", self._postgresql_url], text=True)
        # Comments are noise. Settings and the commands of psql depend on PostgreSQL's version.
        return re.sub(r"^(--.*|SET .*|\\(un)?restrict .*|)\n", "", dump, flags=re.MULTILINE)


def _wait_for_task(client: Client, run: str, expected: tuple[str, str, int]) -> None:
    wait_until_sync(
        lambda: [(task.name, task.state, task.attempt) for task in client.list_tasks(run).tasks],
        lambda tasks: expected in tasks,
        timeout_s=120,
    )


def main() -> None:
    """Record the installed version."""
    if (release := RELEASES / version("warrener")).exists():
        sys.exit(f"{release} already exists. Raise the version in pyproject.toml first.")
    time.sleep = lambda seconds: select.select([], [], [], seconds)  # The real one fails under libfaketime 0.9.10.
    isolate_process()
    with TemporaryDirectory() as scratch, TemporaryDirectory() as server_dir:
        (draft := Path(scratch, "release")).mkdir()
        (draft / "migrations.json").write_text(json.dumps(hash_migrations(), indent=1) + "\n")
        Installation(Path(scratch, "sqlite")).record(draft)
        server = PostgreSQLServer(Path(server_dir))
        try:
            server.start()
            Installation(Path(scratch, "postgresql"), server.url).record(draft)
        finally:
            server.stop()
        shutil.copytree(draft, release)


if __name__ == "__main__":
    main()
