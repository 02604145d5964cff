"""Which workers keep the processes of the workflow functions in a scheduler's shards."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from warrener.core.ids import RunId
from warrener.db.base import Transaction
from warrener.db.rows.drivers import DriverProcessRow


class KeptDriverProcesses:
    """The rows of the table `driver_processes` by run, and the memory that they count for on each worker instance."""

    def __init__(self) -> None:
        self._rows: dict[RunId, DriverProcessRow] = {}
        self._used_mib = Counter[tuple[str, str]]()

    def load(self, tx: Transaction, shards: Collection[int]) -> None:
        for row in tx.drivers.list_processes(shards):
            self.add(row)

    def get(self, run: RunId) -> DriverProcessRow | None:
        return self._rows.get(run)

    def get_used_mib(self, worker: str, instance_id: str) -> int:
        return self._used_mib[worker, instance_id]

    def add(self, row: DriverProcessRow) -> None:
        """Add a run's process, in place of any earlier one."""
        self.remove(row.run)
        self._rows[row.run] = row
        self._used_mib[row.worker, row.instance_id] += row.memory_mib

    def remove(self, run: RunId) -> DriverProcessRow | None:
        """Remove and return a run's process, if it has one."""
        row = self._rows.pop(run, None)
        if row is not None:
            instance = (row.worker, row.instance_id)
            self._used_mib[instance] -= row.memory_mib
            if not self._used_mib[instance]:
                del self._used_mib[instance]
        return row
