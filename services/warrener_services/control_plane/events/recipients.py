"""The rules for which of the recipients in a workflow's `notify` may be notified, and where.

The gateway uses them to warn, and the alert processor to send. On a single-user server, every recipient is trusted. On
a shared one, a workflow must not be able to send email to strangers, or requests into the private network.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.core.errors import TaskFailedError
from warrener.formats.redaction import is_secret_reference
from warrener.fs.secrets import get_webhook_scope, read_secret
from warrener.workflows.spec.notify import OWNER, is_webhook, validate_workflow_webhook

if TYPE_CHECKING:
    from warrener_services.control_plane.db.base import Transaction

PRIVATE_HOST_MESSAGE = (
    "the webhook is not called, because its host has no public address; "
    "an operator can allow the host in WARRENER_STAGE_HOSTS"
)


def find_addresses(
    tx: Transaction, recipients: Sequence[str], owner: str, *, is_trusted: bool
) -> dict[str, str | None]:
    """Return the email address for each recipient that is not a webhook, or `None` if it has no registered one."""
    written = [recipient for recipient in recipients if recipient != OWNER and not is_webhook(recipient)]
    allowed = written if is_trusted else tx.email_addresses.filter_registered(written)
    found = {address: address if address in allowed else None for address in written}
    if OWNER in recipients:
        found[OWNER] = tx.email_addresses.get_by_owners([owner]).get(owner)
    return found


def resolve_webhook(recipient: str, secrets_dir: Path, project: str) -> str:
    """Return the URL of a project's webhook, reading it from its secret if necessary.

    Raises:
        ValueError: If the secret is unusable or holds no valid URL. The message never contains its value.
    """
    if not is_secret_reference(recipient):
        return recipient
    try:
        return validate_workflow_webhook(
            read_secret(recipient, secrets_dir, get_webhook_scope(project), "server").strip()
        )
    except TaskFailedError as error:
        raise ValueError(str(error)) from None
    except ValueError as error:
        raise ValueError(f"{recipient} does not hold a valid URL: {error}") from None
