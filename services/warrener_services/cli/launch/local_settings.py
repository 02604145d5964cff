"""The settings of a local server and its workers. Commands read them too, without loading the services."""

from __future__ import annotations

import json
import os
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

from warrener.client.local_server import LocalServerSession
from warrener.config.settings import LOCAL_MAIL_SERVER, Settings
from warrener.config.target_address import TARGETS_DIR
from warrener.core.errors import InvalidRequestError
from warrener.model.task_queues import LOCAL_TARGET

BROKER = "memory://"


def load_local_settings(
    slots: int | None, state: Path | None, *, verbose: bool = False, project: Path | None = None
) -> Settings:
    """Read the settings for `warrener up`, overriding those that would require external servers."""
    overrides: dict[str, object] = {
        "broker": BROKER,
        "gossip": "static://",
        "agent": "",
        "join": "",
        "store": "",
        "worker": "",
        "keep_jobs": True,  # There is no other worker to which they could be handed back.
    }
    if slots is not None:
        overrides["slots"] = slots
    if state is not None:
        overrides["state"] = state.absolute()
    for variable in ("WARRENER_BROKER", "WARRENER_STORE", "WARRENER_GOSSIP", "WARRENER_AGENT"):
        if os.environ.get(variable):
            reason = "`warrener up` needs no servers. For a fleet, use `warrener serve`"
            sys.stderr.write(f"{variable} is ignored, because {reason}.\n")
    settings = Settings.read(**overrides)
    if verbose or "log" not in settings.model_fields_set:
        settings = settings.model_copy(update={"log": "info" if verbose else "warning"})
    if "trust_workflow_directories" not in settings.model_fields_set:
        settings = settings.model_copy(update={"trust_workflow_directories": True})
    if "inherit_env" not in settings.model_fields_set:  # Over TCP, other people may be able to submit jobs.
        settings = settings.model_copy(update={"inherit_env": settings.listen_url.startswith("unix:")})
    if "max_suspension" not in settings.model_fields_set and settings.listen_url.startswith("unix:"):
        settings = settings.model_copy(update={"max_suspension": timedelta(minutes=1)})  # Nothing restarts this server.
    if not settings.mail_servers:
        settings = settings.model_copy(update={"mail_servers": (LOCAL_MAIL_SERVER,)})
    if not settings.local_stage_roots and (root := (project or Path()).absolute()) != Path("/"):
        settings = settings.model_copy(update={"stage_roots": (root, *settings.stage_roots)})
    return settings


def get_local_settings(settings: Settings, min_slots: int = 1) -> Settings:
    """Return the settings of the workers for this machine. If the server has a target, `slots` is meant for that."""
    if not settings.target_address.is_local:
        fields = {name: Settings.model_fields[name] for name in ("target", "target_name", "account", "slots")}
        defaults = {name: field.get_default(call_default_factory=True) for name, field in fields.items()}
        settings = settings.model_copy(update=defaults)
    # A lower `--jobs` limits only its own run.
    return settings.model_copy(update={"slots": max(settings.slots, min_slots)})


def load_worker_settings(session: LocalServerSession, target: str | None = None) -> Settings:
    """Return the settings with which a command does the work of a local server's workers, or of those of a target.

    Raises:
        InvalidRequestError: If the server has no such target.
    """
    assert session.state_dir is not None
    os.environ.update(session.configuration.variables)
    settings = load_local_settings(None, session.state_dir)
    if not target or target == LOCAL_TARGET:
        return get_local_settings(settings)
    if (values := read_target(settings.state, target)) is None:
        raise InvalidRequestError(f"{settings.state} has no settings of the target {target}; run the workflow again")
    return settings.replace_target_settings(values)


def read_target(state_dir: Path, name: str) -> dict[str, Any] | None:
    """Return the stored settings of a target's workers, unless they are missing or damaged."""
    try:
        return dict(json.loads((state_dir / TARGETS_DIR / f"{name}.json").read_bytes()))
    except (OSError, ValueError):
        return None
