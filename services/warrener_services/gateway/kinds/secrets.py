"""The secrets of a project's jobs. They are write-only; see `warrener.messages.encryption`."""

from __future__ import annotations

from collections.abc import Mapping

from warrener.api.admin import ObjectChange, SecretDefinition, SecretView
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.json_utils import Json
from warrener.formats.redaction import SECRET_NAME_PATTERN, SECRET_NAME_RULE
from warrener.formats.validation_messages import format_name
from warrener.messages.dispatches import MAX_SECRETS_BYTES
from warrener.messages.encryption import seal
from warrener_services.control_plane.db.rows.configuration import SecretRow
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.kinds.base import KindRequest, PreparedSection, handles, parse_definitions


@handles("list", "secret")
async def list_secrets(request: KindRequest) -> list[SecretView]:
    """List the names of the project's secrets. No request returns a value."""
    rows = await request.gateway.read(lambda tx: tx.secrets.list_all(request.project))
    return [SecretView(name=row.name, by=row.by, at=row.at) for row in rows]


@handles("apply", "secret")
async def prepare_secrets(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Set the value that `secret://NAME` has for the project's jobs that are dispatched from now on."""
    given = parse_definitions(file, "secrets", SecretDefinition, _validate_secret)
    project = request.project

    def write(journal: EventJournal) -> list[ObjectChange]:
        secrets = journal.tx.secrets
        if (key := secrets.get_public_key()) is None:
            raise ConflictError("there is no key for secrets before a scheduler has run; start one, or run a workflow")
        old = {row.name for row in secrets.list_all(project)}
        for name, secret in given.items():
            sealed = seal(key, project, name, trim_secret(secret.value))
            secrets.put(SecretRow(project, name, sealed, request.by, journal.now))
        if sum(len(row.name + row.sealed) for row in secrets.list_all(project)) > MAX_SECRETS_BYTES:
            raise ConflictError(f"the encrypted secrets of {project} would exceed 128 KiB; delete some of them")
        return [
            ObjectChange(object=f"secret/{name}", outcome="changed" if name in old else "created") for name in given
        ]

    return PreparedSection(write)


@handles("delete", "secret")
async def delete_secret(request: KindRequest) -> ObjectChange:
    """Delete a secret. Jobs that have been dispatched keep its value."""
    if not await request.gateway.write(lambda tx: tx.secrets.delete(request.project, request.name)):
        raise NotFoundError(
            f"there is no secret {format_name(request.name)!r}; `warrener admin get secrets` lists them"
        )
    return request.describe_deletion()


def trim_secret(value: str) -> str:
    """Drop the line break that `echo` or pasting adds to a password. A key of several lines may need its last one."""
    line = value.rstrip("\r\n")
    return value if "\n" in line else line


def _validate_secret(name: str, secret: SecretDefinition) -> None:
    if not SECRET_NAME_PATTERN.fullmatch(name):
        raise ValueError(SECRET_NAME_RULE)
    if not trim_secret(secret.value):
        raise ValueError("the value is empty")
    if "\0" in secret.value:
        raise ValueError("an environment variable cannot contain NUL; encode the value, for example with base64")
