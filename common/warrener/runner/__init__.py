"""The runner: a small process that supervises the process tree of one attempt's command until it exits.

On compute nodes it is started through `__main__.py`. On the worker's host it is forked by `fork_server.py`, which lets
it run one attempt after another. It outlives its worker and there is one for every running job, so it must stay small:
`job.py` and what that imports use only `core/system/` from warrener, and little of the standard library.

**Files.** The worker and the runner communicate through files in the attempt directory, each of which is replaced by an
atomic rename. The command runs as the same user and could tamper with them, so they are opened without following
symlinks, without blocking, and only if they are regular files.

    spec        what to run, as NUL-terminated `key=value` records; it is written before the runner starts, and
                its last record, `metadata`, is for the worker
    lease       when the lease expires on the boot-time clock, and the boot ID that this time refers to
    stop        the reason for a stop request; SIGTERM makes the runner check this file
    unstarted   an empty file that the runner removes; it is the only proof that the command never started
    runner      the PID, start time and boot ID of the attempt's only runner; it is created atomically
    log.N       the start and the end of the command's output (see `output.py`)
    out/        the only directory here that the command is told about, for its result and its progress
    exit.json   the exit report; once it exists, none of the command's processes is left

Secrets arrive through a pipe as `NAME=value` records followed by an empty one, and are never written to disk.
On the worker's host, so do the job's other variables; see `fork_server.py`.

**Power failures.** A job without a lease must never run twice, so its claim is synced before the command starts, and
its exit report is synced too. A job with a lease is retried if it is lost, so its files are synced only to save the
result of a long run. Otherwise its exit report counts only until the next boot. A report that counts beyond that is
written after the job's outputs and its result file have been synced.

**Cleanup.** The runner is a child subreaper. Every process that the command starts remains its descendant, however
often it forks or creates sessions, so nothing is left once the runner has no children. If the runner itself is killed,
the kernel kills the command and its process group (see `open_kill_pipe`), and whoever is waiting for the attempt
kills the remaining processes. They are recognized by an inherited marker (see `set_process_marker`). macOS
has no subreapers, so the runner searches for the command's processes there (see `track_orphans`).

**Steps.** A job may have a `before` command and an `after` command in addition to the main one. The runner executes
these steps in order, and a stop request or a lost lease ends all of them. A step ends when its command and that
command's process substitutions have exited (see `leftovers.py`). The rest of its processes are then killed.

**Resources.** Limits are enforced by cgroups, if the worker has created them. The runner stays outside the cgroups so
that it survives to report what happened. Without cgroups, it kills a job whose resident memory exceeds the limit.
On a shared host, it also stops a job that uses up the disk or the processes (see `host_limits.py`).

**Containers.** Subclasses in `container.py` and `sandbox.py` run the jobs with an image or a sandbox.

**Leases.** When its lease expires, a job is suspended, because its task may now start elsewhere. It continues if the
lease is extended after all. Otherwise it is killed without running again, not even to handle a signal.
A worker can lift the lease of a running job that only waits for it, by making it infinite, and set a new one later.
A job that runs on another host than its worker has no lease. Instead, its runner periodically checks that a
worker is still responsible for it (see `orphans.py`).

**Shutdowns.** A host that shuts down signals its processes in no particular order. If a command ends as such a signal
would end it, the runner therefore waits a moment for its own signal, before it reports a failure of the command.

**Purges.** A job may wait in a queue for days, so it starts only if all the paths in its `input_list` still exist.

**Batch systems.** On a compute node the runner takes the place of a batch script, or runs attempts for a pilot
(see `batch.py`).
"""
