"""The RabbitMQ permissions that worker pools and services need for the names in `warrener.broker.topology`.

See https://www.rabbitmq.com/docs/access-control#authorisation for the operations that each permission allows.

A user declares only what it may configure, not even passively: RabbitMQ 4.2.6 and 4.3.0 refuse a passive declaration
without that permission, and later releases one without any permission. A user that may not declare an exchange or a
queue learns that it is missing from publishing or consuming.
"""

from __future__ import annotations

import base64
import hashlib
import re
import secrets
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from warrener.model.pools import parse_pool_user, qualify_name


class BrokerPermissions(NamedTuple):
    """Regular expressions over queue and exchange names, in the order of `rabbitmqctl set_permissions`."""

    configure: str
    write: str
    read: str

    def may_declare(self, name: str) -> bool:
        """Return whether every RabbitMQ release allows declaring this exchange or queue, actively or passively."""
        return re.search(self.configure, name) is not None


UNRESTRICTED = BrokerPermissions(".*", ".*", ".*")
CLIENT_PERMISSIONS = BrokerPermissions(
    configure=r"^(replies|events)\..*$",
    write=r"^(warrener\.reports|(replies|events)\..*)$",
    read=r"^(warrener\.events|(replies|events)\..*)$",
)
"""The permissions of a program that submits and follows runs over AMQP."""


def get_pool_permissions(pool: str) -> BrokerPermissions:
    """Return the permissions of a worker pool's broker users. `pool` must be a valid pool name.

    A pool may not configure anything. With a queue of its own design, it could have the broker republish a scheduler's
    message, which would keep the scheduler's `user_id`.
    """
    return BrokerPermissions(
        configure="^$", write=rf"^warrener\.up\.{pool}$", read=rf"^(dispatches|inbox)\.[^@]*{qualify_name(pool, '')}$"
    )


def _build_service_permissions(queues: str, *, publishes_to: str, binds_to: str) -> BrokerPermissions:
    # Any service may be the first to connect, and then declares the exchanges. Declaring a quorum queue requires write
    # access to its dead letter exchange.
    return BrokerPermissions(
        configure=rf"^({queues}|warrener\.([a-z-]+|up\.default))$",
        write=rf"^({queues}|warrener\.({publishes_to}|dead-letters))$",
        read=rf"^({queues}|warrener\.({binds_to}))$",
    )


SERVICE_PERMISSIONS: Mapping[str, BrokerPermissions] = {
    "scheduler": UNRESTRICTED,
    "gateway": _build_service_permissions(
        r"(control|events|ingest)\..*",
        publishes_to="control|inbox|reports",
        binds_to=r"control|events|in|up\..*",
    ),
    "gossip": _build_service_permissions(r"control\..*|alerts", publishes_to="control", binds_to="control|reports"),
    "autoscaler": _build_service_permissions(
        r"control\..*|alerts", publishes_to="control|reports", binds_to="control|reports"
    ),
}
"""The permissions of each service's broker user. Unlike worker pools, these services are trusted."""


def format_service_user(service: str) -> str:
    """Return the name of a service's generated broker user."""
    return f"warrener-{service}"


def get_user_permissions(user: str) -> BrokerPermissions:
    """Return the permissions that Warrener generates for a broker user.

    AMQP cannot ask for permissions, so any other user counts as unrestricted until the broker refuses a request.
    """
    if (pool := parse_pool_user(user)) is not None:
        return get_pool_permissions(pool)
    services = {format_service_user(service): permissions for service, permissions in SERVICE_PERMISSIONS.items()}
    return services.get(user, UNRESTRICTED)


class BrokerUser(NamedTuple):
    """A user to be created in RabbitMQ."""

    name: str
    password: str
    permissions: BrokerPermissions


def build_definitions(vhost: str, users: Sequence[BrokerUser]) -> dict[str, Any]:
    """Return the JSON for `rabbitmqctl import_definitions` that gives new users access to an existing virtual host.

    It contains only the hashes of the passwords (https://www.rabbitmq.com/docs/passwords#computing-password-hash).
    """
    return {
        "users": [
            {
                "name": user.name,
                "password_hash": _hash_password(user.password),
                "hashing_algorithm": "rabbit_password_hashing_sha256",
                "tags": [],
            }
            for user in users
        ],
        "permissions": [{"user": user.name, "vhost": vhost, **user.permissions._asdict()} for user in users],
    }


def _hash_password(password: str) -> str:
    salt = secrets.token_bytes(4)
    return base64.b64encode(salt + hashlib.sha256(salt + password.encode()).digest()).decode()
