"""The rules for requests from browsers: the base path, allowed hosts, the origin of a request, and the session cookie.

A browser attaches its cookies to requests that other sites cause, and it lets a site read from any address to which the
site's name resolves (DNS rebinding). The request guard uses the checks in this module to reject both kinds of request.
Requests with a bearer token need neither check, because a browser never adds a token by itself.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Mapping, MutableMapping
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlsplit

from warrener.api.links import API_PREFIX
from warrener.core.system.sockets import find_local_peer_user
from warrener_services.gateway.middleware.auth import get_header
from warrener_services.gateway.middleware.sessions import (
    SESSION_LIFETIME,
    SessionBinding,
    SessionCredentials,
    SessionManager,
)

if TYPE_CHECKING:
    from warrener_services.gateway.oidc.logins import SingleSignOn

BROWSER_ACCESS_SCOPE_KEY = "warrener.browser_access"
"""The entry of a request's ASGI scope that holds the gateway's `BrowserAccess`."""
SESSION_SCOPE_KEY = "warrener.session"
"""The entry that holds the request's `Session`. It is `None` if the request has none, or does not need one."""
CSRF_TOKEN_SCOPE_KEY = "warrener.csrf_token"  # noqa: S105 - the name of an entry
"""The entry that holds a CSRF token for a page. It is empty if the request has no session."""

LOGIN_PATH = "/login"
_NON_UI_PATHS = ("/health", "/metrics")
_API_ROOT = API_PREFIX[: API_PREFIX.rindex("/") + 1]
_HOST = re.compile(r"(?:\[(?P<ipv6>[0-9a-f:.]+)\]|(?P<name>[a-z0-9._-]+))(?::[0-9]{1,5})?")
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}


@dataclass(frozen=True)
class UiAddress:
    """The addresses at which browsers reach a gateway.

    Attributes:
        public_url: The value of `WARRENER_PUBLIC_URL`, without a slash at its end. It may be empty.
        listener_url: The address of the gateway's listener for browsers. It is empty if there is no such listener.
        listen_hosts: The host names in the settings on which the gateway listens.
    """

    public_url: str = ""
    listener_url: str = ""
    listen_hosts: frozenset[str] = frozenset()

    @cached_property
    def base_path(self) -> str:
        """The path under which a proxy serves the gateway, such as `/warrener`. It may be empty."""
        return urlsplit(self.public_url).path

    def apply_base_path(self, scope: MutableMapping[str, Any]) -> None:
        """Make a request's path start with the base path, as ASGI specifies, even if a proxy has removed it."""
        base_path = scope["root_path"] = self.base_path
        if not base_path:
            return
        if scope["path"] == base_path:
            scope["path"] = f"{base_path}/"
            scope["raw_path"] = f"{base_path}/".encode()
        elif not scope["path"].startswith(f"{base_path}/"):
            scope["path"] = base_path + scope["path"]
            scope["raw_path"] = base_path.encode() + scope["raw_path"]

    def get_base_url(self, scope: Mapping[str, Any]) -> str | None:
        """Return the UI's base URL for the client of a request, or `None` if browsers could not use its address."""
        if self.public_url or self.listener_url:
            return self.public_url or self.listener_url
        return f"http://{get_header(scope, b'host')}" if self.is_allowed_host(scope) else None

    def is_allowed_host(self, scope: Mapping[str, Any]) -> bool:
        """Return whether the `Host` header names this gateway.

        DNS rebinding needs a name that the attacker controls, so every IP address is allowed. The port is ignored,
        because an SSH tunnel may use another one.
        """
        host = _HOST.fullmatch(get_header(scope, b"host").lower())
        if host is None:
            return False
        name = host["ipv6"] or host["name"]
        if name in ("localhost", urlsplit(self.public_url).hostname) or name in self.listen_hosts:
            return True
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return True

    def is_same_origin(self, scope: Mapping[str, Any]) -> bool:
        """Return whether one of the gateway's own pages has sent a request.

        Browsers send `Sec-Fetch-Site` only to HTTPS and loopback addresses, so `Origin` decides if it is missing.
        """
        if site := get_header(scope, b"sec-fetch-site"):
            return site == "same-origin"
        origin = get_header(scope, b"origin")
        public = urlsplit(self.public_url)
        if self.public_url and origin == f"{public.scheme}://{public.netloc}".removesuffix(
            _DEFAULT_PORTS[public.scheme]
        ):
            return True
        return not self._uses_tls and origin == f"http://{get_header(scope, b'host')}"

    def find_local_user(self, scope: Mapping[str, Any]) -> int | None:
        """Return the ID of the user on this host who has sent a request, or `None` if it is unknown or irrelevant.

        Behind a proxy it is irrelevant. The user is the proxy's, and may differ between the gateways of a fleet.
        """
        if self.public_url or not scope.get("client") or not scope.get("server"):
            return None
        return find_local_peer_user(scope["client"], scope["server"])

    def find_binding(self, scope: Mapping[str, Any]) -> SessionBinding:
        """Return where a request has come from."""
        return SessionBinding(self._get_browser_address(scope), self.find_local_user(scope))

    def read_credentials(self, scope: Mapping[str, Any]) -> SessionCredentials | None:
        """Return the session credentials of a request, or `None` if it has no session cookie."""
        # The other programs on a host set cookies too, so a malformed cookie must not hide ours.
        header = b";".join(value for name, value in scope["headers"] if name == b"cookie").decode("latin-1")
        found = re.search(rf"(?:^|;) *{self._get_cookie_name(scope)}=([0-9a-f]{{64}}) *(?:;|$)", header)
        return None if found is None else SessionCredentials(found[1], self.find_binding(scope))

    def format_cookie(self, scope: Mapping[str, Any], credentials: SessionCredentials | None) -> str:
        """Return the `Set-Cookie` header that stores a session's credentials, or with `None` deletes them."""
        value, max_age_s = ("", 0) if credentials is None else (credentials.secret, SESSION_LIFETIME.total_seconds())
        attributes = f"Path={self.base_path or '/'}; Max-Age={max_age_s:.0f}; HttpOnly; SameSite=Lax"
        return f"{self._get_cookie_name(scope)}={value}; {attributes}{'; Secure' if self._uses_tls else ''}"

    @property
    def _uses_tls(self) -> bool:
        return self.public_url.startswith("https:")

    def _get_browser_address(self, scope: Mapping[str, Any]) -> str:
        return self.public_url or get_header(scope, b"host")

    def _get_cookie_name(self, scope: Mapping[str, Any]) -> str:
        """Return a name that identifies the installation, because the installations on a host share their cookies."""
        address = self._get_browser_address(scope)
        return f"warrener_session_{hashlib.sha256(address.encode()).hexdigest()[:8]}"


@dataclass(frozen=True, slots=True)
class BrowserAccess:
    """What a gateway needs to let browsers in. `sessions` is `None` if they cannot log in."""

    address: UiAddress
    sessions: SessionManager | None
    single_sign_on: SingleSignOn | None = None


def get_route_path(scope: Mapping[str, Any]) -> str:
    """Return the path of a request without the base path."""
    path: str = scope["path"]
    return path.removeprefix(scope.get("root_path", ""))


def is_ui_request(scope: Mapping[str, Any]) -> bool:
    """Return whether a request is for the web UI instead of the REST API."""
    path = get_route_path(scope)
    return not path.startswith(_API_ROOT) and path not in _NON_UI_PATHS


def is_navigation(scope: Mapping[str, Any]) -> bool:
    """Return whether a browser is opening a page, in contrast to a script that fetches something.

    Browsers that do not send `Sec-Fetch-Mode` to an address still send `Upgrade-Insecure-Requests` when they navigate.
    """
    if mode := get_header(scope, b"sec-fetch-mode"):
        return bool(mode == "navigate" and scope["method"] == "GET")
    return bool(get_header(scope, b"upgrade-insecure-requests") and scope["method"] == "GET")


def build_login_path(next_path: str) -> str:
    """Return the path and query of the login page that continues to `next_path`. Neither includes the base path."""
    return LOGIN_PATH if next_path == "/" else f"{LOGIN_PATH}?next={quote(next_path)}"
