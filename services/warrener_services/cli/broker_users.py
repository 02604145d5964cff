"""Generates the RabbitMQ users of an installation, for `warrener admin broker-users`."""

from __future__ import annotations

import json
import secrets
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, quote, unquote, urlsplit

from warrener.broker.permissions import (
    SERVICE_PERMISSIONS,
    BrokerUser,
    build_definitions,
    format_service_user,
    get_user_permissions,
)
from warrener.core.errors import InvalidRequestError
from warrener.model.pools import DEFAULT_POOL, format_pool_user

DEFINITIONS_FILE = "definitions.json"
_DEAD_LETTER_POLICY = {
    "name": "dead-letters",
    "pattern": "^dead-letters$",
    "apply-to": "queues",
    "priority": 0,
    "definition": {"max-length": 10_000, "max-length-bytes": 64 * 1024 * 1024},
}
"""Keeps dead letters from filling the broker's disk while no scheduler collects them."""


def parse_broker_address(url: str | None) -> SplitResult:
    """Return the given or the configured broker URL without its credentials."""
    from warrener.config.settings import Settings
    from warrener_services.cli.local_settings import read_settings

    url = url or read_settings(Settings, opens_state=False).broker
    with suppress(ValueError):
        address = urlsplit(url)
        if address.scheme in ("amqp", "amqps") and (hosts := address.netloc.rpartition("@")[2]):
            return address._replace(netloc=hosts)
    raise InvalidRequestError("this command needs RabbitMQ; give its address with --broker amqps://HOST/VHOST")


def generate_broker_users() -> dict[str, BrokerUser]:
    """Return a user with a new password for each service, and one for the default pool under the key `worker`."""
    names = {service: format_service_user(service) for service in SERVICE_PERMISSIONS}
    names["worker"] = format_pool_user(DEFAULT_POOL, 1)
    return {key: BrokerUser(name, secrets.token_hex(32), get_user_permissions(name)) for key, name in names.items()}


def build_installation_definitions(vhost: str, users: Sequence[BrokerUser]) -> dict[str, Any]:
    """Return the JSON for `rabbitmqctl import_definitions` that creates a virtual host with these users."""
    policy = {"vhost": vhost, **_DEAD_LETTER_POLICY}
    return {"vhosts": [{"name": vhost}], "policies": [policy], **build_definitions(vhost, users)}


def list_import_commands(file: Path) -> list[str]:
    """Return the shell commands with which root imports a file of definitions on the broker's host.

    rabbitmqctl runs as the user `rabbitmq`, and in version 4.0 it hangs if it reads standard input.
    """
    copy = f"/var/lib/rabbitmq/{DEFINITIONS_FILE}"
    return [
        f"install -o rabbitmq -m 600 {shlex.quote(str(file))} {copy}",
        f"rabbitmqctl import_definitions {copy}",
        f"rm {copy}",
    ]


def write_broker_users(address: SplitResult, directory: Path) -> list[str]:
    """Write each user's URL to a private file, and the broker's definitions to `DEFINITIONS_FILE`.

    Args:
        address: The broker's URL, without credentials.
        directory: The directory for the files. A user whose file already exists keeps its password.

    Returns:
        The names of the files with URLs.

    Raises:
        OSError: If a file cannot be read or written.
        ValueError: If an existing file does not contain a URL.
    """
    from warrener.fs.safe_io import open_directory, write_atomically

    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    users = generate_broker_users()
    for name, user in users.items():
        file = directory / name
        if file.exists():
            if not (password := urlsplit(file.read_text().strip()).password):
                raise ValueError(f"{file} exists, but does not contain a broker URL with a password")
            users[name] = user._replace(password=unquote(password))
    definitions = build_installation_definitions(unquote(address.path[1:]) or "/", list(users.values()))
    with open_directory(directory.resolve()) as directory_fd:
        for name, user in users.items():
            url = address._replace(netloc=f"{user.name}:{quote(user.password, safe='')}@{address.netloc}")
            write_atomically(directory_fd, name, f"{url.geturl()}\n".encode())
        write_atomically(directory_fd, DEFINITIONS_FILE, json.dumps(definitions, indent=2).encode())
    return list(users)
