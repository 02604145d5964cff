"""The entry point of the `data_staging` service."""

from __future__ import annotations

import sys

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.runtime.service import run_service
from warrener.ssh.connections import SshConnectionPool
from warrener.transfers.paths import require_directories
from warrener.worker.startup import SlotGroup, get_site, run_worker
from warrener_services.data_staging.executor import StageExecutor
from warrener_services.data_staging.input_cache import InputCache
from warrener_services.data_staging.transfers.registry import open_transfers


async def run(settings: Settings, broker: Broker | None = None, slot_group: SlotGroup | None = None) -> None:
    """Run the service until cancelled. With `slot_group`, it shares its slots with workers of other kinds."""
    require_directories(settings.stage_roots)
    forbidden = (
        settings.state, settings.site_dir, settings.keys_dir, settings.secrets_dir, settings.ssh_dir,
    )  # fmt: skip
    ssh = SshConnectionPool(settings.ssh_dir, key=settings.ssh_key_file)
    transfers = open_transfers(
        get_site(settings), roots=settings.stage_roots, closed=forbidden, hosts=settings.stage_hosts,
        sftp=settings.stage_sftp, direct=settings.stage_direct, ssh=ssh,
    )  # fmt: skip
    try:
        input_cache = (
            None if settings.input_cache_size is None else InputCache(get_site(settings), settings.input_cache_size)
        )
        await run_worker(
            settings, broker, StageExecutor(transfers, input_cache, settings.stage_hosts), slot_group=slot_group
        )
    finally:
        for transfer in set(transfers.values()):
            await transfer.close()


if __name__ == "__main__":
    sys.exit(run_service(run, name="data_staging"))
