"""The directory layout of a site. A site is a group of hosts that share a file system.

<root>/runs/<run>/                    the run directory, which shows the run's files to people
<root>/runs/<project>/<run>/          the run directory in projects other than `default`
<root>/store/<project>/               the contents of files, by digest; see `warrener.files`
<root>/code/<project>/<digest>/       the Python modules and scripts of an upload
<root>/envs/<digest>/                 environments, which are read-only once built
<root>/env-links/<key>                a symlink to the environment for a spec; workers advertise these keys
<root>/attempts/<run>-<n>-<attempt>/  the target's records of a job, and `out/`, where it may write its result
<root>/pilots/<worker>/               the pilot jobs of a worker, and the queues from which they take attempts
<root>/batches/<batch>/               the attempts that were submitted to a batch system together
<root>/failover/<worker>/             the failover record of the active worker; batch jobs check it
<root>/work/<run>-<n>-<attempt>/      the private working directory of a job that declares its files
<root>/failed/<run>/<n>/              the files that a task's last attempt wrote, if it failed
<root>/digests/<inode>-<size>         the remembered digest of a large file
<root>/packages/<digest>.json         the packages that an environment has had, for cache keys
<root>/sources/<run>                  the versions of the source files that a run uses
<root>/logs/<run>-<n>-<attempt>       the full text of a long log, kept for a limited time
<root>/inputs/<sha256>.<project>      a symlink to a stored download; workers advertise these digests
<root>/remote/<store>/                the requests for the files on a job host; see `warrener.files.relay`
<root>/owners/<id>                    the installations that keep files here; see `warrener.maintenance.site_cleanup`
<root>/site-id                        a unique ID of this directory, independent of the site's name
<root>/format                         the version of this layout and its records; see `site_format`
<root>/spool/<worker>/                reports that have not been acknowledged yet
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from warrener.model.ids import DEFAULT_PROJECT, AttemptRef, RunId, WorkerName

SITE_ID_FILE = "site-id"


@dataclass(frozen=True, slots=True)
class SiteLayout:
    """The directories of one site, as seen from one of its hosts."""

    name: str
    root: Path
    storage: str = ""
    """The URL at which runs keep their files instead of `stores_dir`. The directories may then be private to a host."""

    def get_run_dir(self, run: RunId, project: str = DEFAULT_PROJECT) -> Path:
        return self.root / (f"runs/{run}" if project == DEFAULT_PROJECT else f"runs/{project}/{run}")

    @property
    def runs_dir(self) -> Path:
        return self._locate("runs")

    @property
    def stores_dir(self) -> Path:
        return self._locate("store")

    def get_store_dir(self, project: str) -> Path:
        return self._locate(f"store/{project}")

    @property
    def code_dir(self) -> Path:
        return self._locate("code")

    def get_code_dir(self, project: str, digest: str) -> Path:
        return self._locate(f"code/{project}/{digest}")

    def get_attempt_work_dir(self, ref: AttemptRef, below: str = "") -> Path:
        """Return the directory of an attempt's `Workspace`, or a path `below` it."""
        return self._locate(f"work/{ref.file_name}/{below}")

    def get_input_list(self, ref: AttemptRef) -> Path:
        return self.get_attempt_work_dir(ref, "record")

    def get_trace(self, ref: AttemptRef, step: str) -> Path:
        return self.get_attempt_work_dir(ref, f"trace.{step}")

    @property
    def work_dir(self) -> Path:
        return self._locate("work")

    @property
    def failed_dir(self) -> Path:
        return self._locate("failed")

    def get_failed_dir(self, ref: AttemptRef) -> Path:
        return self._locate(f"failed/{ref.run}/{ref.n}")

    @property
    def owners_dir(self) -> Path:
        return self._locate("owners")

    @property
    def input_cache_dir(self) -> Path:
        return self._locate("inputs")

    @property
    def digests_dir(self) -> Path:
        return self._locate("digests")

    @property
    def packages_dir(self) -> Path:
        return self._locate("packages")

    @property
    def sources_dir(self) -> Path:
        return self._locate("sources")

    @property
    def journals_dir(self) -> Path:
        return self._locate("journals")

    @property
    def environments_dir(self) -> Path:
        return self._locate("envs")

    @property
    def env_links_dir(self) -> Path:
        return self._locate("env-links")

    @property
    def logs_dir(self) -> Path:
        return self._locate("logs")

    @property
    def attempts_dir(self) -> Path:
        return self._locate("attempts")

    @property
    def failover_dir(self) -> Path:
        return self._locate("failover")

    @property
    def remote_dir(self) -> Path:
        return self._locate("remote")

    def list_private_dirs(self) -> list[Path]:
        """Return all directories other than `runs_dir` that may be created in the root."""
        return [
            *(self.stores_dir, self.code_dir, self.environments_dir, self.env_links_dir, self.input_cache_dir),
            *(self.attempts_dir, self.work_dir, self.failed_dir, self.logs_dir, self.journals_dir),
            *(self.digests_dir, self.sources_dir, self.owners_dir, self.failover_dir, self.remote_dir),
            *(self.root / name for name in ("pilots", "batches", "spool", "packages", "own-files")),
        ]

    def get_spool_dir(self, worker: WorkerName) -> Path:
        return self._locate("spool") / worker

    def _locate(self, name: str) -> Path:
        return _join(str(self.root), name)


@lru_cache(maxsize=1024)
def _join(root: str, name: str) -> Path:
    """Return a shared path. Each job asks for the same ones many times, and parsing them is slow."""
    return Path(root, name)
