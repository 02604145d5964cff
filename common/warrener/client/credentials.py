"""The tokens that `warrener auth login` has stored, in one private file for each gateway.

A token is found by the gateway's full address, so it is never sent to a server for which it was not stored.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from urllib.parse import quote

from warrener.config.config_file import get_user_config_path
from warrener.config.secret_files import is_readable_by_others
from warrener.core.errors import InvalidSettingsError


@dataclass(frozen=True, slots=True)
class StoredCredential:
    """An API token, and whether a single sign-on has created it. Otherwise, the user may also use it elsewhere."""

    token: str = field(repr=False)
    is_single_sign_on: bool


def get_credential_path(gateway_url: str) -> Path:
    """Return the file for a gateway's HTTP or HTTPS address. It need not exist."""
    scheme, _, rest = gateway_url.rstrip("/").partition("://")
    authority, slash, path = rest.partition("/")
    host = authority.lower().removesuffix(":443" if scheme == "https" else ":80")
    return get_user_config_path().with_name("credentials") / quote(f"{scheme}://{host}{slash}{path}", safe="")


def load_credential(gateway_url: str) -> StoredCredential | None:
    """Return the credential for a gateway, or `None` if there is none.

    Raises:
        InvalidSettingsError: If the file is damaged, or if other users can read it.
    """
    try:
        path = get_credential_path(gateway_url)
        content = path.read_bytes()
        is_exposed = is_readable_by_others(path)
    except (OSError, RuntimeError):  # The user of a container may have no home directory.
        return None
    if is_exposed:
        raise InvalidSettingsError(f"{path} can be read by others; run: chmod 600 {path}")
    try:
        return StoredCredential(**json.loads(content))
    except (TypeError, ValueError):
        raise InvalidSettingsError(f"{path} is damaged; delete it, and run `warrener auth login`") from None


def save_credential(gateway_url: str, credential: StoredCredential | None) -> None:
    """Replace the credential for a gateway, or with `None` delete it.

    Raises:
        InvalidSettingsError: If the file cannot be changed.
    """
    from warrener.fs.safe_io import open_directory, write_atomically

    path = get_credential_path(gateway_url)
    try:
        if credential is None:
            path.unlink(missing_ok=True)
            return
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(path.parent.resolve()) as directory:
            write_atomically(directory, path.name, json.dumps(asdict(credential)).encode(), sync=True)
    except OSError as error:
        raise InvalidSettingsError(f"cannot change {path}: {error.strerror}") from None
