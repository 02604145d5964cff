"""Lets the Snakemake on this machine plan a run, without a server."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from warrener.fs.project_environment import activate, find_inactive_venv
from warrener.sdk.snakefile.snakemake_command import SnakemakeCommand
from warrener.sdk.snakefile.snakemake_process import EXECUTOR_OPTION, build_variables


def run_local_snakemake(command: SnakemakeCommand, *, output: int | None = None, sources_file: str = "") -> int | None:
    """Do a dry run in the current directory, and return its exit code, or None if the project has no Snakemake.

    Args:
        command: The arguments, which include `--dry-run`.
        output: Where its output goes, instead of this process's.
        sources_file: The argument of `adapt_snakemake`.
    """
    variables = activate(os.environ, find_inactive_venv(Path.cwd(), os.environ))
    program = shutil.which("snakemake", path=f"{variables.get('PATH', '')}:{Path(sys.executable).parent}")
    if program is None:
        return None
    variables = build_variables(variables, command.host_cores, sources_file=sources_file)
    argv = [program, EXECUTOR_OPTION, *command.build_args()]
    return subprocess.call(argv, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output)  # noqa: S603
