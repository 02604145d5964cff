"""Files on their way between a client, a gateway and workers that share no directory, over a network that fails."""

from __future__ import annotations

import hashlib
import random
import socket
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.gateway import TOKEN
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import find_free_port
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.api.uploads import CHUNK_BYTES
from warrener.core.errors import ConflictError, GatewayUnavailableError
from warrener.messages.run_files import MAX_PIECE_BYTES

pytestmark = [pytest.mark.rabbitmq, pytest.mark.slow]

SIZES = (0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, MAX_PIECE_BYTES + 1)
WORKFLOW = {
    "workflow": "copy",
    "publish": "published",
    "tasks": {
        "copy": {
            "inputs": "data",
            "outputs": ["published", "private"],
            "shell": """
                mkdir published private
                for file in data/*; do
                    (printf a; cat $file) | head -c -1 > published/${file#data/}
                    (printf b; cat $file) | head -c -1 > private/${file#data/}
                done
            """,
        }
    },
}
CUT_AFTER_BYTES = 20 * 1024 * 1024


@contextmanager
def cut_connections(target_port: int) -> Iterator[tuple[int, list[int]]]:
    """Yield the port of a proxy that resets a connection after `CUT_AFTER_BYTES`, and the bytes of each connection."""
    totals = list[int]()

    def pump(source: socket.socket, drain: socket.socket, number: int) -> None:
        with suppress(OSError):
            while totals[number] < CUT_AFTER_BYTES and (data := source.recv(1024 * 1024)):
                totals[number] += len(data)
                drain.sendall(data)
        for end in (source, drain):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def forward(client: socket.socket, number: int) -> None:
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", target_port)) as server:
            replies = threading.Thread(target=pump, args=(server, client, number), daemon=True)
            replies.start()
            pump(client, server, number)
            replies.join()

    def accept() -> None:
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                totals.append(0)
                threading.Thread(target=forward, args=(client, len(totals) - 1), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield listener.getsockname()[1], totals
        listener.shutdown(socket.SHUT_RDWR)


@dataclass
class Finished:
    """A run that has copied files of the `SIZES`. Its client and its staging worker were behind the proxy."""

    services: LocalInstallation
    client: Client
    http: httpx.Client
    laptop: Path
    run: str
    proxied_bytes: int

    def expect(self, directory: str, size_bytes: int) -> bytes:
        prefix = b"a" if directory == "published" else b"b"
        return (prefix + (self.laptop / f"data/{size_bytes}").read_bytes())[:-1]


@pytest.fixture(scope="module")
def finished(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Finished]:
    laptop = tmp_path_factory.mktemp("laptop")
    (laptop / "data").mkdir()
    for size_bytes in SIZES:
        (laptop / f"data/{size_bytes}").write_bytes(random.Random(size_bytes).randbytes(size_bytes))
    (laptop / "copy.yaml").write_text(yaml.safe_dump(WORKFLOW))
    port = find_free_port()
    url = f"http://127.0.0.1:{port}"
    variables = {"WARRENER_LISTEN": url, "WARRENER_TOKEN": TOKEN, "WARRENER_TRUST_WORKFLOW_DIRECTORIES": "false"}
    with (
        tempfile.TemporaryDirectory() as directory,
        cut_connections(port) as (proxy_port, totals),
        LocalInstallation(Path(directory), database="sqlite", settings=variables) as services,
        Client(url, token=TOKEN) as client,
        httpx.Client(base_url=url, headers={"Authorization": f"Bearer {TOKEN}"}, timeout=60) as http,
    ):
        proxy_url = f"http://127.0.0.1:{proxy_port}"
        services.start("scheduler", "gateway")
        for service, gateway in (("job_submission", url), ("data_staging", proxy_url)):
            command = [sys.executable, "-m", f"warrener_services.{service}"]
            services.run(service, command, WARRENER_SITE_ROOT=f"{directory}/workers", WARRENER_GATEWAY=gateway)
        wait_until_sync(client.list_workers, lambda found: len(found) == 2, ignore=GatewayUnavailableError)
        Terminal.create(laptop, WARRENER_GATEWAY=proxy_url, WARRENER_TOKEN=TOKEN).check_output("run", "copy.yaml")
        yield Finished(services, client, http, laptop, client.get_status("last").id, sum(totals))


def test_results_arrive_although_every_large_transfer_is_cut_short(finished: Finished) -> None:
    for size_bytes in SIZES:
        result = finished.laptop / f"results/published/{size_bytes}"
        assert result.read_bytes() == finished.expect("published", size_bytes)
    assert finished.proxied_bytes > 3 * sum(SIZES)


def test_contents_are_not_in_the_database(finished: Finished) -> None:
    assert sum(path.stat().st_size for path in finished.services.state.glob("warrener.db*")) < MAX_PIECE_BYTES / 4


@pytest.mark.parametrize("directory", ["published", "private"])
def test_whole_files_are_downloaded(finished: Finished, directory: str, tmp_path: Path) -> None:
    finished.client.download_file(finished.run, directory, tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == {*map(str, SIZES)}
    for size_bytes in SIZES:
        content = finished.expect(directory, size_bytes)
        response = finished.http.get(f"/api/v1/runs/{finished.run}/files/{directory}/{size_bytes}")
        assert response.content == content == (tmp_path / str(size_bytes)).read_bytes()
        assert response.headers["ETag"] == f'"{hashlib.sha256(content).hexdigest()}"'


@settings(max_examples=15, deadline=None)
@given(
    directory=st.sampled_from(["published", "private"]),
    first=st.integers(0, CHUNK_BYTES),
    length=st.integers(1, 2 * CHUNK_BYTES),
)
def test_range_is_that_slice_of_the_file(finished: Finished, directory: str, first: int, length: int) -> None:
    content = finished.expect(directory, CHUNK_BYTES + 1)
    path = f"/api/v1/runs/{finished.run}/files/{directory}/{len(content)}"
    slices = {
        f"{first}-{first + length - 1}": content[first : first + length],
        f"{first}-": content[first:],
        f"-{length}": content[-length:],
    }
    for offsets, expected in slices.items():
        response = finished.http.get(path, headers={"Range": f"bytes={offsets}"})
        assert (response.status_code, response.content) == (206, expected)


def test_conditions_and_impossible_ranges(finished: Finished) -> None:
    path = f"/api/v1/runs/{finished.run}/files/published/{CHUNK_BYTES}"
    head = finished.http.head(path)
    tag = head.headers["ETag"]
    assert head.headers["Content-Length"] == str(CHUNK_BYTES)
    assert finished.http.get(path, headers={"If-None-Match": tag}).status_code == 304
    assert finished.http.get(path, headers={"Range": "bytes=1-1", "If-Range": tag}).status_code == 206
    assert finished.http.get(path, headers={"Range": "bytes=1-1", "If-Range": '"other"'}).status_code == 200
    assert finished.http.get(path, headers={"Range": f"bytes={CHUNK_BYTES}-"}).status_code == 416


@pytest.mark.parametrize("is_damaged", [False, True])
def test_interrupted_download_continues(finished: Finished, tmp_path: Path, is_damaged: bool) -> None:
    def interrupt(size_bytes: int) -> None:
        if size_bytes:
            raise KeyboardInterrupt

    path = f"published/{SIZES[-1]}"
    with pytest.raises(KeyboardInterrupt):
        finished.client.download_file(finished.run, path, tmp_path / "copy", on_progress=interrupt)
    (incomplete,) = tmp_path.iterdir()
    kept_bytes = incomplete.stat().st_size
    if is_damaged:
        incomplete.write_bytes(bytes(kept_bytes))
    steps = list[int]()
    finished.client.download_file(finished.run, path, tmp_path / "copy", on_progress=steps.append)
    assert steps[0] == kept_bytes > 0
    assert [*tmp_path.iterdir()] == [tmp_path / "copy"]
    assert (tmp_path / "copy").read_bytes() == finished.expect("published", SIZES[-1])


def test_cleanup_leaves_one_copy_of_an_input_and_results_outlive_the_workers(
    finished: Finished, tmp_path: Path
) -> None:
    digest = hashlib.sha256((finished.laptop / f"data/{SIZES[-1]}").read_bytes()).hexdigest()
    assert not finished.client.clean().errors
    assert [path.parts[-5] for path in finished.services.directory.rglob(digest)] == ["contents"]

    finished.services.kill("job_submission")
    finished.services.kill("data_staging")
    finished.client.download_file(finished.run, f"published/{SIZES[-1]}", tmp_path / "result")
    assert (tmp_path / "result").read_bytes() == finished.expect("published", SIZES[-1])
    with pytest.raises(ConflictError, match="only a job worker"):
        finished.client.download_file(finished.run, "private/1", tmp_path / "other")
