"""Encrypts the secret parameters of a Python workflow. `warrener.sdk.values.secret_arguments` has the rule."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

from warrener.formats.json_utils import Json, dump_json
from warrener.sdk.values.secret_arguments import ArgumentSecrets

_MAX_BYTES = 12 * 1024
"""A job downloads a parameter of more than 16 KiB as a file, in which nothing is decrypted."""


def find_secret_params(params: Mapping[str, Json], key: str = "") -> ArgumentSecrets:
    """Return the secrets among the parameters of a run."""
    secrets = ArgumentSecrets(key)
    secrets.check_named(None, dict(params))
    return secrets


async def encrypt_params(
    definition: Mapping[str, Any], params: Mapping[str, Json], seal_key: Callable[[str], Awaitable[str]]
) -> Mapping[str, Json]:
    """Return a run's parameters with an encrypted text for each secret one that only a workflow function reads."""
    driver = tasks.get("workflow") if isinstance(tasks := definition.get("tasks"), dict) else None
    if not (isinstance(driver, dict) and driver.get("is_workflow_function") and find_secret_params(params)):
        return params
    if "application" in definition:  # The scheduler decrypts no parameters for its runs.
        return params
    from warrener.client.caller_key import get_caller_key
    from warrener.workflows.spec.params import parse_workflow_params, validate_layer

    secrets = find_secret_params(params, get_caller_key(Path.cwd()))
    sealed = await seal_key(secrets.key)
    specs = parse_workflow_params(definition, [])
    result = dict(params)
    for name, value in params.items():
        is_path = "pathlib" in str(driver.get("kwargs", {}).get(name, {}).get("as"))
        if is_path or name in str(definition.get("publish", "")):
            continue
        encrypted = secrets.encrypt_texts(value, sealed)
        # The gateway must still be able to check the value, for example against its choices.
        is_valid = not (validate_layer(specs, {name: value}) or validate_layer(specs, {name: encrypted}))
        if is_valid and len(dump_json(encrypted)) <= _MAX_BYTES:
            result[name] = encrypted
    return result
