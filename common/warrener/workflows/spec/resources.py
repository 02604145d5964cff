"""The resources that a job requests, such as `resources: {cpus: 4, memory: 8GiB}`."""

from __future__ import annotations

from typing import Annotated, Any, Final, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    WithJsonSchema,
    model_validator,
)

from warrener.formats.sizes import SIZE_REGEX, parse_size
from warrener.targets.job_limits import JobResources
from warrener.workflows.spec.base import TaskKindSpec

MIN_RESOURCE_BYTES: Final = 1024**2
"""A memory or disk request below this size is assumed to be missing its unit."""
MAX_RESOURCE_BYTES: Final = 1024**5


def _parse_size(value: Any) -> Any:
    if isinstance(value, str):
        return parse_size(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError("expected a size, such as 500MB or 4GiB")  # noqa: TRY004 - pydantic collects ValueErrors
    return value


AUTO_MEMORY: Final = "auto"


def drop_auto_memory(resources: Any) -> Any:
    """Return `resources` without `memory: auto`, which becomes part of the task's policy instead."""
    if isinstance(resources, dict) and resources.get("memory") == AUTO_MEMORY:
        return {name: value for name, value in resources.items() if name != "memory"}
    return resources


def _reject_auto(value: Any) -> Any:
    if value == AUTO_MEMORY:
        raise ValueError("'auto' must be written in the workflow itself, without a template; use a size such as 4GiB")
    return value


def _require_gpu_count(value: Any) -> Any:
    if isinstance(value, dict):
        raise ValueError("expected the number of GPUs; set the GPU type in target_options: {gpu: a100}")  # noqa: TRY004
    return value


def _validate_size_range(value: int) -> int:
    if value < MIN_RESOURCE_BYTES:
        raise ValueError(f"{value} bytes is too small; add a unit, as in 500MB or 4GiB")
    if value > MAX_RESOURCE_BYTES:
        raise ValueError("must be at most 1024 TiB")
    return value


_SIZE_SCHEMA = {"type": ["string", "integer"], "pattern": SIZE_REGEX, "minimum": MIN_RESOURCE_BYTES}
_MEMORY_SCHEMA = {"anyOf": [_SIZE_SCHEMA, {"enum": [AUTO_MEMORY]}]}
ByteSize = Annotated[
    int,
    AfterValidator(_validate_size_range),
    BeforeValidator(_parse_size),
    WithJsonSchema(_SIZE_SCHEMA),
]
"""A size in bytes, which users write with a unit."""


class ResourcesSpec(TaskKindSpec):
    """The resources that one attempt requests. The target's defaults apply to those that are not set."""

    cpus: Annotated[float, Field(ge=0.01, le=100_000, allow_inf_nan=False)] | None = None
    """The number of CPU cores. 0.5 means half the time of one core."""
    memory: Annotated[ByteSize, BeforeValidator(_reject_auto), WithJsonSchema(_MEMORY_SCHEMA)] | None = None
    """The total memory for all of the job's processes, such as `8GiB`, or `auto` to derive it from earlier runs."""
    gpus: Annotated[int, Field(ge=0, le=1_000), BeforeValidator(_require_gpu_count)] | None = None
    """The number of GPUs."""
    disk: ByteSize | None = None
    """The disk space for the files that the job writes."""
    nodes: Annotated[int, Field(ge=1, le=100_000)] | None = None
    """The number of cluster nodes. `memory`, `gpus` and `disk` apply per node."""
    tasks: Annotated[int, Field(ge=1, le=10_000_000)] | None = None
    """The number of processes that `srun` or `mpirun` starts, each with `cpus` cores. The default is one per node."""

    @model_validator(mode="after")
    def _validate_task_count(self) -> Self:
        if self.tasks is not None and self.tasks < (self.nodes or 1):
            raise ValueError(f"{self.nodes} nodes need at least {self.nodes} tasks, got {self.tasks}")
        return self

    def to_resources(self) -> JobResources:
        """Return the resources in the form that a target accepts."""
        return JobResources(self.cpus, self.memory, self.gpus, self.disk, self.nodes, self.tasks)
