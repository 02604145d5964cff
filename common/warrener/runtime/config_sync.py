"""Keeps a running service's dynamic settings in sync with the installation-wide configuration."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import structlog
from pydantic import ValidationError

from warrener.config.base import CommonSettings
from warrener.config.dynamic import DYNAMIC_SETTINGS, apply_overrides, get_effective_settings, set_overrides
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.membership.factory import open_membership
from warrener.messages.signing import read_verifier
from warrener.runtime.logs import set_level

log = structlog.get_logger("warrener.serve")


@asynccontextmanager
async def sync_dynamic_config(settings: Settings) -> AsyncIterator[None]:
    """Apply configuration changes received through gossip while the context is open.

    This does nothing unless there is a Serf agent to receive the changes and a public key to verify them.
    """
    from warrener.membership.serf.live_config import ConfigSubscriber
    from warrener.membership.serf.membership import SerfMembership

    async with open_membership(settings.gossip) as membership:
        try:
            verifier = read_verifier(settings.keys_dir)
        except InvalidSettingsError as error:
            log.debug("configuration sync disabled", reason=str(error))
            verifier = None
        if verifier is None or not isinstance(membership, SerfMembership):
            yield
            return
        sync_task = asyncio.create_task(
            ConfigSubscriber(membership, verifier, lambda values: apply_dynamic_config(settings, values)).run()
        )
        try:
            yield
        finally:
            sync_task.cancel()
            await asyncio.wait([sync_task])
            if not sync_task.cancelled() and (failure := sync_task.exception()) is not None:
                log.error("configuration sync failed", exc_info=failure)


def apply_dynamic_config(settings: CommonSettings, values: Mapping[str, str]) -> None:
    """Apply the configured values as overrides. All other settings keep the service's local values."""
    accepted = {name: value for name, value in values.items() if _is_valid_override(settings, name, value)}
    changed = set_overrides(accepted)
    if changed:
        set_level(get_effective_settings(settings).log)
        log.warning("applied configuration change", configured=accepted)
    for name in sorted(values.keys() - accepted.keys()):
        log.warning("cannot apply a configured setting, upgrade and restart this service", setting=name)


def _is_valid_override(settings: CommonSettings, name: str, value: str) -> bool:
    """Return whether this version accepts the setting and its value. A different version may have set them."""
    try:
        apply_overrides(settings, {name: value})
    except ValidationError:
        return False
    return name in DYNAMIC_SETTINGS
