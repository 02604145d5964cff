"""Select a membership implementation by URL."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import SplitResult, unquote, urlsplit

from warrener.core.errors import InvalidSettingsError, MembershipUnavailableError
from warrener.membership.base import ClusterMembership

_AGENT_SCHEME = "agent://"
_URL_FORMAT_HINT = (
    "use serf://[key@]host:port for the RPC address of the local Serf agent (percent-encode special "
    "characters in the key), agent:///directory for the directory of `warrener serve agent`, "
    "or static:// to disable gossip"
)


def open_membership(url: str) -> ClusterMembership:
    """Create the membership implementation for the URL, without connecting to the agent.

    Raises:
        InvalidSettingsError: If the URL is invalid. The error message never contains the RPC key.
    """
    directory = Path(url.removeprefix(_AGENT_SCHEME))  # The path is taken literally, without URL decoding.
    if url.startswith(f"{_AGENT_SCHEME}/") and directory != Path("/"):
        from warrener.membership.serf.membership import SerfMembership

        return SerfMembership.from_locator(lambda: _locate_agent(directory), directory)
    try:
        parts = urlsplit(url)
    except ValueError:
        # The original exception is discarded because its message may contain the key.
        raise InvalidSettingsError(f"WARRENER_GOSSIP: not a valid URL; {_URL_FORMAT_HINT}") from None
    if parts.scheme == "static" and not parts.netloc and not parts.path:
        from warrener.membership.static import StaticMembership

        return StaticMembership()
    if parts.scheme == "serf":
        from warrener.membership.serf.membership import SerfMembership

        host, port, key = _parse_agent_address(parts)
        return SerfMembership(host, port, auth_key=key)
    raise InvalidSettingsError(f"WARRENER_GOSSIP: unsupported gossip URL; {_URL_FORMAT_HINT}")


def _locate_agent(directory: Path) -> tuple[str, int, str | None]:
    from warrener.membership.serf.agent_dir import read_agent_url

    try:
        return _parse_agent_address(urlsplit(read_agent_url(directory)))
    except (OSError, ValueError) as error:
        raise MembershipUnavailableError(
            f"there is no Serf agent in {directory} (WARRENER_GOSSIP): "
            f"start `warrener serve agent` on this host: {error}"
        ) from error


def _parse_agent_address(parts: SplitResult) -> tuple[str, int, str | None]:
    key, at, _ = parts.netloc.rpartition("@")
    try:
        port = parts.port
    except ValueError:
        port = None
    if not parts.hostname or not port or parts.path not in ("", "/") or parts.query or parts.fragment:
        raise InvalidSettingsError(
            f"WARRENER_GOSSIP: a serf:// URL needs a host, a port, and nothing more; {_URL_FORMAT_HINT}"
        )
    return parts.hostname, port, unquote(key) if at and key else None
