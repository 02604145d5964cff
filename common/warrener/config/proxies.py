"""The rule that decides whether an HTTP request goes through a proxy. docs/operating/proxies.md describes it for users.

The variables mean what they mean to curl. Two kinds of request never use a proxy: those to this host, and those that
would show credentials to it. For HTTPS, a proxy only opens a tunnel, and cannot read the request.

Clients import this module at startup, so it has no slow imports.
"""

from __future__ import annotations

import os
import re
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit

from warrener.config.transport_security import is_local_address
from warrener.core.errors import describe_error, explain_connection_error
from warrener.formats.redaction import has_unencoded_password

DEFAULT_PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP proxy.

    Attributes:
        host: Its name or IP address.
        port: Its port.
        variable: The environment variable that names it.
        headers: The headers that log in to it, if its URL has a user.
    """

    host: str
    port: int
    variable: str
    headers: dict[str, str] = field(repr=False)

    @property
    def url(self) -> str:
        """The address, without a user or a password."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"http://{host}:{self.port}"

    def explain(self, error: Exception) -> str:
        """Describe the failure of a request that went through this proxy."""
        reason = explain_connection_error(describe_error(error))
        return f"{reason}; the request went to the proxy {self.url}, so check {self.variable} and NO_PROXY"


def find_proxy(url: str, *, has_credentials: bool) -> Proxy | None:
    """Return the proxy that the environment names for a request, or `None` if it connects directly.

    Args:
        url: The request's `http:` or `https:` URL.
        has_credentials: Whether the request may carry a token or a password.

    Raises:
        ConnectionError: If the variable does not name an HTTP proxy. The message does not contain its value.
    """
    parts = urlsplit(url)
    variable = _find_variable(f"{parts.scheme}_proxy") or _find_variable("all_proxy")
    if variable is None or is_local_address(parts.netloc) or _is_excluded(parts):
        return None
    if has_credentials and parts.scheme == "http":
        return None
    return _parse_proxy(variable)


def build_basic_login(url: SplitResult) -> str:
    """Return the value of an `Authorization` header for the user in a URL, or an empty string if it has none."""
    if not url.username and not url.password:
        return ""
    login = unquote_to_bytes(f"{url.username}:{url.password or ''}")
    return f"Basic {b64encode(login).decode()}"


def _find_variable(name: str) -> str | None:
    """Return the spelling in which a variable is set. Lowercase takes precedence."""
    return next((spelling for spelling in (name, name.upper()) if os.environ.get(spelling)), None)


def _is_excluded(url: SplitResult) -> bool:
    variable = _find_variable("no_proxy")
    if variable is None:
        return False
    host = (url.hostname or "").rstrip(".")
    port = url.port or DEFAULT_PORTS.get(url.scheme)
    entries = re.findall(r"[^,\s]+", os.environ[variable].lower())
    return any(_matches(entry, host, port) for entry in entries)


def _matches(entry: str, host: str, port: int | None) -> bool:
    """Return whether an entry of `NO_PROXY` covers a host. Names are not resolved."""
    if entry == "*":
        return True
    if entry.count(":") == 1 or "]:" in entry:
        entry = entry.removesuffix(f":{port}")
    try:
        address = ip_address(host)
    except ValueError:
        domain = entry.removeprefix("*").strip(".")
        return host == domain or host.endswith(f".{domain}")
    with suppress(ValueError):
        return address in ip_network(entry.strip("[]"), strict=False)
    return False


def _parse_proxy(variable: str) -> Proxy:
    text = os.environ[variable].strip()
    url = text if "://" in text else f"http://{text}"
    with suppress(ValueError):
        parts = urlsplit(url)
        is_encoded = " " not in url and not has_unencoded_password(url)
        if parts.scheme == "http" and parts.hostname and is_encoded:
            login = build_basic_login(parts)
            headers = {"Proxy-Authorization": login} if login else {}
            return Proxy(parts.hostname, parts.port or DEFAULT_PORTS["http"], variable, headers)
    raise ConnectionError(
        f"{variable} must have the form http://[USER:PASSWORD@]HOST:PORT, with special characters percent-encoded; "
        f"to connect without the proxy, add the server to NO_PROXY"
    )
