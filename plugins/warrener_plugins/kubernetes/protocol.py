"""The contract between a worker and the Pod of one attempt.

**Start.** The init container has Warrener's image. It checks that image's version, and copies a self-contained Python
(see `runtime.py`) into an emptyDir. The task's container runs `pod_runner.py` on that Python, so its image needs no
interpreter, C library or shell. The job and its secrets come from a Secret that belongs to the attempt.

**Files.** With a shared volume, `volume.py` adds mounts. Otherwise the job's directory is below `SCRATCH_DIR`, and the
runner calls `stage_in` and `stage_out` of `pod_files.py` before and after the job's steps.

**Output.** Only the runner can write to the container's log. Each line is a `LogRecord`, whose offset lets the worker
drop what it has read before, and count what a rotation has removed. Secrets are already redacted, because many
clusters collect all logs.

**End.** The runner's report is the container's termination message, which arrives with the Pod's status and does not
depend on the log. It contains the job's result if that fits. A larger result is the last record of the log. A job can
write a termination message too, so it counts only with an exit code that proves that the runner has replaced it.
"""

from __future__ import annotations

import errno
import json
import math
import os
import re
import zlib
from dataclasses import replace
from functools import cache
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, cast

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json
from warrener.fs.safe_io import split_relative_path
from warrener.targets.attempt_creation import encode_records, encode_spec
from warrener.targets.attempt_dir import parse_exit_report
from warrener.targets.base import DEFAULT_RESOURCES, Job, JobFinished, JobLost
from warrener_plugins.kubernetes import pod_runner

PROTOCOL_VERSION: Final = 2
"""Increase this with every incompatible change between two releases."""
SETUP_CONTAINER: Final = "setup"
TASK_CONTAINER: Final = "task"
INCOMPATIBLE_EXIT_CODE: Final = 78
"""The exit code of the init container if its image does not match the worker. Its termination message explains that."""
IMAGE_RUNTIME_DIR: Final = "/opt/warrener/pod-runtime"
"""Where Warrener's image has the output of `runtime.py`."""
RUNTIME_DIR: Final = "/.warrener/runtime"
SCRATCH_DIR: Final = "/.warrener/scratch"
"""An empty directory that any user can write to. The runner creates `runner`, `out` and `tmp` in it."""
JOB_KEY: Final = "job"
"""The only key of the attempt's Secret that the Pod sees."""

_SECRET_DIR: Final = "/.warrener/secret"  # noqa: S105 - a path
_MESSAGE_FILE: Final = "/dev/termination-log"
_MAX_JOB_BYTES: Final = 1024 * 1024
_REPORT_GRACE_S: Final = 10
_RECORD_PATTERN: Final = re.compile(rb"(stdout|stderr|progress|result)\t(\d{1,18})\t([^\t]*)\t\n?")
_SETUP_SCRIPT: Final = f"""\
found="no Pod runtime"
cd {IMAGE_RUNTIME_DIR} 2>/dev/null && read -r found <version
if [ "$found" != "$1" ]; then
  echo "the runner image $2 has $found, but the worker is $1; set runner_image to an image of the worker's version"
  exit {INCOMPATIBLE_EXIT_CODE}
fi
shift 2
exec cp -R "$@" {RUNTIME_DIR}
"""


@cache
def get_runtime_version() -> str:
    """Return the text that must be the same for a worker and its runner image."""
    return f"Warrener {version('warrener')} (protocol {PROTOCOL_VERSION})"


def get_memory_overhead_bytes(*, has_staging: bool) -> int:
    """Return what to add to a task's memory limit for the runner, and for the transfers if there are any."""
    return (128 if has_staging else 16) * 1024 * 1024


def build_secret_data(job: Job, staging: Json = None) -> dict[str, bytes]:
    """Return the entries that the Pod needs in the attempt's Secret, before base64 encoding.

    Args:
        job: The job to run.
        staging: The argument for the functions of `pod_files.py`, or `None` if no files are transferred.

    Raises:
        TaskFailedError: If the job has an invalid inline file or a NUL character, or is too large for a Secret.
    """
    try:
        for name in job.files:
            split_relative_path(name)
    except OSError as error:
        raise TaskFailedError(FailureCause.REJECTED, f"files: {error}") from error
    env = job.env
    if job.container is not None:
        env = {**{name: value for name, value in env.items() if name.startswith("WARRENER_")}, **job.container.env}
    plain = replace(job, env=env, container=None, resources=DEFAULT_RESOURCES, input_list="")
    try:
        encode_records([*job.secrets.values()])
        spec = encode_spec(plain, Path(SCRATCH_DIR, "out/output.json"), ())
    except OSError as error:
        raise TaskFailedError(FailureCause.ERROR, f"the job cannot be started: {error}") from error
    content = {
        "spec": os.fsdecode(spec),
        "secrets": dict(job.secrets),
        "files": dict(job.files),
        "subdirectories": [*job.subdirectories],
        "staging": staging,
    }
    data = zlib.compress(json.dumps(content).encode())
    if len(data) > _MAX_JOB_BYTES:
        message = "the job's command, variables and inline files exceed the 1 MiB of a Secret; pass data in `inputs`"
        raise TaskFailedError(FailureCause.REJECTED, message)
    return {JOB_KEY: data}


def build_runner_command(runtime_dir: str, job_file: str, scratch_dir: str, message_file: str) -> list[str]:
    """Return the command that starts the runner with the loader and the libraries of the runtime."""
    python = [f"{runtime_dir}/ld.so", "--library-path", f"{runtime_dir}/lib", f"{runtime_dir}/python"]
    return [*python, "-I", "-S", "-X", "utf8", "-m", pod_runner.__name__, job_file, scratch_dir, message_file]


def build_pod_spec(
    job: Job, *, secret_name: str, runner_image: str, default_image: str, has_staging: bool = False
) -> dict[str, Any]:
    """Return the containers and volumes of a job's Pod, as a `PodSpec` without resources or scheduling constraints.

    Args:
        job: The job to run.
        secret_name: The Secret with the entries from `build_secret_data`.
        runner_image: Warrener's image.
        default_image: The image for a job that names none.
        has_staging: Whether the runtime must include the S3 client.
    """
    layers = ["base/.", "staging/."] if has_staging else ["base/."]
    setup = {
        "name": SETUP_CONTAINER,
        "image": runner_image,
        "command": ["/bin/sh", "-c", _SETUP_SCRIPT, "sh", get_runtime_version(), runner_image, *layers],
        "workingDir": "/",
        "volumeMounts": [{"name": "runtime", "mountPath": RUNTIME_DIR}],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    task = {
        "name": TASK_CONTAINER,
        "image": (job.container.image if job.container else "") or default_image,
        "command": build_runner_command(RUNTIME_DIR, f"{_SECRET_DIR}/{JOB_KEY}", SCRATCH_DIR, _MESSAGE_FILE),
        "workingDir": "/",
        "volumeMounts": [
            {"name": "runtime", "mountPath": RUNTIME_DIR, "readOnly": True},
            {"name": "scratch", "mountPath": SCRATCH_DIR},
            {"name": "job", "mountPath": _SECRET_DIR, "readOnly": True},
        ],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    return {
        "restartPolicy": "Never",
        "enableServiceLinks": False,  # A Service named `warrener` would define variables such as WARRENER_PORT.
        "terminationGracePeriodSeconds": math.ceil(job.grace_s) + _REPORT_GRACE_S,
        "initContainers": [setup],
        "containers": [task],
        "volumes": [
            {"name": "runtime", "emptyDir": {}},
            {"name": "scratch", "emptyDir": {}},
            {"name": "job", "secret": {"secretName": secret_name, "items": [{"key": JOB_KEY, "path": JOB_KEY}]}},
        ],
    }


class LogRecord(NamedTuple):
    """One line of the task container's log.

    `offset` is the position of `data` in stdout or stderr, in bytes. For progress it increases with each line. A
    result is always a single record, which may be repeated.
    """

    kind: Literal["stdout", "stderr", "progress", "result"]
    offset: int
    data: bytes


def parse_log_line(line: bytes) -> LogRecord | None:
    """Parse a line of the log, without a timestamp. Return `None` for a fragment, or for a message of the runtime."""
    if (found := _RECORD_PATTERN.fullmatch(line)) is None:
        return None
    try:
        data = found[3].decode("unicode_escape").encode("latin-1")
    except UnicodeError:
        return None
    return LogRecord(cast("Any", found[1].decode()), int(found[2]), data)


class PodReport(NamedTuple):
    """What the runner reports when its container ends.

    Attributes:
        ended: The runner's exit report, which `get_status` interprets.
        progress: The job's last progress line.
        output_bytes: The total length of stdout and of stderr.
        result: The job's result, if it has a small one.
        result_crc: The CRC-32 of a result that is in the log instead.
        result_error: Why the result file could not be read.
        files_key: The result of `stage_out`.
    """

    ended: JobFinished
    progress: str
    output_bytes: tuple[int, int]
    result: bytes | None
    result_crc: int | None
    result_error: str | None
    files_key: str = ""

    @property
    def is_terminated(self) -> bool:
        """Whether SIGTERM has cut the job short. Its exit code then says nothing about its success."""
        return str(self.ended.stop_reason) == pod_runner.TERMINATED

    def get_status(self) -> JobFinished | JobLost:
        """Return the job's final status."""
        if self.is_terminated:
            return JobLost("the job's Pod was terminated before the job had finished")
        if str(self.ended.stop_reason) == pod_runner.STAGING_FAILED:
            return JobLost(self.ended.error or "")
        return self.ended

    def get_result(self, logged_result: bytes | None) -> bytes | None:
        """Return the job's result, or `None` if it wrote none. `logged_result` is the data of the log's result record.

        Raises:
            OSError: If the result file was unreadable, or the log no longer has the result.
        """
        if self.result_error is not None:
            raise OSError(errno.EIO, self.result_error)
        if self.result_crc is None:
            return self.result
        if logged_result is None or zlib.crc32(logged_result) != self.result_crc:
            raise OSError(errno.EIO, "the Pod's log, which contained it, is gone; run the task again")
        return logged_result


def parse_report(exit_code: int, message: str) -> PodReport | None:
    """Parse the terminated state of the task's container. Return `None` if the runner has died without a report."""
    if exit_code not in (0, pod_runner.FAILED_EXIT_CODE):
        return None
    if (ended := parse_exit_report(message.encode(errors="replace"))) is None:
        return None
    try:
        report = json.loads(message)
        stdout_bytes, stderr_bytes = map(int, report["output_bytes"])
        if not all(0 <= size < 2**63 for size in (stdout_bytes, stderr_bytes)):  # An image can subvert the runner.
            return None
        result = report["result"].encode("latin-1") if "result" in report else None
        crc = report.get("result_crc")
        error = report.get("result_error")
        sizes = (stdout_bytes, stderr_bytes)
        files_key = str(report.get("files", ""))
        return PodReport(ended, str(report["progress"]), sizes, result, crc, error, files_key)
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError):
        return None
