"""The stack's init container: generates the secrets, and gives each service its own in a separate volume.

Each random value is generated once, and stored in one file of the volume `init`, which no running service mounts. The
services' files are derived from those values at every start. An interrupted start or a deleted service volume therefore
never leaves two services with different passwords.

The services' files are world-readable, because each image runs as another user. On the host, only the Docker
daemon can enter the volumes.
"""

from __future__ import annotations

import json
import os
import secrets
import stat
import sys
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

import certifi
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from warrener.api.installation import PoolHostsDefinition, ServerDefinition
from warrener.api.users import ProjectSections
from warrener.broker.permissions import CLIENT_PERMISSIONS, UNRESTRICTED, BrokerUser
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.validation_messages import ValidationProblem, format_problems
from warrener.messages.signing import create_keys
from warrener.workflows.spec.base import validate_model
from warrener.workflows.yaml_reader import build_locator, parse_yaml
from warrener_services.cli.broker_users import build_installation_definitions, generate_broker_users

_VALID = timedelta(days=3650)
_KEYS = ("submit.key", "claims.key", "dispatch.key", "dispatch.pub", "gossip.key")
_CONFIG = "warrener/warrener.toml"
_MAIL_CATCHER = {
    "mail_servers": "smtp://mail:1025",
    "mail_from": "warrener@stack.example",
    "mail_to": "admin@stack.example",
}
_UNSUPPORTED = {
    ("server", "tls"): "the stack serves only HTTP on 127.0.0.1; remove this, and put your own proxy in front of it",
    ("server", "mail", "password_file"): "the stack cannot read this file; set STACK_MAIL_PASSWORD in .env instead",
    ("server", "backups", "directory"): "the stack cannot mount this directory; set STACK_BACKUPS in .env instead",
}
FILES_BY_VOLUME = {
    "broker": ("rabbitmq.conf", "broker-definitions.json", "login"),
    "database": ("database-password",),
    "mail": ("mail.pem",),
    "scheduler": (_CONFIG, "broker-scheduler", "store", "submit.key", "claims.key", "dispatch.key", "dispatch.pub"),
    "gateway": (_CONFIG, "broker-gateway", "store", "token"),
    "gossip": (
        _CONFIG,
        "broker-gossip",
        "store",
        "gossip.key",
        "dispatch.key",
        "dispatch.pub",
        "mail-ca.crt",
        "mail-password",
    ),
    "worker": ("broker-worker", "dispatch.pub", "gossip.key"),
    "cli": (_CONFIG, "token", "url"),
    "orchestrator": ("broker-orchestrator", "submit.key"),
    "backup": ("store", "originals.json", "installation.yaml", "backups.json"),
}
BROKER_CONF = """\
load_definitions = /run/secrets/broker-definitions.json
disk_free_limit.absolute = 200MB
vm_memory_high_watermark.absolute = 600MB
log.console.level = warning
"""
"""The RabbitMQ configuration.

The memory watermark is below the container's limit, so that RabbitMQ blocks publishers before the kernel kills it. The
disk limit is far below the reserve that workers keep free, so that a job is stopped before publishers are blocked. The
definitions, with the virtual host and its users, are imported at every start.
"""


def write_secrets(root: Path, environ: Mapping[str, str], installation: str = "{}") -> None:
    """Fill the volumes that are mounted below `root`.

    Args:
        root: The parent of the volumes.
        environ: The settings of `.env`.
        installation: The text of the installation file.

    Raises:
        InvalidWorkflowError: If that file is invalid. Nothing has been written then.
    """
    server, overrides = _parse_installation(installation, f"http://127.0.0.1:{environ.get('STACK_PORT', 8080)}")
    # Schedulers and the gateway have no Serf agent, so the section `settings` would not reach them at run time.
    settings = _MAIL_CATCHER | server.build_settings(has_mail=True) | overrides
    originals = root / "init"
    create_keys(originals)
    database_password = _read_or_create(originals / "database-password")
    mail_pem = _read_or_create(originals / "mail.pem", _make_certificate)
    if settings["mail_servers"] != _MAIL_CATCHER["mail_servers"]:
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
        _CONFIG: "\n".join(["[profiles.stack]", *(f"{key} = {json.dumps(text)}" for key, text in settings.items())]),
        "url": server.url,
        "installation.yaml": installation,
        "backups.json": server.backups.model_dump_json(),
    }
    # A restore keeps the password with which its database was initialized.
    backed_up = (path for path in sorted(originals.glob("[!.]*")) if path.name != "database-password")
    contents["originals.json"] = json.dumps({path.name: path.read_text() for path in backed_up})
    for volume, names in FILES_BY_VOLUME.items():
        for name in names:
            (root / volume / name).parent.mkdir(parents=True, exist_ok=True)
            _write_atomically(root / volume / name, contents[name] + "\n")


def _parse_installation(text: str, default_url: str) -> tuple[ServerDefinition, dict[str, str]]:
    """Return the sections `server` and `settings` of an installation file, and reject what the stack cannot honour."""
    file, lines = parse_yaml(text, "installation.yaml")
    if not isinstance(file, dict):
        raise InvalidWorkflowError(["installation.yaml: expected a mapping with sections such as projects:"])
    problems = [ValidationProblem(path, message) for path, message in _UNSUPPORTED.items() if path in lines]
    server = validate_model(ServerDefinition, file.get("server", {"url": default_url}), ("server",), problems)
    if isinstance(values := file.get("settings", {}), dict):
        values = {name: value.get("value") if isinstance(value, dict) else value for name, value in values.items()}
    overrides = validate_model(PoolHostsDefinition, {"settings": values}, (), problems)
    objects = {name: file[name] for name in ProjectSections.model_fields if name in file}
    if sections := validate_model(ProjectSections, objects, (), problems):
        message = "the stack starts no workers for a pool; remove it, or give it `hosts: []` and no settings"
        problems += (
            ValidationProblem(("pools", name), message)
            for name, pool in sections.pools.items()
            if pool.hosts or pool.settings
        )
    if problems or server is None or overrides is None:
        raise InvalidWorkflowError(format_problems(problems, build_locator("installation.yaml", lines)))
    return server, overrides.settings


def _make_broker_files(originals: Path) -> dict[str, str]:
    """Return RabbitMQ's configuration, the URL of each user, and the login for its management page, by file name."""
    users = generate_broker_users()
    users["orchestrator"] = BrokerUser("orchestrator", "", CLIENT_PERMISSIONS)
    users["admin"] = BrokerUser("admin", "", UNRESTRICTED)
    users = {key: user._replace(password=_read_or_create(originals / f"broker-{key}")) for key, user in users.items()}
    definitions = build_installation_definitions("warrener", list(users.values()))
    definitions["users"][-1]["tags"] = ["administrator"]  # For the management interface.
    urls = {f"broker-{key}": f"amqp://{user.name}:{user.password}@broker:5672/warrener" for key, user in users.items()}
    return urls | {
        "rabbitmq.conf": BROKER_CONF,
        "broker-definitions.json": json.dumps(definitions, indent=2),
        "login": f"Username: {users['admin'].name}\nPassword: {users['admin'].password}",
    }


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
    try:
        if not (source := Path("/installation.yaml")).is_file() or not source.stat().st_mode & stat.S_IROTH:
            sys.exit("STACK_INSTALLATION must name a file that everybody can read, such as ./installation.yaml")
        write_secrets(Path("/secrets"), os.environ, source.read_text())
    except InvalidWorkflowError as error:
        sys.exit("\n".join(error.problems))
    print("The secrets are ready. Once the stack has started, `docker compose logs cli` shows how to use it.")
