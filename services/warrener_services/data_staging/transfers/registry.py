"""Creates the transfers of a worker."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from warrener.fs.site import SiteLayout
from warrener.ssh.connections import SshConnectionPool
from warrener.transfers.base import Transfer


def open_transfers(
    site: SiteLayout,
    *,
    roots: Sequence[Path] = (),
    closed: Sequence[Path] = (),
    hosts: Sequence[str] = (),
    sftp: Sequence[str] = (),
    direct: Sequence[str] = (),
    ssh: SshConnectionPool | None = None,
) -> Mapping[str, Transfer]:
    """Return the transfers that this worker supports, keyed by URL scheme.

    Args:
        site: The worker's site.
        roots: The local directories that staging may use (`WARRENER_STAGE_ROOTS`).
        closed: Directories that staging must never access, even if they are inside a root.
        hosts: The HTTP hosts that may have private addresses (`WARRENER_STAGE_HOSTS`).
        sftp: The directories on SSH hosts that staging may use (`WARRENER_STAGE_SFTP`).
        direct: The configuration of direct copies between SSH hosts (`WARRENER_STAGE_DIRECT`).
        ssh: The worker's SSH connections. They are closed together with the transfers.

    Raises:
        InvalidSettingsError: If a root is not allowed.
    """
    # Imported lazily, because job workers also use this package and start faster without the network clients.
    from warrener.transfers.http import HttpTransfer
    from warrener.transfers.local import FileTransfer
    from warrener.transfers.paths import StagingRoots
    from warrener_services.data_staging.transfers.scp import ScpTransfer
    from warrener_services.data_staging.transfers.sftp.transfer import SftpTransfer

    ssh = ssh or SshConnectionPool(Path("/nonexistent"))
    transfers: tuple[Transfer, ...] = (
        FileTransfer(site, StagingRoots.from_settings(roots, closed)),
        HttpTransfer(site, hosts),
        SftpTransfer(site, sftp, ssh, direct),
        ScpTransfer(site, sftp, ssh),
    )  # fmt: skip
    return {scheme: transfer for transfer in transfers for scheme in transfer.schemes}
