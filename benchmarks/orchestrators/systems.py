"""The systems on which the workloads run."""

from __future__ import annotations

from dataclasses import dataclass

_WORKLOADS = ("tasks", "latency", "chain", "fan", "jobs", "job-chain", "status")


@dataclass(frozen=True, slots=True)
class System:
    """One row of the comparison.

    Attributes:
        product: The name of the module in `adapters`, and for a peer also of its lock file and its environment.
        start: The name of the context manager in that module.
        workloads: The workloads that the system can run. It has none if only `benchmarks.everyday` measures it.
    """

    title: str
    product: str
    start: str = ""
    workloads: tuple[str, ...] = ()

    @property
    def is_peer(self) -> bool:
        return self.product != "warrener"


SYSTEMS = {
    "embedded": System("warrener up", "warrener", "start_embedded", (*_WORKLOADS, "memory")),
    "fleet": System("Warrener fleet", "warrener", "start_fleet", _WORKLOADS),
    "dbos": System("DBOS, in process", "dbos", "start_direct", _WORKLOADS),
    "dbos-queue": System("DBOS, queue", "dbos", "start_queue", ("tasks", "latency")),
    "temporal": System("Temporal", "temporal", "start", _WORKLOADS),
    "prefect": System("Prefect", "prefect", "start", _WORKLOADS),
    "cold": System("Warrener, no server running", "warrener"),
    "warm": System("Warrener, server running", "warrener"),
    "snakemake": System("Snakemake", "snakemake"),
    "make": System("make", "make"),
    "dask": System("Dask", "dask"),
    "pool": System("ProcessPoolExecutor", "pool"),
}
