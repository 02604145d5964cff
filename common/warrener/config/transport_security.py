"""The rule that a connection to a server on another host must use TLS and verify the server's certificate.

`Settings.broker_url`, `store_url` and `gateway_url` apply the rule, and so do clients when they resolve the gateway's
address. It therefore also covers addresses that were discovered through gossip. The decision depends only on the URL.
Host names are not resolved, because the answer could be a different one when the connection is opened.

Clients import this module at startup, so it has no slow imports.
"""

from __future__ import annotations

import ipaddress
import os
from enum import Enum, auto
from typing import TYPE_CHECKING
from urllib.parse import parse_qs, urlsplit

from warrener.core.errors import InvalidSettingsError
from warrener.formats.redaction import URL_ENCODING_HINT, has_unencoded_password, split_host_list

if TYPE_CHECKING:
    import ssl

_DATABASE_REMEDY = "end the URL with ?sslmode=verify-full&sslrootcert=/path/to/ca.crt"
_REMEDIES = {
    "amqp": "use amqps://, with ?cafile=/path/to/ca.crt for a private certificate authority",
    "amqps": "replace no_verify_ssl with cafile=/path/to/ca.crt",
    "postgres": _DATABASE_REMEDY,
    "postgresql": _DATABASE_REMEDY,
    "http": "use the https:// address of the server or of its TLS proxy",
    "https": "",
}
"""The URL schemes that use the network, each with the way to protect its connections."""


class TransportSecurity(Enum):
    """How the connections to a URL are protected."""

    LOCAL = auto()
    """They do not leave this host."""
    VERIFIED_TLS = auto()
    INSECURE = auto()
    """Others on the network can read them, or impersonate the server."""


def get_transport_security(url: str) -> TransportSecurity:
    """Classify the URL of a broker, a database or an HTTP server. It is local only if all of its hosts are."""
    scheme = _get_scheme(url)
    if scheme not in _REMEDIES:
        return TransportSecurity.LOCAL
    _, hosts, rest = split_host_list(url)
    query = parse_qs(rest.partition("?")[2], keep_blank_values=True)
    if scheme.startswith("postgres"):
        is_verified = query.get("sslmode") == ["verify-full"]
        if any(not host.partition(":")[0] for host in hosts):  # The driver then falls back to these.
            hosts += ",".join([*query.get("host", []), os.environ.get("PGHOST", "")]).split(",")
    else:
        is_verified = scheme == "https" or (scheme == "amqps" and query.get("no_verify_ssl", ["0"]) == ["0"])
    if is_verified:
        return TransportSecurity.VERIFIED_TLS
    return TransportSecurity.LOCAL if all(map(is_local_address, hosts)) else TransportSecurity.INSECURE


def get_tls_remedy(url: str) -> str:
    """Return the advice on how to protect the connections to an insecure URL."""
    return _REMEDIES[_get_scheme(url)]


def check_url(url: str, setting: str, *, trust_network: bool) -> str:
    """Return `url` if Warrener may connect to it.

    Args:
        url: The URL of a broker, a database or an HTTP server.
        setting: The name of the variable or option that holds the URL, for the error message.
        trust_network: Whether the user has allowed insecure connections.

    Raises:
        InvalidSettingsError: If the URL is ambiguous or insecure. The message contains no part of it.
    """
    if _get_scheme(url) in _REMEDIES and has_unencoded_password(url):  # Its host is then unknown.
        raise InvalidSettingsError(f"{setting} has an @ after its host name. {URL_ENCODING_HINT}")
    if not trust_network and get_transport_security(url) is TransportSecurity.INSECURE:
        raise InvalidSettingsError(
            f"{setting}: a connection to another host needs TLS with a verified certificate; {get_tls_remedy(url)}. "
            "On a private network that you trust, set WARRENER_TRUST_NETWORK=true instead"
        )
    return url


def create_https_context() -> ssl.SSLContext:
    """Create the TLS context for connections to the gateway.

    It trusts the system's certificate authorities, which may include a private one, and those of certifi, because some
    systems have none. `SSL_CERT_FILE` or `SSL_CERT_DIR` replaces both.

    Raises:
        InvalidSettingsError: If `SSL_CERT_FILE` cannot be loaded.
    """
    import ssl

    import certifi

    from warrener.core.tls import create_system_tls_context

    file = os.environ.get("SSL_CERT_FILE") or None
    directory = os.environ.get("SSL_CERT_DIR") or None
    if not file and not directory:
        context = create_system_tls_context()
        context.load_verify_locations(certifi.where())
        return context
    try:
        return ssl.create_default_context(cafile=file, capath=directory)
    except OSError as error:
        raise InvalidSettingsError(f"SSL_CERT_FILE: cannot load certificates from {file}: {error.strerror}") from None


def _get_scheme(url: str) -> str:
    return url.partition(":")[0].partition("+")[0].lower()


def is_local_address(address: str) -> bool:
    """Return whether `host[:port]` is on this host. Without a host, it is a Unix socket or invalid."""
    try:
        host = urlsplit(f"//{address}").hostname
        if host is None or host == "localhost":
            return True
        ip_address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return ip_address.is_loopback or ip_address.is_unspecified
