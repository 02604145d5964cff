"""Runs a job's command on the caller's terminal instead of under a runner, for `warrener debug`.

Standard input belongs to the user here, and secrets must reach neither a disk nor a command line. A process that
cannot inherit the job's variables, in a container or in another SSH session, therefore reads them from a named pipe.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import threading
from pathlib import Path
from tempfile import TemporaryDirectory

from warrener.runner.container import Engine, explain_start_error, prepare_mounts
from warrener.runner.files import parse_spec
from warrener.targets.attempt_creation import create_directories, encode_spec, write_job_files
from warrener.targets.base import Job


def offer_through_pipe(path: Path, data: bytes) -> None:
    """Create a named pipe from which one reader gets some data, for as long as this process runs."""
    os.mkfifo(path, 0o600)
    threading.Thread(target=path.write_bytes, args=(data,), daemon=True).start()


def run_interactively(job: Job) -> int:
    """Run a job's main command with this process's standard streams and without limits, and return its exit code."""
    write_job_files(Path(job.directory), job.files)
    create_directories(Path(job.directory), job.subdirectories)
    terminal = {"TERM": os.environ.get("TERM", "dumb")}
    with TemporaryDirectory(prefix="warrener-debug-", ignore_cleanup_errors=True) as temp_dir:
        output_dir = Path(temp_dir, "out")
        output_dir.mkdir()
        spec = parse_spec(encode_spec(job, output_dir / "output.json", ()))
        env = dict(record.partition(b"=")[::2] for record in spec["env"])
        own = {**(job.container.env if job.container else {}), **job.secrets, **terminal}
        own_env = {os.fsencode(name): os.fsencode(value) for name, value in own.items()}
        if job.container is None:
            return subprocess.call(job.argv, cwd=job.directory, env=env | own_env)  # noqa: S603 - the user's own job
        engine = Engine(spec["container"][0])
        pipe = output_dir / "start"
        variables = [os.fsdecode(b"=".join(pair)) for pair in (engine.select_env(env) | own_env).items()]
        commands = (["cd", str(job.directory)], ["export", *variables], ["exec", *job.argv])
        offer_through_pipe(pipe, os.fsencode(" && ".join(map(shlex.join, commands))))
        mounts = prepare_mounts(engine.list_mounts(spec["cwd"][0], env), temp_dir)
        return _run_container(engine, mounts, env, f'eval "$(cat {shlex.quote(str(pipe))})"')


def _run_container(engine: Engine, mounts: list[tuple[str, str, bool]], env: dict[bytes, bytes], script: str) -> int:
    name = f"warrener-debug-{os.urandom(4).hex()}"

    def build(script: str, *, has_tty: bool = False) -> list[str]:
        return [*engine.launcher, "env", *engine.build_run_command(name, mounts, "", script, has_tty=has_tty)]

    def run_quietly(argv: list[str]) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(argv, env=env, input=b"", capture_output=True, check=False)  # noqa: S603

    for _ in range(2):  # Only the error of a failed start tells which features the host lacks.
        trial = run_quietly(build("true"))
        if not trial.returncode:
            try:
                return subprocess.call(build(script, has_tty=os.isatty(0)), env=env)  # noqa: S603
            finally:
                run_quietly(engine.build_remove_command(name))
        error = trial.stderr.decode(errors="replace")
        engine.adapt_to(error)
    sys.stderr.write(f"warrener: {explain_start_error(engine.program, error)}")
    return trial.returncode
