"""Private OpenID Connect providers on 127.0.0.1: Glewlwyd, which has a login page, and Vault."""

from __future__ import annotations

import secrets
import shutil
import sqlite3
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx

from tests.support.servers.process import HOST, ManagedProcess, find_free_port, is_listening

GLEWLWYD = Path(__file__).parents[3] / ".warrener/glewlwyd/usr"
VAULT = Path(__file__).parents[3] / ".warrener/oidc/bin/vault"
PASSWORD = "password-of-every-test-user"


class OidcServer(ABC):
    """An identity provider, which keeps its data and its log in `directory`."""

    issuer_path: str
    scheme = "http"

    def __init__(self, directory: Path) -> None:
        self.directory, self.port = directory, find_free_port()
        self.url = f"{self.scheme}://{HOST}:{self.port}"
        self.issuer = self.url + self.issuer_path
        self.process: ManagedProcess | None = None
        self._admin = self._connect()

    @abstractmethod
    def start(self) -> None:
        """Start and configure the server."""

    def stop(self) -> None:
        self._admin.close()
        if self.process is not None:
            self.process.kill()

    @abstractmethod
    def register_client(self, public_url: str) -> dict[str, str]:
        """Register a gateway, and return its settings."""

    @abstractmethod
    def set_user(self, login: str, *, name: str = "", groups: Sequence[str] = ()) -> None:
        """Create or change a user. `name` is the claim `preferred_username`, which is the login by default."""

    @abstractmethod
    def authorize(self, url: str, login: str) -> str:
        """Log in at an authorization URL without a browser, and return the URL to which the provider redirects."""

    def _connect(self) -> httpx.Client:
        return httpx.Client(base_url=self.url, verify=False, trust_env=False, timeout=60)

    def _call(self, method: str, path: str, body: object = None) -> Any:
        response = self._admin.request(method, path, json=body)
        assert response.is_success, f"{method} {path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    def _build_settings(self, client_id: str, secret: str, scopes: str) -> dict[str, str]:
        return {
            "oidc_issuer": self.issuer,
            "oidc_client_id": client_id,
            "oidc_client_secret": secret,
            "oidc_scopes": scopes,
        }


class GlewlwydServer(OidcServer):
    """Debian's Glewlwyd. Tests can sign their own ID tokens with its `key`."""

    issuer_path = "/api/oidc"

    def start(self) -> None:
        program = GLEWLWYD / "bin/glewlwyd"
        self.process = ManagedProcess.start(
            "glewlwyd", [program, "-c", self._write_files()], log=self.directory / "glewlwyd.log"
        )
        self.process.wait_until(lambda: is_listening(self.port))
        self._log_in_as_admin()
        users = self._call("GET", "/api/mod/user/database")
        users["parameters"]["pbkdf2-iterations"] = 1
        users["parameters"]["data-format"] |= {
            name: {"multiple": name == "groups", "read": True, "write": True, "profile-read": True}
            for name in ("groups", "preferred_username")
        }
        self._call("PUT", "/api/mod/user/database", users)
        self._call("PUT", "/api/mod/user/database/reset")
        self._enable_oidc()

    def register_client(self, public_url: str) -> dict[str, str]:
        self._log_in_as_admin()
        client_id, secret = f"warrener-{secrets.token_hex(4)}", secrets.token_hex(16)
        client = {
            "client_id": client_id, "name": "Warrener", "confidential": True, "client_secret": secret, "enabled": True,
            "redirect_uri": [f"{public_url}/login/oidc/callback"], "scope": [], "authorization_type": ["code"],
            "token_endpoint_auth_method": ["client_secret_basic"],
        }  # fmt: skip
        self._call("POST", "/api/client/", client)
        return self._build_settings(client_id, secret, "openid")

    def set_user(self, login: str, *, name: str = "", groups: Sequence[str] = ()) -> None:
        self._log_in_as_admin()
        user = {"username": login, "password": PASSWORD, "scope": ["openid", "g_profile"], "enabled": True}
        user |= {"preferred_username": name or login, "groups": [*groups]}
        if self._admin.get(f"/api/user/{login}").is_success:
            self._call("PUT", f"/api/user/{login}", user)
        else:
            self._call("POST", "/api/user/", user)

    def authorize(self, url: str, login: str) -> str:
        with self._connect() as http:
            http.post("/api/auth/", json={"username": login, "password": PASSWORD}).raise_for_status()
            client_id = httpx.URL(url).params["client_id"]
            http.put(f"/api/auth/grant/{client_id}", json={"scope": "openid"}).raise_for_status()
            return http.get(f"{url}&g_continue").headers["location"]

    def _log_in_as_admin(self) -> None:
        """Start a new session. It permits changes for only ten minutes, and the server outlasts that."""
        self._admin.cookies.clear()
        self._call("POST", "/api/auth/", {"username": "admin", "password": "password"})  # The package's defaults.

    def _write_files(self) -> Path:
        """Create the database and the login page, and return the path of the configuration file."""
        with closing(sqlite3.connect(self.directory / "glewlwyd.db")) as database:
            schema = (GLEWLWYD / "share/dbconfig-common/data/glewlwyd/install/sqlite3").read_text()
            database.executescript(f"PRAGMA synchronous = OFF; {schema}")
        # The copy resolves the package's symbolic links. The one to `config.json` does not lead to a file.
        pages = self.directory / "webapp"
        shutil.copytree("/usr/share/glewlwyd/webapp", pages, ignore=shutil.ignore_patterns("config.json", "fonts"))
        shutil.copy("/usr/share/glewlwyd/templates/config.json", pages)
        (self.directory / "middleware").mkdir()
        types = {"html": "text/html", "css": "text/css", "js": "text/javascript", "json": "application/json"}
        mime_types = ", ".join(f'{{extension=".{name}"; mime_type="{value}";}}' for name, value in types.items())
        file = self.directory / "glewlwyd.conf"
        file.write_text(f"""
            port={self.port}
            bind_address="{HOST}"
            external_url="{self.url}"
            api_prefix="api"
            cookie_secure=0
            login_url="login.html"
            log_mode="console"
            static_files_path="{pages}/"
            static_files_mime_types=({mime_types})
            user_module_path="{GLEWLWYD}/lib/glewlwyd/user"
            client_module_path="{GLEWLWYD}/lib/glewlwyd/client"
            user_auth_scheme_module_path="{GLEWLWYD}/lib/glewlwyd/scheme"
            plugin_module_path="{GLEWLWYD}/lib/glewlwyd/plugin"
            user_middleware_module_path="{self.directory}/middleware"
            database={{type="sqlite3"; path="{self.directory}/glewlwyd.db";}}
        """)
        return file

    def _enable_oidc(self) -> None:
        from joserfc.jwk import RSAKey

        self.key = RSAKey.generate_key(2048)
        parameters = {
            "iss": self.issuer, "jwt-type": "rsa", "jwt-key-size": "256", "jwks-show": True,
            "key": self.key.as_pem(private=True).decode(), "cert": self.key.as_pem(private=False).decode(),
            "access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600,
            "allow-non-oidc": False, "pkce-allowed": True, "pkce-required": True, "allowed-scope": ["openid"],
            **{f"auth-type-{name}-enabled": True for name in ("code", "id-token", "refresh")},
            **{f"auth-type-{name}-enabled": False for name in ("token", "password", "client", "device")},
            "claims": [
                {"name": name, "user-property": name, "type": "string", "mandatory": True}
                for name in ("groups", "preferred_username")
            ],
        }  # fmt: skip
        plugin = {"module": "oidc", "name": "oidc", "display_name": "OIDC", "parameters": parameters}
        self._call("POST", "/api/mod/plugin/", plugin)


class VaultServer(OidcServer):
    """Vault in development mode. It uses HTTPS with a certificate authority of its own. This build has no pages."""

    scheme = "https"
    issuer_path = "/v1/identity/oidc/provider/test"

    @property
    def ca_file(self) -> Path:
        return self.directory / "vault-ca.pem"

    def start(self) -> None:
        token = self._admin.headers["X-Vault-Token"] = secrets.token_hex(16)
        config, log = self.directory / "vault.hcl", self.directory / "vault.log"
        config.write_text("disable_clustering = true\n")  # It would take a second port.
        command = [VAULT, "server", "-dev", "-dev-no-store-token", f"-config={config}"]
        command += ["-dev-tls", f"-dev-tls-cert-dir={self.directory}"]
        env = {"VAULT_DEV_ROOT_TOKEN_ID": token, "VAULT_DEV_LISTEN_ADDRESS": f"{HOST}:{self.port}"}
        self.process = ManagedProcess.start("vault", command, log=log, env=env)
        self.process.wait_until(lambda: "Root Token:" in log.read_text(), timeout_s=120)
        self._groups: dict[str, Sequence[str]] = {}
        self._call("POST", "/v1/sys/auth/userpass", {"type": "userpass"})
        templates = {
            "profile": '{"preferred_username": {{identity.entity.metadata.name}}}',
            "groups": '{"groups": {{identity.entity.groups.names}}}',
        }
        for scope, template in templates.items():
            self._call("POST", f"/v1/identity/oidc/scope/{scope}", {"template": template})
        provider = {"issuer": self.url, "allowed_client_ids": ["*"], "scopes_supported": [*templates]}
        self._call("POST", self.issuer_path, provider)

    def register_client(self, public_url: str) -> dict[str, str]:
        path = f"/v1/identity/oidc/client/{secrets.token_hex(4)}"
        self._call("POST", path, {"redirect_uris": [f"{public_url}/login/oidc/callback"], "assignments": ["allow_all"]})
        client = self._call("GET", path)["data"]
        return self._build_settings(client["client_id"], client["client_secret"], "profile,groups")

    def set_user(self, login: str, *, name: str = "", groups: Sequence[str] = ()) -> None:
        self._call("POST", f"/v1/auth/userpass/users/{login}", {"password": PASSWORD})
        entity = self._log_in(login)["entity_id"]
        self._call("POST", f"/v1/identity/entity/id/{entity}", {"metadata": {"name": name or login}})
        affected = {*self._groups.get(entity, ()), *groups}
        self._groups[entity] = groups
        for group in affected:
            members = [member for member, names in self._groups.items() if group in names]
            self._call("POST", f"/v1/identity/group/name/{group}", {"member_entity_ids": members})

    def authorize(self, url: str, login: str) -> str:
        query, headers = httpx.URL(url).params, {"X-Vault-Token": self._log_in(login)["client_token"]}
        response = self._admin.get(f"{self.issuer}/authorize", params=query, headers=headers)
        return str(httpx.URL(query["redirect_uri"], params=response.json()))

    def rotate_key(self) -> None:
        """Sign further ID tokens with a new key."""
        self._call("POST", "/v1/identity/oidc/key/default/rotate")

    def _log_in(self, login: str) -> Any:
        return self._call("POST", f"/v1/auth/userpass/login/{login}", {"password": PASSWORD})["auth"]
