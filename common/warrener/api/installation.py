"""The parts of an installation file that describe hosts: the section `server`, and a pool's hosts and their limits.

Only `warrener admin apply` as root on the server acts on them. The gateway does not store them.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field, ValidationError

from warrener.api.base import RequestModel
from warrener.config.config_file import SECRET_SETTINGS, format_setting_value
from warrener.formats.sizes import parse_size
from warrener.formats.validation_messages import format_error_detail, format_name, suggest_name

SERVER_HOST = "server"
"""The name that stands for the server itself in a pool's `hosts`."""
_MIN_POOL_MEMORY_BYTES = 256 * 1024**2
"""The workers themselves need most of this."""
_GENERATED_SETTINGS = frozenset(
    {"agent", "broker", "gateway", "gossip", "gossip_key", "host", "join", "keys", "listen", "max_processes",
     "public_url", "state", "store", "token"}
)  # fmt: skip


def _require_match(pattern: str, advice: str) -> AfterValidator:
    def validate(text: str) -> str:
        if not re.fullmatch(pattern, text):
            raise ValueError(advice)
        return text

    return AfterValidator(validate)


def _parse_settings(values: dict[str, Any]) -> dict[str, str]:
    """Validate settings as `warrener.toml` would contain them, and return the text of each variable."""
    from warrener.config.settings import PLUGIN_SETTINGS, Settings

    known = {*Settings.model_fields, *PLUGIN_SETTINGS.list_names(), *(f"{name}_file" for name in SECRET_SETTINGS)}
    for name in values:
        if name not in known:
            raise ValueError(f"there is no setting {format_name(name)!r}{suggest_name(name, known)}")
        if name.removesuffix("_file") in _GENERATED_SETTINGS:
            raise ValueError(f"Warrener generates the setting {name}; remove it")
        if name in SECRET_SETTINGS:
            raise ValueError(f"{name} is a secret; put it into a file, and name that with {name}_file")
    texts = {name: format_setting_value(name, value, Path("/")) for name, value in values.items()}
    try:
        Settings.model_validate({name: text for name, text in texts.items() if name in Settings.model_fields})
    except ValidationError as error:
        detail = error.errors(include_url=False)[0]
        raise ValueError(": ".join([*map(str, detail["loc"][:1]), format_error_detail(detail)])) from None
    return texts


def _parse_memory(text: str) -> str:
    """Return a percentage or a number of bytes, as systemd reads them."""
    if re.fullmatch(r"([1-9][0-9]?|100)%", text):
        return text
    if text.endswith("%") or (size_bytes := parse_size(text)) < _MIN_POOL_MEMORY_BYTES:
        raise ValueError("write a size of at least 256MiB, such as 64GiB, or a share from 1% to 100%")
    return str(size_bytes)


# These values are written into the configuration of other programs, so they may contain nothing that needs quoting.
_AbsolutePath = Annotated[str, _require_match(r"(/[\w.+@-]+)+/?", "write an absolute path without spaces")]
_ServerUrl = Annotated[
    str,
    _require_match(
        r"https?://[A-Za-z0-9.-]+(:[1-5]?[0-9]{1,4})?(/[A-Za-z0-9_-]+)*/?", "write a URL such as https://example.org"
    ),
    AfterValidator(lambda url: url.removesuffix("/")),
]
_MailServer = Annotated[
    str,
    _require_match(
        r"(smtps?|plain)://([^\s:/,]+@)?[A-Za-z0-9.-]+(:[0-9]{1,5})?",
        "write smtp://USER@HOST:587, smtps://USER@HOST:465 or plain://127.0.0.1:25, without a password",
    ),
]
_MailAddress = Annotated[str, _require_match(r"[^\s@,]+@[^\s@,]+", "write an address such as ops@example.org")]
_HostName = Annotated[
    str, _require_match(r"[a-z0-9][a-z0-9-]{0,19}", "write a short name without its domain: up to 20 of a-z, 0-9 and -")
]
_Memory = Annotated[str, AfterValidator(_parse_memory)]
_Settings = Annotated[dict[str, Any], AfterValidator(_parse_settings)]


class TlsDefinition(RequestModel):
    """The PEM files with which the proxy and the broker serve TLS."""

    certificate: _AbsolutePath
    key: _AbsolutePath


class MailDefinition(RequestModel):
    """The SMTP server for alerts, and their recipients."""

    server: _MailServer
    to: list[_MailAddress] = Field(min_length=1, max_length=100)
    sender: _MailAddress | None = None
    password_file: _AbsolutePath | None = None


class BackupsDefinition(RequestModel):
    """Where the daily backups are written, and how many of them are kept."""

    directory: _AbsolutePath = "/var/backups/warrener"
    keep: int = Field(default=7, ge=1, le=10_000)
    stored_files: bool = Field(default=True, description="Whether they hold the outputs of the server's pools.")


class ServerDefinition(RequestModel):
    """The section `server`."""

    url: _ServerUrl
    tls: TlsDefinition | None = None
    mail: MailDefinition | None = None
    backups: BackupsDefinition = Field(default_factory=BackupsDefinition)
    settings: _Settings = Field(default={}, max_length=200, description="The settings of the server's services.")

    def build_settings(self, *, has_mail: bool) -> dict[str, str]:
        """Return the settings of a scheduler or a gateway, or with `has_mail`, of a process that sends emails."""
        settings = {"public_url": self.url}
        if has_mail and (mail := self.mail):
            sender = mail.sender or f"warrener@{urlsplit(self.url).hostname}"
            settings |= {"mail_servers": mail.server, "mail_to": ",".join(mail.to), "mail_from": sender}
            settings |= {"mail_secret": mail.password_file} if mail.password_file else {}
        return settings | self.settings


class PoolLimits(RequestModel):
    """What a pool's workers and jobs may use together on each of its hosts."""

    memory: _Memory | None = Field(
        default=None,
        description="A size or a share of the host's memory. The default is 50% on the server, and 90% on other hosts.",
    )
    processes: int = Field(
        default=16_384, ge=64, le=4_000_000, description="Its processes and threads. One job may have a quarter."
    )
    cpu_weight: int = Field(default=100, ge=1, le=10_000, description="Its share of busy cores, among the pools.")


class PoolHostsDefinition(RequestModel):
    """The fields of a pool that say where its workers run, and with which settings and limits."""

    hosts: list[_HostName] = Field(default=[SERVER_HOST], max_length=1_000, description="The hosts of its workers.")
    settings: _Settings = Field(default={}, max_length=200, description="The settings of its workers.")
    limits: PoolLimits = Field(default_factory=PoolLimits)
