"""The key with which this user's programs encrypt their state; see `warrener.sdk.state_encryption`.

It is kept so that a repeated program has the same package, and thus resumes its run. Runs do not depend on the file,
because each has a sealed copy of its key.
"""

from __future__ import annotations

import hmac
import os
from contextlib import suppress
from functools import cache
from pathlib import Path

from warrener.config.state_directory import get_default_state_dir
from warrener.sdk.state_encryption import add_keys, create_key

_KEY_FILE = "warrener-caller.key"


def get_caller_key(directory: Path) -> str:
    """Return the key for the programs in a directory, and let this process decrypt their results with it.

    A server that gets it cannot read the state of other directories.
    """
    key = hmac.digest(_read_user_key(), os.fsencode(directory), "sha256").hex()
    add_keys([key])
    return key


@cache
def _read_user_key() -> bytes:
    key = create_key().encode()
    with suppress(OSError, RuntimeError):  # Without a home directory, the key lasts as long as this process.
        path = get_default_state_dir().with_name(_KEY_FILE)
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            temporary = path.with_suffix(f".{os.getpid()}")
            with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
                file.write(key)
            temporary.rename(path)
        return path.read_bytes() or key
    return key
