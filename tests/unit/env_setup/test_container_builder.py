"""The names of images and modules, and the look-up of a digest in a registry that requires a token."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest

from warrener.core.errors import TaskFailedError
from warrener.targets.environments.image_references import ImageReference
from warrener.workflows.spec.software import SoftwareSpec
from warrener_services.env_setup.builders.container import ContainerImageBuilder
from warrener_services.env_setup.builders.image_digest import fetch_digest

DIGEST = "sha256:" + "0" * 64


@pytest.mark.parametrize(
    ("text", "full"),
    [
        ("debian", "docker.io/library/debian:latest"),
        ("docker://rocker/r-ver:4.4", "docker.io/rocker/r-ver:4.4"),
        ("quay.io/biocontainers/bwa:0.7.17--h5bf99c6_8", "quay.io/biocontainers/bwa:0.7.17--h5bf99c6_8"),
        (f"hub:5000/a:1@{DIGEST}", f"hub:5000/a@{DIGEST}"),
    ],
)
def test_names_get_the_defaults_of_docker(text, full):
    assert str(ImageReference.parse(text)) == full


@pytest.mark.parametrize("field", ["container", "modules"])
@pytest.mark.parametrize("text", ["--privileged", "docker://-v", "a -v /:/h", "$(id)", "a\nb", "dir:/etc", "../a"])
def test_names_cannot_be_options_or_shell_syntax(field, text):
    with pytest.raises(ValueError, match="is not a valid"):
        SoftwareSpec.model_validate({field: text})


async def test_image_is_rejected_on_a_mac():
    request, host = SimpleNamespace(requirements=["debian"]), SimpleNamespace(platform="darwin arm64  ")
    with pytest.raises(TaskFailedError, match="containers need Linux"):
        await ContainerImageBuilder(prefers_sif=False).plan(request, host)


class TokenRegistry(BaseHTTPRequestHandler):
    """Debian has no token service for its registry."""

    def do_HEAD(self):
        self.send_response(200 if self.headers["Authorization"] == "Bearer good" else 401)
        self.send_header("WWW-Authenticate", f'Bearer realm="http://{self.headers["Host"]}/token",scope="a:pull"')
        self.send_header("Docker-Content-Digest", DIGEST)
        self.end_headers()

    def do_GET(self):
        is_valid = (self.path, self.headers["Authorization"]) == ("/token?scope=a%3Apull", "Basic YWRhOnB3")
        self.send_response(200 if is_valid else 403)
        self.end_headers()
        self.wfile.write(b'{"token": "good"}')


def test_digest_is_fetched_with_a_token_for_the_users_login(monkeypatch):
    monkeypatch.setenv("APPTAINER_DOCKER_USERNAME", "ada")
    monkeypatch.setenv("APPTAINER_DOCKER_PASSWORD", "pw")
    with HTTPServer(("127.0.0.1", 0), TokenRegistry) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            assert fetch_digest(f"127.0.0.1:{server.server_port}", "a", "1") == DIGEST
        finally:
            server.shutdown()
