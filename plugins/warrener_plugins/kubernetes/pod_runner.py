"""The runner of a Pod, which is PID 1 of the task's container. `protocol.py` describes what it reads and writes.

It runs on the Python of `runtime.py`, and every Pod pays for its imports.
"""

from __future__ import annotations

import json
import os
import select
import signal
import sys
import time
import zlib
from collections import deque
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

from warrener.core.system.process_settings import set_inspectable
from warrener.core.system.processes import read_environment
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.runner.files import FILE_TYPE, REGULAR, parse_spec, write_all, write_atomically
from warrener.runner.job import ERRNO_MESSAGES, JobRunner
from warrener.runner.output import JobOutputRecorder
from warrener.runner.processes import RECEIVED_SIGNALS, send_signal, set_up_process
from warrener.sdk.redaction import SecretRedactor, StreamRedactor

# pathlib is slow to import.
# ruff: noqa: PTH103, PTH104, PTH118, PTH120, PTH123, PTH208

STAGING_MODULE: Final = "warrener_plugins.kubernetes.pod_files"
TERMINATED: Final = "terminated"
"""The stop reason after SIGTERM. Only the worker knows whether it has asked for that."""
STAGING_FAILED: Final = "staging"
"""The stop reason after a transfer has failed in a way that another attempt may not."""
FAILED_EXIT_CODE: Final = 100
"""The container's exit code if the runner has written its report, and the job has not succeeded."""
STREAMS: Final = ("stdout", "stderr")

_MAX_MESSAGE_BYTES: Final = 4000
"""Kubernetes keeps 4096 bytes of a termination message, in a Pod with up to three containers."""
_MAX_ERROR_BYTES: Final = 1200
_MAX_SHORT_TEXT_BYTES: Final = 500
_PROGRESS_BYTES: Final = 4096
_PROGRESS_INTERVAL_S: Final = 0.5
_MAX_TAIL_BYTES: Final = 2 * 1024 * 1024
_MAX_TAIL_CHUNKS: Final = 20_000
_MAX_SEPARATE_LINES: Final = 50
_MIN_ROTATED_BYTES: Final = 900_000
"""No kubelet is expected to rotate a shorter log. The default limit is 10 MiB."""
_LINE_OVERHEAD_BYTES: Final = 45
"""The timestamp and the tags that the container runtime adds to each line."""
_ROTATION_WAIT_S: Final = 12.0
"""The kubelet checks the size of logs every 10 s."""


def format_log_line(kind: str, offset: int, data: bytes) -> bytes:
    """Return a record of the container's log. Tabs are escaped, so no fragment of a line is a valid record."""
    return b"%s\t%d\t%s\t\n" % (kind.encode(), offset, data.decode("latin-1").encode("unicode_escape"))


class PodLogWriter(JobOutputRecorder):
    """Writes the start of a job's output to the container's log at once, and its end when the job has finished.

    Attributes:
        output_bytes: The length of stdout and of stderr so far, after redaction.
        log_bytes: Approximately the size of the node's log file.
    """

    def __init__(self, max_log_bytes: int, redactor: SecretRedactor | None) -> None:
        self.output_bytes = [0, 0]
        self.log_bytes = 0
        self._head_bytes = max_log_bytes // 2
        self._max_tail_bytes = min(max_log_bytes - self._head_bytes, _MAX_TAIL_BYTES)
        self._tail: deque[tuple[int, int, bytes]] = deque()
        self._tail_bytes = 0
        self._redactors = [StreamRedactor(redactor) for _ in STREAMS] if redactor else []

    def append(self, stream: int, chunk: bytes) -> None:
        self._add(stream, self._redactors[stream].feed(chunk).encode() if self._redactors else chunk)

    def close(self) -> None:
        for stream, redactor in enumerate(self._redactors):
            self._add(stream, redactor.feed(b"", final=True).encode())
        while self._tail:
            self._write_output(*self._tail.popleft())

    def write_record(self, kind: str, offset: int, data: bytes) -> None:
        """Write one line to the log."""
        line = format_log_line(kind, offset, data)
        self.log_bytes += len(line) + _LINE_OVERHEAD_BYTES
        with suppress(OSError):  # A container runtime that is restarting must not stop the job.
            write_all(1, line)

    def _add(self, stream: int, data: bytes) -> None:
        offset = self.output_bytes[stream]
        head = data[: max(0, self._head_bytes - sum(self.output_bytes))]
        self.output_bytes[stream] += len(data)
        self._write_output(stream, offset, head)
        if rest := data[len(head) :]:
            self._tail.append((stream, offset + len(head), rest))
            self._tail_bytes += len(rest)
        while (excess := self._tail_bytes - self._max_tail_bytes) > 0 or len(self._tail) > _MAX_TAIL_CHUNKS:
            stream, offset, oldest = self._tail.popleft()
            if 0 < excess < len(oldest):
                self._tail.appendleft((stream, offset + excess, oldest[excess:]))
                self._tail_bytes -= excess
            else:
                self._tail_bytes -= len(oldest)

    def _write_output(self, stream: int, offset: int, data: bytes) -> None:
        # Separate lines are easier to read with `kubectl logs`, but too expensive for a flood of output.
        lines = data.splitlines(keepends=True)
        for line in lines if len(lines) <= _MAX_SEPARATE_LINES else [data]:
            self.write_record(STREAMS[stream], offset, line)
            offset += len(line)


class PodJobRunner(JobRunner):
    """Runs a job's steps between the transfers of its files.

    Args:
        job: The content of the job's file. See `protocol.build_secret_data`.
        image_env: The variables that the container was started with.
        wakeup: The descriptor from `set_up_process`.
    """

    _command_oom_score = b"1000"  # The kubelet may have given the runner almost as much.

    def __init__(self, job: dict[str, Any], image_env: dict[bytes, bytes], wakeup: int) -> None:
        secrets = [os.fsencode(f"{name}={value}") for name, value in job["secrets"].items()]
        super().__init__(parse_spec(os.fsencode(job["spec"])), secrets, wakeup)
        self._job = job
        self._env = image_env | self._env
        self._redactor = SecretRedactor(job["secrets"].values())
        self._log = PodLogWriter(self._max_log_bytes, self._redactor if secrets else None)
        self._recorder = self._log
        self._stop_poll_interval_s = _PROGRESS_INTERVAL_S
        self._progress = ""
        self._progress_count = 0
        self._files_key = ""
        self._usage.include_container()

    def run(self) -> str:
        """Run the job, and return the termination message."""
        if self._stage("stage_in") and self._prepare_directory():
            self._started = time.monotonic()
            self._run_steps()
            if self._job["staging"] is None:  # Otherwise the outputs leave the Pod before its end is recorded.
                self._sync_outputs()
            self._log.close()
            self._report_progress()
            if self._stop_reason != TERMINATED:
                is_unknown = len(self._parts) > 1  # A `before` or `after` command may change the outcome.
                outcomes = {
                    "may_have_succeeded": self.has_succeeded or is_unknown,
                    "may_have_failed": not self.has_succeeded or is_unknown,
                }
                self._stage("stage_out", **outcomes)
        return self._build_message()

    def _prepare_directory(self) -> bool:
        directory = os.fsdecode(self._directory)
        try:
            os.makedirs(directory, exist_ok=True)
            for name, text in self._job["files"].items():
                _write_inline_file(os.path.join(directory, name), text)
            for name in self._job["subdirectories"]:
                with suppress(FileExistsError, NotADirectoryError):  # The job may intend to replace an input.
                    os.makedirs(os.path.join(directory, name))
            if self._checkpoint_signal and (state := self._env.get(b"WARRENER_CHECKPOINT")):
                os.makedirs(state, exist_ok=True)
                self._env |= {b"WARRENER_RESUME": b"1"} if os.listdir(state) else {}
        except OSError as error:
            self._error = f"the Pod's user {os.getuid()} cannot prepare the job's directory: {error}"
        return self._error is None

    def _stage(self, function: str, **arguments: bool) -> bool:
        """Call a function of the staging module, and return whether it has succeeded.

        It runs in a child process, so that its threads and its memory are gone before the job starts.
        """
        if self._job["staging"] is None:
            return True
        reading, writing = os.pipe()
        if (child := os.fork()) == 0:
            code = 1
            try:
                signal.set_wakeup_fd(-1)
                key = getattr(import_module(STAGING_MODULE), function)(self._job["staging"], **arguments)
                os.write(writing, key.encode())
                code = 0
            except Exception as error:  # noqa: BLE001 - the parent reports it
                if getattr(error, "is_permanent", False) or getattr(error, "cause", None) == "rejected":
                    code = FAILED_EXIT_CODE
                os.write(writing, (str(error) or repr(error)).encode(errors="replace")[: select.PIPE_BUF])
            finally:
                os._exit(code)
        os.close(writing)
        while not _is_terminating() and reading not in select.select([reading, self._wakeup], [], [])[0]:
            self._read_signals()
        if _is_terminating():
            send_signal(child, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        with open(reading, errors="replace") as pipe:
            text = pipe.read()
        if code == 0:
            self._files_key = text
            return True
        if _is_terminating():
            self._stop_reason = TERMINATED
        else:
            self._stop_reason = "rejected" if code == FAILED_EXIT_CODE else STAGING_FAILED
            problem = text or "the transfer was killed; the Pod may need more memory"
            self._error = f"the Pod cannot transfer the job's files: {problem}"
        return False

    def _exec_command(self, *arguments: int) -> None:
        set_inspectable(enabled=True)  # Otherwise only root could set this child's OOM score.
        super()._exec_command(*arguments)

    def _read_exec_error(self) -> str | None:
        error = super()._read_exec_error()
        if error is None or b"/" in self._argv[0] or not error.endswith(ERRNO_MESSAGES[2]):
            return error
        if self._argv[0] == b"python3":
            return "the task's image has no python3; set `container` to an image with Python, such as python:3.12-slim"
        return f"{error} in the image; check its name, or set `container` to an image that contains it"

    def _check_stop(self, *, signalled: bool) -> None:
        self._report_progress()
        if (signalled or _is_terminating()) and self._stop_reason is None:
            self._terminate(TERMINATED, self._grace_s)

    def _supervise(self) -> None:
        super()._supervise()
        # A node that shuts down signals all processes at once, so the command may have exited first, even with 0.
        self._check_stop(signalled=False)

    def _report_progress(self) -> None:
        try:
            with open(_open_regular_file(self._env[b"WARRENER_PROGRESS"]), "rb") as file:
                start = file.seek(max(0, file.seek(0, os.SEEK_END) - _PROGRESS_BYTES))
                lines = file.read(_PROGRESS_BYTES).split(b"\n")[1 if start else 0 : -1]
        except OSError:
            return
        if lines and (line := self._redactor.redact_text(lines[-1].decode(errors="replace"))) != self._progress:
            self._progress = line
            self._progress_count = self._progress_count + 1
            self._log.write_record("progress", self._progress_count, line.encode())

    def _read_result(self) -> bytes:
        """Return the job's result without its secrets. An oversized one stays oversized."""
        with open(_open_regular_file(self._env[b"WARRENER_OUTPUT"]), "rb") as file:
            data = file.read(MAX_OUTPUT_BYTES + 1)
        if not self._job["secrets"]:
            return data
        if len(data) > MAX_OUTPUT_BYTES:
            return b"*" * len(data)
        try:
            value = self._redactor.withhold_result(json.loads(data))
            return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()
        except (ValueError, RecursionError):
            return self._redactor.redact_text(os.fsdecode(data)).encode(errors="surrogateescape")

    def _build_message(self) -> str:
        """Return the termination message, after writing the result to the log if it does not fit in."""
        report = json.loads(self._format_report())
        report["error"] = self._shorten(report["error"], _MAX_ERROR_BYTES)
        for step in report.get("parts", ()):
            step[2] = self._shorten(step[2], _MAX_SHORT_TEXT_BYTES)
        report["progress"] = self._shorten(self._progress, _MAX_SHORT_TEXT_BYTES)
        report["output_bytes"] = self._log.output_bytes
        report["files"] = self._files_key
        try:
            result = self._read_result()
        except FileNotFoundError:
            return json.dumps(report)
        except OSError as error:
            return json.dumps(report | {"result_error": error.strerror})
        message = json.dumps(report | {"result": result.decode("latin-1")})
        if len(message) <= _MAX_MESSAGE_BYTES:
            return message
        self._log.write_record("result", 0, result)
        if self._log.log_bytes >= _MIN_ROTATED_BYTES and not _is_terminating():
            # The API serves only the newest file of a log. Let a rotation that is due happen, and repeat the result.
            time.sleep(_ROTATION_WAIT_S)
            self._log.write_record("result", 0, result)
        return json.dumps(report | {"result_crc": zlib.crc32(result)})

    def _shorten(self, text: str | None, max_json_bytes: int) -> str | None:
        text = text and self._redactor.redact_text(text)[:max_json_bytes]
        while text and len(json.dumps(text)) > max_json_bytes:
            text = text[:-10]
        return text


def _is_terminating() -> bool:
    return signal.SIGTERM in RECEIVED_SIGNALS


def _open_regular_file(path: bytes) -> int:
    file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    if os.fstat(file).st_mode & FILE_TYPE != REGULAR:
        os.close(file)
        raise OSError(0, "it is not a regular file")
    return file


def _write_inline_file(path: str, text: str) -> None:
    """Write a file atomically, because other jobs on a shared volume may be using it."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    new = os.path.join(os.path.dirname(path), f".{os.urandom(8).hex()}")
    with open(os.open(new, os.O_WRONLY | os.O_CREAT, 0o777 if text.startswith("#!") else 0o666), "wb") as file:
        file.write(os.fsencode(text))
    os.rename(new, path)


def main(job_file: str, scratch_dir: str, message_file: str) -> int:
    """Run the job, write the termination message, and return the container's exit code."""
    # Python has added a locale to its own copy of the environment.
    image_env = dict(record.partition(b"=")[::2] for record in read_environment(os.getpid()))
    # This keeps the job, even as root, from this process's memory and descriptors, and so from the container's log.
    set_inspectable(enabled=False)
    wakeup = set_up_process()
    for number in (signal.SIGINT, signal.SIGQUIT):  # An image can choose another stop signal.
        signal.signal(number, lambda *_: signal.raise_signal(signal.SIGTERM))
    os.environ.setdefault("SSL_CERT_FILE", os.path.join(os.path.dirname(sys.executable), "certificates.pem"))
    for name in ("runner", "out", "tmp"):
        os.makedirs(os.path.join(scratch_dir, name))
    os.chdir(os.path.join(scratch_dir, "runner"))
    write_atomically("lease", "inf")
    temp_dir = os.fsencode(os.path.join(scratch_dir, "tmp"))
    image_env = {name: value for name, value in image_env.items() if not name.startswith(b"WARRENER_STORAGE_")}
    image_env = {b"USER": b"user", **image_env, b"HOME": temp_dir, b"TMPDIR": temp_dir}
    with open(job_file, "rb") as file:
        job = PodJobRunner(json.loads(zlib.decompress(file.read())), image_env, wakeup)
    with open(message_file, "w") as message:
        message.write(job.run())
        message.truncate()  # The job can write to this file too, but all of its processes are gone by now.
    return 0 if job.has_succeeded else FAILED_EXIT_CODE


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
