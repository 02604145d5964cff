"""A site is a place that shares a file system; these are its folders.

<root>/runs/<run>/                  the working folder of a run: staged files, results; jobs run here
<root>/runs/<project>/<run>/        the same in other projects than `default`
<root>/envs/<digest>/               environments, read-only once built
<root>/recipes/<key>                a link to the environment of a recipe; workers announce these keys
<root>/attempts/<run>-<n>-<attempt>/ what a target keeps about a job that it runs; the job is not told of it
<root>/batches/<batch>/             the attempts that were submitted to a batch system at once
<root>/keepers/<worker>/            which of several workers with this name acts; jobs of batch systems look at it
<root>/out/<run>-<n>-<attempt>/     where the job may leave its output
<root>/work/<run>-<n>-<attempt>/    the own folder of a job that names its files
<root>/replaced/<run>/<n>/          the inputs that a job has replaced by its outputs, for its next attempt
<root>/printed/<run>-<n>-<attempt>  the whole of a long log, for a time
<root>/inputs/<sha256>              files that were staged, for other runs that want the same ones
<root>/packs/<sha256>               packs of code, for other runs that want the same ones
<root>/removed/<run>                a run that may be retried lost its folder when the site was cleaned
<root>/guests/<worker>/             the attempts of a worker that have a folder at another site, too
<root>/site-id                      tells this folder from others, whatever their sites are called
<root>/spool/<worker>/              reports that no receipt has answered yet
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from warrener.core.ids import DEFAULT_PROJECT, RunId, WorkerName

SITE_ID_FILE = "site-id"
REPLACED_DIR_NAME = "replaced"


@dataclass(frozen=True, slots=True)
class SiteLayout:
    """The folders of one site, as seen from a host of it."""

    name: str
    root: Path

    def get_run_dir(self, run: RunId, project: str = DEFAULT_PROJECT) -> Path:
        return self.runs_dir / run if project == DEFAULT_PROJECT else self.runs_dir / project / run

    @property
    def runs_dir(self) -> Path:
        return self.root / "runs"

    @property
    def outputs_dir(self) -> Path:
        return self.root / "out"

    @property
    def work_dir(self) -> Path:
        return self.root / "work"

    @property
    def replaced_dir(self) -> Path:
        return self.root / REPLACED_DIR_NAME

    @property
    def removed_runs_dir(self) -> Path:
        return self.root / "removed"

    def get_removal_hint(self, run: RunId) -> str:
        """Return a remark for people, if a task of this run fails here."""
        if not os.path.lexists(self.removed_runs_dir / run):
            return ""
        return (
            "the files that this run had at the site were removed while it was over, and its environments may be gone"
            " too: if it needs them, submit it anew"
        )

    @property
    def input_cache_dir(self) -> Path:
        return self.root / "inputs"

    @property
    def packages_dir(self) -> Path:
        return self.root / "packs"

    @property
    def environments_dir(self) -> Path:
        return self.root / "envs"

    @property
    def recipes_dir(self) -> Path:
        return self.root / "recipes"

    @property
    def logs_dir(self) -> Path:
        return self.root / "printed"

    @property
    def attempts_dir(self) -> Path:
        return self.root / "attempts"

    @property
    def failover_dir(self) -> Path:
        return self.root / "keepers"

    @property
    def cross_site_dir(self) -> Path:
        return self.root / "guests"

    def get_spool_dir(self, worker: WorkerName) -> Path:
        return self.root / "spool" / worker
