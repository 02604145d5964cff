"""Plain execution: bash runs the commands in order, each in a directory with copies of its inputs."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import signal
import stat
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tests.reference.files.generator import INPUTS, SAMPLE, TOOL_SCRIPT, Project, Source, Task


class FileState(NamedTuple):
    """What is compared of a published file. `start` only makes a difference easier to understand."""

    size_bytes: int
    mode: str
    digest: str
    start: bytes


class PlainResults(NamedTuple):
    """The published files by path, and the paths of all files that the tasks have written."""

    published: dict[str, FileState]
    outputs: list[str]


def write_source(path: Path, source: Source) -> None:
    """Write a source file. An existing file keeps its inode, so that any hard link to it changes too."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists():
        path.chmod(0o600)
    path.write_bytes(source.content)
    path.chmod(source.mode)
    os.utime(path, (source.mtime_s, source.mtime_s))


def run_git(repository: Path, *arguments: str) -> str:
    """Run Git without anyone's configuration, also in another user's repository, and return its output."""
    identity = ["-c", "user.name=Ada", "-c", "user.email=ada@example.org"]
    env = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_DIR": ".git", "GIT_OPTIONAL_LOCKS": "0"}
    return subprocess.check_output(["git", *identity, *arguments], cwd=repository, env=env, text=True)


def commit(repository: Path, *paths: str) -> None:
    """Commit files, and create the repository if necessary."""
    run_git(repository, "init", "--quiet", "--template=", "--initial-branch=main")
    run_git(repository, "add", *paths)
    run_git(repository, "commit", "--quiet", "--allow-empty", "--message=Save the work")


def read_tree(root: Path) -> dict[str, FileState]:
    """Return the files below a directory. A symbolic link counts as the file that it points to."""
    files = {}
    for path in sorted(root.rglob("*")):
        if path.is_file():
            content, mode = path.read_bytes(), f"{stat.S_IMODE(path.stat().st_mode):o}"
            digest = hashlib.sha256(content).hexdigest()[:16]
            files[str(path.relative_to(root))] = FileState(
                len(content), mode, digest, content[:200].replace(b"\0", b"")
            )
    return files


def run_plain(project: Project, parent: Path) -> PlainResults:
    """Run a project from nothing, in a temporary directory below `parent`."""
    with tempfile.TemporaryDirectory(dir=parent) as temporary:
        sources, outputs, work, results = (Path(temporary, name) for name in ("sources", "outputs", "work", "results"))
        for path, source in project.sources.items():
            write_source(sources / path, source)
        if project.searches_upwards:
            commit((sources / TOOL_SCRIPT).parent, Path(TOOL_SCRIPT).name)
        for task in project.tasks:
            if task.loop:
                _run_loop(task, sources, outputs, work)
                continue
            for sample in project.samples if task.is_map else [""]:
                output = task.output.replace(SAMPLE, sample)
                (work / output).parent.mkdir(parents=True)
                # A directory comes last, because it replaces the copies of its parts and keeps its symbolic links.
                for path in sorted((*task.inputs, *task.undeclared), key=lambda path: path.endswith("/")):
                    pattern = path.replace(SAMPLE, sample)
                    assert _copy(pattern, outputs, work) or _copy(pattern, sources, work), f"{pattern} is missing"
                script = task.script.replace(SAMPLE, shlex.quote(sample))
                _run_bash(script.replace(INPUTS, " ".join(task.inputs)), work)
                assert _copy(output, work, outputs), f"{task.name} has not written {output}"
                shutil.rmtree(work)
        for pattern in project.publish:
            _copy(pattern, outputs, results)
        return PlainResults(read_tree(results), [str(path.relative_to(outputs)) for path in outputs.rglob("*")])


def _run_bash(script: str, directory: Path) -> None:
    """Run a script until all of its processes have ended. A server must redirect its stderr, and is then killed."""
    argv = ["bash", "-O", "globstar", "-euo", "pipefail", "-c", script]
    with subprocess.Popen(argv, cwd=directory, stderr=subprocess.PIPE, process_group=0) as process:
        _, errors = process.communicate()
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    assert process.returncode == 0, errors


def _run_loop(task: Task, sources: Path, outputs: Path, work: Path) -> None:
    """Run all jobs of a task over the sample sheet in one directory."""
    for root in filter(None, (path.partition("{")[0] for path in (*task.inputs, *task.undeclared))):
        _copy(root, sources, work)
        _copy(root, outputs, work)
    job = re.sub(r"\{\{ (\w+) }}", r'"${\1[@]}"', f"mkdir -p ./{task.output.rpartition('/')[0]}\n{task.script}")
    _run_bash(f"job() {{\n{job}}}\n{task.loop}", work)
    _copy(task.output.partition("{")[0], work, outputs)
    shutil.rmtree(work)


def _copy(pattern: str, source: Path, destination: Path) -> bool:
    """Replace the matches of a pattern in `destination`, and return whether there were any."""
    matches = list(source.glob(pattern.rstrip("/")))
    for match in matches:
        copy = destination / match.relative_to(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if match.is_dir():
            shutil.rmtree(copy, ignore_errors=True)
            shutil.copytree(match, copy, symlinks=True)
        else:
            copy.unlink(missing_ok=True)
            shutil.copy2(match, copy)
    return bool(matches)
