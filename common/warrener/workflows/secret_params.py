"""Encrypts the secret parameters of a Python workflow. `warrener.sdk.values.secret_arguments` has the rule.

A Python client does this before it submits. The gateway does it for what arrives from a form or the REST API.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from warrener.formats.json_utils import Json, dump_json
from warrener.sdk.values.secret_arguments import ArgumentSecrets
from warrener.workflows.spec.params import parse_workflow_params, validate_layer

_MAX_BYTES = 12 * 1024
"""A job downloads a parameter of more than 16 KiB as a file, in which nothing is decrypted."""


def can_encrypt_params(definition: Mapping[str, Any]) -> bool:
    """Return whether a workflow function reads the parameters. The scheduler decrypts none for an application."""
    return find_driver(definition) is not None and "application" not in definition


def find_driver(definition: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the fields of the job or of the call that executes a workflow function, if a definition has one."""
    task = tasks.get("workflow") if isinstance(tasks := definition.get("tasks"), dict) else None
    fields = task.get("call", task) if isinstance(task, dict) else None
    return fields if isinstance(fields, dict) and fields.get("is_workflow_function") else None


def encrypt_secret_params(
    definition: Mapping[str, Any], params: Mapping[str, Json], secrets: ArgumentSecrets, sealed_key: str
) -> dict[str, Json]:
    """Return a run's parameters with an encrypted text for each secret one that only the workflow function reads."""
    driver = find_driver(definition) or {}
    arguments = driver.get("kwargs") or driver.get("args", {})
    specs = parse_workflow_params(definition, [])
    result = dict(params)
    for name, value in params.items():
        argument = arguments.get(name)
        is_path = isinstance(argument, dict) and "pathlib" in str(argument.get("as"))
        if is_path or name in str(definition.get("publish", "")):
            continue
        encrypted = secrets.encrypt_texts(value, sealed_key)
        # The gateway must still be able to check the value, for example against its choices.
        is_valid = not (validate_layer(specs, {name: value}) or validate_layer(specs, {name: encrypted}))
        if is_valid and len(dump_json(encrypted)) <= _MAX_BYTES:
            result[name] = encrypted
    return result
