"""The arguments of a Django Task, on their way to the worker and to every process that reads its result.

They are one JSON text. An argument with a secret has asterisks there, and travels twice. The worker gets it as a
secret argument of the call. Other processes of the site decrypt a copy in the text with Django's `SECRET_KEY`.
"""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from inspect import signature
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.tasks import Task
from django.utils.crypto import salted_hmac
from django.utils.json import normalize_json

from warrener.sdk.encoding import SECRET_MASK, SerializationError
from warrener.sdk.state_encryption import decrypt, encrypt
from warrener.sdk.values.secret_arguments import ArgumentSecrets

MAX_ARGUMENT_BYTES = 400_000
"""Every result has its arguments, which are read from the parameters of its run. Larger ones would not stay there."""

HiddenArguments = Sequence[Sequence[Any]]
"""For each argument with a secret, its position or keyword, and its value under the name of its parameter."""


def encode_arguments(task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[str, HiddenArguments]:
    """Return the arguments of a Task as JSON text, and those that the text hides.

    Raises:
        TypeError: If an argument is not JSON.
        ValueError: If the arguments are too large.
    """
    args, kwargs = normalize_json([args, kwargs])
    if (size_bytes := len(json.dumps(json.dumps([args, kwargs])))) > MAX_ARGUMENT_BYTES:
        raise ValueError(
            f"the arguments take {size_bytes:,} bytes in a message (maximum: {MAX_ARGUMENT_BYTES:,}), so the Task was "
            "not enqueued; store the data in a row or a file, and pass its key"
        )
    hidden = []
    for place, name, value in _list_arguments(task, args, kwargs):
        secrets = ArgumentSecrets("")
        secrets.check_named(name, value)
        if secrets:
            hidden.append([place, {name: value}])
            (args if isinstance(place, int) else kwargs)[place] = SECRET_MASK  # type: ignore[index]
    if not (hidden and (keys := _list_site_keys())):
        return json.dumps([args, kwargs]), hidden
    encrypted = encrypt(keys[0], zlib.compress(json.dumps(hidden).encode()))
    return json.dumps([args, kwargs, base64.b64encode(encrypted).decode()]), hidden


def decode_arguments(text: str, hidden: HiddenArguments = ()) -> tuple[list[Any], dict[str, Any]]:
    """Reverse `encode_arguments`. Without `hidden` and without the site's key, secret arguments remain asterisks."""
    args, kwargs, *encrypted = json.loads(text)
    if encrypted and not hidden:
        with suppress(SerializationError):
            hidden = json.loads(zlib.decompress(decrypt(base64.b64decode(encrypted[0]), _list_site_keys())))
    for place, named in hidden:
        (args if isinstance(place, int) else kwargs)[place] = next(iter(named.values()))
    return args, kwargs


def _list_arguments(task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[tuple[int | str, str, Any]]:
    """Return each argument with its position or keyword, and with the name of its parameter."""
    parameters = [*signature(task.func).parameters.values()][1 if task.takes_context else 0 :]
    names = [one.name for one in parameters if one.kind < one.KEYWORD_ONLY] or ["args"]
    positional = [(n, names[min(n, len(names) - 1)], value) for n, value in enumerate(args)]
    return [*positional, *((name, name, value) for name, value in kwargs.items())]


def _list_site_keys() -> list[str]:
    """Return a key for `SECRET_KEY`, and one for each of its fallbacks."""
    try:
        secrets = [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS]
    except ImproperlyConfigured:
        return []
    return [salted_hmac("warrener", "arguments", secret, algorithm="sha256").hexdigest() for secret in secrets]
