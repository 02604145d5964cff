"""The transfers, by the scheme of their URLs."""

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
    """Return every transfer of this worker by scheme.

    `roots` is WARRENER_STAGE_ROOTS, `closed` are folders that no root opens, `hosts` is WARRENER_STAGE_HOSTS, `sftp` is
    WARRENER_STAGE_SFTP, `direct` is WARRENER_STAGE_DIRECT, and `ssh` has the connections of this worker, which end with
    its transfers. Raises InvalidSettings for a root that cannot be opened.
    """
    # Loaded only here: the workers of jobs use this package, too, and start sooner without the clients of the network.
    from warrener.transfers.http import HttpTransfer
    from warrener.transfers.local import FileTransfer
    from warrener.transfers.paths import StagingRoots
    from warrener.transfers.scp import ScpTransfer
    from warrener.transfers.sftp.transfer import SftpTransfer

    ssh = ssh or SshConnectionPool(Path("/nonexistent"))
    transfers: tuple[Transfer, ...] = (
        FileTransfer(site, StagingRoots.from_settings(roots, closed)),
        HttpTransfer(site, hosts),
        SftpTransfer(site, sftp, ssh, direct),
        ScpTransfer(site, sftp, ssh),
    )  # fmt: skip
    return {scheme: transfer for transfer in transfers for scheme in transfer.schemes}
