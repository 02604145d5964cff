"""The rules that hide credentials in text, and the validation of references to secrets.

Pages and notebooks apply `redact_urls` to all text. What leaves the installation, such as a report, gets the stricter
`redact_for_sharing`. Parameters get `redact_param` in both cases.

The database driver accepts `/`, `?` and `#` in a password, whereas `urlsplit` and all other clients treat these
characters as the end of the host. Database URLs therefore need their own patterns.

A secret reference, `secret://NAME`, stands for the content of a file on a worker. Only that worker reads the file.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import urlsplit, urlunsplit

from warrener.sdk.credentials import SECRET_PARAM_PATTERN, SECRET_WORD, is_credential_name
from warrener.sdk.encoding import ENCRYPTED_TEXT_PATTERN

_URL_PASSWORD_REGEX = r"""
    (?P<url>(?P<store>(?<=postgres)|(?<=postgresql))? ://(?!\[)[^\s:/]*+) :
    (?: [^\s/@]++
      | (?!\d{1,5}[/?#]) [^\s/@"']*+ (?:/(?!/)[^\s/@"']*+)+
      | (?(store) (?:(?!://|\?\w{1,40}=)[^\s@"])+ | (?!) ) )
    @ (?:[^\s/@"']*+@)*
"""  # noqa: S105
"""A verbose regular expression that matches the password of a URL inside a longer text.

Digits and a `/` after the colon normally mean a port and a path. The database driver reads them as part of a password
unless query parameters follow.
"""

_URL_PASSWORD_PATTERN = re.compile(_URL_PASSWORD_REGEX, re.VERBOSE)
_DATABASE_USERINFO_PATTERN = re.compile(
    r"""
    \A (postgres[^:/]*://)
    [^:/]* (?: : (?!\d{1,5}/[^@?]*\?ssl) [^@]* )? @    # as the driver reads it, but for an @ in a certificate's path
    (?P<rest> [^=]*@(?=[^/?#@]*/) | [^/]*@ )?          # the rest of a password with @
    """,
    re.VERBOSE,
)


URL_ENCODING_HINT: Final = (
    "Special characters in the user name, password or path need percent-encoding:"
    " write / as %2F, @ as %40, : as %3A, ? as %3F, # as %23 and % as %25"
)


def has_unencoded_password(url: str) -> bool:
    """Return whether the URL of a server has an `@` after its host, other than in the value of a query parameter.

    `amqp://me:12/34@host/` parses as the host `me`, and connection errors would then show a part of the password.
    """
    address, _, query = url.partition("://")[2].partition("?")
    return "@" in address.replace("#", "/").partition("/")[2] + query.partition("=")[0]


def split_host_list(url: str) -> tuple[str, list[str], str]:
    """Split a URL into the text before its hosts, the comma-separated hosts with their ports, and the rest."""
    prefix = _DATABASE_USERINFO_PATTERN.match(url) or re.match(r"\A[^:/]*+://(?:[^/?#]*@)?", url)
    before = prefix[0] if prefix else ""
    hosts = re.split("[/?#]", url.removeprefix(before), maxsplit=1)[0]
    return before, [host.strip() for host in hosts.split(",")], url.removeprefix(before + hosts)


def strip_credentials(url: str) -> str:
    """Return a URL without credentials or query, for other services, or an empty string if a host is invalid."""
    before, hosts, after = split_host_list(url)
    try:
        for host in hosts:
            parts = urlsplit(f"{before.partition(':')[0]}://{host}{after}")
            if not parts.hostname or parts.port == 0:  # `port` raises ValueError if mistyped credentials end up there.
                return ""
    except ValueError:
        return ""
    return urlunsplit((parts.scheme, ",".join(hosts), parts.path, "", ""))


def has_unescaped_at_sign(database_url: str) -> bool:
    """Return whether an `@` in the password would make the database driver read the rest of it as the host."""
    userinfo = _DATABASE_USERINFO_PATTERN.match(database_url)
    return userinfo is not None and userinfo["rest"] is not None


def redact_url(url: str) -> str:
    """Return a URL for display, with its password or Serf key replaced by `***`.

    If the URL is ambiguous, this function hides too much rather than too little.
    """
    scheme, _, rest = url.partition("://")
    userinfo, _, address = rest.rpartition("@")
    user, has_password, _ = userinfo.partition(":")
    if has_password:
        return f"{scheme}://{user}:***@{address}"
    return f"{scheme}://***@{address}" if userinfo and scheme == "serf" else url


def redact_passwords(text: str) -> str:
    """Replace the password of every URL in a text with `***`."""
    return _URL_PASSWORD_PATTERN.sub(r"\1:***@", text)


SECRET_PREFIX: Final = "secret://"  # noqa: S105
SECRET_NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
SECRET_NAME_RULE: Final = "a name must have 1 to 64 letters, digits, '.', '_' or '-', and begin with a letter or digit"  # noqa: S105


def is_secret_reference(text: str) -> bool:
    """Return whether the entire text is a reference of the form `secret://NAME`."""
    return (
        text.startswith(SECRET_PREFIX) and SECRET_NAME_PATTERN.fullmatch(text.removeprefix(SECRET_PREFIX)) is not None
    )


_NUMBER = r"-?[0-9]{1,15}(?:\.[0-9]{1,20})?(?:e[-+]?[0-9]{1,3})?"

# These patterns run on untrusted input, so they must take linear time. Each repetition either ends where the next part
# begins or is possessive (`++`, `*+`). Groups must not be possessive, because Python before 3.11.5 then loses part of
# the match. A secret is recognised by the characters just before its value, so no pattern scans backwards.
_SECRET_PATTERN = re.compile(
    _URL_PASSWORD_REGEX
    + rf"""
    | (?!tokens["']?\s{{0,3}}[=:]\s{{0,3}}{_NUMBER}(?![\w.-]))  # This is a count.
      (?P<name>(?:password|passwd|{SECRET_WORD}|token|"""
    + r"""(?:api|access|auth)[_-]?key)[\w-]{0,20}["']?\s{0,3}[=:]\s{0,3}["']?)
      (?:(?<=")(?:\\.|[^"\\\n]){1,500} | (?<=')(?:\\.|[^'\\\n]){1,500} | [^\s"';&]{1,500})
    | (?P<scheme>\b(?:bearer|basic)\s)[A-Za-z0-9+/=._~-]{8,2000}
    | \b(?:AKIA[0-9A-Z]{16}|gh[pousr]_[A-Za-z0-9]{20,255}|glpat-[\w-]{20,100}|xox[abprs]-[\w-]{10,200})
    | wrn_[0-9a-f]{16,100}
    | \beyJ[\w-]{10,}+(?:\.[\w-]++)*
    | -----BEGIN[ A-Z]{0,40}PRIVATE[ ]KEY-----(?:[^-]++|-(?!----))*(?:-----END[ A-Z]{0,40}-----)?
    | \A(?:[^-]++|-(?!----))*-----END[ A-Z]{0,40}PRIVATE[ ]KEY-----
    """,
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
_SECRET_MARKERS = (
    "password", "passwd", "secret", "token", "key", "://", "bearer", "basic", "akia", "ghp_", "gho_", "ghu_", "ghs_",
    "ghr_", "glpat-", "xox", "eyj", "wrn_",
)  # fmt: skip
"""Any text that `_SECRET_PATTERN` matches contains one of these. Most texts have none, and skip the slower search."""
_URL_PATTERN = re.compile(r'(://[^\s?"]++)(\?[^\s"]++)?')
"""Matches a URL and its query, which may be a signature that grants access.

It also matches a URL without a query, because a failed match would scan the same text again from each `://` in it.
"""
_URL_TERMINATORS = "])}>'`,.;\\…"
"""The characters at the end of a query that probably belong to the surrounding text, as in the name `get[URL]`."""
REDACTED: Final = "***"


def redact_secrets(text: str) -> str:
    """Replace anything that looks like a password, token or key with `***`."""
    lowered = text.casefold()
    return _SECRET_PATTERN.sub(_redact_match, text) if any(marker in lowered for marker in _SECRET_MARKERS) else text


def _redact_match(found: re.Match[str]) -> str:
    prefix = found["url"] or found["name"] or found["scheme"]
    if found["url"]:
        return f"{prefix}:{REDACTED}@"
    return f"{prefix or ''}{REDACTED}"


def redact_urls(text: str) -> str:
    """Replace the password and the query of every URL in a text with `***`."""
    return _URL_PATTERN.sub(_redact_query, redact_passwords(text)) if "://" in text else text


def _redact_query(url: re.Match[str]) -> str:
    address, query = url.groups()
    if query is None:
        return url[0]
    return f"{address}?{REDACTED}{query[len(query.rstrip(_URL_TERMINATORS)) :]}"


def redact_for_sharing(text: str) -> str:
    """Redact a text that leaves the installation, with both `redact_secrets` and `redact_urls`."""
    return redact_urls(redact_secrets(text))


def is_credential_variable(name: str, value: str) -> bool:
    """Return whether the name or the value of an environment variable suggests that it grants access to something."""
    return is_credential_name(name) or redact_secrets(value) != value


def redact_param(name: str, text: str) -> str:
    """Redact the text of a parameter's value, or all of it if its name suggests a secret. A reference is not secret."""
    if is_secret_reference(text):
        return text
    text = ENCRYPTED_TEXT_PATTERN.sub(REDACTED, text)
    if re.fullmatch(_NUMBER, text):  # It is a count or a rate, as for `max_tokens`.
        name = re.sub(r"(?i)tokens|token_?count|per_?token", "", name)
    return REDACTED if SECRET_PARAM_PATTERN.search(name) else redact_for_sharing(text)
