"""A private nginx on 127.0.0.1, as a reverse proxy for a gateway or as a file server."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.mail_server import CertificateAuthority
from tests.support.servers.process import HOST, ManagedProcess, find_free_port, find_program, is_listening

_DOCUMENTATION = Path(__file__).parents[3] / "docs/operating/web-ui.md"
_CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log access.log;
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    {server}
}}
"""
_SERVER = """
    server {{
        listen {host}:{port};
        location {base_path}/ {{
            proxy_pass http://{host}:{upstream_port}{upstream_path};
            proxy_http_version 1.1;
            proxy_set_header Host {host_header};
            {buffering}
        }}
        location / {{
            return 404;
        }}
    }}
"""
_FORCED_BUFFERING = """
            proxy_ignore_headers X-Accel-Buffering;
            proxy_set_header Accept-Encoding "";
            gzip on;
            gzip_proxied any;
            gzip_types text/event-stream;
"""


class NginxServer:
    """An nginx that forwards the requests below a base path, and responds to all others with 404.

    Args:
        directory: The directory for its configuration and logs.
        upstream_port: The gateway's port on 127.0.0.1.
        base_path: The base path, such as `/tools/warrener`.
        buffering: Whether it holds back server-sent events, as some company proxies do. Otherwise it has nginx's
            default settings, with which a response can turn off buffering.
        rewriting: Whether it removes the base path, and replaces the `Host` header with the gateway's address.
    """

    def __init__(
        self,
        directory: Path,
        upstream_port: int,
        *,
        base_path: str = "/tools/warrener",
        buffering: bool = False,
        rewriting: bool = False,
    ) -> None:
        self.directory = directory
        self.upstream_port = upstream_port
        self.base_path = base_path
        self.buffering = buffering
        self.rewriting = rewriting
        self.port = find_free_port()
        self._process: ManagedProcess | None = None

    @property
    def url(self) -> str:
        """The address for browsers, with the base path."""
        return f"http://{HOST}:{self.port}{self.base_path}"

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        nginx = find_program("nginx", package="nginx", search_dirs=[Path("/usr/sbin")])
        self.directory.mkdir(parents=True, exist_ok=True)
        file = self.directory / "nginx.conf"
        file.write_text(_CONFIGURATION.format(server=self._build_server_block()))
        command = [nginx, "-p", self.directory, "-c", file, "-e", "stderr"]
        self._process = ManagedProcess.start("nginx", command, log=self.directory / "nginx.log")
        self._process.wait_until(lambda: is_listening(self.port))

    def stop(self) -> None:
        if self._process is not None:
            self._process.stop()

    def _build_server_block(self) -> str:
        buffering = _FORCED_BUFFERING if self.buffering else ""
        upstream_path, host_header = ("/", "$proxy_host") if self.rewriting else ("", "$http_host")
        values = {"host": HOST, "buffering": buffering, "upstream_path": upstream_path, "host_header": host_header}
        return _SERVER.format_map(vars(self) | values)


class StaticNginxServer(NginxServer):
    """An nginx that serves the files in `root`, with further `directives` in its `server` block."""

    def __init__(self, directory: Path, directives: str = "") -> None:
        super().__init__(directory, upstream_port=0, base_path="")
        self.root = directory / "www"
        self.root.mkdir(parents=True)
        self._directives = directives

    def _build_server_block(self) -> str:
        return f"server {{ listen {HOST}:{self.port}; root {self.root}; {self._directives} }}"


class TlsNginxServer(NginxServer):
    """An nginx with the `server` block from the documentation, and a certificate from a private authority.

    Browsers resolve the default host name to the loopback address by themselves.
    """

    def __init__(self, directory: Path, upstream_port: int, *, host_name: str = "warrener.localhost") -> None:
        super().__init__(directory, upstream_port, base_path="/warrener")
        directory.mkdir(parents=True, exist_ok=True)
        self.host_name = host_name
        self.authority = CertificateAuthority(directory)

    @property
    def url(self) -> str:
        return f"https://{self.host_name}:{self.port}{self.base_path}"

    def _build_server_block(self) -> str:
        (block,) = re.findall(r"```nginx\n(.*?)```", _DOCUMENTATION.read_text(), re.DOTALL)
        certificate = self.authority.issue_certificate(self.host_name)
        block = block.replace("listen 443 ", f"listen {HOST}:{self.port} ")
        block = block.replace("127.0.0.1:8080", f"{HOST}:{self.upstream_port}")
        return re.sub(r"/etc/ssl/[^;]+", str(certificate), block).replace("example.org", self.host_name)
