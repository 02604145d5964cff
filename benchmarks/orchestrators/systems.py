"""The systems on which the workloads run."""

from __future__ import annotations

from dataclasses import dataclass

_WITH_SERVER = ("tasks", "latency", "chain", "fan", "jobs", "job-chain", "status")
_WITHOUT_SERVER = ("jobs", "job-chain", "cold-run")


@dataclass(frozen=True, slots=True)
class System:
    """One row of the comparison.

    Attributes:
        product: The name of the module in `adapters`, and for a peer also of its lock file and its environment.
        start: The name of the context manager in that module.
        workloads: The workloads that the system can run.
    """

    title: str
    product: str
    start: str
    workloads: tuple[str, ...]

    @property
    def is_peer(self) -> bool:
        return self.product != "warrener"


SYSTEMS = {
    "embedded": System("warrener up", "warrener", "start_embedded", (*_WITH_SERVER, "memory")),
    "fleet": System("Warrener fleet", "warrener", "start_fleet", _WITH_SERVER),
    "decorators": System("warrener up, @task", "warrener", "start_decorators", ("latency", "chain")),
    "run": System("warrener run", "warrener", "start_command", _WITHOUT_SERVER),
    "dbos": System("DBOS, in process", "dbos", "start_direct", _WITH_SERVER),
    "dbos-queue": System("DBOS, queue", "dbos", "start_queue", ("tasks", "latency")),
    "temporal": System("Temporal", "temporal", "start", _WITH_SERVER),
    "snakemake": System("Snakemake", "snakemake", "start", (*_WITHOUT_SERVER, "status")),
    "prefect": System("Prefect", "prefect", "start", _WITH_SERVER),
}
