"""Create the secrets of a Compose stack once, in a directory that only its owner can enter.

The files themselves are world-readable (0444), because Compose mounts them unchanged and the containers run as users
whose IDs differ between images. On the host, the directory's mode (0700) keeps other users out.
"""

from __future__ import annotations

import json
import os
import secrets
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from warrener.broker.permissions import BrokerPermissions, BrokerUser
from warrener.messages.signing import create_keys
from warrener_services.cli.broker_users import build_installation_definitions, generate_broker_users

_VALID = timedelta(days=3650)
KEYS = {"submit.key", "claims.key", "dispatch.key", "dispatch.pub", "gossip.key"}
BROKER_CONF = """\
load_definitions = /run/secrets/broker-definitions.json
disk_free_limit.absolute = 1GB
vm_memory_high_watermark.absolute = 600MB
"""
"""The RabbitMQ configuration.

The memory watermark is below the container's limit, so that RabbitMQ blocks publishers before the kernel kills it. The
definitions, with the virtual host and its users, are imported at every start.
"""
_ORCHESTRATOR_QUEUES = r"submissions|(replies|events)\..*"
_ORCHESTRATOR_PERMISSIONS = BrokerPermissions(
    configure=f"^({_ORCHESTRATOR_QUEUES})$",
    write=rf"^({_ORCHESTRATOR_QUEUES}|warrener\.reports)$",
    read=r"^((replies|events)\..*|warrener\.(events|reports))$",
)


def make_secrets(directory: Path) -> list[str]:
    """Create the missing secrets, and return their names. Existing secrets are kept."""
    directory.mkdir(parents=True, exist_ok=True)
    directory.chmod(0o700)
    before = {path.name for path in directory.iterdir()}
    _make_keys(directory)
    of_database = _make_password()
    # Files that share a password are written together. If one of them was deleted, the whole group is recreated.
    _write_all(directory, _make_broker_files())
    _write_all(
        directory,
        {
            "store": f"postgresql://warrener:{of_database}@database:5432/warrener",
            "database-password": of_database,
        },
    )
    _write_all(directory, {"token": _make_password()})
    _write_all(directory, _make_certificate("mail"))
    for path in directory.iterdir():
        path.chmod(0o444)
    return sorted({path.name for path in directory.iterdir()} - before)


def _make_broker_files() -> dict[str, str]:
    """Return RabbitMQ's configuration and the URL of each of its users, by file name."""
    users = generate_broker_users()
    users["orchestrator"] = BrokerUser("orchestrator", _make_password(), _ORCHESTRATOR_PERMISSIONS)
    users["admin"] = BrokerUser("admin", _make_password(), BrokerPermissions(".*", ".*", ".*"))
    definitions = build_installation_definitions("warrener", list(users.values()))
    definitions["users"][-1]["tags"] = ["administrator"]  # For the management interface. No container gets this user.
    urls = {f"broker-{key}": f"amqp://{user.name}:{user.password}@broker:5672/warrener" for key, user in users.items()}
    return urls | {"broker.conf": BROKER_CONF, "broker-definitions.json": json.dumps(definitions, indent=2)}


def _make_keys(directory: Path) -> None:
    if any(not (directory / name).exists() for name in KEYS):
        for path in directory.glob("*.key"):
            path.chmod(0o600)  # Keys with wider permissions are rejected.
        create_keys(directory)


def _write_all(directory: Path, contents: dict[str, str]) -> None:
    if all((directory / name).is_file() for name in contents):
        return
    for name, content in contents.items():
        draft = directory / f".{name}.{os.getpid()}"
        draft.write_text(content.rstrip("\n") + "\n")
        draft.replace(directory / name)


def _make_certificate(host: str) -> dict[str, str]:
    """Return a self-signed certificate and its private key, by file name: `HOST.crt` and `HOST.pem`."""
    private = Ed25519PrivateKey.generate()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host)])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(private.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + _VALID)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(private, None)
    )
    key = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return {f"{host}.crt": certificate.public_bytes(Encoding.PEM).decode(), f"{host}.pem": key.decode()}


def _make_password() -> str:
    return secrets.token_hex(32)
