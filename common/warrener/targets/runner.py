"""The runner: one small process for each attempt, which holds the command's process tree until its end.

    python -I -S runner.py <attempt folder>

On its worker's host it is forked from the starter (`starter_program.py`), which has this module loaded. Nodes of a
batch system start it as above. It outlives its worker, so it imports nothing of warrener, and as little as it can of
the standard library: it must stay small, as there is one for each running job. Its worker speaks to it by files in the
attempt's folder, each replaced by an atomic rename. The command runs as the same user and could reach them: a file is
opened through no link, without waiting, and only if it is a file.

    spec        what to run: records `key=value`, each ended by NUL; on disk before the runner starts. The last one,
                `note`, is for the worker
    lease       until when, on the boot-time clock (and the boot it was counted in)
    stop        why to end now; SIGTERM makes the runner look
    unstarted   empty; the runner removes it. Only this file proves that the command has never started
    runner      pid, start time and boot of the one runner that this attempt has; appears with its content or not at all
    printed.N   the first half and the newest half of what the command prints (see `Record`)
    end.json    how it ended; after it, nothing of the command is left

Secrets come over standard input, as records `NAME=value`, and are never written down.

How nothing is left behind. The runner is a child subreaper: whatever the command starts, however often it
forks and whatever session it makes, stays below the runner, so "no child is left" means "nothing is left". If
the runner itself is killed, the kernel kills the command (PR_SET_PDEATHSIG), and whoever waits for the
attempt ends the rest. It recognizes them by a mark that they inherit even with a new session and an empty
environment: a number in the soft RLIMIT_LOCKS, a limit that Linux does not enforce.

A job may have a command `before` the main one and one `after` it. They are parts of the attempt: its runner does them
in turn, and a stop or the end of the lease ends all of them. Each part ends with all that it has started.

The command is held to its resources by control groups, if the worker made some, and by the kernel's limits for each
process. The runner stays outside the groups, so that it can tell what became of the command.

A job that runs elsewhere than its worker has no lease. Its runner looks now and then whether anybody still looks after
it (see `Keeper`).

The wait is one poll on the pipes and on the signals' wake-up descriptor. It is capped, because poll does not count the
time that the machine was suspended, and the lease does.
"""

from __future__ import annotations

import ctypes
import os
import resource
import select
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
else:
    import _signal as signal  # `signal` makes enums of all numbers, which takes a third of the start

# pathlib and contextlib would take longer to import than all the rest.
# ruff: noqa: PTH104, PTH106, PTH108, PTH118, PTH208, SIM105

IGNORED = (signal.SIGHUP, signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ)
HEARD = (signal.SIGTERM, signal.SIGCHLD)
LOOK_AGAIN_S = 5.0
SHOWS_LIFE_S = 60.0
LOOKS_A_LIFE = 12  # where no signal comes from its worker, it shows life once in so many looks at `stop`
LEASE_GRACE_S = 2.0  # the owner places the task anew soon after the lease: the usual grace could be too long
LEFTOVERS_S = 0.1  # a `tee` behind the command may still write what it has read
LOOK_FIRST_S = 0.05
LOOK_FOR_KEEPER_S = 300.0  # and sooner where a job soon counts as orphaned: a file server has other things to do
UNKILLABLE_S = 30.0  # a process that hangs in the kernel cannot be waited for for ever
CHUNK_BYTES = 64 * 1024
FILE_BYTES = 1024 * 1024  # of what is printed, in one file of the record
SMALL_BYTES = 64 * 1024
END_BYTES = 4096  # kept free for `end.json`, which a full disk must not keep from being told
SPEC_BYTES = 16 * 1024 * 1024  # the kernel takes less of arguments and environment
PARTS = (("before", "before"), ("main", "argv"), ("after", "after"))  # each with the name of its command in the spec
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36
RLIMIT_LOCKS = 10  # the module `resource` does not have it
LIMITS = {"data_bytes": resource.RLIMIT_DATA, "file_bytes": resource.RLIMIT_FSIZE}
WORDS = {
    2: "there is no such file",
    7: "its arguments and environment are too long",
    8: "it is not a program: neither a binary of this machine nor a script that begins with #!",
    13: "permission denied: is it executable?",
    79: (
        "the file is there, but its interpreter is not: the program of its #! line (does that line end as on Windows?),"
        " or the loader of a binary"
    ),
}
TOLD_BY_OTHERS = "another program than its worker told the runner to end (SIGTERM); the command was ended"
NO_INTERPRETER = 79  # ELIBACC; the kernel says ENOENT, as if the command itself were not there


class Record:
    """The output of the command, on both streams and in the order of reading: `printed.0`, `printed.1`, ….

    A file begins with a line: how many bytes of stdout and of stderr came before it. Pieces follow: `o` or `e` for the
    stream, the length in four bytes, the text. The first half of the files is kept, and the newest half: disk and
    memory stay bounded, however long the output is.
    """

    def __init__(self, keep_bytes: int) -> None:
        self._most = max(1, min(FILE_BYTES, keep_bytes // 8))
        self._files = max(4, keep_bytes // self._most)
        self._there: list[int] = []
        self._next = 0
        self._file = -1
        self._size = 0  # of the whole pieces in the file, with their heads
        self._text = 0  # of what was printed in the file
        self._seen = [0, 0]
        try:
            self._begin()  # before the command could put something in its place
        except OSError:
            pass  # a full disk must not stop the command

    def keep(self, stream: int, chunk: bytes) -> None:
        """Take bytes from a stream (0: stdout, 1: stderr)."""
        while chunk:
            try:
                if self._file < 0 or self._text >= self._most:
                    self._begin()
                piece = chunk[: self._most - self._text]
                self._write(b"oe"[stream : stream + 1] + len(piece).to_bytes(4, "big") + piece)
            except OSError:
                self._end()  # the next file tells by its first line how much is missing
                self._seen[stream] += len(chunk)
                return
            self._text += len(piece)
            self._seen[stream] += len(piece)
            chunk = chunk[len(piece) :]

    def make_room(self) -> None:
        """Give up the newest half: the disk is full, and the end must still be written."""
        self._end()
        while len(self._there) > self._files // 2:
            forget(f"printed.{self._there.pop()}")

    def _begin(self) -> None:
        self._end()
        number, self._next = self._next, self._next + 1
        self._file = create(f"printed.{number}")
        self._there.append(number)
        try:
            self._write(b"%d %d\n" % tuple(self._seen))
        except OSError:
            self._end()
            forget(f"printed.{self._there.pop()}")
            raise
        if len(self._there) > self._files:
            forget(f"printed.{self._there.pop(self._files // 2)}")

    def _end(self) -> None:
        if self._file >= 0:
            os.close(self._file)
        self._file, self._size, self._text = -1, 0, 0

    def _write(self, data: bytes) -> None:
        """Write all or nothing."""
        try:
            write_all(self._file, data)
        except OSError:
            os.ftruncate(self._file, self._size)
            raise
        self._size += len(data)


class Usage:
    """The resources that the command uses, with all of its processes.

    Only a control group knows the memory of all of them together. It is looked at each time that the command has run a
    tenth longer, so a shorter peak may be missed. Without a group, the largest process counts.
    """

    def __init__(self, groups: list[bytes]) -> None:
        self._groups = [os.fsdecode(group) for group in groups]
        self._began = self._next = time.monotonic()
        self._most_bytes = 0

    def enter(self) -> None:
        """Let this process enter the groups; raises OSError."""
        for group in self._groups:
            file = os.open(f"{group}/cgroup.procs", os.O_WRONLY | os.O_CLOEXEC)
            os.write(file, b"0")
            os.close(file)

    def look(self, now: float) -> None:
        """Look at the memory, if it is time."""
        if self._groups and now >= self._next:
            # Files that it has read do not count: the kernel keeps them in memory for as long as there is room.
            self._most_bytes = max(self._most_bytes, self._count("memory.stat", (b"anon", b"rss", b"shmem")))
            self._next = now + max(LOOK_FIRST_S, (now - self._began) / 10)

    def pause_s(self, now: float) -> float:
        """Return how long the next look can wait."""
        return max(0.0, self._next - now) if self._groups else LOOK_AGAIN_S

    def close(self) -> str:
        """Return the fields of the end, and remove the groups: all processes have ended."""
        killed = self._count("memory.events", (b"oom_kill",)) + self._count("memory.oom_control", (b"oom_kill",))
        for group in self._groups:
            try:
                os.rmdir(group)
            except OSError:
                pass  # the worker tries again when it forgets the attempt
        used = resource.getrusage(resource.RUSAGE_CHILDREN)
        return (
            f'"out_of_memory": {"true" if killed else "false"}, '
            f'"memory_bytes": {max(self._most_bytes, used.ru_maxrss * 1024)}, '
            f'"cpu_s": {used.ru_utime + used.ru_stime:.3f}, '
            f'"read_bytes": {used.ru_inblock * 512}, "written_bytes": {used.ru_oublock * 512}'
        )

    def _count(self, name: str, words: tuple[bytes, ...]) -> int:
        """Add up the numbers behind some words in a file of the groups."""
        lines = [
            line.split() for group in self._groups for line in read_bytes(f"{group}/{name}", SMALL_BYTES).split(b"\n")
        ]
        return sum(int(line[1]) for line in lines if len(line) == 2 and line[0] in words)  # noqa: PLR2004 - a word, a number


class Keeper:
    """The worker that looks after the jobs of another host. The file with its words changes as long as there is one."""

    def __init__(self, file: str, orphan_after_s: float) -> None:
        self._file, self._orphan_after_s = file, orphan_after_s
        self._said = read_bytes(file, SPEC_BYTES)
        self._heard = self._next = time.monotonic()

    def is_gone(self, now: float) -> bool:
        """Look at the file, if it is time; return whether it has stood still for too long."""
        if now < self._next:
            return False
        # Many runners begin together: their looks spread.
        self._next = now + min(LOOK_FOR_KEEPER_S, self._orphan_after_s / 10) * (0.75 + os.urandom(1)[0] / 512)
        said = read_bytes(self._file, SPEC_BYTES)
        if said and said != self._said:
            self._said, self._heard = said, now
        return now - self._heard >= self._orphan_after_s


class Runner:
    """The life of one attempt, from its spec to its end."""

    def __init__(self, spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> None:
        self._parts = {part: spec[name] for part, name in PARTS if name in spec}
        self._argv = spec["argv"]
        self._skip_exit = int(spec["skip_exit"][0]) if "skip_exit" in spec else 0
        self._after_s = float(spec["after_s"][0]) if "after_s" in spec else None
        self._after_always = "after_always" in spec
        # The signal for the command to save its state, the time that it has for that at the end, and the interval.
        saves = spec["checkpoint"][0].split() if "checkpoint" in spec else []
        self._save_signal, self._save_s = (int(saves[0]), float(saves[1])) if saves else (0, 0.0)
        self._save_every_s = float(saves[2]) if len(saves) > 2 else None  # noqa: PLR2004 - the third one
        self._save_at: float | None = None
        self._end_at: float | None = None  # when the command had its time to save
        self._ends: list[str] = []  # of the parts, as JSON
        self._folder = spec["cwd"][0]
        self._env = dict(_pair(record) for record in spec.get("env", []) + secrets)
        self._keep_bytes = max(2, int(spec["keep_bytes"][0]))
        self._timeout_s = float(spec["timeout_s"][0]) if "timeout_s" in spec else None
        self._grace_s = float(spec["grace_s"][0])
        self._usage = Usage(spec.get("group", []))
        # How often it looks whether to end, where no signal comes from its worker.
        self._heeds_s = float(spec["heeds_s"][0]) if "heeds_s" in spec else None
        self._keeper = None
        if "keeper" in spec:
            self._keeper = Keeper(os.fsdecode(spec["keeper"][0]), float(spec["orphan_after_s"][0]))
        self._news = spec["news"][0] if "news" in spec else None  # a file by which that worker hears of the end
        self._limits = [(kind, int(spec[name][0])) for name, kind in LIMITS.items() if name in spec]
        self._mark = int(spec["mark"][0])
        self._wakeup = wakeup
        self._poll = select.poll()
        self._poll.register(wakeup, select.POLLIN)
        self._record: Record | None = None
        self._pipes: list[int] = []  # stdout, stderr
        self._refusals = -1  # the pipe that tells why the command could not be started
        self._command = 0
        self._status: int | None = None
        self._alone = True  # no child is left
        self._began = self._ended = time.monotonic()
        self._kill_at: float | None = None
        self._lease = read_lease()
        self._stopped: str | None = None
        self._error: str | None = None
        self._room = keep_room()

    def run(self) -> None:
        """Do the parts of the attempt in their turn, and write the end down."""
        try:
            before = self._do("before") if "before" in self._parts else 0
            if before == 0:
                self._do("main")
            if "after" in self._parts and (before == 0 or (self._after_always and before != self._skip_exit)):
                self._do_after(ran=before == 0)
        except Exception as error:  # the end must be written in any case; the log has the traceback
            self._error = f"the runner failed: {type(error).__name__}: {error}; see runner.log in its folder"
            raise
        finally:
            self._finish()
            self._tell()

    def _do(self, part: str) -> int:
        """Run one part until nothing of it is left, unless the attempt is to end; return its exit code."""
        self._status = self._kill_at = None
        self._heed_stop(told=False)
        self._check_deadlines(time.monotonic())
        self._end_at = None
        self._save_at = None if self._save_every_s is None or part != "main" else self._began + self._save_every_s
        if self._stopped is None:
            self._argv = self._parts[part]
            self._start()
            self._hold()
            self._close()
            self._ends.append(f'["{part}", {self._code()}, {self._trouble()}]')
        return self._code()

    def _trouble(self) -> str:
        return _json(self._stopped or self._error)

    def _do_after(self, *, ran: bool) -> None:
        """Run `after` in a time of its own. The end that is told stays that of the main part, unless a stop comes."""
        if self._stopped not in (None, "timeout"):
            return
        end = self._status, self._began, self._ended, self._stopped, self._error
        code = self._code()
        state = (self._stopped or ("failed" if code else "succeeded")) if ran else "skipped"
        shown = str(128 - code if code < 0 else code) if ran else ""  # as shells have it
        self._env |= {b"WARRENER_MAIN_STATE": state.encode(), b"WARRENER_MAIN_EXIT": shown.encode()}
        self._stopped = self._error = None
        self._began, self._timeout_s = time.monotonic(), self._after_s
        self._do("after")
        if self._stopped in (None, "timeout"):
            self._status, self._began, self._ended, self._stopped, self._error = end

    def _start(self) -> None:
        refusals, refuse = os.pipe()
        out, out_end = os.pipe()
        err, err_end = os.pipe()
        if self._record is None:
            self._record = Record(self._keep_bytes)
        self._pipes = [out, err]
        for pipe in self._pipes:
            os.set_blocking(pipe, False)
            self._poll.register(pipe, select.POLLIN)
        runner = os.getpid()
        self._alone = False
        signal.pthread_sigmask(signal.SIG_BLOCK, HEARD)  # until the command has no handlers of ours
        self._command = os.fork()
        if self._command == 0:
            self._become_the_command(runner, out_end, err_end, refuse)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, HEARD)
        for end in (out_end, err_end, refuse):
            os.close(end)
        self._refusals = refusals

    def _become_the_command(self, runner: int, out: int, err: int, refuse: int) -> None:
        step = b"start"
        try:
            os.setpgid(0, 0)
            LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            if os.getppid() != runner:  # it died before the kernel was told
                os._exit(127)
            for number in IGNORED + HEARD:
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            _offer_to_the_oom_killer()
            set_mark(0, self._mark)
            os.dup2(out, 1)
            os.dup2(err, 2)
            step = b"group"
            self._usage.enter()
            for kind, most in self._limits:
                limit(kind, most)
            step = b"folder"
            os.chdir(self._folder)
            step = b"command"
            execute(self._argv, self._env)
        except OSError as error:
            is_there = step == b"command" and b"/" in self._argv[0] and os.access(self._argv[0], os.F_OK)
            why = NO_INTERPRETER if is_there and isinstance(error, FileNotFoundError) else error.errno or 0
            os.write(refuse, b"%s %d" % (step, why))
        finally:
            os._exit(127)

    def _hold(self) -> None:
        shown = heeded = time.monotonic()
        shows_s = SHOWS_LIFE_S if self._heeds_s is None else LOOKS_A_LIFE * self._heeds_s
        while True:
            self._reap()
            now = time.monotonic()
            self._usage.look(now)
            if now >= shown + shows_s:
                shown = now
                show_life()
            if self._heeds_s is not None and now >= heeded + self._heeds_s:
                heeded = now
                self._heed_stop(told=False)
            if self._alone or (self._kill_at is not None and now >= self._kill_at):
                return
            if self._status is not None:
                if self._kill_at is None:
                    self._kill_at = now + LEFTOVERS_S
            else:
                self._check_deadlines(now)
            for pipe, _ in self._poll.poll(self._pause_ms()):
                if pipe == self._wakeup:
                    self._heed_stop(told=signal.SIGTERM in self._signals())
                elif not self._pump(pipe):
                    self._poll.unregister(pipe)

    def _pump(self, pipe: int) -> bool:
        """Take one chunk from a pipe; return whether more may come."""
        try:
            chunk = os.read(pipe, CHUNK_BYTES)
        except BlockingIOError:
            return True
        assert self._record is not None
        self._record.keep(self._pipes.index(pipe), chunk)
        return bool(chunk)

    def _drain(self, pipe: int) -> None:
        """Take the rest of a pipe once its writers are gone; other holders of the pipe are not waited for."""
        assert self._record is not None
        end = time.monotonic() + 1.0
        try:
            while time.monotonic() < end and (chunk := os.read(pipe, CHUNK_BYTES)):
                self._record.keep(self._pipes.index(pipe), chunk)
        except BlockingIOError:
            pass

    def _check_deadlines(self, now: float) -> None:
        if self._end_at is not None and now >= self._end_at:
            self._end_at = None
            self._end("timeout", self._grace_s)
        if self._stopped is not None:
            return
        if self._save_at is not None and self._save_every_s is not None and now >= self._save_at:
            self._save_at = now + self._save_every_s
            send(self._command, self._save_signal)
        if self._keeper is not None and self._keeper.is_gone(now):
            self._end("orphaned", self._grace_s)
            return
        if boot_s() >= self._lease:
            try:
                self._lease = read_lease()
            except (ValueError, IndexError):
                pass  # the file is damaged, so the lease was not extended
        if boot_s() >= self._lease:
            self._end("lease", min(self._grace_s, LEASE_GRACE_S))
        elif self._timeout_s is not None and now >= self._began + self._timeout_s:
            if self._save_signal and self._command:
                self._stopped, self._end_at = "timeout", now + self._save_s
                send(self._command, self._save_signal)
            else:
                self._end("timeout", self._grace_s)

    def _pause_ms(self) -> int:
        pause = min(LOOK_AGAIN_S, self._heeds_s or LOOK_AGAIN_S, self._usage.pause_s(time.monotonic()))
        if self._kill_at is not None:
            pause = min(pause, self._kill_at - time.monotonic())
        elif self._end_at is not None:
            pause = min(pause, self._end_at - time.monotonic())
        elif self._stopped is None:
            pause = min(pause, self._lease - boot_s())
            if self._save_at is not None:
                pause = min(pause, self._save_at - time.monotonic())
            if self._timeout_s is not None:
                pause = min(pause, self._began + self._timeout_s - time.monotonic())
        return max(0, int(pause * 1000) + 1)

    def _heed_stop(self, *, told: bool) -> None:
        if self._stopped is not None or self._status is not None:
            return
        reason = read_text("stop")
        if reason:
            self._end(reason, self._grace_s)
        elif told:
            self._error = TOLD_BY_OTHERS
            self._end("", self._grace_s)

    def _end(self, reason: str, grace_s: float) -> None:
        self._stopped = reason
        self._kill_at = time.monotonic() + grace_s
        for pid in descendants() if self._command else []:
            send(pid, signal.SIGTERM)
            send(pid, signal.SIGCONT)

    def _reap(self) -> None:
        try:
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return
                if pid == self._command:
                    self._status, self._ended = status, time.monotonic()
        except ChildProcessError:
            self._alone = True

    def _kill_all(self) -> None:
        """Kill until no child is left: a whole group at a time, as no fork escapes that, and faster than it forks."""
        self._reap()
        if self._alone:
            return
        priority = os.getpriority(os.PRIO_PROCESS, 0)
        try:
            os.setpriority(os.PRIO_PROCESS, 0, -20)
        except OSError:
            pass  # only root may; the passes below then need longer against a storm of forks
        give_up = time.monotonic() + UNKILLABLE_S
        killed: set[int] = set()
        while not self._alone:
            pids = descendants()
            for group in {group_of(pid) for pid in pids} - {0, os.getpgrp()}:
                send(-group, signal.SIGKILL)
            for pid in pids:
                send(pid, signal.SIGKILL)
            self._reap()
            if killed.issuperset(pids) and not self._alone:
                select.select([self._wakeup], [], [], 0.02)
                self._signals()
            killed.update(pids)
            if time.monotonic() > give_up:
                self._error = f"processes {sorted(pids)[:10]} could not be killed; look at them on this host"
                break
        os.setpriority(os.PRIO_PROCESS, 0, priority)

    def _signals(self) -> bytes:
        try:
            return os.read(self._wakeup, 4096)  # a byte for each signal: its number
        except BlockingIOError:
            return b""

    def _close(self) -> None:
        """Let nothing of a part go on, and take the rest of what it has said."""
        self._kill_all()
        for pipe in self._pipes:
            self._drain(pipe)
            try:
                self._poll.unregister(pipe)
            except KeyError:
                pass  # its writers had closed it
            os.close(pipe)
        self._pipes = []
        if self._refusals >= 0:
            os.set_blocking(self._refusals, False)
            self._error = self._error or self._refusal()
            os.close(self._refusals)
            self._refusals = -1

    def _code(self) -> int:
        return os.waitstatus_to_exitcode(self._status) if self._status is not None else -signal.SIGKILL

    def _finish(self) -> None:
        self._close()
        code, parts = self._code(), f', "parts": [{", ".join(self._ends)}]' if len(self._parts) > 1 else ""
        seconds = max(0.0, self._ended - self._began) if self._status is not None else 0.0
        end = (
            f'{{"exit_code": {code}, "seconds": {seconds:.3f}, '
            f'"stopped": {_json(self._stopped)}, "error": {_json(self._error)}{parts}, {self._usage.close()}}}\n'
        )
        if use_room(self._room, "end.json", end):
            return
        try:
            write_atomically("end.json", end, sync=True)
        except OSError:
            if self._record is None:
                raise
            self._record.make_room()
            write_atomically("end.json", end, sync=True)

    def _tell(self) -> None:
        if self._news is not None:
            try:
                os.close(os.open(self._news, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
            except OSError:
                pass  # the worker hears of it from the batch system

    def _refusal(self) -> str | None:
        try:
            told = os.read(self._refusals, 100)
        except BlockingIOError:
            return None
        if not told:
            return None
        step, _, number = told.decode().partition(" ")
        if step == "group":
            return f"the command cannot be held to its resources: {_reason(int(number))}; see `warrener doctor`"
        subject = f"the folder {_shown(self._folder)}" if step == "folder" else f"the command {_shown(self._argv[0])}"
        return f"{subject} cannot be {'entered' if step == 'folder' else 'started'}: {_reason(int(number))}"


LIBC = ctypes.CDLL(None)
FILE_TYPE, REGULAR = 0o170000, 0o100000  # `stat` would take longer to import


def limit(kind: int, most: int) -> None:
    """Bound a resource of this process and of those that it starts; a lower bound of the host stays."""
    highest = resource.getrlimit(kind)[1]
    most = most if highest == resource.RLIM_INFINITY else min(most, highest)
    resource.setrlimit(kind, (most, most))


def execute(argv: list[bytes], env: dict[bytes, bytes]) -> None:
    """Become a program, found by PATH; raises OSError. `os.execvpe` would import a module for each job."""
    missing, refused = None, None
    for folder in [b""] if b"/" in argv[0] else env.get(b"PATH", os.fsencode(os.defpath)).split(b":"):
        try:
            os.execve(os.path.join(folder, argv[0]), argv, env)  # noqa: S606 - no shell is the point
        except (FileNotFoundError, NotADirectoryError) as error:
            missing = error
        except OSError as error:
            refused = refused or error
    raise refused or missing or FileNotFoundError


def boot_s() -> float:
    """Return seconds since the machine's boot, suspended time included."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read_bytes(name: str, most: int) -> bytes:
    """Return the content of a file, up to a bound; empty if it is missing, or no regular file."""
    try:
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        data = b""
        if os.fstat(file).st_mode & FILE_TYPE == REGULAR:
            while len(data) < most and (chunk := os.read(file, min(CHUNK_BYTES, most - len(data)))):
                data += chunk
        return data
    finally:
        os.close(file)


def read_text(name: str) -> str:
    """Return the text of a small file; empty if it is missing."""
    return read_bytes(name, SMALL_BYTES).decode("utf-8", "replace").strip()


def create(name: str) -> int:
    """Make a file that is not there, and open it to write; raises OSError."""
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)


def forget(name: str) -> None:
    """Remove a file, if it is there."""
    try:
        os.unlink(name)
    except OSError:
        pass


def write_all(file: int, data: bytes) -> None:
    """Write to the last byte; raises OSError."""
    while data:
        data = data[os.write(file, data) :]


def read_lease() -> float:
    """Return until when the command may run."""
    return float(read_text("lease").split()[0])


def started_at(pid: int) -> str:
    """Return a process's start time in ticks since boot: with its number, this names a process for good."""
    return read_text(f"/proc/{pid}/stat").rpartition(")")[2].split()[19]


def write_atomically(name: str, text: str, *, sync: bool = False) -> None:
    """Let a file appear with its whole content. Its temporary name cannot be guessed, so no job can be there first."""
    new = f".{name}.{os.urandom(8).hex()}"
    file = create(new)
    try:
        write_all(file, text.encode())
        if sync:
            os.fsync(file)
        os.rename(new, name)
    except OSError:
        forget(new)
        raise
    finally:
        os.close(file)
    if sync:
        folder = os.open(".", os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)


def keep_room() -> int:
    """Open an unnamed file with room for the end; -1 if the disk is full, or cannot have one."""
    file = -1
    try:
        file = os.open(".", os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600)
        write_all(file, bytes(END_BYTES))
    except OSError:
        if file >= 0:
            os.close(file)
        return -1
    return file


def use_room(file: int, name: str, text: str) -> bool:
    """Write into the reserved room, and give the file its name; return whether that went well."""
    data = text.encode()
    if file < 0 or len(data) > END_BYTES:
        return False
    here = os.open(".", os.O_RDONLY)
    try:
        os.pwrite(file, data, 0)
        os.ftruncate(file, len(data))
        os.fsync(file)
        forget(name)
        # With a folder given, the link goes to the file and not to its entry in /proc.
        os.link(f"/proc/self/fd/{file}", name, src_dir_fd=here, follow_symlinks=True)
        os.fsync(here)
    except OSError:
        return False
    finally:
        os.close(here)
    return True


def descendants() -> list[int]:
    """List the processes below this one, parents first.

    This may miss processes that are born or die meanwhile: call it again.
    """
    found = [os.getpid()]
    for pid in found:
        try:
            for thread in os.listdir(f"/proc/{pid}/task"):
                found += [int(child) for child in read_text(f"/proc/{pid}/task/{thread}/children").split()]
        except (FileNotFoundError, ProcessLookupError):
            continue
    return found[1:]


def group_of(pid: int) -> int:
    """Return a process's group; 0 if it is gone."""
    try:
        return os.getpgid(pid)
    except ProcessLookupError:
        return 0


def send(pid: int, number: int) -> None:
    """Send a signal, if the process exists and we may."""
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        pass


def show_life() -> None:
    """Leave a sign of life for other hosts of the site, which cannot see this process."""
    try:
        os.utime("runner")
    except OSError:
        pass


def take_the_attempt() -> str:
    """Become the one runner of this attempt, and return the record that says so; empty if there is or was another."""
    try:
        os.lstat("unstarted")
    except FileNotFoundError:
        return ""
    pid = os.getpid()
    mine = f".runner.{os.urandom(8).hex()}"
    record = f"{pid} {started_at(pid)} {BOOT}\n"
    file = create(mine)
    try:
        write_all(file, record.encode())
        os.link(mine, "runner")
    except FileExistsError:
        return ""
    finally:
        os.close(file)
        os.unlink(mine)
    forget("unstarted")
    return record


def hear_signals() -> int:
    """Let SIGTERM and the end of a child wake the poll; return the descriptor to poll."""
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    for number in IGNORED:
        signal.signal(number, signal.SIG_IGN)
    for number in HEARD:
        signal.signal(number, lambda *_: None)  # the wake-up descriptor tells
    return reading


def _offer_to_the_oom_killer() -> None:
    """Have the kernel take the command, and not its runner, when memory runs out."""
    try:
        file = os.open("/proc/self/oom_score_adj", os.O_WRONLY)
        os.write(file, b"500")
        os.close(file)
    except OSError:
        pass


def set_mark(pid: int, mark: int) -> None:
    """Mark a process (0: this one) and its future descendants, so that `processes.end_leftovers` finds them."""
    try:
        resource.prlimit(pid, RLIMIT_LOCKS, (mark, resource.getrlimit(RLIMIT_LOCKS)[1]))
    except (OSError, ValueError):
        pass  # the host has a lower hard limit; the session and the environment still identify most processes


def _records(raw: bytes) -> list[bytes]:
    return raw.split(b"\0")[:-1]


def _pair(record: bytes) -> tuple[bytes, bytes]:
    name, _, value = record.partition(b"=")
    return name, value


def _shown(name: bytes) -> str:
    return name.decode("utf-8", "replace")


def _reason(number: int) -> str:
    return WORDS.get(number) or os.strerror(number)


def _json(text: str | None) -> str:
    """Quote a text; the module `json` would take a third of the start."""
    if not text:
        return "null"
    units = text.encode("utf-16-be", "replace")
    codes = [units[i] << 8 | units[i + 1] for i in range(0, len(units), 2)]
    plain = (0x20 <= code < 0x7F and code not in b'"\\' for code in codes)  # noqa: PLR2004 - printable ASCII
    return '"' + "".join(chr(c) if ok else f"\\u{c:04x}" for c, ok in zip(codes, plain, strict=True)) + '"'


def main(folder: str) -> None:
    """Run the attempt in a folder, if it has no other runner."""
    os.chdir(folder)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    given = b""
    while chunk := os.read(0, CHUNK_BYTES):
        given += chunk
    nothing = os.open(os.devnull, os.O_RDWR)
    os.dup2(nothing, 0)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    LIBC.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    wakeup = hear_signals()
    record = take_the_attempt()
    if not record:
        return
    try:
        os.write(1, record.encode())  # the worker may go now; it needs no file to know this runner
    except OSError:
        pass  # the worker has gone already: its next life finds this runner by its record
    os.dup2(nothing, 1)
    spec: dict[str, list[bytes]] = {}
    for key, value in map(_pair, _records(read_bytes("spec", SPEC_BYTES))):
        spec.setdefault(key.decode(), []).append(value)
    Runner(spec, _records(given), wakeup).run()


BOOT = read_text("/proc/sys/kernel/random/boot_id")

if __name__ == "__main__":
    main(sys.argv[1])
