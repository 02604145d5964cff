"""Records an installation with unfinished runs of the workflows in `project/`, and loads it again.

A recording is a dump of the database, and a JSON object with the project's files and its file store. It has neither
keys nor attempt directories, so the running job counts as lost. Placeholders stand for what depends on the machine.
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
from warrener.core.system import get_host_name
from warrener.db import migrations

RELEASES = Path(__file__).with_name("releases")
# `warrener up` ignores WARRENER_STORE, but it is the cheapest way to run all services on PostgreSQL.
_UP = """
import sys
from warrener.config.settings import Settings
from warrener_services.cli.__main__ import main
Settings.store_url = sys.argv.pop()
main()
"""
_UNFINISHED = {
    "words.yaml": ("total", "running", 1),
    "squares.py": ("approve", "deferred", 0),
    "approval.yaml": ("ship", "deferred", 0),
    "retry.yaml": ("flaky", "waiting", 1),
}
"""The task, state and attempt at which each workflow is recorded."""
_PACKAGE_HISTORY = "@PACKAGE_HISTORY@"
_RECORDED_FILES = ("*.yaml", "*.py", "texts/*", "state/site/site-id", "state/site/store/*/*/*")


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
    def serve(self) -> Iterator[Client]:
        """Run all services, and yield a client."""
        url = self._postgresql_url or f"sqlite:///{self.database}"
        with subprocess.Popen(
            [sys.executable, "-P", "-c", _UP, "up", "--slots=4", url],
            cwd=self.directory,
            env=self.terminal.environment,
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
            self.terminal.check_output("deploy", "nightly.yaml")
            for file, expected in _UNFINISHED.items():
                _wait_for_task(client, self.terminal.submit(file).split()[0], expected)
        dump = self._dump_database()
        for placeholder, value in self._placeholders.items():
            dump = re.sub(rf"{re.escape(value)}\b", placeholder, dump)
        paths = sorted(path for pattern in _RECORDED_FILES for path in self.directory.glob(pattern))
        texts = {str(path.relative_to(self.directory)): path.read_text() for path in paths}
        files = json.dumps(texts | {_PACKAGE_HISTORY: self._dump_package_history()}, indent=1)
        assert not [path for path in (sys.prefix, str(self.directory.parent)) if path in dump + files]
        (release / f"{self._name}.sql").write_text(dump)
        (release / f"{self._name}-files.json").write_text(files + "\n")

    async def load(self, release: Path) -> None:
        """Recreate the database and the files that a release has recorded."""
        (self.directory / "state").mkdir(0o700)
        for name, text in json.loads((release / f"{self._name}-files.json").read_text()).items():
            path = self._package_history if name == _PACKAGE_HISTORY else self.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        dump = (release / f"{self._name}.sql").read_text()
        for placeholder, value in self._placeholders.items():
            dump = dump.replace(placeholder, value)
        if self._postgresql_url:
            connection = await asyncpg.connect(self._postgresql_url)
            await connection.execute(dump)
            await connection.close()
        else:
            with closing(sqlite3.connect(self.database)) as connection:
                connection.executescript(dump)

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
