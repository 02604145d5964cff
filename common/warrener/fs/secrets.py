"""Reads secrets. Each secret is one file below the directory that `WARRENER_SECRETS` names.

    NAME                            for the jobs of the project `default`
    webhooks/NAME                   for its event sources and `notify`
    projects/PROJECT/webhooks/NAME  for another project's event sources and `notify`
    external/NAME                   for the adapters of external systems

A name contains no slash, and no directory is a fallback for another, so a reference reaches exactly one of them.
The secrets that maintainers set for their jobs are not files; see `warrener.messages.encryption`.
"""

from __future__ import annotations

import os
from pathlib import Path

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.redaction import SECRET_NAME_PATTERN, SECRET_NAME_RULE, SECRET_PREFIX
from warrener.fs.mounted_secrets import is_mounted_secret
from warrener.fs.safe_io import open_regular_file
from warrener.model.ids import DEFAULT_PROJECT

EXTERNAL_SCOPE = Path("external")
"""The subdirectory with the secrets of external systems."""
_MAX_BYTES = 64 * 1024


def get_webhook_scope(project: str) -> Path:
    """Return the subdirectory with the signing keys and URLs of a project's webhooks."""
    return Path("webhooks") if project == DEFAULT_PROJECT else Path("projects", project, "webhooks")


def read_secret(reference: str, secrets_dir: Path, scope: Path, reader: str = "worker") -> str:
    """Return the value of a `secret://name` reference: the content of that file without a trailing newline.

    Args:
        reference: The secret reference.
        secrets_dir: The directory that `WARRENER_SECRETS` names.
        scope: The subdirectory that the author of the reference may use, such as `EXTERNAL_SCOPE`.
        reader: The name of the calling service, for error messages.

    Raises:
        TaskFailedError: If the secret is missing, invalid, or accessible to other users. The cause is `REJECTED`, and
            the message never contains the value.
    """
    name = reference.removeprefix(SECRET_PREFIX)
    if not SECRET_NAME_PATTERN.fullmatch(name):
        raise _build_secret_error(name, SECRET_NAME_RULE)
    path = secrets_dir / scope / name
    is_mounted = is_mounted_secret(path)
    # Kubernetes mounts each entry of a Secret as a link into a subdirectory. Other links are not followed.
    if is_mounted and (target := Path(os.path.realpath(path))).is_relative_to(os.path.realpath(secrets_dir)):
        path = target
    try:
        found = open_regular_file(path)
    except (FileNotFoundError, NotADirectoryError) as error:
        raise _build_secret_error(
            name, f"there is no file {scope / name} in this {reader}'s WARRENER_SECRETS directory"
        ) from error
    except OSError as error:
        raise _build_secret_error(
            name, f"this {reader} cannot read it from its secrets directory ({error.strerror})"
        ) from error
    with found as file:
        if os.fstat(file.fileno()).st_mode & 0o077 and not is_mounted:
            raise _build_secret_error(name, "the file must be accessible only to its owner; run chmod 600 on it")
        value = file.read(_MAX_BYTES + 1).removesuffix(b"\n")
    if not value or len(value) > _MAX_BYTES or b"\0" in value:
        raise _build_secret_error(name, f"it must have 1 to {_MAX_BYTES} bytes and no NUL")
    return os.fsdecode(value)


def _build_secret_error(name: str, reason: str) -> TaskFailedError:
    return TaskFailedError(FailureCause.REJECTED, f"the secret {name[:80]!r}: {reason}")
