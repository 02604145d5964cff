"""Private S3 servers on 127.0.0.1, and buckets that tests inspect without Warrener's own client."""

from __future__ import annotations

import json
import secrets
import urllib.request
from abc import ABC, abstractmethod
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from tests.support.servers.process import HOST, ManagedProcess, find_free_port, find_program, is_listening

S3_PROGRAMS = Path(__file__).parents[3] / ".warrener/s3/bin"
ACCESS_KEY = "warrener-test"
SECRET_KEY = "secret-key-of-the-test-server"


class S3Server(ABC):
    """An S3 server with one account, which keeps its data and its log in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = find_free_port()
        self.process: ManagedProcess | None = None

    @property
    def url(self) -> str:
        return f"http://{HOST}:{self.port}"

    @property
    def env(self) -> dict[str, str]:
        """The environment variables with which AWS clients use this server."""
        return {"AWS_ENDPOINT_URL": self.url, "AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}

    @cached_property
    def api(self) -> Any:
        """A botocore client for the server."""
        return self.create_api_client("s3")

    def create_api_client(self, service: str) -> Any:
        import botocore.session

        return botocore.session.Session().create_client(
            service, "us-east-1", endpoint_url=self.url, aws_access_key_id=ACCESS_KEY, aws_secret_access_key=SECRET_KEY
        )

    def start(self) -> None:
        (self.directory / "data").mkdir(parents=True, exist_ok=True)
        self.process = self._launch()
        self.process.wait_until(lambda: is_listening(self.port) and self._is_ready(), timeout_s=120)

    def stop(self) -> None:
        if self.process is not None:
            self.api.close()
            self.process.kill()

    def create_bucket(self) -> Bucket:
        """Create an empty bucket with a random name."""
        name = f"test-{secrets.token_hex(6)}"
        self.api.create_bucket(Bucket=name)
        return Bucket(self, name)

    def _is_ready(self) -> bool:
        from botocore.exceptions import BotoCoreError, ClientError

        try:
            self.api.list_buckets()
        except (BotoCoreError, ClientError):
            return False
        return True

    @abstractmethod
    def _launch(self) -> ManagedProcess: ...


class MinioServer(S3Server):
    """MinIO with a single drive. It also takes a bucket from a host name such as `BUCKET.s3.invalid`."""

    def _launch(self) -> ManagedProcess:
        minio = find_program("minio", package="minio-server", search_dirs=[S3_PROGRAMS])
        command = [minio, "server", "--address", f"{HOST}:{self.port}", "--certs-dir", self.directory / "certs"]
        env = {
            "MINIO_ROOT_USER": ACCESS_KEY,
            "MINIO_ROOT_PASSWORD": SECRET_KEY,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            "MINIO_DOMAIN": "s3.invalid",
        }
        return ManagedProcess.start("minio", [*command, self.directory / "data"], log=self.directory / "log", env=env)


class SeaweedServer(S3Server):
    """SeaweedFS, with all its components in one process."""

    def _launch(self) -> ManagedProcess:
        weed = find_program("weed", package="seaweedfs", search_dirs=[S3_PROGRAMS])
        ports = [f"{part}.port{kind}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")]
        command = [
            *(weed, "server", f"-dir={self.directory / 'data'}", f"-ip={HOST}", f"-ip.bind={HOST}"),
            *("-master.volumeSizeLimitMB=64", "-volume.max=200", "-s3", f"-s3.port={self.port}", "-s3.port.iceberg=0"),
            *(f"-{name}={find_free_port()}" for name in (*ports, "s3.port.grpc")),
        ]
        return ManagedProcess.start("seaweedfs", command, log=self.directory / "log", env=self.env)


@dataclass(frozen=True)
class Bucket:
    """A bucket on a test server. Its methods block."""

    server: S3Server
    name: str

    @property
    def url(self) -> str:
        return f"s3://{self.name}"

    def write(self, key: str, content: bytes) -> None:
        self.server.api.put_object(Bucket=self.name, Key=key, Body=content)

    def read(self, key: str) -> bytes:
        return bytes(self.server.api.get_object(Bucket=self.name, Key=key)["Body"].read())

    def delete(self, key: str) -> None:
        self.server.api.delete_object(Bucket=self.name, Key=key)

    def list_keys(self, prefix: str = "") -> list[str]:
        pages = self.server.api.get_paginator("list_objects_v2").paginate(Bucket=self.name, Prefix=prefix)
        return [entry["Key"] for page in pages for entry in page.get("Contents", ())]

    def set_quota(self, size_bytes: int) -> None:
        """Limit the size of a bucket on MinIO."""
        from botocore.auth import S3SigV4Auth
        from botocore.awsrequest import AWSRequest
        from botocore.credentials import Credentials

        url = f"{self.server.url}/minio/admin/v3/set-bucket-quota?bucket={self.name}"
        body = json.dumps({"quota": size_bytes, "size": size_bytes, "quotatype": "hard"}).encode()
        request = AWSRequest("PUT", url, {"Content-Type": "application/json"}, body)
        S3SigV4Auth(Credentials(ACCESS_KEY, SECRET_KEY), "s3", "us-east-1").add_auth(request)
        urllib.request.urlopen(urllib.request.Request(url, body, dict(request.headers), method="PUT")).close()

    def count_open_uploads(self, key: str) -> int:
        """Return the number of multipart uploads to a key that were neither completed nor aborted."""
        return len(self.server.api.list_multipart_uploads(Bucket=self.name, Prefix=key).get("Uploads", ()))
