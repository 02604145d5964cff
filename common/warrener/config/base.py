"""Every program: the folders of this deployment, and the addresses of its parts.

Settings that are texts with a meaning: lists, names, paths and periods.

Presets: settings that suit deployments of a size. The environment goes before them.
"""

from __future__ import annotations

import platform
import re
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Literal

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, field_validator

from warrener.core.ids import is_valid_name
from warrener.core.sizes import parse_size
from warrener.scheduling.retries import PositiveDuration

Preset = Literal["laptop", "lab", "fleet"]

PRESETS: Mapping[Preset, Mapping[str, str]] = MappingProxyType(
    {
        # one host, one person: the defaults
        "laptop": {},
        # some hosts that a group shares
        "lab": {
            "lease": "1m",  # a restart of the broker or of a switch stops no task
            "keep_runs": "90d",
        },
        # hundreds of hosts, several schedulers
        "fleet": {
            "lease": "1m",
            "keep_runs": "30d",
            "keep_evidence": "30d",
            "backlog": "100000",
            "workers_most": "20000",
            "alert_backlog": "500000",
            "alert_window": "15m",
        },
    }
)
"""The differences of each preset to the defaults, in the form of the environment."""


def _parse_comma_list(value: object) -> object:
    if not isinstance(value, str):
        return value
    return tuple(part.strip() for part in value.split(",") if part.strip())


def _validate_name(value: str) -> str:
    if value and not is_valid_name(value):
        raise ValueError("a name has 1 to 64 of a-z, 0-9 and -, and begins and ends without -")
    return value


def _parse_size(value: object) -> object:
    return parse_size(value) if isinstance(value, str) else value


ByteSize = Annotated[int, BeforeValidator(_parse_size)]
"""A size such as `50GB`, in bytes."""

CommaList = Annotated[tuple[str, ...], BeforeValidator(_parse_comma_list)]
"""Texts, separated by commas."""

OptionalName = Annotated[str, AfterValidator(_validate_name)]
"""A name, or nothing."""

OptionalPath = Annotated[Path | None, BeforeValidator(lambda value: value or None)]
"""A path. An empty variable is like none; it does not mean the current folder."""

ACCEPTS_FOREVER = BeforeValidator(lambda value: None if value == "forever" else value)

Retention = Annotated[PositiveDuration | None, ACCEPTS_FOREVER]
"""How long something is kept; None, written `forever`, has no end."""


def _get_default_host() -> str:
    name = re.sub(r"[^a-z0-9-]+", "-", platform.node().lower()).strip("-")[:40]
    return name or "localhost"


class CommonSettings(BaseModel):
    """Every program: the folders of this deployment, and the addresses of its parts."""

    model_config = ConfigDict(frozen=True, extra="ignore", validate_default=True, defer_build=True)

    preset: Preset = "laptop"
    """The size of this deployment, which chooses defaults: `laptop`, `lab` or `fleet`; `warrener settings
    --preset NAME` shows what each changes."""
    state: Path = Field(default_factory=lambda: Path.home() / ".local/state/warrener")
    """The folder of everything that this deployment keeps on this host; settings below may move parts of it."""
    broker: str = "memory://"
    """`amqp://user:password@host:port/vhost`, or `memory://` within one process.

    A cluster: `amqp://user:password@one,two,three/vhost?queues=quorum`.
    """
    broker_login: str = ""
    """`user:password` for the broker that gossip names."""
    store: str = ""
    """`postgresql://user:password@host:port/database` or `sqlite:///path`; empty: `<state>/warrener.db`."""
    store_login: str = ""
    """`user:password` for the database that gossip names."""
    gossip: str = "static://"
    """`serf://[key@]host:port`: the RPC address of a Serf agent beside this program; `static://`: no gossip.

    `agent:///folder`: the agent that `warrener serve agent` runs on this host; it logs its folder.
    """
    join: str = ""
    """`host[:port]` of a member: broker, store and gateway, where not set, are then asked of gossip.

    It also runs an agent, as `WARRENER_AGENT` does (default `0.0.0.0`), with this member as a seed.
    """
    keys: OptionalPath = None
    """The folder of the deployment's keys; default `<state>/keys`."""
    host: str = Field(default_factory=_get_default_host, min_length=1, max_length=255)
    """This host's name, as shown to people."""
    log: Literal["debug", "info", "warning", "error"] = "info"
    """The least level of a program's log, on its standard error."""
    health: str = ""
    """The address of a program's health: `unix:/path`, `http://host:port`, or `off`. Default: the socket
    `<state>/health/<name>.sock`. It shows no secret, and needs no token."""
    stop_timeout: PositiveDuration = timedelta(seconds=20)
    """How long a program may take to stop after SIGTERM. Longer: more work ends by itself; an upgrade takes as long."""

    @field_validator("state", mode="before")
    @classmethod
    def _validate_state_dir(cls, value: object) -> object:
        if value == "":
            raise ValueError("must not be empty; without the variable it is the default")
        return Path(value).absolute() if isinstance(value, (str, Path)) else value

    @property
    def store_url(self) -> str:
        return self.store or f"sqlite:///{self.state / 'warrener.db'}"

    @property
    def keys_dir(self) -> Path:
        return self.keys or self.state / "keys"

    @property
    def health_dir(self) -> Path:
        return self.state / "health"
