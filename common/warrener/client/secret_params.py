"""Encrypts the secret parameters of a Python workflow. `warrener.sdk.values.secret_arguments` has the rule."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

from warrener.formats.json_utils import Json
from warrener.sdk.values.secret_arguments import ArgumentSecrets


def find_secret_params(params: Mapping[str, Json], key: str = "") -> ArgumentSecrets:
    """Return the secrets among the parameters of a run."""
    secrets = ArgumentSecrets(key)
    secrets.check_named(None, dict(params))
    return secrets


async def encrypt_params(
    definition: Mapping[str, Any], params: Mapping[str, Json], seal_key: Callable[[str], Awaitable[str]]
) -> Mapping[str, Json]:
    """Return a run's parameters with an encrypted text for each secret one that only a workflow function reads."""
    if not find_secret_params(params):
        return params
    from warrener.client.caller_key import get_caller_key
    from warrener.workflows.secret_params import can_encrypt_params, encrypt_secret_params

    if not can_encrypt_params(definition):
        return params
    secrets = find_secret_params(params, get_caller_key(Path.cwd()))
    return encrypt_secret_params(definition, params, secrets, await seal_key(secrets.key))
