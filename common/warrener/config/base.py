"""The settings that all services share, the field types for settings, and the presets.

A preset is a set of defaults for an installation of a certain size. Environment variables override it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Literal

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, field_validator

from warrener.config.transport_security import check_url
from warrener.core.system.host import get_host_name
from warrener.formats.duration_fields import PositiveDuration
from warrener.formats.names import NAME_RULE
from warrener.formats.sizes import parse_size
from warrener.model.ids import is_valid_name

Preset = Literal["laptop", "lab", "fleet"]

PRESETS: Mapping[Preset, Mapping[str, str]] = MappingProxyType(
    {
        # One user on one host. This preset uses the plain defaults.
        "laptop": {},
        # A few hosts that a group shares.
        "lab": {
            "lease": "1m",  # Tasks survive a restart of the broker or of a network switch.
            "run_retention": "90d",
        },
        # Hundreds of hosts and several schedulers.
        "fleet": {
            "lease": "1m",
            "run_retention": "30d",
            "dead_letter_retention": "30d",
            "backlog": "100000",
            "max_workers": "20000",
            "alert_backlog": "500000",
            "alert_window": "15m",
        },
    }
)
"""The values that each preset changes, written as they would be in environment variables."""


def _parse_comma_list(value: object) -> object:
    if not isinstance(value, str):
        return value
    return tuple(part.strip() for part in value.split(",") if part.strip())


def _validate_name(value: str) -> str:
    if value and not is_valid_name(value):
        raise ValueError(NAME_RULE)
    return value


def _parse_size(value: object) -> object:
    return parse_size(value) if isinstance(value, str) else value


ByteSize = Annotated[int, BeforeValidator(_parse_size)]
"""A size in bytes, which may be written with a unit, such as `50GB`."""

CommaList = Annotated[tuple[str, ...], BeforeValidator(_parse_comma_list)]
"""A list of strings, written with commas between them."""

OptionalName = Annotated[str, AfterValidator(_validate_name)]
"""A valid name or an empty string."""

OptionalPath = Annotated[Path | None, BeforeValidator(lambda value: value or None)]
"""A path or `None`. An empty variable counts as unset, not as the current directory."""

ACCEPTS_FOREVER = BeforeValidator(lambda value: None if value == "forever" else value)

Retention = Annotated[PositiveDuration | None, ACCEPTS_FOREVER]
"""A retention period. `None`, written as `forever`, means that the data is never deleted."""


def _normalize_host(name: str) -> str:
    """Return a host's name in a form that can be part of the names of workers and services."""
    return re.sub(r"[^a-z0-9-]+", "-", name.lower()).strip("-") or "localhost"


def _get_default_host() -> str:
    return _normalize_host(_normalize_host(get_host_name())[:40])


class CommonSettings(BaseModel):
    """Settings for all services: the installation's directories and the addresses of its components."""

    model_config = ConfigDict(frozen=True, extra="ignore", validate_default=True, defer_build=True)

    preset: Preset = "laptop"
    """The size of the installation, which selects default values: `laptop`, `lab` or `fleet`.

    `warrener config show --preset NAME` shows the values that a preset changes.
    """
    state: Path = Field(default_factory=lambda: Path.home() / ".local/state/warrener")
    """The directory for all of the installation's data on this host. Other settings can move parts of it elsewhere."""
    broker: str = "memory://"
    """The broker URL: `amqps://user:password@host:port/vhost`, or `memory://` for an in-process broker.

    For a RabbitMQ cluster, use `amqps://user:password@one,two,three/vhost?queues=quorum`. A broker on this host may use
    `amqp://`, without TLS.
    """
    broker_login: str = ""
    """The credentials, as `user:password`, for a broker whose address is discovered through gossip."""
    store: str = ""
    """The database URL: `postgresql://user:password@host:port/database` or `sqlite:///path`.

    The default is the SQLite file `<state>/warrener.db`. For a primary with standbys, list all hosts:
    `postgresql://user:password@one,two/database`. A server on another host needs
    `?sslmode=verify-full&sslrootcert=/path/to/ca.crt`.
    """
    store_login: str = ""
    """The credentials, as `user:password`, for a database whose address is discovered through gossip."""
    trust_network: bool = False
    """Whether connections to a broker, database or gateway on another host may do without TLS or its verification.

    It also lets the gateway, which has no TLS of its own, listen on an address that other hosts can reach. Passwords
    and tokens can then be read on the network, so enable it only on a private one, such as a container network.
    """
    gossip: str = "static://"
    """The RPC address of the local Serf agent, as `serf://[key@]host:port`, or `static://` to disable gossip.

    Use `agent:///directory` for the agent that `warrener serve agent` runs on this host. It logs its directory.
    """
    join: str = ""
    """The `host[:port]` of a gossip member to join.

    The addresses of the broker, the database and the gateway are then discovered through gossip unless they are set.
    This also starts a Serf agent as `WARRENER_AGENT` does, by default on `0.0.0.0`, with this member as a seed.
    """
    keys: OptionalPath = None
    """The directory that contains the installation's keys. The default is `<state>/keys`."""
    host: Annotated[str, Field(min_length=1, max_length=54), AfterValidator(_normalize_host)] = Field(
        default_factory=_get_default_host
    )
    """The name under which this host is shown to users.

    It is part of the names of workers and services, so `Node1.example.org` becomes `node1-example-org`.
    """
    log: Literal["debug", "info", "warning", "error"] = "info"
    """The minimum level of log messages. Services log to standard error."""
    health: str = ""
    """The address of the service's health endpoint: `unix:/path`, `http://host:port` or `off`.

    The default is the socket `<state>/health/<name>.sock`. The endpoint also serves `/metrics`, for which Prometheus
    needs a TCP address. It exposes no secrets and requires no token.
    """
    stop_timeout: PositiveDuration = timedelta(seconds=30)
    """How long a service may take to stop after SIGTERM. Its supervisor must wait longer before it kills the service.

    A worker lets its running tasks continue until 10 s before the end, or 14 s if it runs its own Serf agent, and then
    hands the rest back. A longer timeout allows more tasks to finish, but makes upgrades slower.
    """

    @field_validator("state", mode="before")
    @classmethod
    def _validate_state_dir(cls, value: object) -> object:
        if value == "":
            raise ValueError("must not be empty; unset the variable to use the default")
        return Path(value).absolute() if isinstance(value, (str, Path)) else value

    @property
    def has_memory_broker(self) -> bool:
        """Whether the broker is the in-process one, which no other process can reach."""
        return self.broker.startswith("memory:")

    @property
    def broker_url(self) -> str:
        """The URL for connecting to the broker. Raises `InvalidSettingsError` if that would be insecure."""
        return check_url(self.broker, "WARRENER_BROKER", trust_network=self.trust_network)

    @property
    def store_url(self) -> str:
        """The URL for connecting to the database. Raises `InvalidSettingsError` if that would be insecure."""
        url = self.store or f"sqlite:///{self.state / 'warrener.db'}"
        return check_url(url, "WARRENER_STORE", trust_network=self.trust_network)

    @property
    def keys_dir(self) -> Path:
        return self.keys or self.state / "keys"

    @property
    def health_dir(self) -> Path:
        return self.state / "health"
