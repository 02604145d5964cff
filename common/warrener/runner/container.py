"""The runner of jobs in containers, with the command-line clients of Docker, Podman and Apptainer.

**The engine starts only a shell.** Each step of a job gets a container whose first process is `/bin/sh`, which reads
its script from the runner through standard input. The job's command, variables and secrets are in that script. They
never reach the client's arguments or environment, or the engine's records, so they can neither steer the engine nor
leak from it. The shell reports back with marked lines on standard error:

    ready     the container runs; everything before this line came from the engine
    missing   the image does not have the command
    <code>    the command has exited; the shell stays until the runner has waited for its process substitutions,
              and has read the container's resource usage

The client's exit code is never taken for the command's. Without `ready`, nothing has run, so the start can be repeated.
With `ready` but without a code, the engine has failed under the job, and the attempt is lost.

**A container does not outlive its runner.** The processes of Docker and Podman are not the runner's descendants, but
they belong to the same user. Before it sends the command, the runner finds the shell in `/proc` and attaches a kill
pipe to it. From then on the kernel ends the container when the runner dies, and the runner signals the job directly,
even if the daemon is dead. A detached cleanup shell waits for the end of the step or of the runner, and removes the
engine's record and the temporary files. If the engine runs in a virtual machine, its processes are not visible, and
this shell is what stops the container.
"""

from __future__ import annotations

import glob
import json
import os
import re
import select
import shlex
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from warrener.core.system.memory import find_memory_cgroup, read_peak_resident_bytes
from warrener.core.system.processes import (
    ProcessStatus,
    is_running,
    list_descendants,
    list_pids,
    read_arguments,
    read_io_bytes,
    read_user,
)
from warrener.core.system.supervision import open_kill_pipe, set_kill_pipe_owner, set_subreaper
from warrener.runner.files import read_text
from warrener.runner.job import JobRunner
from warrener.runner.processes import KILL_TIMEOUT_S, send_signal
from warrener.runner.usage import ResourceUsageMonitor

TYPE_CHECKING = False
if TYPE_CHECKING:
    import resource
    from collections.abc import Iterator, Sequence

    from warrener.runner.leftovers import Leftovers

ENGINE_TIMEOUT_S = 30.0
"""How long a job waits for a daemon that may be restarting, and for the client to exit after the command."""
CLEANUP_TIMEOUT_S = 10.0
MAX_QUOTED_BYTES = 1500
MIN_MEMORY_BYTES = 16 * 1024 * 1024
"""The engines cannot start a container with much less."""
MAX_MOUNTS = 200
"""With more mounts than this, the directories of input files are mounted instead of each file."""
MAX_CONFINED_PROCESSES = 2048
"""Docker has no limit by default. This is Podman's."""
PROXY_VARIABLES = ("http_proxy", "https_proxy", "ftp_proxy", "all_proxy", "no_proxy")
APPTAINER_PREFIXES = (b"APPTAINER", b"SINGULARITY")
DAEMON_DOWN_PATTERN = re.compile(
    r"(?i)cannot connect to|failed to connect to the docker|error during connect|daemon running"
)
TEMP_DIRS = ("/tmp", "/var/tmp")  # noqa: S108 - these are inside the container
EXIT_FILE = f"{TEMP_DIRS[1]}/.warrener-exit"
"""A copy of the exit code, which saves a command that succeeds just as the engine dies from running again."""
GPU_VARIABLES = (b"CUDA_VISIBLE_DEVICES", b"ROCR_VISIBLE_DEVICES")
FORWARDED_PREFIXES = (b"WARRENER_", b"SLURM_", b"CUDA_DEVICE_ORDER", b"OMP_NUM_THREADS")
"""The variables of the host that describe the job. The others describe the host, and would be wrong in the image."""

# The arguments are the temporary directory and the command that removes the container. The last line of standard input
# says how far the container got. The daemon may still be creating one that has not started, so that is removed again.
CLEANUP_SCRIPT = """
exec 3<&0
{
  trap '' HUP INT TERM
  while read -r line <&3; do state=$line; done
  [ "$state" = removed ] || "$@" >/dev/null
  rm -rf "$0" || { chmod -R u+rwx "$0"; rm -rf "$0"; }
  exec >/dev/null
  [ -n "$state" ] || for delay in 1 5; do sleep $delay; "$@"; done
} &
"""


class ContainerUsageMonitor(ResourceUsageMonitor):
    """Measures the processes in a container instead of the engine's client."""

    def __init__(self, spec: dict[str, list[bytes]]) -> None:
        super().__init__(spec)
        self._own_groups = self._groups
        self._shell = 0

    def attach(self, shell: int) -> None:
        """Start to measure the container of a shell, through its cgroup if the engine or the worker has made one."""
        self._shell = shell
        self._started = time.monotonic()
        self._next = self._started
        group = find_memory_cgroup(shell)
        if re.search(r"[0-9a-f]{64}", group) and group != find_memory_cgroup(os.getpid()):
            self._groups = [group]
        elif Path(group) not in map(Path, self._own_groups):
            self._groups = []

    def detach(self) -> None:
        """Read the container's final counters, which disappear with its shell."""
        self.check_out_of_memory()
        self._cpu_s += ProcessStatus(self._shell).cpu_s
        read_bytes, written_bytes = read_io_bytes(self._shell)
        self._read_bytes += read_bytes
        self._written_bytes += written_bytes
        self._shell = 0
        self._groups = self._own_groups

    def add_process(self, used: resource.struct_rusage) -> None:
        """Ignore the client."""

    def _list_processes(self) -> list[int]:
        return [self._shell, *list_descendants(self._shell)]

    def _measure_memory_bytes(self) -> int:
        if not self._shell:
            return 0
        self._peak_bytes = max(self._peak_bytes, *map(read_peak_resident_bytes, self._list_processes()))
        return super()._measure_memory_bytes()

    def _sum_counters(self, name: str, keys: tuple[bytes, ...]) -> int:
        try:
            return super()._sum_counters(name, keys)
        except OSError:
            return 0  # The engine has just removed the cgroup.


class Engine:
    """Builds the command lines of a container engine, from the `container` record of a spec. See `JobContainer`."""

    def __init__(self, record: bytes) -> None:
        self.container = json.loads(record)
        self.program: str = self.container["engine"].removesuffix("-rootless")
        self.is_apptainer = self.program in ("apptainer", "singularity")
        self.launcher: list[str] = self.container["launcher"]
        self.is_confined: bool = self.container["is_confined"]
        self._unpacks = False
        self._keeps_id = self.program == "podman" and os.getuid() != 0
        self._cpus = self.container["cpus"]

    def adapt_to(self, error: str) -> None:
        """Do without a feature that the host lacks, according to the error of a failed start."""
        self._unpacks = self._unpacks or bool(re.search(r"(?i)\b(squash)?fuse|loop device", error))
        self._keeps_id = False  # It needs a range in /etc/subuid, and fails with various messages.
        if re.search(r"controller .cpu. is not available|cpu\.max", error):
            self._cpus = None  # Older versions of systemd do not delegate this controller to users.

    def list_mounts(self, directory: bytes, env: dict[bytes, bytes]) -> list[tuple[str, str, bool]]:
        """Return the mounts for `prepare_mounts`, given the job's directory and its variables on the host."""
        own = [directory, env[b"WARRENER_OUTPUT"].rpartition(b"/")[0]]
        mounts = [(path, path, True) for path in map(os.fsdecode, own)] + [(path, "", True) for path in TEMP_DIRS]
        for path, source, is_writable in self.container["mounts"]:
            if not source and not is_writable:
                mounts += [(found, origin, False) for found, origin in expand_input(path).items()]
            else:
                mounts.append((path, source, is_writable))
        return mounts

    def select_env(self, host_env: dict[bytes, bytes]) -> dict[bytes, bytes]:
        """Return the variables that a container gets besides those of its task."""
        # Docker and Podman show a container only its own GPUs, with new numbers.
        prefixes: tuple[bytes, ...] = (b"WARRENER_", b"CUDA_DEVICE_ORDER") if self.is_confined else FORWARDED_PREFIXES
        prefixes += GPU_VARIABLES if self.is_apptainer else ()
        temp = TEMP_DIRS[0].encode()
        env = {b"HOME": temp, b"TMPDIR": temp, b"USER": host_env.get(b"USER", b"user")}
        return env | {name: value for name, value in host_env.items() if name.startswith(prefixes)}

    def build_run_command(
        self, name: str, mounts: Sequence[tuple[str, str, bool]], gpus: str, script: str = "", *, has_tty: bool = False
    ) -> list[str]:
        """Return the command that starts the shell of a container. `gpus` lists the job's devices, if it has any.

        Without a `script`, the shell reads one from standard input.
        """
        arguments = ["-c", script] if script else ["-s", name]
        options = [
            f"--mount=type=bind,{quote_csv(f'source={source}')},{quote_csv(f'destination={path}')}"
            + ("" if is_writable else ",readonly")
            for path, source, is_writable in mounts
        ]
        image = self.container["image"]
        if self.is_confined:
            options += self._iter_confinement_options()
        if self.is_apptainer:
            options += self._iter_apptainer_options()
            return [self.program, "--quiet", "exec", *options, image, "/bin/sh", *arguments]
        options += [f"--name={name}", *self._iter_docker_options(gpus), *["--tty"] * has_tty]
        return [self.program, "run", *options, "--entrypoint=/bin/sh", "--", image, *arguments]

    def build_remove_command(self, name: str) -> list[str]:
        """Return the command that kills and removes a container."""
        return ["true"] if self.is_apptainer else [*self.launcher, self.program, "rm", "--force", "--volumes", name]

    def _iter_confinement_options(self) -> Iterator[str]:
        """Yield the options that override what the host's configuration may share with every container."""
        yield "--network=none"  # Services on the loopback and a cloud's metadata service trust whoever can connect.
        if self.is_apptainer:
            yield from ("--net", "--no-mount=bind-paths")
            return
        yield "--ipc=private"
        if not self.container["gpus"]:
            yield "--env=NVIDIA_VISIBLE_DEVICES=void"  # With NVIDIA's runtime as the default, the image would choose.
        if self.program == "podman":
            yield from ("--pid=private", "--uts=private", "--env-host=false", "--http-proxy=false")
        else:
            yield f"--pids-limit={MAX_CONFINED_PROCESSES}"
            # The client would copy these from its configuration, with their passwords.
            yield from (f"--env={form}=" for name in PROXY_VARIABLES for form in (name, name.upper()))

    def _iter_apptainer_options(self) -> Iterator[str]:
        yield from ("--containall", "--no-init", "--no-mount=home,tmp,cwd,hostfs", "--pwd=/")
        if os.getuid() == 0:
            yield "--no-privs"
        if self._unpacks:
            yield "--unsquash"
        if self.container["gpus"]:
            yield "--rocm" if Path("/dev/kfd").exists() and not Path("/dev/nvidiactl").exists() else "--nv"

    def _iter_docker_options(self, gpus: str) -> Iterator[str]:
        yield from ("--rm", "--interactive", "--sig-proxy=false", "--stop-timeout=0", "--label=warrener", "--workdir=/")
        yield from ("--log-driver=none", "--no-healthcheck", "--read-only", "--cap-drop=ALL")
        # With SELinux labels, the user's files would have to be relabelled before a job could read them.
        yield from ("--security-opt=no-new-privileges", "--security-opt=label=disable")
        if self.container["engine"] == "docker" or self._keeps_id:
            yield f"--user={os.getuid()}:{os.getgid()}"
        else:
            yield "--user=0:0"  # A rootless engine maps this ID to the user.
        if self.container["engine"] == "docker":
            yield from (f"--group-add={group}" for group in os.getgroups())
        if self.program == "podman":
            yield from ("--detach-keys=", "--group-add=keep-groups")
            yield f"--userns={'keep-id' if self._keeps_id else 'host'}"
        if memory := self.container["memory_bytes"]:
            yield from (
                f"--{option}={max(memory, MIN_MEMORY_BYTES)}" for option in ("memory", "memory-swap", "shm-size")
            )
        if self._cpus:
            yield f"--cpus={max(0.01, min(self._cpus, os.cpu_count() or 1)):.2f}"
        if count := self.container["gpus"]:
            devices = gpus or ",".join(map(str, range(count)))
            if self.program == "podman":
                yield from (f"--device=nvidia.com/gpu={device}" for device in devices.split(","))
            else:
                yield f"--gpus={quote_csv(f'device={devices}')}"


class Container:
    """The container of one step: its pipes, its temporary files, and what its shell has reported.

    Raises:
        OSError: If the temporary directory or the cleanup shell cannot be created.
    """

    def __init__(self, engine: Engine, env: dict[bytes, bytes]) -> None:
        self.name = f"warrener-{Path.cwd().name}-{os.urandom(4).hex()}"
        self.is_ready = False
        self.has_reported_exit = False
        self.exit_code: int | None = None  # It is set only when the process substitutions have ended too.
        self.exit_file = ""  # The path of `EXIT_FILE` on the host.
        self.engine_output = b""
        self.unsent = b""
        self.shell = 0  # The PID of the container's shell, if it is visible on this host.
        self._shell_start_time = ""
        self._kill_pipe: tuple[int, ...] = ()
        self._marker = b"\x1e" + self.name.encode() + b" "
        self._held = b""
        parent = os.fsdecode(env.get(b"TMPDIR", b""))
        self.temp_dir = tempfile.mkdtemp(
            prefix="warrener-container-", dir=parent if os.access(parent, os.W_OK) else None
        )
        self._cleanup = subprocess.Popen(  # noqa: S603 - the script is a constant
            ["/bin/sh", "-c", CLEANUP_SCRIPT, self.temp_dir, *engine.build_remove_command(self.name)],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
            bufsize=0, cwd="/", env=env, start_new_session=True,
        )  # fmt: skip
        self._cleanup.wait()
        self.client_stdin, self.stdin = os.pipe()
        os.write(self.stdin, f"trap : HUP INT TERM USR1 USR2; {self.format_report('ready')}\n".encode())
        os.set_blocking(self.stdin, False)

    def format_report(self, word: str) -> str:
        """Return the shell command that sends a report to the runner."""
        return f'echo "{self._marker.decode()}{word}" >&2'

    def split_reports(self, chunk: bytes) -> list[bytes]:
        """Split standard error into output and reports, alternately. An incomplete report is kept for the next call."""
        pieces = re.split(re.escape(self._marker) + rb"(ready|missing|\d{1,3})\n", self._held + chunk)
        output, separator, rest = pieces[-1].rpartition(self._marker[:1])
        tail = separator + rest
        length = len(self._marker)
        if chunk and separator and self._marker.startswith(tail[:length]) and len(tail) <= length + len("missing"):
            pieces[-1] = output
            self._held = tail
        else:
            self._held = b""
        return pieces

    def attach(self) -> None:
        """Find the container's shell, and make the kernel kill it when this process dies."""
        self.is_ready = True
        self._send_to_cleanup(b"started\n")
        argv = [b"/bin/sh", b"-s", self.name.encode()]
        for pid in list_pids():
            with suppress(OSError):
                if read_arguments(pid) == argv and read_user(pid) == os.getuid():
                    self.shell = pid
                    self._shell_start_time = ProcessStatus(pid).start_time
                    self._kill_pipe = open_kill_pipe()
                    set_kill_pipe_owner(self._kill_pipe, self.shell)
                    return

    def list_processes(self) -> list[int]:
        """List the job's processes, beginning with its command."""
        return list_descendants(self.shell) if self.is_alive() else []

    def close_stdin(self) -> None:
        """End the script, which makes the shell exit."""
        if self.stdin >= 0:
            os.close(self.stdin)
        self.stdin = -1

    def kill(self) -> None:
        """Kill the shell, and with it all processes of its PID namespace, and wait until they have exited."""
        for end in self._kill_pipe:
            os.close(end)
        self._kill_pipe = ()
        deadline = time.monotonic() + KILL_TIMEOUT_S
        while self.is_alive() and time.monotonic() < deadline:
            send_signal(self.shell, signal.SIGKILL)
            time.sleep(0.01)

    def clean_up(self, *, is_removed: bool) -> None:
        """Remove the temporary files, and the container unless the engine has done so. The wait for it is limited."""
        assert self._cleanup.stdin is not None
        assert self._cleanup.stdout is not None
        self.close_stdin()
        if is_removed:
            self._send_to_cleanup(b"removed\n")
        with self._cleanup:
            self._cleanup.stdin.close()
            select.select([self._cleanup.stdout], [], [], CLEANUP_TIMEOUT_S)

    def _send_to_cleanup(self, line: bytes) -> None:
        assert self._cleanup.stdin is not None
        with suppress(OSError):
            self._cleanup.stdin.write(line)

    def is_alive(self) -> bool:
        """Return whether the shell is visible and running."""
        return is_running(self.shell, self._shell_start_time)


class ContainerJobRunner(JobRunner):
    """Runs each step of an attempt in a container. To the base class, the command is the engine's client."""

    _usage: ContainerUsageMonitor

    def __init__(self, spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> None:
        self._engine = Engine(spec["container"][0])
        self._job_env = {os.fsencode(name): os.fsencode(text) for name, text in self._engine.container["env"].items()}
        host_records = []
        for record in secrets:
            name, _, value = record.partition(b"=")
            if name.decode() in self._engine.container["secret_names"]:
                self._job_env[name] = value
            else:
                host_records.append(record)
        super().__init__(spec, host_records, wakeup)
        self._usage = ContainerUsageMonitor(spec)
        # This limit would break the client. The container's shell sets it instead.
        self._container_file_bytes, self._max_file_bytes = self._max_file_bytes, 0
        self._container: Container | None = None
        self._start_error: str | None = None
        self._start_delay_s = 0
        self._client_argv: list[str] = []

    def _get_client_env(self) -> dict[bytes, bytes]:
        env = {name: value for name, value in self._env.items() if not name.startswith(b"WARRENER_")}
        if not self._engine.is_confined:
            return env
        # Apptainer takes mounts from its variables, and passes proxies on even to a clean environment.
        return {
            name: value
            for name, value in env.items()
            if not name.startswith(APPTAINER_PREFIXES) and os.fsdecode(name).lower() not in PROXY_VARIABLES
        }

    def _create_process(self, out: int, err: int) -> None:
        self._start_error = None
        # The cleanup shell has to outlive the step. So do Podman's helpers, one of which all containers share.
        set_subreaper(enabled=False)
        try:
            self._container = container = Container(self._engine, self._get_client_env())
        except OSError as error:
            self._error = f"cannot create the container's temporary directory: {error}; free space there, or set TMPDIR"
            return
        set_subreaper(enabled=self._engine.is_apptainer)
        try:
            gpus = os.fsdecode(self._env.get(GPU_VARIABLES[0], b""))
            if self._is_batch_job and (allocated := self._env.get(b"SLURM_JOB_GPUS")):  # Options can request them too.
                self._engine.container["gpus"] = allocated.count(b",") + 1
            if gpus and self._engine.container["gpus"] and not self._engine.is_apptainer:
                from warrener.core.system.gpus import to_uuids

                gpus = to_uuids(gpus)  # The engine's daemon does not number them as this job does.
            mounts = prepare_mounts(self._engine.list_mounts(self._directory, self._env), container.temp_dir)
            container.exit_file = next(EXIT_FILE.replace(path, to) for path, to, _ in mounts if path == TEMP_DIRS[1])
            self._client_argv = self._engine.build_run_command(container.name, mounts, gpus)
        except OSError as error:
            self._error = f"cannot mount the job's files in the container: {error}"
        else:
            super()._create_process(out, err)
        finally:
            os.close(container.client_stdin)

    def _exec_command(self, runner: int, out: int, err: int, error_write_fd: int) -> None:
        assert self._container is not None
        os.dup2(self._container.client_stdin, 0)
        script = f'sleep {self._start_delay_s}; exec "$@"' if self._start_delay_s else 'exec "$@"'
        self._argv = [*map(os.fsencode, (*self._engine.launcher, "/bin/sh", "-c", script, "sh", *self._client_argv))]
        self._env = self._get_client_env()
        self._directory = b"/"
        if self._engine.is_apptainer:
            self._env[f"{self._engine.program.upper()}_TMPDIR".encode()] = os.fsencode(self._container.temp_dir)
        else:  # The engine's helpers must not count as processes of the job.
            self._marker = 0
            self._usage = ContainerUsageMonitor({})
        super()._exec_command(runner, out, err, error_write_fd)

    def _supervise(self) -> None:
        """Supervise a step. A failed start is repeated once, or for a while if the daemon does not answer."""
        deadline = time.monotonic() + ENGINE_TIMEOUT_S
        retries = 1
        self._start_delay_s = 0
        while True:
            super()._supervise()
            if self._is_batch_job and self._stop_reason is None:
                self._detect_termination()
            self._close()
            if self._start_error is None:
                return
            if DAEMON_DOWN_PATTERN.search(self._start_error) and time.monotonic() < deadline:
                if not self._start_delay_s:
                    super()._record(1, f"note: waiting for {self._engine.program}: {self._start_error}\n".encode())
                self._start_delay_s = 2
                retries = 1
            elif retries:
                self._engine.adapt_to(self._start_error)
                retries -= 1
            else:
                self._error = explain_start_error(self._engine.program, self._start_error)
                return
            self._status = self._kill_at = None
            self._start()
            self._check_stop(signalled=False)

    def _pump(self, pipe: int) -> bool:
        container = self._container
        if container is None or pipe in self._pipes:
            return super()._pump(pipe)
        try:
            container.unsent = container.unsent[os.write(pipe, container.unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            container.unsent = b""  # The client has exited.
        return bool(container.unsent)

    def _record(self, stream: int, chunk: bytes) -> None:
        container = self._container
        if container is None or stream == 0:
            super()._record(stream, chunk)
            return
        for index, piece in enumerate(container.split_reports(chunk)):
            if index % 2:
                self._handle_report(container, piece)
            elif container.is_ready:
                super()._record(stream, piece)
            else:
                container.engine_output = (container.engine_output + piece)[-MAX_QUOTED_BYTES:]

    def _handle_report(self, container: Container, report: bytes) -> None:
        if not container.is_ready:
            if self._stop_reason is None and self._status is None:
                container.attach()
                self._usage.attach(container.shell)
                container.unsent = self._build_script(container)
                self._poll.register(container.stdin, select.POLLOUT)
                if self._checkpoint_at is not None:  # The command needs time to install its handler.
                    self._checkpoint_at = time.monotonic() + (self._checkpoint_interval_s or 0)
        elif report == b"missing":
            self._error = (
                f"the image has no command {self._argv[0].decode(errors='replace')[:200]}; "
                "check its name, or choose an image that contains it"
            )
        elif report.isdigit() and not container.has_reported_exit:
            container.has_reported_exit = True
            status = (int(report) % 256) << 8
            if self._kill_at is None and container.list_processes():
                self._watch_leftovers(status)
            else:
                self._set_status(status)

    def _handle_exit(self, status: int) -> None:  # noqa: ARG002 - it is the client's
        self._kill_at = time.monotonic()

    def _get_session(self) -> int:
        assert self._container is not None
        return ProcessStatus(self._container.shell).session

    def _list_leftovers(self) -> list[int]:
        assert self._container is not None
        return self._container.list_processes()

    def _end_step(self, leftovers: Leftovers) -> None:
        assert self._container is not None
        if self._status is None and self._container.is_alive():
            super()._end_step(leftovers)
        else:  # The substitutions have been killed together with the container.
            self._leftovers = None

    def _set_status(self, status: int) -> None:
        container = self._container
        assert container is not None
        code = os.waitstatus_to_exitcode(status)
        container.exit_code = 128 - code if code < 0 else code
        self._usage.detach()
        container.close_stdin()
        self._end_at = None
        self._kill_at = self._kill_at or time.monotonic() + ENGINE_TIMEOUT_S

    def _build_script(self, container: Container) -> bytes:
        """Return the script that runs the step. It is one compound command, so no part of a truncated script runs."""
        env = self._engine.select_env(self._env) | self._job_env
        argv = [*map(os.fsdecode, self._argv)]
        lines = [
            "{ echo 1000 >/proc/self/oom_score_adj; } 2>/dev/null",  # The shell has to survive to report the end.
            f"cd {shlex.quote(os.fsdecode(self._directory))} || exit",
            *(f"command export {shlex.quote(os.fsdecode(name + b'=' + value))}" for name, value in env.items()),
            f"command -v -- {shlex.quote(argv[0])} >/dev/null || {{ {container.format_report('missing')}; exit 127; }}",
        ]
        if self._container_file_bytes:
            lines.append(f"ulimit -f {self._container_file_bytes // 512}")
        end = f") </dev/null; code=$?; echo $code 2>/dev/null >{EXIT_FILE}; {container.format_report('$code')}\n"
        return os.fsencode("\n".join(["(", *lines, f"exec {shlex.join(argv)}", end]))

    def _check_deadlines(self, now: float) -> None:
        if self._container is None or self._container.exit_code is None:
            super()._check_deadlines(now)

    def list_job_processes(self) -> list[int] | None:
        if self._container is None or not self._container.is_ready:
            return []
        return [self._container.shell, *self._container.list_processes()] if self._container.shell else None

    def _terminate(self, reason: str, grace_s: float) -> None:
        container = self._container
        if container is not None and container.exit_code is not None:
            return
        processes = container.list_processes() if container else []
        self._stop_reason = reason
        self._kill_at = time.monotonic() + (grace_s if processes else 0)
        for pid in processes:
            send_signal(pid, signal.SIGTERM)
            send_signal(pid, signal.SIGCONT)

    def _find_command(self) -> int:
        return next(iter(self._container.list_processes()), 0) if self._container else 0

    def _close(self) -> None:
        container = self._container
        if container is None:
            super()._close()
            return
        self._usage.detach()
        container.kill()
        super()._close()
        client_code = self._get_exit_code()
        self._container = None
        if container.unsent:
            with suppress(KeyError, ValueError):
                self._poll.unregister(container.stdin)
        is_removed = self._engine.is_apptainer or (client_code == 0 and container.exit_code is not None)
        if not container.has_reported_exit and read_text(container.exit_file) == "0":
            container.exit_code = 0
        container.clean_up(is_removed=is_removed)
        if container.exit_code is not None:
            self._status = container.exit_code << 8
            return
        self._status = signal.SIGKILL
        if self._stop_reason is not None or self._error is not None or self._usage.check_out_of_memory():
            return
        if container.is_ready:
            self._stop_reason = "engine"
        else:
            self._start_error = container.engine_output.decode(errors="replace").strip() or f"exit code {client_code}"


def expand_input(pattern: str) -> dict[str, str]:
    """Return the mounts, as sources by path, that make an input readable, including the symlinks in its directories."""
    matches = glob.glob("*".join(map(glob.escape, pattern.split("*"))), recursive=True)
    mounts = {match: os.path.realpath(match) for match in matches}
    pending = [(Path(path), Path(source)) for path, source in mounts.items()]
    for path, source in pending:
        if source.is_symlink():
            place = Path(os.path.normpath(path.parent / source.readlink()))
            origin = Path(os.path.realpath(source))
            if not (origin.is_file() or origin.is_dir()) or origin in source.parents:
                continue
            if not any(str(one) in mounts for one in (place, *place.parents)):
                mounts[str(place)] = str(origin)
                pending.append((place, origin))
        elif source.is_dir():
            pending += [(path / child.name, child) for child in source.iterdir()]
    return mounts


def prepare_mounts(mounts: Sequence[tuple[str, str, bool]], temp_dir: str) -> list[tuple[str, str, bool]]:
    """Return mounts with parents first and without redundant ones, and create the directories that they need.

    Args:
        mounts: See `ContainerMount`. The first one for a path wins. A read-only one whose source is missing is dropped.
        temp_dir: Where to create the empty directories.

    Raises:
        OSError: If a directory cannot be created.
    """
    wanted: dict[Path, tuple[str, bool]] = {}
    # Within its mounted directory, a symlink would lead nowhere.
    with_links = {Path(name).parent for name, _, _ in mounts if Path(name).is_symlink()}
    for name, source, is_writable in mounts:
        path = Path(name)
        is_merged = len(mounts) > MAX_MOUNTS and path.is_file() and path.parent not in wanted
        is_merged = is_merged and path.parent not in with_links and source in (name, str(path.resolve()))
        if is_merged and len(path.parents) > 2:  # noqa: PLR2004 - top-level directories belong to the image
            wanted[path.parent] = (str(Path(source).parent), is_writable)
        elif is_writable or Path(source).exists():
            wanted.setdefault(path, (source, is_writable))
    prepared: dict[Path, tuple[Path, bool]] = {}
    for path, (source, is_writable) in sorted(wanted.items()):
        origin = Path(source or f"{temp_dir}/{len(prepared)}")
        if is_writable:
            origin.mkdir(parents=True, exist_ok=True)
        if parent := next((parent for parent in path.parents if parent in prepared), None):
            mount_point = prepared[parent][0] / path.relative_to(parent)
            if mount_point == origin and prepared[parent][1] >= is_writable:
                continue
            if mount_point.is_relative_to(
                temp_dir
            ):  # Docker would create it as root, and the user could not remove it.
                mount_point.parent.mkdir(parents=True, exist_ok=True)
                (mount_point.mkdir if origin.is_dir() else mount_point.touch)(exist_ok=True)
        prepared[path] = (origin, is_writable)
    return [(str(path), str(origin), is_writable) for path, (origin, is_writable) in prepared.items()]


def explain_start_error(program: str, output: str) -> str:
    """Return the message for a container that did not start, with the engine's output and what to do about it."""
    if re.search(r"(?i)no such image|image not known|could not open image.*no such file", output):
        # These first words (`MISSING_ENVIRONMENT_MESSAGE`) make the scheduler fetch the image again.
        return f"the job's environment is not on this host: check that {program} can read the image there:\n{output}"
    remedies = {
        DAEMON_DOWN_PATTERN.pattern: "start the daemon on the job's host, for example with `systemctl start docker`",
        rf"{program}: (command )?not found": f"install {program} on the job's host, or add its module to `modules`",
        r"(?i)/bin/sh.*(no such file|not found)": "choose an image that contains /bin/sh",
        r"(?i)\[\[gpu\]\]|CDI device": "install the NVIDIA Container Toolkit on the job's host",
        r"(?i)no space left|quota exceeded": "free disk space on the job's host, or set TMPDIR to a larger disk",
    }
    default = f"check that {program} can run this image on the job's host"
    remedy = next((text for pattern, text in remedies.items() if re.search(pattern, output)), default)
    return f"{program} cannot start the container; {remedy}:\n{output}"


def quote_csv(field: str) -> str:
    """Quote a field of an option, so that a comma in a path cannot start another field."""
    return '"' + field.replace('"', '""') + '"'
