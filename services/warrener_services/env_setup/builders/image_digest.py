"""Prints the digest that an image's tag has in its registry, which Apptainer has no command for.

    python image_digest.py REGISTRY REPOSITORY TAG

This script runs on the target's host, with its proxies and credentials, so it may import only the standard library.
The protocol is that of the OCI Distribution Specification, with Docker's token authentication.
"""

from __future__ import annotations

import base64
import json
import os
import re
import sys
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import ProxyHandler, Request, build_opener

_MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_LOGIN_FILES = (".apptainer/docker-config.json", ".singularity/docker-config.json", ".docker/config.json")
_DOCKER_HUB = "docker.io"
_TIMEOUT_S = 30


def fetch_digest(registry: str, repository: str, tag: str) -> str:
    """Return the digest of a tag. Raise `OSError`, `ValueError` or `KeyError` if the registry does not tell it."""
    address = "registry-1.docker.io" if registry == _DOCKER_HUB else registry
    url = f"{'http' if _is_loopback(f'//{address}') else 'https'}://{address}/v2/{repository}/manifests/{tag}"
    try:
        response = _send("HEAD", url, "")
    except HTTPError as error:
        error.close()
        if error.code != HTTPStatus.UNAUTHORIZED:
            raise
        response = _send("HEAD", url, _answer_challenge(error.headers.get("WWW-Authenticate", ""), registry))
    with response:
        return str(response.headers["Docker-Content-Digest"])


def _answer_challenge(challenge: str, registry: str) -> str:
    login = _find_login(registry)
    if not challenge.lower().startswith("bearer"):
        return login
    fields = dict(re.findall(r'\b(\w+)="([^"]*)"', challenge))
    realm = fields.pop("realm")
    if not realm.startswith("https://") and not (realm.startswith("http://") and _is_loopback(f"//{registry}")):
        raise ValueError(f"the registry's token service {realm} does not use HTTPS")
    with _send("GET", f"{realm}?{urlencode(fields)}", login) as response:
        answer = json.load(response)
    return f"Bearer {answer.get('token') or answer['access_token']}"


def _find_login(registry: str) -> str:
    """Return the `Authorization` header for the login that Apptainer would use, or an empty string."""
    for prefix in ("APPTAINER", "SINGULARITY"):
        with suppress(KeyError):
            pair = f"{os.environ[f'{prefix}_DOCKER_USERNAME']}:{os.environ[f'{prefix}_DOCKER_PASSWORD']}"
            return f"Basic {base64.b64encode(pair.encode()).decode()}"
    for file in _LOGIN_FILES:
        for name in (registry, "https://index.docker.io/v1/" if registry == _DOCKER_HUB else f"https://{registry}"):
            with suppress(OSError, ValueError, KeyError):
                return f"Basic {json.loads((Path.home() / file).read_bytes())['auths'][name]['auth']}"
    return ""


def _is_loopback(url: str) -> bool:
    return urlsplit(url).hostname in ("localhost", "127.0.0.1")


def _send(method: str, url: str, authorization: str) -> Any:
    request = Request(url, headers={"Accept": ", ".join(_MANIFEST_TYPES)}, method=method)  # noqa: S310 - always HTTP(S)
    if authorization:
        request.add_unredirected_header("Authorization", authorization)
    # Plain HTTP is used only on this host, and a proxy could read its login.
    proxies: dict[str, str] | None = None if url.startswith("https:") else {}
    return build_opener(ProxyHandler(proxies)).open(request, timeout=_TIMEOUT_S)


if __name__ == "__main__":
    try:
        sys.stdout.write(fetch_digest(*sys.argv[1:]))
    except (OSError, ValueError, KeyError) as failure:
        sys.exit(str(failure))
