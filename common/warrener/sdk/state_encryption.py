"""Encrypts a caller's state, which may hold passwords anywhere, before it is stored.

A workflow function uses its project's key, which schedulers derive. A program that starts a run uses a key of its user,
and the run has that key sealed like a secret. Jobs get both keys as they get secrets; see
`warrener.messages.encryption`.

A job on a cluster has only the standard library, which has no cipher. This is therefore the SIV construction (Rogaway
and Shrimpton, EUROCRYPT 2006) with HMAC-SHA256 as its tag, and SHAKE-256 as its stream. It is deterministic, so a value
that many calls share is still stored once.

    MAGIC | 8 bytes that identify the key | the tag of the plain text | the plain text XOR the stream
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator

from warrener.sdk.encoding import SerializationError

VARIABLE_PREFIX = "encrypted:"
"""Starts each result of `hash_variable`."""
MAGIC = b"WRS1"
_KEY_ID_BYTES = 8
_TAG_BYTES = 32
_BLOCK_BYTES = 1024 * 1024
_process_keys: list[str] = []


def add_keys(keys: Iterable[str]) -> None:
    """Let `decrypt` use some hexadecimal keys in this process."""
    _process_keys.extend(key for key in keys if key not in _process_keys)


def get_job_key(*, is_for_caller: bool = False) -> str:
    """Return the key with which a job encrypts a value for other jobs, or for the program that has started its run."""
    return _process_keys[-1 if is_for_caller else 0] if _process_keys else ""


def create_key() -> str:
    """Return a new random key."""
    return os.urandom(32).hex()


def encrypt(key: str, data: bytes) -> bytes:
    """Return the form in which some state is stored."""
    tag = _sign(_sign(bytes.fromhex(key), b"tag"), data)
    return b"".join([MAGIC, _identify(key), tag, *_apply_stream(key, tag, memoryview(data))])


def decrypt(data: bytes, keys: Iterable[str] | None = None) -> bytes:
    """Reverse `encrypt`, by default with the keys of `add_keys`. The plain pickles of version 0.3 stay as they are.

    Raises:
        SerializationError: If none of the keys fits, or if the data are damaged.
    """
    if not data.startswith(MAGIC):
        return data
    import hmac

    tag_start = len(MAGIC) + _KEY_ID_BYTES
    tag = data[tag_start : tag_start + _TAG_BYTES]
    for key in _process_keys if keys is None else keys:
        if _identify(key) == data[len(MAGIC) : tag_start]:
            plain = b"".join(_apply_stream(key, tag, memoryview(data)[tag_start + _TAG_BYTES :]))
            if not hmac.compare_digest(tag, _sign(_sign(bytes.fromhex(key), b"tag"), plain)):
                raise SerializationError("the stored state is damaged; start a new run")
            return plain
    raise SerializationError(
        "the value is encrypted with a key that this process lacks. Only the program that has started a run can read "
        "a secret in its result; a job needs the claims.key of that time, so restore that, or start a new run"
    )


def hash_variable(value: str, directory: str) -> str:
    """Return what stands for the value of an encrypted environment variable in a spec, and so in its cache key."""
    import hashlib

    if value.startswith(VARIABLE_PREFIX):
        return value
    portable = value.replace(f"{directory}/", "\0") if directory else value
    return VARIABLE_PREFIX + hashlib.sha256(portable.encode("utf-8", "surrogatepass")).hexdigest()[:16]


def _sign(key: bytes, data: bytes) -> bytes:
    import hmac  # It loads OpenSSL, which a job without stored state does not need.

    return hmac.digest(key, data, "sha256")


def _identify(key: str) -> bytes:
    return _sign(bytes.fromhex(key), b"id")[:_KEY_ID_BYTES]


def _apply_stream(key: str, tag: bytes, data: memoryview) -> Iterator[bytes]:
    import hashlib

    seed = _sign(bytes.fromhex(key), b"stream") + tag
    for start in range(0, len(data), _BLOCK_BYTES):
        block = data[start : start + _BLOCK_BYTES]
        stream = hashlib.shake_256(seed + start.to_bytes(8, "big")).digest(len(block))
        yield (int.from_bytes(block, "little") ^ int.from_bytes(stream, "little")).to_bytes(len(block), "little")
