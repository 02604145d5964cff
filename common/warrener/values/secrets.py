"""References to secrets: `secret://NAME` stands for the content of a file of a worker, which alone reads it."""

from __future__ import annotations

import re
from typing import Annotated, Final

from pydantic import AfterValidator, Field

REFERENCE: Final = "secret://"
SECRET_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
SECRET_RULE: Final = "a name has 1 to 64 letters, digits, '.', '_', '-', and begins with a letter or digit"  # noqa: S105


def is_reference(text: str) -> bool:
    """Tell whether a text names a secret, and is nothing else."""
    return text.startswith(REFERENCE) and SECRET_NAME.fullmatch(text.removeprefix(REFERENCE)) is not None


def _reference(text: str) -> str:
    if not is_reference(text):
        raise ValueError("write secret://NAME, and keep the value in a file of that name in WARRENER_SECRETS")
    return text


SecretReference = Annotated[str, Field(max_length=1_000), AfterValidator(_reference)]
