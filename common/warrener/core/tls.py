"""Finds the system's certificate authorities. Conda's Python looks only at those of its own environment."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import ssl

_SYSTEM_BUNDLES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")
"""The CA bundles of Debian, Red Hat and the distributions that derive from them."""


def find_system_bundle() -> str | None:
    """Return the system's CA bundle, unless there is none, or SSL_CERT_FILE or SSL_CERT_DIR is set."""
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
