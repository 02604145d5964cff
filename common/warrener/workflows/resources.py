"""A job's demands on its target: `resources: {cpus: 4, memory: 8GiB, time: 2h}`, and `options: {partition: gpu}`."""

from __future__ import annotations

import re
from typing import Annotated, Any, Final, Self

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator

from warrener.rules.retries import PositiveDuration
from warrener.target import Resources
from warrener.values.problems import meant, printable
from warrener.values.sizes import read_size

LEAST_BYTES: Final = 1024**2
"""Less memory or disk than this is a forgotten unit."""
MOST_BYTES: Final = 1024**5

OPTIONS: Final = {
    "partition": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,63}"),
    "qos": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,63}"),
    "account": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}"),
    "gpu": re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,63}"),
}
"""The options of batch systems that jobs may choose, with what their values look like. They become parts of a command,
so none begins with `-`, or has a space or a comma."""


def check_option(name: str, value: str) -> None:
    """Raise ValueError unless this is an option of a batch system, with a value that it may have."""
    if name not in OPTIONS:
        near = meant(name, OPTIONS)
        raise ValueError(f"there is no option '{printable(name)}'{near}; there are {', '.join(OPTIONS)}")
    if not OPTIONS[name].fullmatch(value):
        raise ValueError(f"{printable(value)!r} is no {name}: 1 to 64 letters, digits, _ and -, without templates")


def _options(value: dict[str, str]) -> dict[str, str]:
    for name, chosen in value.items():
        check_option(name, chosen)
    return value


Options = Annotated[dict[str, str], AfterValidator(_options)]
"""The options of a job for its batch system."""


def _size(value: Any) -> Any:
    if isinstance(value, str):
        return read_size(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError("expected a size, such as 500MB or 4GiB")  # noqa: TRY004 - pydantic collects ValueErrors
    return value


def _not_learnt(value: Any) -> Any:
    if value == "auto":
        raise ValueError("'auto' is not built yet; write a size such as 4GiB, and let retry.grow raise it")
    return value


def _a_count(value: Any) -> Any:
    if isinstance(value, dict):
        raise ValueError("write their number here, and their kind among the options: {gpu: a100}")  # noqa: TRY004
    return value


def _possible(value: int) -> int:
    if value < LEAST_BYTES:
        raise ValueError(f"{value} bytes are too few; write the unit, as in 500MB or 4GiB")
    if value > MOST_BYTES:
        raise ValueError("no host has more than 1024 TiB")
    return value


def _written(value: Any) -> Any:
    if isinstance(value, str) and "{{" in value:
        raise ValueError("it is the timeout of the task, which cannot be a template; write a duration such as 2h")
    return value


Size = Annotated[int, AfterValidator(_possible), BeforeValidator(_size)]
"""A number of bytes, which people write with a unit."""


class AskedResources(BaseModel):
    """The resources that one attempt asks for; None: as they come."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    cpus: Annotated[float, Field(ge=0.01, le=100_000, allow_inf_nan=False)] | None = None
    """Cores; 0.5 is half the time of one."""
    memory: Annotated[Size, BeforeValidator(_not_learnt)] | None = None
    """For all of its processes together."""
    gpus: Annotated[int, Field(ge=0, le=1_000), BeforeValidator(_a_count)] | None = None
    disk: Size | None = None
    """Room for the files that it writes."""
    nodes: Annotated[int, Field(ge=1, le=100_000)] | None = None
    """Hosts of a cluster; memory, GPUs and disk are those of each."""
    tasks: Annotated[int, Field(ge=1, le=10_000_000)] | None = None
    """The processes that `srun` or `mpirun` start in it, each with `cpus`; default one for each node."""
    time: Annotated[PositiveDuration, BeforeValidator(_written)] | None = None
    """The `timeout` of the task, in the words of clusters. It becomes a part of the task's policy."""

    @model_validator(mode="after")
    def _no_node_is_idle(self) -> Self:
        if self.tasks is not None and self.tasks < (self.nodes or 1):
            raise ValueError(f"{self.nodes} nodes need as many tasks at least, and there are {self.tasks}")
        return self

    def resources(self) -> Resources:
        """Return them as a target takes them; the time goes its own way."""
        return Resources(self.cpus, self.memory, self.gpus, self.disk, self.nodes, self.tasks)
