"""Sets up a runner's own process, and starts and signals those of its command."""

from __future__ import annotations

import os
import resource
import signal

from warrener.core.system.process_settings import read_process_settings
from warrener.core.system.processes import ProcessStatus, list_descendants
from warrener.core.system.supervision import set_subreaper

IGNORED_SIGNALS = (signal.SIGPIPE, signal.SIGXFSZ)
HANDLED_SIGNALS = (signal.SIGTERM, signal.SIGCHLD, signal.SIGHUP, signal.SIGINT)
RECEIVED_SIGNALS: set[int] = set()
_own_settings: set[str] = set()
KILL_TIMEOUT_S = 30.0  # A process may be stuck in the kernel, so the wait for it must be limited.
SHELLS = ("sh", "ash", "bash", "dash", "ksh", "zsh")
NO_INTERPRETER = 79  # ELIBACC. The kernel reports ENOENT in this case, as if the command itself were missing.


def set_up_process() -> int:
    """Make this process a runner, and return the descriptor that becomes readable when a signal arrives."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    set_subreaper(enabled=True)
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    for number in IGNORED_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    for number in HANDLED_SIGNALS:
        signal.signal(number, lambda received, _: RECEIVED_SIGNALS.add(received))
    return reading


def redirect_to_null(*descriptors: int) -> None:
    """Replace open descriptors with a newly opened `/dev/null`."""
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        os.dup2(null, descriptor)
    os.close(null)


def notify_worker(file: int, text: str) -> None:
    """Send the worker a copy of a record, so that it neither waits for the record's file nor depends on it."""
    try:
        os.write(file, text.encode())
    except OSError:
        pass  # The worker has already exited. After a restart it reads the file.


def set_rlimit(kind: int, maximum: int) -> None:
    """Limit a resource for this process and its children. An existing lower hard limit is kept."""
    highest = resource.getrlimit(kind)[1]
    maximum = maximum if highest == resource.RLIM_INFINITY else min(maximum, highest)
    resource.setrlimit(kind, (maximum, maximum))


def execute(argv: list[bytes], env: dict[bytes, bytes]) -> None:
    """Replace this process with a command, searching `PATH`. Raises `OSError` on failure.

    `os.execvpe` is not used, because it would import a module for every job.
    """
    missing = None
    refused = None
    for path in _list_candidates(argv[0], env):
        try:
            os.stat(path)  # This fails sooner than `execve`.
            os.execve(path, argv, env)  # noqa: S606 - running without a shell is intended
        except (FileNotFoundError, NotADirectoryError) as error:
            missing = error
        except OSError as error:
            refused = refused or error
    raise refused or missing or FileNotFoundError


def find_program(name: bytes, env: dict[bytes, bytes]) -> bytes:
    """Return the file that `execute` would try first, or nothing if that depends on the command's directory."""
    for path in _list_candidates(name, env):
        if not path.startswith(b"/") or b"/../" in path:
            break
        if os.access(path, os.F_OK):
            return path
    return b""


def _list_candidates(name: bytes, env: dict[bytes, bytes]) -> list[bytes]:
    directories = [b""] if b"/" in name else env.get(b"PATH", os.fsencode(os.defpath)).split(b":")
    return [directory + b"/" + name if directory else name for directory in directories]


def list_different_settings(settings: list[str]) -> list[str]:
    """Return those of a command's `settings` that it would not inherit. A runner whose own have changed exits."""
    if settings and not _own_settings:
        _own_settings.update(read_process_settings())
    return [setting for setting in settings if setting not in _own_settings]


def spawn(
    argv: list[bytes], env: dict[bytes, bytes], directory: bytes, streams: tuple[int, int], settings: list[str]
) -> int:
    """Start a command in its own process group, without copying this process. Return its PID, or 0 on failure.

    `argv` starts with the path of the program, which its own name follows.
    The command inherits its `settings` (see `apply_process_settings`), so this process takes them for a moment.
    It fails if that could not be undone.
    """
    import subprocess

    different = dict(setting.split("=") for setting in settings)
    umask = int(different.pop("umask", -1))
    own_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    files = tuple(map(int, different.pop("RLIMIT_NOFILE").split(","))) if "RLIMIT_NOFILE" in different else own_files
    if different or files[1] != own_files[1]:
        return 0
    resource.setrlimit(resource.RLIMIT_NOFILE, (files[0], files[1]))
    try:
        process = subprocess.Popen(  # noqa: S603 - running the job's command is the purpose
            argv[1:],
            executable=argv[0],
            env=env,
            cwd=directory,
            stdout=streams[0],
            stderr=streams[1],
            process_group=0,
            umask=umask,
        )
    except (OSError, ValueError):
        return 0
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, own_files)
    process.returncode = 0  # The runner waits for all of its children itself.
    return process.pid


def report_start_error(file: int, step: bytes, program: bytes, error: OSError) -> None:
    """Tell the runner why its child cannot become the command."""
    exists = step == b"command" and b"/" in program and os.access(program, os.F_OK)
    number = NO_INTERPRETER if exists and isinstance(error, FileNotFoundError) else error.errno or 0
    os.write(file, b"%s %d" % (step, number))


def select_signal_receivers(command: int, number: int) -> list[int]:
    """Return the outermost processes of a command that have a handler for a signal, or else the command itself.

    The shell of a script without a `trap` would die of a signal that is meant for its program. If no process has a
    handler, the programs that block or ignore the signal get it, because they may read it with `signalfd` or `sigwait`.
    """
    receivers = []
    masking = []
    covered = set[int]()
    for pid in (command, *list_descendants(command)):
        status = ProcessStatus(pid)
        if status.parent in covered:
            covered.add(pid)
        # A shell has a handler for SIGINT even without a trap.
        elif status.caught_signals >> (number - 1) & 1 and not (number == signal.SIGINT and status.name in SHELLS):
            covered.add(pid)
            receivers.append(pid)
        elif status.masked_signals >> (number - 1) & 1 and status.name not in SHELLS:
            masking.append(pid)
    return receivers or masking or [command]


def get_process_group(pid: int) -> int:
    """Return a process's group ID, or 0 if the process no longer exists."""
    try:
        return os.getpgid(pid)
    except ProcessLookupError:
        return 0


def send_signal(pid: int, number: int) -> None:
    """Send a signal, ignoring a missing process or missing permission."""
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        pass
