"""The keys, signatures and tokens that authenticate submissions, dispatches and the workers that hold attempts.

* A submission carries an HMAC-SHA256 of its body, computed with the submit key, as hex in the header `signature`.
* A dispatch carries an Ed25519 signature (RFC 8032) of its body in the same header. Workers have only the public key.
* A claim token is the first 128 bits, in hex, of HMAC-SHA256(claim key, restore number, attempt, worker, instance ID).
  It is never stored, because any leader of the shard can derive it again. The dispatch of a direct call carries a token
  derived from the attempt and the app instead. The restore number increases whenever a backup is restored. It is
  omitted until the first restore.
* A gossip broadcast starts with an Ed25519 signature (see `encode_signed`), because every Serf member can
  broadcast but only some are trusted.

An installation's keys are files with mode 0600 in one directory: `submit.key`, `claims.key`, `dispatch.key`,
`dispatch.pub`, and `gossip.key`, which encrypts the traffic between Serf agents. A worker host needs `dispatch.pub`,
and also `gossip.key` if it runs an agent. A client that submits through the broker needs only `submit.key`.
"""

from __future__ import annotations

import hashlib
import hmac
import os
import secrets
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import TypeVar

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from warrener.config.secret_files import is_readable_by_others
from warrener.core.errors import ForgedMessageError, InvalidSettingsError
from warrener.fs.safe_io import read_text_limited
from warrener.messages.base import MessageBody, decode, encode
from warrener.model.ids import AttemptRef, InstanceId, WorkerName

MAX_KEY_FILE_BYTES = 4096
"""The read limit for a key file. A valid file contains only 64 hexadecimal digits."""

SIGNATURE_HEADER = "signature"


class SubmissionSigningKey:
    """The secret that signs submissions. It is shared by the schedulers and the clients that may submit."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret

    def sign(self, body: bytes) -> str:
        return hmac.new(self._secret, body, hashlib.sha256).hexdigest()

    def verify(self, body: bytes, signature: str) -> None:
        """Raise `ForgedMessageError` unless the signature matches this body and key."""
        if not hmac.compare_digest(self.sign(body).encode(), signature.encode()):
            raise ForgedMessageError(
                "the submission has an invalid signature; check that it was signed with this installation's submit.key"
            )


class ClaimTokenKey:
    """The secret from which schedulers derive the tokens that prove that an attempt was granted to a worker.

    Only schedulers have it.
    """

    def __init__(self, secret: bytes, restore_number: int = 0) -> None:
        self._secret = secret
        self._base = hmac.new(secret, f"{restore_number}\0".encode() if restore_number else None, hashlib.sha256)

    def for_restore(self, restore_number: int) -> ClaimTokenKey:
        """Return the key to use after a database restore. It derives different tokens for each `restore_number`."""
        return ClaimTokenKey(self._secret, restore_number)

    def token(self, ref: AttemptRef, worker: WorkerName, instance_id: InstanceId) -> str:
        """Return the token of an attempt that a worker instance has claimed."""
        return self._derive(f"{ref}\0{worker}\0{instance_id}")

    def direct_token(self, ref: AttemptRef, app: str) -> str:
        """Return the token of a direct call, which any worker of the app may run."""
        return self._derive(f"{ref}\0{app}")

    def pickle_key(self, project: str, owner: str, pool: str) -> str:
        """Return the key with which some jobs sign their pickles. See `warrener.sdk.pickling`. A restore keeps it."""
        return hmac.digest(self._secret, f"pickle\0{project}\0{owner}\0{pool}".encode(), "sha256").hex()[:32]

    def state_key(self, project: str) -> str:
        """Return the key with which a project's workflow functions encrypt their state. A restore keeps it."""
        return hmac.digest(self._secret, f"state\0{project}".encode(), "sha256").hex()

    def secrets_key(self, pool: str = "") -> str:
        """Return a pool's key for secrets, or else the schedulers' private one. A restore keeps them."""
        return hmac.digest(self._secret, f"secrets\0{pool}".encode(), "sha256").hex()

    @cached_property
    def call_token_key(self) -> str:
        """The key for `warrener.model.call_tokens`, which the gateways have too. A restore keeps it."""
        return hmac.digest(self._secret, b"calls", "sha256").hex()

    def _derive(self, text: str) -> str:
        mac = self._base.copy()
        mac.update(text.encode())
        return mac.hexdigest()[:32]


def is_same_token(first: str, second: str) -> bool:
    """Return whether two tokens are equal, comparing them in constant time."""
    return hmac.compare_digest(first.encode(), second.encode())


class DispatchSigner:
    """The private key with which schedulers sign dispatches."""

    def __init__(self, private: Ed25519PrivateKey) -> None:
        self._private = private
        self.public_key = private.public_key().public_bytes_raw()
        self.kid = hashlib.blake2b(self.public_key, digest_size=8).hexdigest()
        """The key ID, with which a receiver that has several keys can select the right one."""

    def sign(self, body: bytes) -> str:
        return self._private.sign(body).hex()

    def get_verifier(self) -> DispatchVerifier:
        return DispatchVerifier(self._private.public_key())


class DispatchVerifier:
    """The public key with which workers verify dispatches."""

    def __init__(self, public: Ed25519PublicKey) -> None:
        self._public = public

    def verify(self, body: bytes, signature: str) -> None:
        """Raise `ForgedMessageError` unless a scheduler of this installation signed the body."""
        try:
            self._public.verify(bytes.fromhex(signature), body)
        except (InvalidSignature, ValueError):
            raise ForgedMessageError(
                "the dispatch was not signed by a scheduler of this installation; "
                "check that dispatch.pub is the right key"
            ) from None


@dataclass(frozen=True, slots=True)
class SchedulerKeys:
    """All keys that a scheduler needs.

    Restoring a backup changes the claim key, and `previous_claim_keys` holds the earlier ones.
    """

    submit: SubmissionSigningKey
    claims: ClaimTokenKey
    signer: DispatchSigner
    previous_claim_keys: tuple[ClaimTokenKey, ...] = ()

    def for_restores(self, restore_numbers: Iterable[int]) -> SchedulerKeys:
        """Return the keys to use after backups were restored, given the installation's restore numbers in order."""
        restored = [self.claims.for_restore(number) for number in restore_numbers]
        keys = (self.claims, *restored)
        return replace(self, claims=keys[-1], previous_claim_keys=keys[:-1])


def create_keys(directory: Path) -> None:
    """Generate the key files of a new installation. Existing files are not overwritten."""
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    private = Ed25519PrivateKey.generate()
    _write_if_missing(directory / "submit.key", secrets.token_hex(32).encode())
    _write_if_missing(directory / "claims.key", secrets.token_hex(32).encode())
    _write_if_missing(directory / "gossip.key", secrets.token_hex(32).encode())
    _write_if_missing(directory / "dispatch.key", private.private_bytes_raw().hex().encode())
    _write_if_missing(directory / "dispatch.pub", read_signer(directory).public_key.hex().encode())


def read_keys(directory: Path) -> SchedulerKeys:
    """Read a scheduler's keys. A missing or invalid file raises `InvalidSettingsError` with advice on fixing it."""
    return SchedulerKeys(
        read_submit_key(directory), ClaimTokenKey(_read_secret(directory / "claims.key")), read_signer(directory)
    )


def read_submit_key(directory: Path) -> SubmissionSigningKey:
    """Read the key that signs submissions. A missing or invalid file raises `InvalidSettingsError`."""
    return SubmissionSigningKey(_read_secret(directory / "submit.key"))


def read_verifier(directory: Path) -> DispatchVerifier:
    """Read the public key that verifies dispatches. A missing or invalid file raises `InvalidSettingsError`."""
    return DispatchVerifier(Ed25519PublicKey.from_public_bytes(_read_hex(directory / "dispatch.pub")))


def read_signer(directory: Path) -> DispatchSigner:
    """Read the private key that signs dispatches and the installation's advertised addresses.

    A missing or invalid file raises `InvalidSettingsError`.
    """
    return DispatchSigner(Ed25519PrivateKey.from_private_bytes(_read_secret(directory / "dispatch.key")))


def read_gossip_key(path: Path) -> bytes:
    """Read the key that encrypts gossip. A missing or invalid file raises `InvalidSettingsError`."""
    return _read_secret(path)


def _write_if_missing(path: Path, content: bytes) -> None:
    """Create a file atomically unless it already exists. Two processes may safely do this at the same time."""
    temp_path = path.with_name(f".{path.name}.{os.getpid()}.{secrets.token_hex(4)}")
    descriptor = os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content + b"\n")
        file.flush()
        os.fsync(file.fileno())
    try:
        os.link(temp_path, path)
    except FileExistsError:
        pass
    finally:
        temp_path.unlink()


def _read_secret(path: Path) -> bytes:
    content = _read_hex(path)
    if is_readable_by_others(path):
        raise InvalidSettingsError(f"{path} can be read by others; run: chmod 600 {path}")
    return content


def _read_hex(path: Path) -> bytes:
    try:
        content = bytes.fromhex(read_text_limited(path, MAX_KEY_FILE_BYTES).strip())
    except FileNotFoundError:
        raise InvalidSettingsError(
            f"there is no {path}; create the installation's keys with `warrener admin keys {path.parent}`, "
            "or set WARRENER_KEYS to the directory that contains them"
        ) from None
    except (OSError, ValueError) as error:
        raise InvalidSettingsError(f"cannot read the key {path}: {error}") from error
    if len(content) != 32:  # noqa: PLR2004 - the length of Ed25519 keys and of our own secrets
        raise InvalidSettingsError(f"the key {path} has {len(content)} bytes; it should have 32")
    return content


B = TypeVar("B", bound=MessageBody)


def encode_signed(body: MessageBody, signer: DispatchSigner) -> bytes:
    """Serialize a body and prefix it with its signature.

    The signed body includes its kind, so it cannot be passed off as another type of message.
    """
    raw = encode(body)
    return signer.sign(raw).encode() + b"\n" + raw


def decode_signed(payload: bytes, verifier: DispatchVerifier, expected: type[B]) -> B:
    """Verify and parse a payload that was created by `encode_signed`.

    Raises:
        ForgedMessageError: If the signature is invalid.
        InvalidMessageError: If the body is not a valid message of the expected type.
    """
    signature, _, raw = payload.partition(b"\n")
    try:
        verifier.verify(raw, signature.decode())
    except (ForgedMessageError, UnicodeDecodeError):
        raise ForgedMessageError("the message is not signed with this installation's dispatch.key") from None
    return decode(expected.KIND, raw, expected)
