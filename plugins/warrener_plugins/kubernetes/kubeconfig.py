"""Reads a context from the files that `kubectl` uses.

lightkube parses them, but ignores the settings that it does not know. Those are implemented here or rejected by name,
because ignoring one such as `as` would send requests with other permissions than `kubectl` does.
"""

from __future__ import annotations

import json
import os
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import httpx2
import yaml
from lightkube import ConfigError, KubeConfig, SingleConfig
from lightkube.config.models import NameValue, User, UserExec

from warrener.core.errors import describe_error
from warrener.formats.redaction import has_unencoded_password
from warrener_plugins.kubernetes.errors import KubernetesError

_CONNECTION_SETTINGS: Final = (
    "server", "tls-server-name", "insecure-skip-tls-verify", "certificate-authority-data", "proxy-url",
    "disable-compression",
)  # fmt: skip
_SUPPORTED_SETTINGS: Final = {
    "context": {"cluster", "user", "namespace", "extensions"},
    "cluster": {*_CONNECTION_SETTINGS, "certificate-authority", "extensions"},
    "user": {
        "client-certificate", "client-certificate-data", "client-key", "client-key-data", "token", "tokenFile",
        "username", "password", "exec", "extensions",
    },
    "exec": {"apiVersion", "command", "args", "env", "installHint", "provideClusterInfo", "interactiveMode"},
}  # fmt: skip
_EXEC_EXTENSION: Final = "client.authentication.k8s.io/exec"


@dataclass(frozen=True, slots=True)
class KubeContext:
    """A context of a kubeconfig as lightkube has read it, and the settings of its cluster that lightkube lacks."""

    config: SingleConfig
    proxy_url: str = field(default="", repr=False)
    tls_server_name: str = ""
    disable_compression: bool = False


def list_kubeconfig_files(paths: str = "") -> list[Path]:
    """Return the existing files among `paths`, which default to `KUBECONFIG` and then to `~/.kube/config`."""
    names = (paths or os.environ.get("KUBECONFIG") or "~/.kube/config").split(os.pathsep)
    return [path for name in names if (path := Path(name).expanduser().absolute()).is_file()]


def load_kubeconfig(paths: str = "", context: str = "") -> KubeContext:
    """Return a context, by default the current one. Without a kubeconfig, a Pod uses its service account.

    Raises:
        KubernetesError: If there is no usable configuration.
    """
    files = list_kubeconfig_files(paths)
    if not files and (paths or context or "KUBERNETES_SERVICE_HOST" not in os.environ):
        where = paths or os.environ.get("KUBECONFIG") or "~/.kube/config"
        raise KubernetesError(f"there is no kubeconfig at {where}; set KUBECONFIG to the file that kubectl uses")
    try:
        if not files:
            account = KubeConfig.from_service_account().get()
            assert account is not None
            return KubeContext(account)
        documents = [yaml.safe_load(file.read_text()) for file in files]
        configs = [KubeConfig.from_dict(document, file) for document, file in zip(documents, files, strict=True)]
        name = context or next((config.current_context for config in configs if config.current_context), "")
        for config, document in zip(configs, documents, strict=True):
            if name in config.contexts and (found := config.get(name)) is not None:
                return _complete_context(found._replace(user=found.user or User()), document)
    except (ConfigError, OSError, ValueError, KeyError, TypeError, AttributeError, yaml.YAMLError) as error:
        # A YAML error quotes the file, which contains credentials.
        reason = "it is not valid YAML" if isinstance(error, yaml.YAMLError) else describe_error(error)
        source = ", ".join(map(str, files)) or "this Pod's service account"
        raise KubernetesError(f"cannot read the Kubernetes configuration from {source}: {reason}") from None
    known = ", ".join(sorted({name for config in configs for name in config.contexts})) or "none"
    problem = f"no context {name!r}" if name else "no current context"
    raise KubernetesError(f"the kubeconfig has {problem} (it has: {known}); write kubernetes://CONTEXT/NAMESPACE")


def _complete_context(config: SingleConfig, document: Mapping[str, Any]) -> KubeContext:
    """Check the settings of a context, and add those that lightkube has ignored."""
    context = _get_entry(document, "context", config.context_name)
    cluster = _get_entry(document, "cluster", config.context.cluster)
    user = _get_entry(document, "user", config.context.user)
    plugin = user.get("exec") or {}
    unsupported = [
        f"{section}.{key}"
        for section, entry in {"context": context, "cluster": cluster, "user": user, "exec": plugin}.items()
        for key, value in entry.items()
        if value and key not in _SUPPORTED_SETTINGS[section]
    ]
    if plugin.get("interactiveMode") == "Always":
        unsupported.append("exec.interactiveMode: Always")
    where = f"the context {config.context_name!r} in {config.fname}"
    if unsupported:
        raise KubernetesError(
            f"{where} sets {', '.join(unsupported)}, which Warrener does not support; "
            "use a context without that, for example one with the token of a service account"
        )
    proxy_url = cluster.get("proxy-url") or ""
    if proxy_url and not _is_valid_proxy(proxy_url):  # The URL may contain a password, so it is not quoted.
        raise KubernetesError(
            f"{where} has an invalid proxy-url; write http://, https:// or socks5://[USER:PASSWORD@]HOST:PORT, "
            "with special characters percent-encoded"
        )
    assert config.user is not None
    if config.user.token_file:
        config.user.token_file = str(config.abs_file(config.user.token_file))
    if config.user.exec is not None:
        described = _describe_cluster(config, cluster) if plugin.get("provideClusterInfo") else None
        _prepare_plugin(config, config.user.exec, described)
    server_name = str(cluster.get("tls-server-name") or "")
    return KubeContext(config, proxy_url, server_name, bool(cluster.get("disable-compression")))


def _get_entry(document: Mapping[str, Any], kind: str, name: str | None) -> Mapping[str, Any]:
    entries = {entry["name"]: entry[kind] for entry in document.get(f"{kind}s") or ()}
    return entries.get(name) or {}


def _is_valid_proxy(url: str) -> bool:
    try:
        return not has_unencoded_password(url) and bool(httpx2.Proxy(url).url.host)
    except (ValueError, httpx2.InvalidURL):
        return False


def _describe_cluster(config: SingleConfig, cluster: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `spec.cluster` of an `ExecCredential`."""
    described = {key: cluster[key] for key in _CONNECTION_SETTINGS if cluster.get(key)}
    if file := config.cluster.certificate_auth:
        described["certificate-authority-data"] = b64encode(Path(config.abs_file(file)).read_bytes()).decode()
    if extension := _get_entry(cluster, "extension", _EXEC_EXTENSION):
        described["config"] = extension
    return described


def _prepare_plugin(config: SingleConfig, plugin: UserExec, cluster: Mapping[str, Any] | None) -> None:
    """Make lightkube start a credential plug-in as `kubectl` does."""
    spec = {"interactive": False, **({"cluster": cluster} if cluster else {})}
    request = {"apiVersion": plugin.apiVersion, "kind": "ExecCredential", "spec": spec}
    plugin.env = [*(plugin.env or ()), NameValue("KUBERNETES_EXEC_INFO", json.dumps(request))]
    # lightkube rejects v1, whose response has the same form.
    plugin.apiVersion = "client.authentication.k8s.io/v1beta1"
    if os.sep in plugin.command:
        plugin.command = str(config.abs_file(plugin.command))
