"""A private Prometheus server on 127.0.0.1."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import httpx

from tests.support.servers.process import HOST, ManagedProcess, find_free_port, find_program, is_listening


class PrometheusServer:
    """A Prometheus server that scrapes some ports of 127.0.0.1 every second, as the job `warrener`."""

    def __init__(self, directory: Path, ports: Sequence[int], *, rules: Path) -> None:
        self._directory, self._port = directory, find_free_port()
        self._config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(rules)],
            "scrape_configs": [
                {"job_name": "warrener", "static_configs": [{"targets": [f"{HOST}:{port}" for port in ports]}]}
            ],
        }
        self._process: ManagedProcess | None = None

    def start(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        config = self._directory / "prometheus.yml"
        config.write_text(json.dumps(self._config))
        command = [
            find_program("prometheus", package="prometheus"),
            f"--config.file={config}",
            f"--storage.tsdb.path={self._directory / 'data'}",
            f"--web.listen-address={HOST}:{self._port}",
        ]
        self._process = ManagedProcess.start("prometheus", command, log=self._directory / "log")
        self._process.wait_until(lambda: is_listening(self._port) and self._get("/-/ready").is_success)

    def stop(self) -> None:
        if self._process is not None:
            self._process.stop()

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """Evaluate a PromQL expression now, and return the labels and the value of each series."""
        result: list[dict[str, Any]] = self._get("/api/v1/query", query=expression).json()["data"]["result"]
        return [(series["metric"], float(series["value"][1])) for series in result]

    def _get(self, path: str, **params: str) -> httpx.Response:
        # Without TLS, there is no need to load the certificates, which is slow.
        return httpx.get(f"http://{HOST}:{self._port}{path}", params=params, timeout=30, verify=False)
