"""Addresses of mail."""

from __future__ import annotations

import re
from email.errors import MessageError
from email.headerregistry import Address

_ADDRESS = re.compile(r"[A-Za-z0-9.!#$%&'*+/=?^_`{|}~-]{1,64}@[A-Za-z0-9](?:[A-Za-z0-9.-]{0,252}[A-Za-z0-9])?")


def address(text: str) -> str:
    """Return an address of mail; raises ValueError."""
    try:
        if _ADDRESS.fullmatch(text):
            return Address(addr_spec=text).addr_spec
    except (MessageError, IndexError, ValueError):  # any error of the library that writes mails
        pass
    raise ValueError(f"{text[:80]!r} is no address of mail; write one as ada@example.org")
