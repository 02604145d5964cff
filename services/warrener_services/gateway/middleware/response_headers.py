"""The security and cache headers of every response."""

from __future__ import annotations

from collections.abc import Iterable

Header = tuple[bytes, bytes]

_COMMON_HEADERS = [
    (b"x-content-type-options", b"nosniff"),
    # The other ports of a host count as the same site, so their pages could otherwise embed our responses.
    (b"cross-origin-resource-policy", b"same-origin"),
]
_NO_STORE = (b"cache-control", b"no-store")
_API_HEADERS = [
    *_COMMON_HEADERS,
    # The API returns what jobs have written. Even if a route declared that as HTML, no script in it could run.
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"referrer-policy", b"no-referrer"),
    _NO_STORE,
]
_UI_HEADERS = [
    *_COMMON_HEADERS,
    (
        b"content-security-policy",
        b"default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; object-src 'none'",
    ),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"referrer-policy", b"same-origin"),
]


def add_security_headers(headers: Iterable[Header], *, is_ui: bool) -> list[Header]:
    """Return a response's headers and the security headers. Only a route of the UI can replace one of them."""
    if not is_ui:
        return [*headers, *_API_HEADERS]
    own = [*headers]
    names = {name for name, _ in own}
    return [*own, *(header for header in (*_UI_HEADERS, _NO_STORE) if header[0] not in names)]
