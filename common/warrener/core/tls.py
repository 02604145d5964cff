"""Finds the system's certificate authorities. Conda's Python looks only at those of its own environment."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import ssl

_SYSTEM_BUNDLES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")
"""Where the families of Debian and Red Hat keep them."""


def find_system_bundle() -> str | None:
    """Return the file with the system's authorities, unless there is none or a variable of OpenSSL names others."""
    if os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR"):
        return None
    return next((path for path in _SYSTEM_BUNDLES if Path(path).is_file()), None)


def create_system_tls_context() -> ssl.SSLContext:
    """Return Python's default TLS context for clients, which also trusts the authorities of `find_system_bundle`."""
    import ssl

    context = ssl.create_default_context()
    if bundle := find_system_bundle():
        context.load_verify_locations(bundle)
    return context
