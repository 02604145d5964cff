"""A commit of this project beside the checkout, with an environment of its own: to measure it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from warrener.environments.pip_config import translate_pip_config_to_uv

_ROOT = Path(__file__).parents[1]


def resolve_commit(revision: str) -> str:
    """Return the short hash of a commit, branch or tag; SystemExit if there is none."""
    args = ["git", "rev-parse", "--verify", "--short=12", f"{revision}^{{commit}}"]
    done = subprocess.run(args, cwd=_ROOT, check=False, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"there is no commit {revision} here")
    return done.stdout.strip()


def export_commit(commit: str, directory: Path) -> Path:
    """Write the files of a commit into a folder, and install its libraries; return the folder."""
    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    archive = subprocess.run(["git", "archive", commit], cwd=_ROOT, check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "x", "-C", str(directory)], input=archive.stdout, check=True)
    print(f"installing the libraries of {commit}", file=sys.stderr, flush=True)
    sources = translate_pip_config_to_uv(os.environ) | dict(
        os.environ
    )  # earlier commits do not say them to uv themselves
    subprocess.run([str(directory / "scripts" / "setup"), "run"], check=True, stdout=sys.stderr, env=sources)
    return directory


def get_python(directory: Path) -> str:
    """Return the interpreter that knows what was laid out there."""
    return str(directory / ".venv" / "bin" / "python")
