"""Passes the keys of `warrener.sdk.state_encryption` from a scheduler to a job, among the secrets of its dispatch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache

from warrener.formats.json_utils import Json
from warrener.messages.encryption import decrypt, encrypt, unseal
from warrener.messages.signing import ClaimTokenKey
from warrener.sdk.values.secret_arguments import has_secrets, list_parameter_keys

STATE_KEYS = "/state"
"""The name under which the keys are sealed and encrypted. No secret of a project can have it."""


def needs_keys(body: Mapping[str, Json]) -> bool:
    """Return whether a rendered spec is that of a Python function, or has encrypted variables or arguments."""
    is_function = body.get("reference") or body.get("is_workflow_function") or ("function" in body and "argv" in body)
    return bool(is_function or body.get("caller_env")) or has_secrets(body)


@lru_cache(maxsize=1_024)
def list_keys(claims: ClaimTokenKey, project: str, sealed: str) -> tuple[str, ...]:
    """Return the key of a project, followed by the sealed key of a run if that has one which can be opened."""
    with suppress(ValueError):
        if sealed:
            return claims.state_key(project), unseal(claims.secrets_key(), project, STATE_KEYS, sealed)
    return (claims.state_key(project),)


def list_spec_keys(
    claims: ClaimTokenKey, project: str, body: Mapping[str, Json], *, with_parameters: bool = True
) -> list[str]:
    """Return the keys for a rendered spec. Those of its parameters come between the project's and the run's."""
    first, *own = list_keys(claims, project, str(body.get("state_key", "")))
    sealed = list_parameter_keys(body) if with_parameters else ()
    return [first, *(key for one in sealed for key in list_keys(claims, project, one)[1:] if key not in own), *own]


def encrypt_keys(claims: ClaimTokenKey, project: str, pool: str, keys: Sequence[str]) -> str:
    """Return the entry `STATE_KEYS` for the secrets of a dispatch."""
    return encrypt(claims.secrets_key(pool), project, STATE_KEYS, " ".join(keys))


def decrypt_keys(pool_key: str, project: str, secrets: Mapping[str, str]) -> list[str]:
    """Reverse `encrypt_keys`. A dispatch that has no keys for this pool gives none."""
    with suppress(KeyError, ValueError):
        return decrypt(pool_key, project, STATE_KEYS, secrets[STATE_KEYS]).split()
    return []
