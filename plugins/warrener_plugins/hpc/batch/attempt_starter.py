"""Starts attempts as members of batches, and recovers the batches that an earlier worker process submitted.

If a node has lost an attempt, the task's next attempts are kept off that node.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import keep_exported_functions
from warrener.model.ids import AttemptRef, TaskRef
from warrener.targets import attempt_creation
from warrener.targets import attempt_dir as disk
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import DEFAULT_RESOURCES, Job, JobHandle, JobPostponed
from warrener_plugins.hpc.batch.base import BatchCommandRunner, BatchSubmitRejected, JobArray, JobArrayMember
from warrener_plugins.hpc.batch.job_array_files import AttemptToSubmit, JobArrayFileStore, StoredJobArray
from warrener_plugins.hpc.batch.job_list_cache import BatchQueueCache
from warrener_plugins.hpc.batch.status_files import prepare_end_event_path, try_block_start
from warrener_plugins.hpc.batch.submitter import JobArraySubmitter, SubmitOutcome
from warrener_plugins.hpc.batch.system import BatchSystem

_MAX_TRACKED_TASKS: Final = 1000
_MAX_NODES_PER_TASK: Final = 5
_EXCLUSION_TTL_S: Final = 6 * 3600.0


class NodeExclusionList:
    """The compute nodes that each task should avoid, because an earlier attempt was lost there.

    Only the most recent entries are kept, and they expire after six hours.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._nodes_by_task: OrderedDict[TaskRef, dict[str, float]] = OrderedDict()

    def add(self, task: TaskRef, node: str) -> None:
        nodes = self._nodes_by_task.setdefault(task, {})
        nodes.pop(node, None)
        nodes[node] = self._now_s()
        self._nodes_by_task.move_to_end(task)
        if len(nodes) > _MAX_NODES_PER_TASK:
            del nodes[next(iter(nodes))]
        if len(self._nodes_by_task) > _MAX_TRACKED_TASKS:
            self._nodes_by_task.popitem(last=False)

    def get_nodes(self, task: TaskRef) -> Collection[str]:
        now_s = self._now_s()
        return [
            node for node, since_s in self._nodes_by_task.get(task, {}).items() if now_s - since_s < _EXCLUSION_TTL_S
        ]

    def clear(self, task: TaskRef) -> None:
        """Allow a task to run on any node again."""
        self._nodes_by_task.pop(task, None)


class BatchAttemptStarter:
    """Submits attempts to the batch system, and tracks which job arrays contain them.

    `attempts` is the parent of the attempt directories.
    """

    def __init__(
        self,
        attempts: Path,
        system: BatchSystem,
        submitter: JobArraySubmitter,
        store: JobArrayFileStore,
        *,
        queue: BatchQueueCache,
        stop_poll_interval_s: float,
        lease_dir: FailoverLeaseDirectory | None = None,
    ) -> None:
        self._attempts = attempts
        self._store = store
        self._stop_poll_interval_s = stop_poll_interval_s
        self._lease_dir = lease_dir
        self._system = system
        self._submitter = submitter
        self._queue = queue
        self._excluded_nodes = NodeExclusionList()
        self._is_recovered = False
        self._members: dict[str, tuple[JobArrayMember, ...]] = {}
        """The batch members of each attempt, keyed by the attempt's directory name."""
        self._attempts_by_batch: defaultdict[str, set[str]] = defaultdict(set)
        """The attempts of each batch that have not been cleaned up yet."""
        self._reducible: dict[str, JobArray] = {}
        """The batches whose time limit can still be lowered to their `reduced_time_s`."""
        self._unconfirmed: dict[str, StoredJobArray] = {}
        self._confirming: dict[str, asyncio.Task[SubmitOutcome]] = {}

    async def start(self, ref: AttemptRef, job: Job, metadata: str) -> JobHandle | JobPostponed:
        """Submit an attempt to the batch system unless it is already submitted. See `Target.start` for the contract.

        Raises:
            FencedError: If another worker has become the active one.
        """
        await self.recover()
        members = self.get_members(ref)
        directory = self._attempts / ref.file_name
        try:
            if not members:
                result = self._submitter.get_deferral() or await self._submit(ref, job, metadata)
            elif unconfirmed := [member.batch for member in members if member.batch in self._unconfirmed]:
                result = await self._get_confirmation_task(unconfirmed[0])
            else:
                return JobHandle(ref, metadata)
            if self._lease_dir is not None and not isinstance(result, StoredJobArray):
                await asyncio.to_thread(self._lease_dir.raise_if_fenced)
            has_started = not isinstance(result, StoredJobArray) and not await asyncio.to_thread(
                try_block_start, directory
            )
        except OSError as error:
            raise TaskFailedError(
                FailureCause.ERROR,
                f"cannot write the files of attempt {ref} for the compute node: {error}",
                blames_host=True,
            ) from error
        if isinstance(result, StoredJobArray):
            self._register_batch(result, [directory.name])
        # A job from an earlier worker process's batch may have claimed the attempt.
        if isinstance(result, StoredJobArray) or has_started:
            return JobHandle(ref, metadata)
        await asyncio.to_thread(disk.remove_attempt_dir, directory)
        if isinstance(result, BatchSubmitRejected):
            raise TaskFailedError(FailureCause.REJECTED, result.reason)
        return JobPostponed(result.reason, self._submitter.get_retry_delay_s())

    async def _submit(self, ref: AttemptRef, job: Job, metadata: str) -> SubmitOutcome:
        """Submit an attempt, excluding the nodes that lost earlier attempts of its task unless no other node fits."""
        directory = self._attempts / ref.file_name
        avoided = self._excluded_nodes.get_nodes(ref.task)
        resource_options = tuple(self._system.build_resource_options(job))
        await asyncio.to_thread(self.create_attempt_dir, directory, job, metadata)
        attempt = AttemptToSubmit(
            directory, resource_options, bool(job.secrets), job.name, ref.run, self._system.get_reduced_time_s(job)
        )
        result = await self._submitter.submit(
            replace(attempt, resource_options=(*resource_options, *self._system.build_exclude_options(avoided)))
        )
        if isinstance(result, BatchSubmitRejected) and avoided:
            self._excluded_nodes.clear(ref.task)
            result = await self._submitter.submit(attempt)
        return result

    async def reduce_time_limits(self, runner: BatchCommandRunner) -> None:
        """Remove the time that was added to the timeout from the batches that cannot start because of it."""
        for name, batch in list(self._reducible.items()):
            rows = list(self._queue.get_batch_statuses(name))
            row = await self._system.find_job_over_time_limit(batch, rows, runner)
            if row is None or batch.reduced_time_s is None or await self.is_fenced():
                continue
            await asyncio.to_thread(self._store.mark_time_reduced, name)
            if await runner.run(self._system.build_time_limit_command(row, batch.reduced_time_s)):
                self._reducible.pop(name, None)
            self._queue.refresh_soon()

    async def is_fenced(self) -> bool:
        """Return whether a standby worker has taken over from this one, which must then not change anything."""
        return self._lease_dir is not None and await self._lease_dir.is_fenced_now()

    def exclude_node(self, node: str, task: TaskRef) -> None:
        """Keep a task's later attempts off a node."""
        self._excluded_nodes.add(task, node)

    def create_attempt_dir(self, directory: Path, job: Job, metadata: str) -> None:
        """Create the attempt directory, without a lease or resource limits. The batch system enforces the limits."""
        plain = replace(job, lease_until_s=float("inf"), resources=DEFAULT_RESOURCES)
        if job.container is None:
            plain = replace(
                plain,
                argv=keep_exported_functions(job.argv),
                before=job.before and job.before._replace(argv=keep_exported_functions(job.before.argv)),
                after=job.after and job.after._replace(argv=keep_exported_functions(job.after.argv)),
            )
        event_file = prepare_end_event_path(directory)
        attempt_creation.create_attempt_dir(
            directory,
            plain,
            metadata,
            stop_poll_interval_s=self._stop_poll_interval_s,
            event_file=event_file,
            lease_dir=self._lease_dir,
            sync=False,
        )

    async def recover(self) -> None:
        """Load the job arrays that were submitted before this process started. Only the first call has an effect."""
        if not self._is_recovered:
            existing = await asyncio.to_thread(self._load_existing_batches)
            recent = await asyncio.to_thread(self._store.list_recent_ids)
            if not self._is_recovered:
                self._is_recovered = True
                for name, batch_id in recent:
                    self._queue.add_id(name, batch_id)
                for stored, attempts in existing:
                    self._register_batch(stored, attempts)
                    if stored.id is None:
                        self._unconfirmed[stored.batch.name] = stored

    def get_members(self, ref: AttemptRef) -> Collection[JobArrayMember]:
        """Return the name and index of each job array entry submitted for an attempt, even before a restart."""
        return self._members.get(ref.file_name, ())

    def is_open(self, batch: str) -> bool:
        """Return whether a job array still contains an attempt that has not been cleaned up."""
        return bool(self._attempts_by_batch.get(batch))

    async def forget(self, ref: AttemptRef) -> Sequence[str]:
        """Stop tracking an attempt whose files are gone, and return the job arrays that now have no attempts."""
        emptied = []
        await self.recover()
        for batch in {member.batch for member in self._members.pop(ref.file_name, ())}:
            self._attempts_by_batch[batch].discard(ref.file_name)
            if not self._attempts_by_batch[batch]:
                del self._attempts_by_batch[batch]
                self._reducible.pop(batch, None)
                emptied.append(batch)
        return emptied

    def _get_confirmation_task(self, name: str) -> asyncio.Task[SubmitOutcome]:
        """Return the asyncio task that checks whether a job array from before a restart reached the batch system.

        The first call starts the task, and all attempts in the array wait for the same one.
        """
        if name not in self._confirming:
            self._confirming[name] = asyncio.create_task(self._confirm(self._unconfirmed[name]))
        return self._confirming[name]

    async def _confirm(self, stored: StoredJobArray) -> SubmitOutcome:
        name = stored.batch.name
        try:
            result = await self._submitter.confirm(stored)
        finally:
            del self._confirming[name]
        del self._unconfirmed[name]
        if not isinstance(
            result, StoredJobArray
        ):  # The batch was not submitted, so its attempts no longer belong to it.
            for index, attempt in enumerate(stored.members):
                if attempt in self._members:
                    own_member = JobArrayMember(name, index)
                    self._members[attempt] = tuple(member for member in self._members[attempt] if member != own_member)
        return result

    def _load_existing_batches(self) -> Sequence[tuple[StoredJobArray, Collection[str]]]:
        """Return the stored batches with their remaining attempts, and remove the batches that have none."""
        existing = []
        for stored in self._store.iter_batches():
            attempts = {name for name in stored.members if (self._attempts / name).exists()}
            if attempts:
                existing.append((stored, attempts))
            else:
                self._store.remove(stored.batch.name)
        return existing

    def _register_batch(self, stored: StoredJobArray, attempts: Collection[str]) -> None:
        if stored.id is not None:
            self._queue.add_id(stored.batch.name, stored.id)
        if stored.batch.reduced_time_s is not None:
            self._reducible[stored.batch.name] = stored.batch
        self._attempts_by_batch[stored.batch.name].update(attempts)
        for attempt in attempts:
            own_member = JobArrayMember(stored.batch.name, stored.members.index(attempt))
            self._members[attempt] = (*self._members.get(attempt, ()), own_member)
