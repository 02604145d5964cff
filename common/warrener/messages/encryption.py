"""The encryption of the secrets that maintainers set for their projects. Keys are hexadecimal, and ciphertexts Base64.

1. A gateway seals a value with the schedulers' public key (X25519, HKDF-SHA256), and stores it. It cannot unseal it.
2. A scheduler unseals the secrets that a job names, and encrypts them with the key of the job's pool. They are then
   part of the dispatch, which is kept in the outbox, in the broker and with the job.
3. A worker has its pool's key only in memory. It comes with every reply of a scheduler, which nothing stores, so a
   restarted worker and a standby on another host can both read the values with which a job was started.

Schedulers derive their private key and the pools' keys from `claims.key`. Each ciphertext (ChaCha20-Poly1305) is bound
to its project and name.
"""

from __future__ import annotations

import hmac
import os
from base64 import b64decode, b64encode

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

_NONCE_BYTES = 12


def encrypt(key: str, project: str, name: str, value: str, nonce: bytes = b"") -> str:
    """Encrypt a secret with a symmetric key. A fixed `nonce` is safe only for a key that encrypts nothing else."""
    cipher = ChaCha20Poly1305(bytes.fromhex(key))
    nonce = nonce or os.urandom(_NONCE_BYTES)
    return b64encode(nonce + cipher.encrypt(nonce, value.encode(), f"{project}/{name}".encode())).decode()


def decrypt(key: str, project: str, name: str, ciphertext: str) -> str:
    """Reverse `encrypt`. Raise `ValueError` if an argument is not the same."""
    cipher = ChaCha20Poly1305(bytes.fromhex(key))
    data = b64decode(ciphertext)
    try:
        return cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], f"{project}/{name}".encode()).decode()
    except InvalidTag:
        raise ValueError("the secret was encrypted with another key") from None


def get_public_key(private_key: str) -> str:
    """Return the key that seals what a private key can unseal."""
    return X25519PrivateKey.from_private_bytes(bytes.fromhex(private_key)).public_key().public_bytes_raw().hex()


def seal(public_key: str, project: str, name: str, value: str) -> str:
    """Encrypt a secret for the owner of a public key."""
    return _seal(os.urandom(32).hex(), public_key, project, name, value)


def seal_key(public_key: str, project: str, name: str, key: str) -> str:
    """Seal a key in the same way each time, so that equal calls have equal definitions."""
    ephemeral = hmac.digest(key.encode(), f"{public_key}/{project}/{name}".encode(), "sha256").hex()
    return _seal(ephemeral, public_key, project, name, key)


def _seal(ephemeral: str, public_key: str, project: str, name: str, value: str) -> str:
    sender = get_public_key(ephemeral)
    return f"{sender}:{encrypt(_exchange(ephemeral, public_key, sender), project, name, value, bytes(_NONCE_BYTES))}"


def unseal(private_key: str, project: str, name: str, sealed: str) -> str:
    """Reverse `seal`. Raise `ValueError` if an argument does not match."""
    sender, _, ciphertext = sealed.partition(":")
    return decrypt(_exchange(private_key, sender, sender), project, name, ciphertext)


def _exchange(private_key: str, public_key: str, sender: str) -> str:
    private = X25519PrivateKey.from_private_bytes(bytes.fromhex(private_key))
    shared = private.exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(public_key)))
    return HKDF(SHA256(), 32, sender.encode(), b"warrener secret").derive(shared).hex()
