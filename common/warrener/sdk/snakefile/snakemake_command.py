"""Builds Snakemake's command line."""

from __future__ import annotations

import hashlib
import json
import os
import tempfile
from collections.abc import Mapping, Sequence
from typing import Any

from warrener.core.system.host import count_cpus
from warrener.sdk.snakefile.session import STATE_DIR, was_interrupted

DRY_RUN_OPTION = "--dry-run"
_FORCE_FLAGS = ("--force", "-f", "--forceall", "-F")
_FORCERUN_NAMES = ("--forcerun", "-R")


class SnakemakeCommand:
    """The arguments of `run_snakefile`, as Snakemake takes them.

    Attributes:
        host_cores: The number of cores that the jobs share, or None if they go to a cluster.
        is_forcing: Whether the user's options make jobs run that are up to date.
    """

    def __init__(
        self, snakefile: str | os.PathLike[str], targets: Sequence[str], config: Mapping[str, Any],
        options: Sequence[str], *, on_cluster: bool,
    ) -> None:  # fmt: skip
        if isinstance(targets, str) or isinstance(options, str):
            raise TypeError("targets and options are lists, such as ['report.html'] and ['--keep-going']")
        # On one host, `--resources mem_mb=` limits all jobs together.
        limits = [] if on_cluster else ["--set-resource-scopes=mem_mb=global"]
        self.host_cores = None if on_cluster else count_cpus()
        self.is_dry_run = DRY_RUN_OPTION in options
        self.is_forcing = _drop_forcing(options) != [*options]
        self._options = [*limits, f"--snakefile={os.fspath(snakefile)}", *options]
        self._targets = targets
        self._config = config

    def build_args(self, forced: Sequence[str] = (), *, forces_only_these: bool = False) -> list[str]:
        """Return the arguments, with some files that are to be created again."""
        args = _drop_forcing(self._options) if forces_only_these else [*self._options]
        args += ["--rerun-incomplete"] if was_interrupted() else []
        if self._config:  # Snakemake's `--config` has no nested keys, and guesses types.
            args = _add_values(args, ("--configfile", "--configfiles"), [_store_config(self._config)])
        if forced:
            args = _add_values(args, _FORCERUN_NAMES, forced)
        return [*args, *(["--", *self._targets] if self._targets else [])]


def _drop_forcing(args: Sequence[str]) -> list[str]:
    """Leave out the options that force jobs, with their values."""
    kept = []
    is_dropped = False
    for arg in args:
        if arg.startswith("-"):
            is_dropped = arg.partition("=")[0] in (*_FORCE_FLAGS, *_FORCERUN_NAMES)
        if not is_dropped:
            kept.append(arg)
    return kept


def _add_values(args: Sequence[str], names: Sequence[str], values: Sequence[str]) -> list[str]:
    """Append values to an option that takes several. Snakemake respects only the last use of an option."""
    words = [word for arg in args for word in (arg.split("=", 1) if arg.partition("=")[0] in names else [arg])]
    uses = [n for n, word in enumerate(words) if word in names]
    if not uses:
        return [*words, names[0], *values]
    end = next((n for n in range(uses[-1] + 1, len(words)) if words[n].startswith("-")), len(words))
    return [*words[:end], *values, *words[end:]]


def _store_config(config: Mapping[str, Any]) -> str:
    """Return the path of a private file with some values. Every job reads it, also after its Snakemake has ended."""
    content = json.dumps(config).encode()
    path = STATE_DIR.absolute() / f"config-{hashlib.sha256(content).hexdigest()[:16]}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor, draft = tempfile.mkstemp(dir=path.parent)
    with open(descriptor, "wb") as file:
        file.write(content)
    os.replace(draft, path)
    return str(path)
