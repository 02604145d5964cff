"""Requests to the Kubernetes API within one namespace, with errors that say what to do.

lightkube provides TLS and authentication. The requests themselves use its HTTP client directly, because its typed
methods can neither resume a log at a timestamp nor notice that a watch has gone silent.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any, Final

import httpx2
from lightkube import ConfigError
from lightkube.config.client_adapter import ConnectionParams
from socksio import SOCKSError

from warrener.config.proxies import Proxy, find_proxy
from warrener.core.errors import describe_error, explain_connection_error
from warrener_plugins.kubernetes.errors import KubernetesError
from warrener_plugins.kubernetes.kubeconfig import list_kubeconfig_files, load_kubeconfig
from warrener_plugins.kubernetes.manifests import Manifest

_TIMEOUT_S: Final = 30.0
_MAX_CONCURRENT_REQUESTS: Final = 16
_PAGE_SIZE: Final = 500
_RELOAD_INTERVAL_S: Final = 1.0
_LOGIN_ADVICE: Final = "the token may have expired; log in again or renew it in the kubeconfig, which is read again"
ROLE_ADVICE: Final = "check the namespace, and ask for the Role in docs/how-to/kubernetes.md"


class KubernetesApi:
    """A client for one namespace. Every method raises `KubernetesError` if its request fails.

    A path is either absolute, or relative to the namespace, such as `jobs/NAME` or `pods/NAME/log`. After a failure to
    connect or to authenticate, the kubeconfig is read again, so that a user can renew it while jobs are running.
    """

    def __init__(self, kubeconfig: str = "", context: str = "", namespace: str = "") -> None:
        self._loaded = load_kubeconfig(kubeconfig, context)
        self.kubeconfig = os.pathsep.join(map(str, list_kubeconfig_files(kubeconfig)))
        self.context = self._loaded.config.context_name if self.kubeconfig else ""
        self.namespace = namespace or self._loaded.config.namespace
        self._client: httpx2.AsyncClient | None = None
        self._proxy: Proxy | None = None
        self._old_clients: list[httpx2.AsyncClient] = []
        self._reloaded_s = self._clock_offset_s = 0.0
        self._semaphore = asyncio.Semaphore(_MAX_CONCURRENT_REQUESTS)

    @property
    def server(self) -> str:
        return self._loaded.config.cluster.server

    def get_server_time_s(self) -> float:
        """Return the API server's current Unix time, to within about a second. It sends no request."""
        return time.time() + self._clock_offset_s

    async def request(self, method: str, path: str, body: Manifest | None = None, **params: str | int) -> Manifest:
        """Send a request, and return the object in the response. The body of a PATCH is a JSON merge patch."""
        async with self._semaphore, self.stream(path, method=method, body=body, params=params) as response:
            content = await response.aread()
        try:
            return dict(json.loads(content))
        except (ValueError, TypeError):
            raise KubernetesError(f"{self.server} does not respond like a Kubernetes API server") from None

    async def request_if_exists(
        self, method: str, path: str, body: Manifest | None = None, **params: str | int
    ) -> Manifest | None:
        """Send a request for one object, and return `None` if that object does not exist."""
        try:
            return await self.request(method, path, body, **params)
        except KubernetesError as error:
            if error.code != HTTPStatus.NOT_FOUND:
                raise
        return None

    async def list_objects(self, path: str, **selectors: str) -> tuple[list[Manifest], str]:
        """Return all matching objects, and the resource version from which a watch can continue."""
        items: list[Manifest] = []
        while True:
            page = await self.request("GET", path, None, limit=_PAGE_SIZE, **selectors)
            items += page["items"] or ()
            if not (token := page["metadata"].get("continue")):
                return items, page["metadata"]["resourceVersion"]
            selectors["continue"] = token

    @asynccontextmanager
    async def stream(
        self,
        path: str,
        *,
        params: dict[str, Any],
        method: str = "GET",
        body: Manifest | None = None,
        read_timeout_s: float = _TIMEOUT_S,
    ) -> AsyncIterator[httpx2.Response]:
        """Send a request, and yield its successful response before the body has been read."""
        group = "apis/batch" if path.startswith("jobs") else "api"
        url = path if path.startswith("/") else f"/{group}/v1/namespaces/{self.namespace}/{path}"
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        timeout = httpx2.Timeout(_TIMEOUT_S, connect=10.0, read=read_timeout_s)
        extensions = {"sni_hostname": name} if (name := self._loaded.tls_server_name) else {}
        try:
            async with self._get_client().stream(
                method, url, params=params, json=body, headers=headers, timeout=timeout, extensions=extensions
            ) as response:
                if not response.is_success:
                    await response.aread()
                    raise self._convert_error(response)
                with suppress(ValueError):
                    self._clock_offset_s = (
                        parsedate_to_datetime(response.headers.get("Date", "")).timestamp() - time.time()
                    )
                yield response
        except KeyError as error:
            if error.args != ("token",):
                raise
            raise KubernetesError("the kubeconfig's credential plug-in returned no token; use one that does") from None
        except ConfigError as error:
            self._reload()
            raise KubernetesError(f"cannot get credentials for {self.server}: {error}; {_LOGIN_ADVICE}") from error
        except (httpx2.HTTPError, SOCKSError, OSError, ValueError) as error:
            reason = self._proxy.explain(error) if self._proxy else explain_connection_error(describe_error(error))
            if self._loaded.proxy_url:
                reason += (
                    f"; the request went to {httpx2.Proxy(self._loaded.proxy_url).url}, the kubeconfig's proxy-url"
                )
            self._reload()
            raise KubernetesError(f"the Kubernetes API at {self.server} cannot be reached: {reason}") from error

    async def close(self) -> None:
        """Close all connections."""
        clients = [self._client, *self._old_clients]
        self._client = None
        self._old_clients = []
        for client in filter(None, clients):
            await client.aclose()

    def _get_client(self) -> httpx2.AsyncClient:
        if self._client is None:
            # Each running job has a connection for its log, and these must not make other requests wait.
            limits = httpx2.Limits(max_connections=None, max_keepalive_connections=None)
            loaded = self._loaded
            options = ConnectionParams().httpx_params(loaded.config)
            options["trust_env"] = False
            if loaded.disable_compression:
                options["headers"] = {"Accept-Encoding": "identity"}
            proxy = None if loaded.proxy_url else find_proxy(self.server, has_credentials=True)
            options["proxy"] = httpx2.Proxy(proxy.url, headers=proxy.headers) if proxy else loaded.proxy_url or None
            self._proxy = proxy
            self._client = httpx2.AsyncClient(**options, limits=limits)
        return self._client

    def _convert_error(self, response: httpx2.Response) -> KubernetesError:
        try:
            message = str(response.json()["message"])
        except (ValueError, KeyError, TypeError):
            message = response.text.strip()[:500] or response.reason_phrase
        if response.status_code == HTTPStatus.UNAUTHORIZED:
            self._reload()
            message = f"{self.server} rejected the credentials ({message}); {_LOGIN_ADVICE}"
        elif response.status_code == HTTPStatus.FORBIDDEN and " in API group " in message:
            message = f"{message}; {ROLE_ADVICE}"
        return KubernetesError(message, response.status_code)

    def _reload(self) -> None:
        if time.monotonic() - self._reloaded_s < _RELOAD_INTERVAL_S:
            return
        self._reloaded_s = time.monotonic()
        try:
            loaded = load_kubeconfig(self.kubeconfig, self.context)
        except KubernetesError:
            return  # The file may be in the middle of an update.
        if loaded != self._loaded:
            self._old_clients += filter(None, [self._client])  # Its open streams remain valid.
            self._loaded = loaded
            self._client = None
