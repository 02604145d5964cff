"""Warns at submission and deployment about the recipients in `notify` that cannot be reached.

These checks are only advice. The alert processor applies the same rules again when it sends a notification.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from warrener.config.settings import LOCAL_MAIL_SERVER
from warrener.config.target_address import find_local_slurm_options
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.http import RestrictedHttpClient
from warrener.formats.redaction import is_secret_reference
from warrener.workflows.spec.notify import OWNER, describe_webhook, is_webhook
from warrener_services.control_plane.events.recipients import PRIVATE_HOST_MESSAGE, find_addresses, resolve_webhook

if TYPE_CHECKING:
    from warrener_services.gateway.context import GatewayContext

_TIMEOUT_S = 2.0


async def check_recipients(gateway: GatewayContext, recipients: Sequence[str], owner: str, project: str) -> list[str]:
    """Return a warning for each reason why one of the recipients of an owner's runs would not be notified."""
    addresses = await gateway.read(lambda tx: find_addresses(tx, recipients, owner, is_trusted=gateway.is_single_user))
    problems = [
        f"{owner} has no email address yet; "
        "write an address in notify, or ask an administrator to run `warrener admin emails set ADDRESS "
        f"--owner {owner}`"
        if recipient == OWNER
        else f"{recipient} gets no email until it is registered; "
        f"ask an administrator to run `warrener admin emails set {recipient} --owner NAME`"
        for recipient, address in addresses.items()
        if address is None
    ]
    if any(addresses.values()) and gateway.relies_on_local_mail and not await _can_send_email(gateway):
        problems.append(
            "emails cannot be sent, because this host runs no mail server; "
            "set mail_servers in warrener.toml, or WARRENER_MAIL_SERVERS, to a URL such as smtp://mail.example.org:587"
        )
    problems += await asyncio.gather(
        *(_check_webhook(gateway, item, project) for item in recipients if is_webhook(item))
    )
    return [f"notify: {problem}" for problem in problems if problem]


async def _check_webhook(gateway: GatewayContext, recipient: str, project: str) -> str:
    if gateway.is_single_user:
        try:
            await asyncio.to_thread(resolve_webhook, recipient, gateway.secrets, project)
        except ValueError as error:
            return str(error)
    elif not is_secret_reference(recipient):  # In a fleet, only the gossip service needs to have the secret.
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                await RestrictedHttpClient(gateway.hosts).check_url(recipient)
        except TimeoutError:
            return ""
        except TaskFailedError as error:
            if error.cause is FailureCause.REJECTED:
                return f"{describe_webhook(recipient)}: {PRIVATE_HOST_MESSAGE}"
    return ""


async def _can_send_email(gateway: GatewayContext) -> bool:
    has_slurm = await asyncio.to_thread(find_local_slurm_options, gateway.state_dir) is not None
    return has_slurm or await _is_listening(LOCAL_MAIL_SERVER)


async def _is_listening(url: str) -> bool:
    parts = urlsplit(url)
    with suppress(OSError):
        async with asyncio.timeout(_TIMEOUT_S):
            _, writer = await asyncio.open_connection(parts.hostname, parts.port)
            writer.close()
            await writer.wait_closed()
            return True
    return False
