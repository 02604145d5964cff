"""Tests for the rule that decides which requests go through a proxy."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.support.forward_proxy import clear_proxy_variables, run_forward_proxy
from warrener.config.proxies import find_proxy

PROXY = "http://proxy:3128"


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    clear_proxy_variables(monkeypatch)


def get_proxy_url(url: str, *, has_credentials: bool = False) -> str | None:
    proxy = find_proxy(url, has_credentials=has_credentials)
    return proxy and proxy.url


@pytest.mark.parametrize(
    ("variables", "url", "expected"),
    [
        ({}, "https://a.org", None),
        ({"HTTPS_PROXY": PROXY}, "https://a.org", PROXY),
        ({"HTTPS_PROXY": PROXY}, "http://a.org", None),
        ({"HTTP_PROXY": PROXY}, "https://a.org", None),
        ({"HTTP_PROXY": "proxy:3128"}, "http://a.org", PROXY),
        ({"https_proxy": PROXY, "HTTPS_PROXY": "other:1", "ALL_PROXY": "other:2"}, "https://a.org", PROXY),
        ({"https_proxy": "", "ALL_PROXY": f"{PROXY}/"}, "https://a.org", PROXY),
        ({"HTTPS_PROXY": "http://[::1]"}, "https://a.org", "http://[::1]:80"),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "a.org:443"}, "https://a.org", None),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "a.org:443"}, "https://a.org:8443", PROXY),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "*.a.org"}, "https://b.a.org", None),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "a.org,10.0.0.0/8"}, "https://10.1.2.3", None),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "2.3,10.0.0.0/16"}, "https://10.1.2.3", PROXY),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "fd00::/8"}, "https://[fd00::1]", None),
        ({"HTTPS_PROXY": PROXY, "NO_PROXY": "[fd00::1]:443"}, "https://[fd00::1]", None),
        ({"HTTPS_PROXY": "socks5://proxy", "NO_PROXY": "*"}, "https://a.org", None),
    ],
)
def test_variables_select_proxy(
    monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], url: str, expected: str | None
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert get_proxy_url(url) == expected


@pytest.mark.parametrize("host", ["localhost:1", "127.0.0.1", "user:password@127.8.8.8:1", "[::1]:1", "0.0.0.0"])
def test_this_host_is_never_reached_through_proxy(monkeypatch: pytest.MonkeyPatch, host: str) -> None:
    monkeypatch.setenv("ALL_PROXY", PROXY)
    assert [get_proxy_url(f"{scheme}://{host}/") for scheme in ("http", "https")] == [None, None]


def test_credentials_pass_proxy_only_in_tunnel(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ALL_PROXY", PROXY)
    assert get_proxy_url("http://a.org", has_credentials=True) is None
    assert get_proxy_url("https://a.org", has_credentials=True) == PROXY


@pytest.mark.parametrize(
    "value", ["socks5://a:secret@b", "https://a:secret@b", "a:1/secret@b", "a:secret", "http://", "http://a b:1"]
)
def test_invalid_proxy_is_rejected_without_showing_it(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setenv("HTTPS_PROXY", value)
    with pytest.raises(ConnectionError, match="HTTPS_PROXY must have the form") as caught:
        get_proxy_url("https://a.org")
    assert "secret" not in str(caught.value)


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_no_proxy_means_what_it_means_to_curl(monkeypatch: pytest.MonkeyPatch) -> None:
    lists = ["*", "a.test", ".a.test", "B.A.TEST", "c.test, a.test", "c.test,,test", "xa.test", "c.b.a.test", "b", ""]
    with run_forward_proxy() as proxy:
        proxy.login = b"refuse every request"
        monkeypatch.setenv("http_proxy", proxy.url)
        for no_proxy in lists:
            monkeypatch.setenv("NO_PROXY", no_proxy)
            proxy.requests.clear()
            command = ["curl", "-q", "--resolve", "b.a.test:1:127.0.0.1", "http://b.a.test:1/"]
            subprocess.run(command, capture_output=True, check=False)
            assert bool(get_proxy_url("http://b.a.test:1/")) == bool(proxy.requests), no_proxy
