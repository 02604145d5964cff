"""The program `data_staging`: wiring only."""

from __future__ import annotations

import sys

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.runtime.service import serve_program
from warrener.ssh.connections import SshHosts
from warrener.transfers.factory import open_transfers
from warrener.transfers.input_cache import KeptInputs
from warrener.transfers.paths import require_directories
from warrener.worker.multi_kind import Several
from warrener.worker.startup import run_worker, site_of
from warrener_services.data_staging.executor import StagePerformer


async def run(settings: Settings, broker: Broker | None = None, several: Several | None = None) -> None:
    """Run until cancelled; one of `several` kinds shares their slots."""
    require_directories(settings.stage_roots)
    closed = (
        settings.state, settings.site_folder, settings.keys_folder, settings.secrets_folder, settings.ssh_folder,
    )  # fmt: skip
    ssh = SshHosts(settings.ssh_folder, key=settings.ssh_key_file)
    transfers = open_transfers(
        site_of(settings), roots=settings.stage_roots, closed=closed, hosts=settings.stage_hosts,
        sftp=settings.stage_sftp, direct=settings.stage_direct, ssh=ssh,
    )  # fmt: skip
    try:
        kept = None if settings.keep_inputs is None else KeptInputs(site_of(settings), settings.keep_inputs)
        await run_worker(settings, broker, StagePerformer(transfers, kept, settings.stage_hosts), several=several)
    finally:
        for transfer in set(transfers.values()):
            await transfer.close()


if __name__ == "__main__":
    sys.exit(serve_program(run, name="data_staging"))
