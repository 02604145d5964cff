"""Each setting of a kubeconfig takes effect, or is rejected by name."""

from __future__ import annotations

import json
import socket
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.support.forward_proxy import ForwardProxy, clear_proxy_variables, run_forward_proxy
from tests.support.mail_server import CertificateAuthority
from tests.support.web_server import FakeResponse, WebServer
from warrener_plugins.kubernetes.api import KubernetesApi
from warrener_plugins.kubernetes.errors import KubernetesError

VERSION = {"major": "1"}


class SocksProxy(ForwardProxy):
    """A SOCKS 5 proxy without authentication, which forwards every host name to 127.0.0.1."""

    def finish_request(self, request: Any, client_address: Any) -> None:
        request.recv(3, socket.MSG_WAITALL)
        request.sendall(b"\x05\x00")
        host = request.recv(request.recv(5, socket.MSG_WAITALL)[4], socket.MSG_WAITALL)
        port = int.from_bytes(request.recv(2, socket.MSG_WAITALL))
        self.requests.append(host.decode())
        with socket.create_connection(("127.0.0.1", port)) as server:
            request.sendall(b"\x05\x00\x00\x01" + bytes(6))
            self._relay(request, server)


@pytest.fixture
def web(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WebServer]:
    clear_proxy_variables(monkeypatch)
    with WebServer(CertificateAuthority(tmp_path).make_server_context("kubernetes.invalid")).serve() as server:
        server.pages["/version"] = FakeResponse(json.dumps(VERSION).encode())
        yield server


async def get_version(directory: Path, server: str, cluster: dict[str, Any], user: dict[str, Any] | None = None) -> Any:
    document = {
        "current-context": "lab",
        "contexts": [{"name": "lab", "context": {"cluster": "c", "user": "u", "extensions": [{"name": "minikube"}]}}],
        "clusters": [
            {"name": "c", "cluster": {"server": server, "certificate-authority": "ca.pem", **cluster}},
            {"name": "unused", "cluster": {"server": server, "future-setting": True}},
        ],
        "users": [{"name": "u", "user": user or {"token": "t", "as": ""}}],
    }
    (directory / "kubeconfig").write_text(json.dumps(document))
    api = KubernetesApi(str(directory / "kubeconfig"))
    try:
        return await api.request("GET", "/version")
    finally:
        await api.close()


async def test_certificate_is_checked_against_tls_server_name(web: WebServer, tmp_path: Path) -> None:
    server = web.url("", scheme="https")
    assert await get_version(tmp_path, server, {"tls-server-name": "kubernetes.invalid"}) == VERSION
    with pytest.raises(KubernetesError, match="certificate"):
        await get_version(tmp_path, server, {"tls-server-name": "other.invalid"})


async def test_proxy_url_replaces_the_variables(
    web: WebServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NO_PROXY", "*")
    server = web.url("", "api.invalid", "https")
    with run_forward_proxy() as proxy:
        proxy.login = b64encode(b"ada:hunter2")
        cluster = {"proxy-url": proxy.url.replace("//", "//ada:hunter2@"), "tls-server-name": "kubernetes.invalid"}
        assert await get_version(tmp_path, server, cluster) == VERSION
        assert proxy.requests == [f"CONNECT api.invalid:{web.port}"]
        proxy.login = b"another password"
        with pytest.raises(KubernetesError, match=f"407 .* went to {proxy.url}, the kubeconfig's proxy-url$"):
            await get_version(tmp_path, server, cluster)


async def test_proxy_url_may_be_socks(web: WebServer, tmp_path: Path) -> None:
    with SocksProxy() as proxy:
        Thread(target=proxy.handle_request, daemon=True).start()
        cluster = {"proxy-url": proxy.url.replace("http", "socks5")}
        assert await get_version(tmp_path, web.url("", "kubernetes.invalid", "https"), cluster) == VERSION
    assert proxy.requests == ["kubernetes.invalid"]


async def test_credential_plugin_gets_the_cluster_if_it_asks(web: WebServer, tmp_path: Path) -> None:
    plugin = tmp_path / "login"
    plugin.write_text(
        """#!/bin/sh\nprintf %s "$KUBERNETES_EXEC_INFO" >"$0.json"; echo '{"status": {"token": "t"}}'\n"""
    )
    plugin.chmod(0o700)
    user = {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "./login", "provideClusterInfo": True}}
    extensions = [{"name": "client.authentication.k8s.io/exec", "extension": {"audience": "lab"}}]
    server = web.url("", scheme="https")
    await get_version(tmp_path, server, {"tls-server-name": "kubernetes.invalid", "extensions": extensions}, user)
    assert json.loads((tmp_path / "login.json").read_text())["spec"]["cluster"] == {
        "server": server,
        "tls-server-name": "kubernetes.invalid",
        "certificate-authority-data": b64encode((tmp_path / "ca.pem").read_bytes()).decode(),
        "config": {"audience": "lab"},
    }


@pytest.mark.parametrize(
    ("cluster", "user", "message"),
    [
        ({}, {"token": "hunter2", "as": "ada", "as-groups": ["lab"]}, "sets user.as, user.as-groups, which"),
        ({}, {"auth-provider": {"name": "oidc"}}, "sets user.auth-provider, which"),
        ({}, {"exec": {"apiVersion": "v1", "command": "c", "interactiveMode": "Always"}}, "interactiveMode: Always"),
        ({"future-setting": "hunter2"}, {}, "sets cluster.future-setting, which"),
        ({"proxy-url": "ftp://ada:hunter2@127.0.0.1"}, {}, "invalid proxy-url"),
    ],
)
async def test_unsupported_setting_is_rejected_by_name(
    tmp_path: Path, cluster: dict[str, Any], user: dict[str, Any], message: str
) -> None:
    with pytest.raises(KubernetesError, match=message) as failed:
        await get_version(tmp_path, "https://127.0.0.1:1", cluster, user)
    assert "hunter2" not in str(failed.value)
