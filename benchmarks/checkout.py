"""Export another commit of this project, with its own virtual environment, so that it can be benchmarked."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from warrener_services.env_setup.builders.pip_config import translate_pip_config_to_uv

_ROOT = Path(__file__).parents[1]


def resolve_commit(revision: str) -> str:
    """Return the short hash of a commit, branch or tag, or raise `SystemExit` if it does not exist."""
    args = ["git", "rev-parse", "--verify", "--short=12", f"{revision}^{{commit}}"]
    done = subprocess.run(args, cwd=_ROOT, check=False, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"there is no commit {revision} here")
    return done.stdout.strip()


def export_commit(commit: str, directory: Path) -> Path:
    """Write the files of a commit to `directory`, install its dependencies, and return the directory."""
    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    archive = subprocess.run(["git", "archive", commit], cwd=_ROOT, check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "x", "-C", str(directory)], input=archive.stdout, check=True)
    print(f"installing the dependencies of {commit}", file=sys.stderr, flush=True)
    sources = translate_pip_config_to_uv(os.environ) | dict(
        os.environ
    )  # Earlier commits do not pass pip's configuration to uv themselves.
    subprocess.run([str(directory / "scripts" / "setup"), "run"], check=True, stdout=sys.stderr, env=sources)
    return directory


def get_python(directory: Path) -> str:
    """Return the Python interpreter of the virtual environment in an exported commit."""
    return str(directory / ".venv" / "bin" / "python")
