"""Start, refresh and stop the process that serves the sample data.

Example:
    server = SampleServer(directory)
    server.start(SampleOptions(hostile=True))
    async with connect_to_ui_server(server.settings) as ui:
        page = await ui.fetch(f"/runs/{server.runs['failed']}")
    server.stop()

Everything about the process is in its directory, so a later Python process can take control of it.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import psutil
from pydantic import BaseModel

from tests.support.servers.process import ServerError, find_free_port
from tests.support.servers.reaper import register_session
from tests.support.waiting import wait_until_sync
from tests.support.web_ui import build_ui_settings
from warrener.config.settings import Settings

_ROOT = Path(__file__).parents[3]
_MODULE = "tests.support.sample_data"
_GATEWAY = _ROOT / "services/warrener_services/gateway"
_TIMEOUT_S = 900


class SampleOptions(BaseModel, frozen=True):
    """What the sample data has besides the realistic runs.

    Attributes:
        hostile: Whether it has the runs `hostile` and `hostile-running`, and other hostile text.
        large_runs: Numbers of tasks. For each, it has four runs, such as `map-1000` and `graph-1000-running`.
    """

    hostile: bool = False
    large_runs: tuple[int, ...] = ()

    def includes(self, other: SampleOptions) -> bool:
        """Return whether data with these options has everything that `other` asks for."""
        return self.hostile >= other.hostile and {*self.large_runs} >= {*other.large_runs}


class _SourceVersions(BaseModel):
    """Digests of the source files, grouped by what has to happen after one of them has changed."""

    data: str
    services: str
    gateway: str


class _Record(BaseModel):
    options: SampleOptions
    sources: _SourceVersions
    port: int
    public_url: str = ""


class SampleServer:
    """The sample data in a directory, and the process that serves it. All methods block."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory.absolute()
        self.runs_file = self.directory / "runs.json"
        self.ready_file = self.directory / "ready"
        self.log_file = self.directory / "server.log"
        self._record_file = self.directory / "server.json"
        self._pid_file = self.directory / "server.pid"
        self._child: subprocess.Popen[bytes] | None = None

    @property
    def runs(self) -> dict[str, str]:
        """The IDs of the notable runs, by names such as `failed`, `cached` and `waits-for-limit`."""
        runs: dict[str, str] = json.loads(self.runs_file.read_text())
        return runs

    @property
    def options(self) -> SampleOptions:
        return self._read_record().options

    @property
    def port(self) -> int:
        """The port on which the gateway serves browsers."""
        return self._read_record().port

    @property
    def settings(self) -> Settings:
        record = self._read_record()
        return Settings.read(
            state=self.directory / "state", host="head-01", site="campus", shards=4, health="off", inherit_env=True,
            lease=timedelta(minutes=10),  # The running attempts must survive on a very busy machine.
            load_throttle=False, stop_timeout=timedelta(seconds=1), **build_ui_settings(record.port, record.public_url),
        )  # fmt: skip

    def start(self, options: SampleOptions, *, detach: bool = False) -> str:
        """Do as little as needed for a server with the current source files to be running, and say what that was.

        After a change to the gateway, including its templates and static files, only the gateway is restarted. After
        other changes, the whole process is. The data is created again only if it lacks something, or has an old schema.

        Args:
            options: What the data must have.
            detach: Whether a new process keeps running after this one has exited.

        Raises:
            ServerError: If the server exits. The message has the end of its log.
        """
        sources = _get_source_versions()
        old = self._read_record() if self.runs_file.exists() else None
        if old is None or not old.options.includes(options) or old.sources.data != sources.data:
            self.delete()
            self.directory.mkdir(parents=True)
            self._write_record(_Record(options=options, sources=sources, port=find_free_port()))
            self._start_process(detach=detach)
            return "created the sample data"
        self._write_record(old.model_copy(update={"sources": sources}))
        if old.sources.services != sources.services or self._find_process() is None:
            self.stop()
            self._start_process(detach=detach)
            return "started the server on the existing data"
        if old.sources.gateway != sources.gateway:
            self.restart_gateway()
            return "restarted the gateway"
        return "the server is up to date"

    def restart_gateway(self, *, public_url: str = "") -> None:
        """Restart the gateway from its current source files, behind a proxy at `public_url` if that is given."""
        self._write_record(self._read_record().model_copy(update={"public_url": public_url}))
        process = self._find_process()
        assert process is not None, f"no sample server is running in {self.directory}"
        self.ready_file.unlink()
        process.send_signal(signal.SIGHUP)
        self._wait_until_ready()

    def stop(self) -> None:
        """Stop the process and its jobs, and keep the data."""
        if (process := self._find_process()) is not None:
            process.terminate()
            wait_until_sync(lambda: self._find_process() is None, timeout_s=_TIMEOUT_S)
        if self._child is not None:
            self._child.wait()

    def delete(self) -> None:
        """Stop the process, and delete the data.

        Raises:
            ServerError: If the directory has other files than sample data.
        """
        self.stop()
        if self._record_file.exists():
            shutil.rmtree(self.directory)
        elif self.directory.exists():
            if any(self.directory.iterdir()):
                raise ServerError(f"{self.directory} has other files than sample data; choose an empty directory")
            self.directory.rmdir()

    def _start_process(self, *, detach: bool) -> None:
        self.ready_file.unlink(missing_ok=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("WARRENER_")}
        with self.log_file.open("wb") as log:
            self._child = subprocess.Popen(
                [sys.executable, "-m", _MODULE, self.directory], cwd=self.directory, stdin=subprocess.DEVNULL,
                stdout=log, stderr=log, env=environment | {"PYTHONPATH": str(_ROOT)}, start_new_session=True,
            )  # fmt: skip
        self._pid_file.write_text(str(self._child.pid))
        if not detach:
            register_session(self._child.pid)
        self._wait_until_ready()

    def _wait_until_ready(self) -> None:
        wait_until_sync(lambda: self.ready_file.exists() or self._find_process() is None, timeout_s=_TIMEOUT_S)
        if not self.ready_file.exists():
            tail = "\n".join(self.log_file.read_text(errors="replace").splitlines()[-40:])
            raise ServerError(f"the sample server has exited; the end of {self.log_file}:\n{tail}")

    def _find_process(self) -> psutil.Process | None:
        with suppress(FileNotFoundError, psutil.Error):
            process = psutil.Process(int(self._pid_file.read_text()))
            if self._child is not None and self._child.pid == process.pid:
                return process if self._child.poll() is None else None
            if process.cmdline()[-2:] == [_MODULE, str(self.directory)]:  # Another process may have reused the ID.
                return process
        return None

    def _read_record(self) -> _Record:
        return _Record.model_validate_json(self._record_file.read_text())

    def _write_record(self, record: _Record) -> None:
        self._record_file.write_text(record.model_dump_json())


def _get_source_versions() -> _SourceVersions:
    database = _ROOT / "common/warrener/db"
    services = (path for top in ("common", "services", "plugins") for path in (_ROOT / top).rglob("*.py"))
    return _SourceVersions(
        data=_hash_files([database / "tables.py", *database.glob("rows/*.py"), *Path(__file__).parent.rglob("*")]),
        services=_hash_files(path for path in services if _GATEWAY not in path.parents),
        gateway=_hash_files(_GATEWAY.rglob("*")),
    )


def _hash_files(paths: Iterable[Path]) -> str:
    digest = hashlib.sha256()
    for path in sorted(paths):
        if path.is_file() and path.suffix != ".pyc":
            digest.update(os.fsencode(path) + path.read_bytes())
    return digest.hexdigest()
