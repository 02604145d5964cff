"""Applies an installation file on the server: the database, the broker, the services, the objects and the pools."""

from __future__ import annotations

import asyncio
import json
import secrets
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import TypeVar
from urllib.parse import urlsplit

from cryptography import x509
from pydantic import BaseModel, ValidationError

from warrener.api.admin import ApplyRequest, ApplyResponse, ObjectChange
from warrener.api.installation import SERVER_HOST, PoolHostsDefinition, ServerDefinition
from warrener.api.pools import PoolDefinition
from warrener.api.users import ProjectSections
from warrener.broker.permissions import SERVICE_PERMISSIONS, BrokerUser, get_pool_permissions
from warrener.client.sync_client import Client
from warrener.config.dynamic import get_retentions
from warrener.config.settings import Settings
from warrener.core.errors import (
    InvalidRequestError,
    InvalidSettingsError,
    InvalidWorkflowError,
    UnauthenticatedError,
    UnavailableError,
    WarrenerError,
)
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import convert_validation_error, format_problems
from warrener.messages.signing import create_keys
from warrener.model.pools import DEFAULT_POOL, parse_pool_user
from warrener.plugins import require_extra
from warrener_services.cli.broker_users import build_installation_definitions
from warrener_services.cli.formatting.terminal import print_stderr
from warrener_services.cli.input_parsing import read_mapping
from warrener_services.cli.installation import units as layout
from warrener_services.cli.installation.host import (
    WORKER_PACKAGES,
    HostUpdate,
    can_jobs_read,
    compute_digest,
    lock_host,
    run,
    wait_for,
    write_file,
)
from warrener_services.cli.installation.units import HostFile, Installation, JoinDefinition
from warrener_services.control_plane.db import migrations
from warrener_services.control_plane.db.rows.pools import PoolRow
from warrener_services.control_plane.db.store import open_store

M = TypeVar("M", bound=BaseModel)

SERVER_PACKAGES = {"psql": "postgresql", "rabbitmqctl": "rabbitmq-server", "nginx": "nginx", **WORKER_PACKAGES}
_CREATE_DATABASE = r"""
SELECT 'CREATE USER ' || name FROM unnest(ARRAY['warrener', 'root']) AS name WHERE to_regrole(name) IS NULL \gexec
SELECT 'CREATE DATABASE warrener OWNER warrener ENCODING UTF8 TEMPLATE template0'
    WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = 'warrener') \gexec
GRANT warrener TO root;
ALTER ROLE root IN DATABASE warrener SET role = warrener;
"""


def apply_to_host(
    text: str, file: Mapping[str, Json], project: str | None, approve: Callable[[ApplyResponse], bool]
) -> None:
    """Apply an installation file or a join file to this host.

    Args:
        text: The file as it was written.
        file: Its content.
        project: The project of its sources and subscriptions.
        approve: Is called with the differences before anything changes, and returns whether to apply them.

    Raises:
        InvalidWorkflowError: If the file is invalid. Each problem starts with its path in the file.
    """
    plan = HostUpdate(is_dry_run=True)
    if "join" in file:
        join = _parse(JoinDefinition, file["join"], "join")
        with lock_host(WORKER_PACKAGES):
            plan.join(join)
            if approve(ApplyResponse(changes=plan.changes)):
                HostUpdate().join(join)
        return
    with lock_host(SERVER_PACKAGES):
        installation = load_installation(file)
        _check_certificate_name(installation)
        _check_secret_files(installation.server)
        with Client(layout.GATEWAY_URL, token=installation.token, project=project) as client:
            objects = dict(file)
            objects["pools"] = {name: {"projects": [name]} for name in installation.pools} | (file.get("pools") or {})
            try:
                preview = client.apply(objects, prune=True, dry_run=True)
            except (UnavailableError, UnauthenticatedError):
                if layout.APPLIED_FILE.exists():
                    print_stderr("note: the gateway cannot be asked, so existing objects are shown as new.")
                preview = asyncio.run(_apply_to_empty_database(objects))

            def apply_objects() -> None:
                client.apply(objects, prune=True)
                write_file(layout.APPLIED_FILE, HostFile(text, "root"))

            update_server(plan, installation)
            changes = [*preview.changes, *plan.changes, *_find_shortened(installation)]
            if approve(ApplyResponse(changes=changes, omitted=preview.omitted)):
                update_server(HostUpdate(), installation, apply_objects)


def _find_shortened(installation: Installation) -> list[ObjectChange]:
    """Return the retentions of the server's and the pools' own settings that are shorter than in the applied file."""

    def list_retentions(server: ServerDefinition, pools: Mapping[str, PoolHostsDefinition]) -> dict[str, float]:
        found: dict[str, float] = {"server.backups.keep": server.backups.keep}
        sections = {"server": server.settings} | {f"pools.{name}": pool.settings for name, pool in pools.items()}
        for section, texts in sections.items():
            settings = Settings.model_validate({name: texts[name] for name in texts.keys() & Settings.model_fields})
            found |= {f"{section}.{name}": kept.total_seconds() for name, kept in get_retentions(settings).items()}
        return found

    try:
        applied = read_applied_file()
        before = list_retentions(_parse(ServerDefinition, applied["server"]), _list_pools(applied))
    except (WarrenerError, OSError):  # No file has been applied, or an upgrade has removed one of its settings.
        return []
    return [
        ObjectChange(object=name, outcome="changed", differences=["less is kept than before"], is_loss=True)
        for name, kept in list_retentions(installation.server, installation.pools).items()
        if kept < before.get(name, 0)
    ]


def apply_pool_change(pool: str, new_user: str | None) -> list[ObjectChange]:
    """Update the broker, the workers and the join files after a pool has been rotated or revoked."""
    with lock_host(SERVER_PACKAGES):
        update = HostUpdate()
        installation = load_installation(read_applied_file())
        update_server(update, installation)
    if new_user and not (pool in installation.pools and installation.pools[pool].hosts):
        url = installation.get_broker_url(new_user, is_local=False)
        update.record(f"pool/{pool}", "changed", [f"start its workers with WARRENER_BROKER={url}"])
    return update.changes


def read_applied_file(path: Path = layout.APPLIED_FILE) -> Mapping[str, Json]:
    """Return the content of the installation file that was applied last."""
    return read_mapping(str(path))


def load_installation(file: Mapping[str, Json], keys_dir: Path = layout.KEYS_DIR) -> Installation:
    """Validate the host's part of a file, and read the files that it names. Missing keys are generated, not stored."""
    server = _parse(ServerDefinition, file["server"], "server")
    inputs = {}
    problems = []
    for location, path in layout.list_input_files(server).items():
        try:
            inputs[path] = Path(path).read_text()
        except (OSError, ValueError) as error:
            problems.append(
                f"server.{'.'.join(location)}: cannot read {path}: {getattr(error, 'strerror', 'not text')}"
            )
    if server.tls is None or not server.url.startswith("https:"):
        problems.append("server: write a url with https://, and add tls: {certificate: FILE, key: FILE}")
    elif not problems:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(server.tls.certificate, server.tls.key, "")
        except ssl.SSLError:
            problems.append("server.tls: expected a certificate and its unencrypted key, both in PEM format")
    pools = _list_pools(file)
    listed = file.get("pools") or {}
    problems += (
        f"{'pools' if name in listed else 'projects'}.{name}: this name is too long for a Unix user; "
        f"use a pool whose name has at most {layout.MAX_POOL_NAME_CHARS} characters"
        for name in pools
        if len(name) > layout.MAX_POOL_NAME_CHARS
    )
    if problems:
        raise InvalidWorkflowError(problems)
    with TemporaryDirectory() as scratch:
        create_keys(Path(scratch))
        keys = {path.name: path.read_text() for path in Path(scratch).iterdir()}
    keys[layout.PASSWORDS_KEY] = secrets.token_hex(32)
    stored = {name: (keys_dir / name).read_text() for name in keys if (keys_dir / name).exists()}
    if stored and (missing := keys.keys() - stored.keys() - {layout.PASSWORDS_KEY}):
        raise InvalidRequestError(
            f"{keys_dir / min(missing)} is missing; copy it from a backup, or run: warrener admin keys {keys_dir}"
        )
    return Installation(server, pools, keys | stored, inputs)


def _check_certificate_name(installation: Installation) -> None:
    """Reject a certificate for other names than the server's, which no user or worker host would accept."""
    tls = installation.server.tls
    host = urlsplit(installation.server.url).hostname or ""
    with suppress(x509.ExtensionNotFound, ValueError):  # OpenSSL may still accept such a certificate.
        certificate = x509.load_pem_x509_certificate(installation.inputs[tls.certificate].encode() if tls else b"")
        extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        names = [str(name.value).lower() for name in extension.value]
        if host not in names and f"*.{host.partition('.')[2]}" not in names:
            raise InvalidWorkflowError([f"server.url: the certificate is for {', '.join(names)}, but not for {host}"])


def _check_secret_files(server: ServerDefinition) -> None:
    """Reject a secret that jobs can read. The services get private copies, but a sandbox shows the original."""
    problems = [
        f"server.{'.'.join(location)}: jobs can read {path}; run: chown root: {path} && chmod 600 {path}"
        for location, path in layout.list_input_files(server).items()
        if location not in layout.PUBLIC_INPUT_FILES and can_jobs_read(Path(path))
    ]
    if problems:
        raise InvalidWorkflowError(problems)


def _list_pools(file: Mapping[str, Json]) -> dict[str, PoolDefinition]:
    """Return the file's pools, and one for each project that none of them serves."""
    sections = _parse(ProjectSections, {name: file[name] for name in ProjectSections.model_fields if file.get(name)})
    own = {
        name: PoolDefinition(projects=[name])
        for name in sections.projects
        if not any(pool.projects is None or name in pool.projects for pool in sections.pools.values())
    }
    if taken := sorted(own.keys() & sections.pools.keys()):
        raise InvalidWorkflowError([f"projects.{name}: no pool serves it; list it in a pool" for name in taken])
    return own | sections.pools


def _parse(model: type[M], content: Json, *path: str) -> M:
    try:
        return model.model_validate(content)
    except ValidationError as error:
        problems = (problem for problem, _ in convert_validation_error(error, model, path))
        raise InvalidWorkflowError(format_problems(problems)) from None


async def _apply_to_empty_database(objects: dict[str, Json]) -> ApplyResponse:
    """Validate the objects as the gateway would, while there is none."""
    from warrener.broker.factory import open_broker
    from warrener.core.clock import DatabaseSyncedClock, SystemClock
    from warrener_services.gateway.context import GatewayContext
    from warrener_services.gateway.kinds.apply import apply_file

    with TemporaryDirectory() as scratch:
        async with open_store(f"sqlite:///{scratch}/db") as store, open_broker("memory://", name="apply") as broker:
            await store.migrate(shards=1)
            clock = DatabaseSyncedClock(SystemClock(), store.now)
            gateway = GatewayContext(store, broker, clock, Random(), "apply", shards=1)  # noqa: S311
            gateway.secrets = layout.STATE_DIR / "services/secrets"
            return await apply_file(gateway, ApplyRequest(file=objects, prune=True, dry_run=True))


def update_server(
    update: HostUpdate, installation: Installation, apply_objects: Callable[[], None] = lambda: None
) -> None:
    """Bring the server up to date. `apply_objects` is called when the gateway runs, before any pool is changed."""
    update.update_pools(update_services(update, installation, apply_objects))


def update_services(
    update: HostUpdate, installation: Installation, apply_objects: Callable[[], None] = lambda: None
) -> JoinDefinition:
    """Do what `update_server` does, except for starting the workers. Return the pools that the server should run."""
    require_extra("postgresql", "a shared installation", "asyncpg")  # Check this before changing anything.
    broker, services, files = layout.build_server_units(installation)
    if not update.is_dry_run:
        layout.CONFIG_DIR.mkdir(exist_ok=True)
        layout.KEYS_DIR.mkdir(mode=0o700, exist_ok=True)
    update.update_files({layout.KEYS_DIR / name: HostFile(text, "root") for name, text in installation.keys.items()})
    try:
        pool_users = _read_pool_users(installation)
    except UnavailableError:
        pool_users = {name: PoolRow(name).users for name in installation.pools}
        if update.record("database/warrener", "changed" if layout.APPLIED_FILE.exists() else "created"):
            create_database()
            pool_users = _read_pool_users(installation)
    update.update_files(files)
    update.update_units([broker])
    _update_broker_users(update, installation, pool_users)
    update.disable_packaged_agent()
    update.update_units(services)
    if not update.is_dry_run:
        wait_for(["warrener-gateway"], lambda _: _is_gateway_ready(installation))
        apply_objects()
        if (current := _read_pool_users(installation)) != pool_users:
            pool_users = current
            _update_broker_users(update, installation, pool_users)
    # A host that has lost its last pool keeps a join file, with which it stops its workers.
    hosts = {host for pool in installation.pools.values() for host in pool.hosts} - {SERVER_HOST}
    for host in sorted(hosts | {path.stem for path in layout.HOSTS_DIR.glob("*.yaml")}):
        text = json.dumps(
            {"join": layout.build_join(installation, host, pool_users).model_dump()}, indent=2, sort_keys=True
        )
        path = layout.HOSTS_DIR / f"{host}.yaml"
        hint = f"next, run: ssh root@{host} warrener admin apply - < {path}"
        update.update_files({path: HostFile(text, "root")}, hint)
    return layout.build_join(installation, SERVER_HOST, pool_users)


def create_database() -> None:
    """Create the database and its users unless they exist. They are Unix users, and have no passwords."""
    run("systemctl", "enable", "--now", "postgresql")
    run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", user="postgres", input=_CREATE_DATABASE)


def _read_pool_users(installation: Installation) -> dict[str, list[str]]:
    """Return the broker users of the pools that are active, or that the file will create."""

    async def read() -> dict[str, PoolRow]:
        async with open_store(layout.ROOT_STORE_URL) as store:
            if not (revision := await store.read_raw(migrations.read_revision)):
                return {}
            if revision < migrations.get_newest_revision():
                raise InvalidSettingsError(
                    "the database must first be migrated for this version of Warrener; "
                    "run: systemctl stop 'warrener-*' && warrener admin migrate"
                )
            return (await store.read(lambda tx: tx.pools.load())).rows

    rows = {name: PoolRow(name) for name in installation.pools} | asyncio.run(read())
    if DEFAULT_POOL in rows.keys() - installation.pools.keys() and rows[DEFAULT_POOL].user_number == 1:
        del rows[DEFAULT_POOL]  # Nobody has asked for its password.
    return {name: row.users for name, row in rows.items() if row.revoked_at is None}


def _update_broker_users(update: HostUpdate, installation: Installation, pool_users: Mapping[str, list[str]]) -> None:
    """Create the users of services and pools, and delete `guest` and retired pool users. Others are left alone."""
    wanted = {f"warrener-{service}": SERVICE_PERMISSIONS[service] for service in layout.SERVICES}
    wanted |= {user: get_pool_permissions(pool) for pool, users in pool_users.items() for user in users}
    users = [BrokerUser(name, installation.derive_password(name), wanted[name]) for name in sorted(wanted)]
    try:
        found = {row["user"] for row in json.loads(run("rabbitmqctl", "list_users", "--formatter=json"))}
    except UnavailableError:
        if not update.is_dry_run:
            raise
        found = set()  # In a dry run, the broker may not have been started yet.
    retired = sorted(name for name in found - wanted.keys() if name == "guest" or parse_pool_user(name))
    lines = [f"+ {name}" for name in sorted(wanted.keys() - found)] + [f"- {name}" for name in retired]
    stamp = layout.UNITS_DIR / "rabbitmq-server/imported"
    digest = compute_digest(users)
    if (lines or not stamp.exists() or stamp.read_text() != digest) and update.record("broker/users", "changed", lines):
        _import_definitions(build_installation_definitions(layout.VHOST, users))
        for name in retired:
            run("rabbitmqctl", "delete_user", name)
        write_file(stamp, HostFile(digest, "root"))


def _import_definitions(definitions: Json) -> None:
    """Pass definitions to the broker in a temporary file, because RabbitMQ 4.0 hangs if it reads standard input."""
    path = layout.UNITS_DIR / "rabbitmq-server/definitions.json"
    try:
        write_file(path, HostFile(json.dumps(definitions), "rabbitmq"))  # rabbitmqctl switches to this user.
        run("rabbitmqctl", "import_definitions", path)
    finally:
        path.unlink(missing_ok=True)


def _is_gateway_ready(installation: Installation) -> bool:
    with suppress(UnavailableError), Client(layout.GATEWAY_URL, token=installation.token) as client:
        client.apply({}, dry_run=True)
        return True
    return False
