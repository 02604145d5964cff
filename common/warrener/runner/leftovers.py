"""Decides what becomes of the processes that a command has left behind.

Bash waits neither for `>(sort > f)` nor for `server &`. The job waits for the first, and stops the second. No process
says which of the two it is, but bash starts them differently:

                      standard input                               SIGINT and SIGQUIT   session
    >(command)        a pipe, or a file that it redirects there    as in the script     the job's
    command &         /dev/null; a pipe after `|` or with `<<`     ignored              the job's
    a daemon          usually /dev/null                            any                  its own

Neither of the first two columns is enough: Node.js resets the signals, and `tail -f x | grep y &` reads from a pipe.
The descendants of a substitution belong to it.

A process that has just been forked does not have these marks yet, and one that has just been killed still has its
files. The processes are therefore judged when all of them are asleep, or have used `SETTLING_CPU_S`. Unlike a delay,
that does not depend on the load of the host.

The other processes live until the substitutions have ended, which may need a server. One that holds the input of a
substitution open, as after `exec > >(tee log); server &`, is killed at once, because that input would never end.
"""

from __future__ import annotations

import os
import signal

from warrener.core.system.descriptors import OpenFile, list_open_files, read_file_position
from warrener.core.system.processes import ProcessStatus, read_command_line, read_environment
from warrener.runner.processes import send_signal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from warrener.runner.job_outputs import JobOutputs

SETTLING_CPU_S = 0.1
MAX_SETTLING_S = 5.0  # A process that waits for a disk uses no CPU time.
MIN_CHECK_INTERVAL_S = 0.005
MAX_CHECK_INTERVAL_S = 1.0
_SUBSTITUTING_SHELLS = (b"bash", b"ksh", b"zsh")


class Leftovers:
    """The processes that are left of one step, from the exit of its command until the rest of them can be killed.

    Args:
        command: The command of the step.
        env: Its variables.
        session: The session in which it has run.
        outputs: The outputs of the job. With `None`, the result does not count, so nothing is waited for.

    Attributes:
        due_at: When `check` should be called next, on the monotonic clock.
        awaited: The names of the substitutions' programs that are still running.
        stopped: The names of the other programs.
        error: Why the job must fail, or an empty string.
    """

    def __init__(self, command: list[bytes], env: dict[bytes, bytes], session: int, outputs: JobOutputs | None) -> None:
        self.due_at = 0.0
        self.awaited: list[str] = []
        self.stopped: set[str] = set()
        self.error = ""
        self._command = command
        self._env = env
        self._session = session
        self._outputs = outputs
        self._first_check_at: float | None = None
        # Their start times, by PID. They are remembered, because one may replace its input, as `>(a; b < tmp)` does.
        self._substitutions: dict[int, str] = {}
        self._has_substitutions = False
        self._settling_since: tuple[float, float] | None = None  # The time, and the CPU time of the processes.
        self._asleep: set[int] = set()
        self._guarded: dict[tuple[int, int], str | None] = {}  # The output that each file is, if it is one.
        self._files: dict[int, dict[int, OpenFile]] = {}

    def check(self, pids: list[int], now: float) -> bool:
        """Examine the processes, which are listed parents first, and return whether the job must wait any longer."""
        self._first_check_at = self._first_check_at or now
        self.due_at = now + MIN_CHECK_INTERVAL_S
        processes = {pid: status for pid in pids if (status := ProcessStatus(pid)).is_running}
        others = self._exclude_substitutions(processes)
        had_substitutions = self._has_substitutions  # A scan can miss the children of one that is just exiting.
        self._has_substitutions = len(others) < len(processes)
        if not self._have_settled(others, now):
            return True
        if self._outputs is None:
            return False
        self._files = list_open_files([*processes] if others else [])
        for pid, status in others.items():
            if self._has_marks_of_substitution(pid, others):
                self._substitutions[pid] = status.start_time
        others = self._exclude_substitutions(processes)
        self.stopped.update(_list_programs(others))
        self.error = self._describe_writer(others)
        if self.error:
            return False
        substitutions = {pid: status for pid, status in processes.items() if pid not in others}
        self.awaited = _list_programs(substitutions)
        inputs = {file.identity for pid in substitutions if (file := self._get_file(pid, 0)) and file.is_pipe}
        for pid in others:
            if not inputs.isdisjoint(self._list_written(pid)):
                send_signal(pid, signal.SIGKILL)
        self.due_at += min((now - self._first_check_at) / 10, MAX_CHECK_INTERVAL_S)
        return bool(substitutions) or had_substitutions

    def is_substitution(self, pid: int) -> bool:
        """Return whether a process has been recognized as the first one of a substitution."""
        return pid in self._substitutions

    def _exclude_substitutions(self, processes: dict[int, ProcessStatus]) -> dict[int, ProcessStatus]:
        members = set[int]()
        for pid, status in processes.items():
            if status.parent in members or self._substitutions.get(pid) == status.start_time:
                members.add(pid)
        return {pid: status for pid, status in processes.items() if pid not in members}

    def _have_settled(self, others: dict[int, ProcessStatus], now: float) -> bool:
        """Return whether some processes can be judged. One scan is not enough, because it can miss a new process."""
        cpu_s = sum(status.cpu_s for status in others.values())
        since, earlier_cpu_s = self._settling_since = self._settling_since or (now, cpu_s)
        earlier = self._asleep
        self._asleep = {pid for pid, status in others.items() if not status.is_busy}
        is_quiet = now > since and earlier == self._asleep == others.keys()
        if is_quiet or cpu_s >= earlier_cpu_s + SETTLING_CPU_S or now >= since + MAX_SETTLING_S:
            self._settling_since = None
            return True
        return False

    def _has_marks_of_substitution(self, pid: int, others: dict[int, ProcessStatus]) -> bool:
        status = others[pid]
        stdin = self._get_file(pid, 0)
        if stdin is None or status.session != self._session:
            return False
        # Only in `server > >(command) &` is the parent of a substitution left too.
        if status.parent in others and stdin.identity not in self._list_written(status.parent):
            return False
        arguments = read_command_line(pid) or [b""]
        is_shell = os.path.basename(arguments[0]) in _SUBSTITUTING_SHELLS
        if not is_shell and self._is_started_by_python(pid, arguments):
            return False
        if not _ignores_interrupts(status, is_shell=is_shell):
            return True
        # `time` and system(3) ignore both signals too, but their children do not.
        for child, child_status in others.items():
            file = self._get_file(child, 0)
            shares_input = child_status.parent == pid and file is not None and file.identity == stdin.identity
            if shares_input and not is_shell and not _ignores_interrupts(child_status, is_shell=False):
                return True
        has_input_ended = stdin.is_pipe and all(stdin.identity not in self._list_written(other) for other in others)
        return has_input_ended and self._is_from_background_script(pid, arguments, is_shell=is_shell)

    def _is_from_background_script(self, pid: int, arguments: list[bytes], *, is_shell: bool) -> bool:
        """Recognize the substitutions in `bash step.sh & wait`, which have inherited the marks of `&`.

        They are subshells of a script other than the job's own, or filters that write an output. Python is no filter,
        because `python - <<END &` is a common way to start a monitor.
        """
        if is_shell:
            return len(arguments) > 1 and arguments[-1] != self._command[-1]
        stdout = self._get_file(pid, 1)
        return stdout is not None and not _is_python(arguments[0]) and self._find_output(stdout) is not None

    def _is_started_by_python(self, pid: int, arguments: list[bytes]) -> bool:
        """Return whether a process comes from `Popen(stdin=PIPE)`. Bash sets `_` to each program that it starts."""
        variables = dict(entry.partition(b"=")[::2] for entry in read_environment(pid))
        program = variables.get(b"_")
        if program is None or program == self._env.get(b"_"):
            return any(map(_is_python, self._command))
        return _is_python(program) and os.path.basename(program) != os.path.basename(arguments[0])

    def _describe_writer(self, others: dict[int, ProcessStatus]) -> str:
        for pid, status in others.items():
            for descriptor, file in self._files[pid].items():
                output = self._find_output(file) if file.is_writable else None
                output = output or (self._find_passed_on(pid, file) if descriptor == 1 else None)
                if output is None:
                    continue
                # `kill` ends a loop that has written the file, but not the `sleep` for which the loop was waiting.
                if status.name == "sleep" and status.parent not in others and read_file_position(pid, descriptor):
                    continue
                return (
                    f"the command ended while its background process `{status.name}` had the output {output[-200:]} "
                    "open for writing; end the command with `wait` to let the process finish, or with "
                    "`kill $!; wait` to stop it"
                )
        return ""

    def _find_output(self, file: OpenFile) -> str | None:
        if self._outputs is None or file.is_pipe:
            return None
        if file.identity not in self._guarded:
            for files in self._files.values():
                self._guarded.update((other.identity, None) for other in files.values())
            self._guarded.update(self._outputs.list_guarded_files())
        return self._guarded[file.identity]

    def _find_passed_on(self, pid: int, stdout: OpenFile) -> str | None:
        """Return the undeclared result that is a process's standard output. With its errors, a file is a log."""
        stderr = self._get_file(pid, 2)
        if self._outputs is None or stdout.is_pipe or (stderr is not None and stderr.identity == stdout.identity):
            return None
        return self._outputs.list_passed_on_files().get(stdout.identity)

    def _get_file(self, pid: int, descriptor: int) -> OpenFile | None:
        return self._files.get(pid, {}).get(descriptor)

    def _list_written(self, pid: int) -> set[tuple[int, int]]:
        return {file.identity for file in self._files[pid].values() if file.is_pipe and file.is_writable}


def _ignores_interrupts(status: ProcessStatus, *, is_shell: bool) -> bool:
    """Return whether a process has the marks of `&`. Many servers install a handler for one of the two signals."""
    ignores_interrupt = bool(status.ignored_signals >> (signal.SIGINT - 1) & 1)
    ignores_quit = bool(status.ignored_signals >> (signal.SIGQUIT - 1) & 1)
    catches_quit = bool(status.caught_signals >> (signal.SIGQUIT - 1) & 1)
    if is_shell:  # Bash always ignores SIGQUIT.
        return ignores_interrupt
    return ignores_quit or (ignores_interrupt and catches_quit)  # `tee -i` ignores only SIGINT.


def _is_python(program: bytes) -> bool:
    return os.path.basename(program).startswith(b"python")


def _list_programs(processes: dict[int, ProcessStatus]) -> list[str]:
    """Return the names of the processes without children, which say more than those of their shells."""
    parents = {status.parent for status in processes.values()}
    return sorted({status.name for pid, status in processes.items() if pid not in parents})
