"""The stack's init container: generates the secrets, and gives each service its own in a separate volume.

Each random value is generated once, and stored in one file of the volume `init`, which no other container mounts. The
services' files are derived from those values at every start. An interrupted start or a deleted service volume therefore
never leaves two services with different passwords.

The services' files are world-readable, because each image runs as another user. On the host, only the Docker
daemon can enter the volumes.
"""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

import certifi
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from warrener.broker.permissions import BrokerPermissions, BrokerUser
from warrener.messages.signing import create_keys
from warrener_services.cli.broker_users import build_installation_definitions, generate_broker_users

_VALID = timedelta(days=3650)
_KEYS = ("submit.key", "claims.key", "dispatch.key", "dispatch.pub", "gossip.key")
FILES_BY_VOLUME = {
    "broker": ("rabbitmq.conf", "broker-definitions.json", "broker-admin"),
    "database": ("database-password",),
    "mail": ("mail.pem",),
    "scheduler": ("broker-scheduler", "store", "submit.key", "claims.key", "dispatch.key", "dispatch.pub"),
    "gateway": ("broker-gateway", "store", "token"),
    "gossip": ("broker-gossip", "store", "gossip.key", "dispatch.key", "dispatch.pub", "mail-ca.crt", "mail-password"),
    "worker": ("broker-worker", "dispatch.pub", "gossip.key"),
    "cli": ("token",),
    "orchestrator": ("broker-orchestrator", "submit.key"),
}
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


def write_secrets(root: Path, environ: Mapping[str, str]) -> None:
    """Fill the volumes that are mounted below `root`. `environ` has the mail settings of `.env`."""
    originals = root / "init"
    create_keys(originals)
    database_password = _read_or_create(originals / "database-password")
    mail_pem = _read_or_create(originals / "mail.pem", _make_certificate)
    if environ.get("STACK_MAIL_SERVERS"):
        mail_ca = environ.get("STACK_MAIL_CA", "")
    else:
        mail_ca = mail_pem[mail_pem.index("-----BEGIN CERTIFICATE") :]
    contents = {
        **{name: (originals / name).read_text() for name in _KEYS},
        **_make_broker_files(originals),
        "database-password": database_password,
        "store": f"postgresql://warrener:{database_password}@database:5432/warrener",
        "token": _read_or_create(originals / "token"),
        "mail.pem": mail_pem,
        "mail-ca.crt": f"{certifi.contents()}\n{mail_ca}",
        "mail-password": environ.get("STACK_MAIL_PASSWORD", ""),
    }
    for volume, names in FILES_BY_VOLUME.items():
        (root / volume).mkdir(exist_ok=True)
        for name in names:
            _write_atomically(root / volume / name, contents[name] + "\n")


def _make_broker_files(originals: Path) -> dict[str, str]:
    """Return RabbitMQ's configuration and the URL of each of its users, by file name."""
    users = generate_broker_users()
    users["orchestrator"] = BrokerUser("orchestrator", "", _ORCHESTRATOR_PERMISSIONS)
    users["admin"] = BrokerUser("admin", "", BrokerPermissions(".*", ".*", ".*"))
    users = {key: user._replace(password=_read_or_create(originals / f"broker-{key}")) for key, user in users.items()}
    definitions = build_installation_definitions("warrener", list(users.values()))
    definitions["users"][-1]["tags"] = ["administrator"]  # For the management interface.
    urls = {f"broker-{key}": f"amqp://{user.name}:{user.password}@broker:5672/warrener" for key, user in users.items()}
    return urls | {"rabbitmq.conf": BROKER_CONF, "broker-definitions.json": json.dumps(definitions, indent=2)}


def _read_or_create(path: Path, generate: Callable[[], str] = secrets.token_hex) -> str:
    if not path.exists():
        _write_atomically(path, generate())
    return path.read_text()


def _write_atomically(path: Path, content: str) -> None:
    draft = path.with_name(f".{path.name}")
    with draft.open("w") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    draft.chmod(0o644)
    draft.replace(path)


def _make_certificate(host: str = "mail") -> str:
    """Return a private key, followed by its self-signed certificate, in PEM format."""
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
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(private, None)
    )
    key = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return (key + certificate.public_bytes(Encoding.PEM)).decode()


if __name__ == "__main__":
    write_secrets(Path("/secrets"), os.environ)
    print("The secrets are ready. Once the stack has started, `docker compose logs cli` shows how to use it.")
