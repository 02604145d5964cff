"""The entry point of the gateway service."""

from __future__ import annotations

from warrener.core.gc_tuning import begin_service_imports

if __name__ == "__main__":
    begin_service_imports()

import asyncio
import hashlib
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from random import SystemRandom
from urllib.parse import urlsplit

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import use_or_open_broker
from warrener.config.dynamic import get_effective_settings, get_retentions
from warrener.config.settings import Settings
from warrener.core.clock import DatabaseSyncedClock, SystemClock
from warrener.core.concurrency import cancel_and_wait
from warrener.files.local_access import LocalAccess
from warrener.files.requests import FileRequestHandler
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import new_token
from warrener.runtime.component_restarts import run_with_restarts
from warrener.runtime.config_sync import apply_dynamic_config
from warrener.runtime.service import run_service
from warrener.runtime.ui_address import format_socket_url, get_ui_socket_path, open_ui_socket
from warrener.targets.site_files import open_site_files
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.monitoring import monitor_control_service
from warrener_services.gateway.app import list_route_permissions
from warrener_services.gateway.context import FullLogReader, GatewayContext, JobExaminer, LocalServer
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.browsers import BrowserAccess, UiAddress
from warrener_services.gateway.middleware.sessions import SessionManager
from warrener_services.gateway.server.listener import open_listen_socket
from warrener_services.gateway.service import serve
from warrener_services.gateway.state.cluster_status import GossipMemberRegistry
from warrener_services.gateway.state.contents import GatewayStore
from warrener_services.gateway.state.metrics import GatewayMetrics
from warrener_services.gateway.storage.upload_migration import UploadMigration
from warrener_services.gateway.submissions.writer import RunBacklogLimiter

log = structlog.get_logger(__name__)


async def run(
    settings: Settings,
    broker: Broker | None = None,
    *,
    read_full_log: FullLogReader | None = None,
    examine_jobs: JobExaminer | None = None,
    local_server: LocalServer | None = None,
) -> None:
    """Run the gateway until cancelled. With `read_full_log` or `examine_jobs`, it does not ask a worker for these."""
    if not (settings.has_memory_broker and settings.listen_url.startswith("unix:")):
        # This refuses to start if a route has no permission. An embedded server must start quickly, so it checks each
        # module of routes only when it loads that module.
        list_route_permissions()
    rng = SystemRandom()
    name = f"gateway-{settings.host}-{new_token(rng)[:6]}"
    tokens = TokenAuthenticator(settings.token, get_ui_socket_path(settings))
    with (
        open_listen_socket(settings.listen_url, trust_network=settings.trust_network) as sock,
        open_ui_socket(settings) as ui_socket,
    ):
        log.info("listening", at=settings.listen_url)
        async with (
            open_store(settings.store_url, is_public=True) as store,
            use_or_open_broker(broker, settings.broker_url, name=name) as connection,
            open_site_files(settings, SiteLayout(settings.site, settings.site_dir, settings.run_storage)) as stores,
            aclosing(FileRequestHandler(stores, is_gateway=True)) as files,
        ):
            members = GossipMemberRegistry(lambda: get_effective_settings(settings).max_workers)
            clock = DatabaseSyncedClock(SystemClock(), store.now)
            has_workers = local_server is not None and settings.has_memory_broker
            content_site = stores.site if has_workers else SiteLayout("gateway", settings.own_content_dir)
            gateway = GatewayContext(
                store,
                connection,
                clock,
                rng,
                name,
                members=members,
                backlog=RunBacklogLimiter(lambda: get_effective_settings(settings).backlog),
                apply_config=lambda values: apply_dynamic_config(settings, values),
                secrets=settings.secrets_dir,
                state_dir=settings.state,
                hosts=settings.stage_hosts,
                is_single_user=settings.is_single_user,
                relies_on_local_mail=settings.relies_on_local_mail,
                retentions=get_retentions(settings),
                files=files,
                installation=_name_installation(settings.store_url),
                read_full_log=read_full_log,
                examine_jobs=examine_jobs,
                local_server=local_server,
                local_access=LocalAccess.from_settings(settings) if has_workers else None,
                contents=GatewayStore(content_site, stores.storage, is_workers_site=has_workers),
                metrics=GatewayMetrics(settings.gateway_metrics),
            )
            async with (
                monitor_control_service(
                    settings, "gateway", f"gateway-{settings.host}", broker=connection, store=store
                ),
                _migrate_uploads(gateway),
                _clean_in_background(gateway, settings, stores.site),
            ):
                await serve(
                    gateway,
                    [sock] if ui_socket is None else [sock, ui_socket],
                    tokens=tokens,
                    browsers=_create_browser_access(settings, gateway, tokens, ui_socket),
                    shards=settings.shards,
                    lease=settings.lease,
                    stop_timeout=settings.stop_timeout,
                )


@asynccontextmanager
async def _migrate_uploads(gateway: GatewayContext) -> AsyncIterator[None]:
    migration = UploadMigration(gateway)
    gateway.contents.prepare = migration.move
    task = asyncio.create_task(run_with_restarts("migration of uploads", migration.run))
    try:
        yield
    finally:
        await cancel_and_wait(task)


@asynccontextmanager
async def _clean_in_background(gateway: GatewayContext, settings: Settings, site: SiteLayout) -> AsyncIterator[None]:
    async def clean() -> None:
        await asyncio.sleep(1 if site.storage else 30)  # Most embedded servers never need to import this.
        from warrener.maintenance.collector import evict_cached_contents
        from warrener_services.gateway.storage.cleanup import clean_periodically, measure_periodically

        await asyncio.gather(
            clean_periodically(gateway, settings), measure_periodically(gateway), evict_cached_contents(site)
        )

    task = asyncio.create_task(run_with_restarts("file cleanup", clean))
    try:
        yield
    finally:
        await cancel_and_wait(task)


def _create_browser_access(
    settings: Settings, gateway: GatewayContext, tokens: TokenAuthenticator, ui_socket: socket.socket | None
) -> BrowserAccess:
    listen_hosts = frozenset(filter(None, (urlsplit(url).hostname for url in (settings.listen, settings.ui_listen))))
    address = UiAddress(settings.public_url, "" if ui_socket is None else format_socket_url(ui_socket), listen_hosts)
    # A proxy can also reach a Unix socket, where it needs a session if the gateway has a token.
    is_reachable = ui_socket is not None or not settings.listen_url.startswith("unix:") or bool(settings.public_url)
    serves_ui = is_reachable and settings.ui_listen != "off"
    link_address = "" if settings.public_url else address.listener_url
    sessions = SessionManager(gateway, tokens.accepted, link_address) if serves_ui else None
    if not settings.oidc_issuer and not settings.oidc_client_id:
        return BrowserAccess(address, sessions)
    from warrener_services.gateway.oidc.logins import SingleSignOn

    gateway.has_single_sign_on = True
    return BrowserAccess(address, sessions, SingleSignOn(gateway, settings))


def _name_installation(store_url: str) -> str:
    """Return a name for the database that workers and users may see."""
    address = store_url.rpartition("@")[2].partition("?")[0]
    digest = hashlib.sha256(address.encode()).hexdigest()[:12]
    return address if address.startswith("sqlite:") else f"postgresql-{digest}"


if __name__ == "__main__":
    sys.exit(run_service(run, name="gateway"))
