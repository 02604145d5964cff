"""The runners of batch jobs, and of the attempts that share one batch job in a pilot."""

from __future__ import annotations

import os
import signal
import time

from warrener.core.system.memory import find_memory_cgroup
from warrener.core.system.processes import ProcessStatus, list_descendants
from warrener.runner.job import JobRunner
from warrener.runner.output import JobOutputRecorder
from warrener.runner.processes import RECEIVED_SIGNALS
from warrener.runner.protocol import EXTERNAL_STOP_MESSAGE
from warrener.runner.slurm import (
    StepPreemptionDetector,
    count_memory_kills,
    is_in_job,
    is_job_preempted,
    is_slurm_memory_kill,
    kill_pilot_leftovers,
    read_preemption_grace_s,
)
from warrener.runner.usage import MIN_SAMPLE_INTERVAL_S, ResourceUsageMonitor

BATCH_POLL_S = 1.0  # The start of a suspension is known with this precision.
TERMINATION_WAIT_S = 1.0  # The longest expected time between a batch system's SIGCONT and its SIGTERM.
MIN_POLLED_GRACE_S = 60
POLLS_PER_GRACE = 4  # Polling for a shorter grace time would burden the controller.
IGNORES_SIGTERM_NOTE = (
    b"note: this job ignores SIGTERM, with which Slurm preempts jobs here, so that it can get its checkpoint signal; "
    b"if it stops its own processes with SIGTERM, use `checkpoint: {signal: TERM}`\n"
)
ABANDONED_STEP_MESSAGE = b"srun: error: Timed out waiting for job step to complete"
PILOT_MEMORY_MESSAGE = "its pilot ran out of memory"


class BatchJobRunner(JobRunner):
    """Runs an attempt with the environment of a batch job. Time in which that job is suspended does not count."""

    _max_poll_s = BATCH_POLL_S
    _is_batch_job = True

    def __init__(self, spec: dict[str, list[bytes]], secrets: list[bytes], wakeup: int) -> None:
        super().__init__(spec, secrets, wakeup)
        self._preemption: StepPreemptionDetector | None = None
        self._preemption_poll_s = float("inf")
        self._last_preemption_check = self._started
        self._is_suspended = self._has_abandoned_step = False
        self._last_running = self._started  # The latest time at which the job is known not to have been suspended.
        self._continued = float("-inf")  # When the last SIGCONT arrived.
        self._earlier_memory_kills = 0

    def run_as_batch_job(self, *, is_time_reduced: bool) -> int:
        """Run the attempt, and return the exit code for the batch system's records.

        With `is_time_reduced`, the batch system grants no time beyond the timeout, so the command is stopped early
        enough for its last checkpoint and its `after` command.
        """
        os.environ["WARRENER_BATCH_LOG"] = os.path.realpath("/dev/stderr")  # The runners in a pilot inherit this.
        self._enter_batch_job()
        self._usage.include_batch_job()
        self._preemption = StepPreemptionDetector() if is_in_job() else None
        if self._checkpoint_signal and self._preemption is not None:
            self._prepare_for_preemption()
        if is_time_reduced and self._timeout_s is not None:
            after_s = min(self._after_timeout_s or 0.0, self._timeout_s / 10)
            self._timeout_s -= min(self._checkpoint_grace_s + self._grace_s + after_s, self._timeout_s / 2)
        self.run()
        code = self._get_exit_code()
        if "before" in self._parts and len(self._part_results) == 1 and code == self._skip_exit:
            code = 0
        return 128 - code if code < 0 else code or int(bool(self._stop_reason or self._error))

    def _prepare_for_preemption(self) -> None:
        """Make sure that the command is still alive when it is told to save its checkpoint.

        Slurm does not tell a batch script that its grace time has begun, not even with `--signal`, so the runner polls.
        Without that time, the only warning is a SIGTERM to every process, which the command must survive.
        """
        grace_s = read_preemption_grace_s()
        if grace_s is not None and grace_s >= MIN_POLLED_GRACE_S:
            self._preemption_poll_s = grace_s / POLLS_PER_GRACE
        elif grace_s is not None:
            self._ignores_sigterm = self._checkpoint_signal != signal.SIGTERM

    def _enter_batch_job(self) -> None:
        unset = self._env.pop(b"WARRENER_UNSET_ENV", b"").split()  # The server has them, but not the run's command.
        inherited = {name: value for name, value in os.environb.items() if name not in unset}
        self._env = {**inherited, **self._env}
        for number in (signal.SIGTSTP, signal.SIGCONT, signal.SIGUSR1, signal.SIGUSR2):
            signal.signal(number, self._handle_batch_signal)

    def _handle_batch_signal(self, number: int, _frame: object) -> None:
        now = time.monotonic()
        if number == signal.SIGTSTP:  # Slurm announces SIGSTOP with this signal, which already stops the command.
            self._is_suspended = True
            self._last_running = now
        elif number == signal.SIGCONT:
            self._postpone_deadlines(now - max(self._last_running, self._continued, self._started))
            self._is_suspended = False
            self._continued = now
        elif self._command and self._status is None:  # As with `sbatch --signal=B:USR1`, it is meant for the script.
            self._signal_command(number)

    def _open_log(self) -> JobOutputRecorder:
        recorder = super()._open_log()
        recorder.append(1, IGNORES_SIGTERM_NOTE if self._ignores_sigterm else b"")
        return recorder

    def _run_part(self, part: str) -> int:
        self._has_abandoned_step = False
        self._earlier_memory_kills = count_memory_kills()
        self._last_preemption_check = time.monotonic()
        return super()._run_part(part)

    def _check_periodically(self, now: float) -> None:
        if not self._is_suspended:
            self._last_running = now
        if now >= self._last_preemption_check + self._preemption_poll_s:
            self._check_stop(signalled=is_job_preempted())
            self._last_preemption_check = time.monotonic()

    def _record(self, stream: int, chunk: bytes) -> None:
        super()._record(stream, chunk)
        if is_slurm_memory_kill(chunk):  # The step may be on another node, and Slurm calls the job just FAILED.
            self._usage.record_oom_kill()
        self._has_abandoned_step |= ABANDONED_STEP_MESSAGE in chunk and stream == 1

    def _stop_for_signal(self) -> None:
        self._stop_after_checkpoint("")

    def _examine_end(self) -> None:
        if self._stop_reason is None:
            self._wait_for_shutdown_signal()
            self._detect_termination()
        if self._stop_reason is None and not self._get_exit_code():
            self._check_killed_steps()

    def _detect_termination(self) -> None:
        """Find out whether the command has exited because the batch system is terminating the job.

        Slurm sends SIGCONT to every process, and then SIGTERM. A command that handles SIGTERM may exit with any code,
        even 0, before the signal reaches the runner. For a failed command, the worker asks the batch system.
        """
        _wait_for_sigterm(self._continued + TERMINATION_WAIT_S)
        self._check_termination(asks_slurm=self._get_exit_code() == 0)

    def _check_termination(self, *, asks_slurm: bool) -> None:
        if signal.SIGTERM in RECEIVED_SIGNALS or (asks_slurm and self._preemption and self._preemption.is_preempted()):
            self._stop_reason = ""
            self._error = EXTERNAL_STOP_MESSAGE

    def _check_killed_steps(self) -> None:
        """Fail a successful command if Slurm has reported a killed step.

        `srun` exits with 0 if it stops waiting for such a step, which happens if a process survives the kill.
        """
        if self._blame_memory_kill() or self._has_abandoned_step:
            self._status = signal.SIGKILL

    def _blame_memory_kill(self) -> bool:
        """Return whether Slurm has killed one of the command's steps for its memory, and record that."""
        is_killed = count_memory_kills() > self._earlier_memory_kills
        if is_killed:
            self._usage.record_oom_kill()
        return is_killed


class PilotJobRunner(BatchJobRunner):
    """Runs an attempt in a batch job that other attempts share, and about which the batch system knows nothing."""

    _has_run_srun = False
    _next_srun_check = 0.0

    def run_in_pilot(self, preemption: StepPreemptionDetector) -> None:
        """Run the attempt."""
        self._enter_batch_job()
        self._preemption = preemption
        self._pilot_usage = ResourceUsageMonitor({})
        if "/step_batch" in find_memory_cgroup(os.getpid()):
            self._pilot_usage.include_container()  # With cgroup v1, the job's cgroup does not count the kills in it.
        self._earlier_oom_kills = self._pilot_usage.count_oom_kills()
        self.run()

    def _run_part(self, part: str) -> int:
        self._has_run_srun = False
        return super()._run_part(part)

    def _check_periodically(self, now: float) -> None:
        """Also note whether the attempt has steps. `srun` waits for a killed step for at least 2 s."""
        super()._check_periodically(now)
        if self._has_run_srun or now < self._next_srun_check:
            return
        self._next_srun_check = now + BATCH_POLL_S / 2
        if self._preemption and self._preemption.may_have_steps():
            self._has_run_srun = any(ProcessStatus(pid).name == "srun" for pid in list_descendants())

    def _examine_end(self) -> None:
        if self._preemption and self._preemption.may_have_steps():
            kill_pilot_leftovers(self._env[b"WARRENER_OUTPUT"])
        super()._examine_end()
        # A job whose memory has ended its pilot fails. Repeating it would only disturb the next one.
        if self._stop_reason == "" and self._get_exit_code() and self._usage.blame_peak():
            self._stop_reason = self._error = None

    def _detect_termination(self) -> None:
        """After a failure, wait to see whether the whole pilot is being killed, or has run out of memory."""
        if not self._get_exit_code():
            super()._detect_termination()
            return
        _wait_for_sigterm(time.monotonic() + TERMINATION_WAIT_S)
        if self._pilot_usage.count_oom_kills() > self._earlier_oom_kills:
            self._stop_reason = ""
            self._error = PILOT_MEMORY_MESSAGE
        else:
            self._check_termination(asks_slurm=True)

    def _blame_memory_kill(self) -> bool:
        """The report of a memory kill names no step, so a suspect is repeated as an ordinary job."""
        is_suspect = self._has_run_srun and count_memory_kills() > self._earlier_memory_kills
        if is_suspect:
            self._stop_reason = ""
            self._error = PILOT_MEMORY_MESSAGE
        return is_suspect


def _wait_for_sigterm(until: float) -> None:
    while signal.SIGTERM not in RECEIVED_SIGNALS and time.monotonic() < until:
        time.sleep(MIN_SAMPLE_INTERVAL_S)
