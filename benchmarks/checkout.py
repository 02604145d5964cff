"""A commit of this project beside the checkout, with an environment of its own: to measure it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from warrener.environments.pip_config import pip_in_words_of_uv

_ROOT = Path(__file__).parents[1]


def commit_of(revision: str) -> str:
    """Return the short hash of a commit, branch or tag; SystemExit if there is none."""
    words = ["git", "rev-parse", "--verify", "--short=12", f"{revision}^{{commit}}"]
    done = subprocess.run(words, cwd=_ROOT, check=False, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"there is no commit {revision} here")
    return done.stdout.strip()


def lay_out(commit: str, folder: Path) -> Path:
    """Write the files of a commit into a folder, and install its libraries; return the folder."""
    folder.mkdir(exist_ok=True)
    folder.chmod(0o755)
    archive = subprocess.run(["git", "archive", commit], cwd=_ROOT, check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "x", "-C", str(folder)], input=archive.stdout, check=True)
    print(f"installing the libraries of {commit}", file=sys.stderr, flush=True)
    sources = pip_in_words_of_uv(os.environ) | dict(os.environ)  # earlier commits do not say them to uv themselves
    subprocess.run([str(folder / "scripts" / "setup"), "run"], check=True, stdout=sys.stderr, env=sources)
    return folder


def python_of(folder: Path) -> str:
    """Return the interpreter that knows what was laid out there."""
    return str(folder / ".venv" / "bin" / "python")
