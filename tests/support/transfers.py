"""Creates transfers for tests, and copies single files with them as the `data_staging` service does."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from warrener.config.settings import SiteSettings
from warrener.files.transfers.base import Transfer, TransferredFile, WritableTransfer
from warrener.files.transfers.registry import TransferRegistry
from warrener.fs.site_layout import SiteLayout
from warrener_services.data_staging.transfers.file import DirectoryTransfer


def open_transfers(site: SiteLayout, **settings: object) -> TransferRegistry:
    """Return the transfers of a worker at a site. `settings` holds further worker settings, by field name."""
    return TransferRegistry(SiteSettings.model_validate({"state": site.root, "site_root": site.root, **settings}))


async def fetch_file(transfer: Transfer, url: str, to: Path, *, sha256: str | None = None) -> TransferredFile:
    """Copy a file to a path in a run directory."""
    run, path = _split_run_path(to)
    async with transfer.open(url) as source:
        return await run.store(replace(source, sha256=sha256), path)


async def deliver_file(transfer: Transfer, file: Path, url: str) -> TransferredFile:
    """Copy a file from a run directory to a URL."""
    assert isinstance(transfer, WritableTransfer)
    run, path = _split_run_path(file)
    async with run.open(path) as source:
        return await transfer.store(source, url)


def _split_run_path(path: Path) -> tuple[DirectoryTransfer, str]:
    root, _, rest = str(path).rpartition("/runs/")
    if not Path(root).is_absolute():  # The site would be below the working directory, which is the checkout.
        raise ValueError(f"{path} is not in a run directory; use an absolute path of the form SITE/runs/RUN/FILE")
    run, _, relative = rest.partition("/")
    return DirectoryTransfer(Path(root, "runs"), Path(root, "runs", run)), relative
