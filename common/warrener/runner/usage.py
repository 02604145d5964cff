"""Measures the memory, CPU time and I/O of a job's processes."""

from __future__ import annotations

import os
import resource
import time

from warrener.core.system.memory import MAXRSS_UNIT_BYTES, find_memory_cgroup, measure_memory_bytes, read_resident_bytes
from warrener.core.system.processes import list_descendants
from warrener.runner.files import SMALL_BYTES, read_bytes

MIN_SAMPLE_INTERVAL_S = 0.05
MEMORY_CHECK_INTERVAL_S = 0.5
MAX_NEW_PROCESSES = 4
MAX_SAMPLING_LOAD = 0.02  # The share of a core that measuring a job's memory may take.


class ResourceUsageMonitor:
    """Measures the resource usage of the command and all of its processes.

    Their combined resident memory is read from a cgroup, or else from the processes. It is sampled each time the run
    time has grown by a tenth, so a shorter peak may be missed. A limit that no cgroup enforces is checked more often.
    """

    def __init__(self, spec: dict[str, list[bytes]]) -> None:
        self._groups = [os.fsdecode(group) for group in spec.get("cgroup", [])]
        self._max_bytes = float(spec.get("max_memory_bytes", [b"inf"])[0])
        self._was_over_limit = False
        self._started = time.monotonic()
        self._next = self._started + MIN_SAMPLE_INTERVAL_S
        self._peak_bytes = self._read_bytes = self._written_bytes = 0
        self._cpu_s = 0.0
        self._oom_kills = 0
        self._outer_groups: list[str] = []
        self._process_count = 0
        self.avoids_forks = False
        """Whether to skip samples while processes multiply.

        Measuring a process waits until it has finished forking. In a fork bomb, that takes many seconds.
        """

    @property
    def has_cgroups(self) -> bool:
        """Whether the command has to enter cgroups."""
        return bool(self._groups)

    def include_batch_job(self) -> None:
        """Also measure the cgroup in which Slurm keeps all steps of this job on this node, if there is one."""
        job, is_in_step, _ = find_memory_cgroup(os.getpid()).rpartition("/step_batch")
        self._outer_groups = [job] if is_in_step else []

    def include_container(self) -> None:
        """Also measure the cgroup of the container or the pilot in which this process runs."""
        roots = (find_memory_cgroup(os.getpid()), "/sys/fs/cgroup/memory", "/sys/fs/cgroup")
        self._outer_groups = [root for root in roots if root and os.access(f"{root}/memory.stat", os.R_OK)][:1]

    def record_oom_kill(self) -> None:
        self._oom_kills += 1

    def blame_peak(self) -> bool:
        """Count a failure as out of memory if the job has exceeded its limit, and return whether it now is one."""
        self._oom_kills += self._peak_bytes > self._max_bytes
        return self.check_out_of_memory()

    def count_oom_kills(self) -> int:
        return sum(self._sum_counters(name, (b"oom_kill",)) for name in ("memory.events", "memory.oom_control"))

    def add_process(self, used: resource.struct_rusage) -> None:
        """Count the usage of a process that has exited, which includes that of the children that it waited for."""
        self._peak_bytes = max(self._peak_bytes, used.ru_maxrss * MAXRSS_UNIT_BYTES)
        self._cpu_s += used.ru_utime + used.ru_stime
        self._read_bytes += used.ru_inblock * 512
        self._written_bytes += used.ru_oublock * 512

    def enter_cgroups(self) -> None:
        """Move this process into the cgroups. Raises `OSError` on failure."""
        for group in self._groups:
            file = os.open(f"{group}/cgroup.procs", os.O_WRONLY | os.O_CLOEXEC)
            os.write(file, b"0")
            os.close(file)

    def sample(self, now: float) -> bool:
        """Sample the memory usage if a sample is due, and return whether the runner must kill the job for it."""
        if now < self._next:
            return False
        cpu_s = time.process_time()
        used_bytes = self._measure_memory_bytes()
        self._peak_bytes = max(self._peak_bytes, used_bytes)
        interval_s = (now - self._started) / 5
        is_over_limit = False
        if self._max_bytes != float("inf") and not self._groups:
            is_over_limit = used_bytes > self._max_bytes
            interval_s = min(interval_s, MEMORY_CHECK_INTERVAL_S)
        interval_s = 0.0 if is_over_limit else max(interval_s, (time.process_time() - cpu_s) / MAX_SAMPLING_LOAD)
        self._next = now + max(MIN_SAMPLE_INTERVAL_S, interval_s)
        # Processes are measured one after another, so one sample can be too high while they fork or exit.
        must_kill = is_over_limit and self._was_over_limit
        self._was_over_limit = is_over_limit
        self._oom_kills += must_kill
        return must_kill

    def _list_processes(self) -> list[int]:
        return list_descendants()

    def _measure_memory_bytes(self) -> int:
        """Return the memory in use, or 0 if it is neither a new peak nor above the limit."""
        if self._groups or self._outer_groups:
            # The page cache is not counted, because the kernel keeps files in memory as long as there is space.
            used_bytes = self._sum_counters("memory.stat", (b"total_rss", b"total_shmem"))  # These are of cgroup v1.
            return used_bytes or self._sum_counters("memory.stat", (b"anon", b"shmem"))
        pids = self._list_processes()
        is_forking = len(pids) > self._process_count + MAX_NEW_PROCESSES
        self._process_count = len(pids)
        if is_forking and self.avoids_forks:
            return 0
        upper_bound = sum(map(read_resident_bytes, pids))
        # The kernel records the peak of each process, so a single one is measured only to enforce the limit.
        threshold = min(self._peak_bytes, self._max_bytes) if len(pids) > 1 else self._max_bytes
        return measure_memory_bytes(pids) if upper_bound > threshold else 0

    def get_next_sample_delay_s(self, now: float) -> float:
        """Return the time until the next sample is due."""
        return max(0.0, self._next - now)

    def check_out_of_memory(self) -> bool:
        """Return whether a process was killed for its memory, by the kernel or by the runner."""
        self._oom_kills = self._oom_kills or self.count_oom_kills()
        return self._oom_kills > 0

    def close(self) -> str:
        """Remove the cgroups and return the usage fields of the exit report as JSON. All processes must have exited."""
        killed = self.check_out_of_memory()
        for group in self._groups:
            try:
                os.rmdir(group)
            except OSError:
                pass  # The worker tries again when it cleans up the attempt.
        return (
            f'"out_of_memory": {"true" if killed else "false"}, '
            f'"memory_bytes": {self._peak_bytes}, "cpu_s": {self._cpu_s:.3f}, '
            f'"read_bytes": {self._read_bytes}, "written_bytes": {self._written_bytes}'
        )

    def _sum_counters(self, name: str, keys: tuple[bytes, ...]) -> int:
        """Sum the values of the given keys in the named file of every cgroup."""
        groups = self._groups or self._outer_groups
        lines = [line.split() for group in groups for line in read_bytes(f"{group}/{name}", SMALL_BYTES).split(b"\n")]
        return sum(int(line[1]) for line in lines if len(line) == 2 and line[0] in keys)  # noqa: PLR2004
