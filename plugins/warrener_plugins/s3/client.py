"""An asynchronous S3 client with verified uploads, resumed downloads and errors that say what to do.

obstore moves the data. botocore supplies the credentials, region, endpoint and addressing style that the AWS CLI would
use. It also lists objects, because obstore reports a directory marker as a file, and fails a whole listing for a single
unusual key.

Every upload request is signed with the SHA-256 digest of its body, which the server verifies. The digest of the whole
object is stored in its metadata, because an ETag is not a checksum. A download consists of range requests for one ETag,
so an interruption repeats only a range, and two versions of an object are never mixed.

A URL is `s3://BUCKET/KEY`. As in the AWS CLI, the key is not percent-encoded.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import shlex
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar
from urllib.parse import unquote, urlsplit

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import (
    FailureCause,
    StorageUnavailableError,
    TaskFailedError,
    explain_connection_error,
)
from warrener.fs.threads import run_in_thread
from warrener.plugins import require_extra

if TYPE_CHECKING:
    from obstore.store import S3Credential

T = TypeVar("T")

PART_BYTES: Final = 8 * 1024 * 1024
"""The size of a range request, and the minimum size of the parts of an upload."""
MAX_PARTS: Final = 10_000
RETRY_DELAYS_S: Final = (0.5, 2.0, 5.0)
RESUME_DELAYS_S: Final = (1.0, 2.0, 5.0, 10.0, 30.0, 60.0)
_CONCURRENT_PARTS: Final = 4
_ABORT_TIMEOUT_S: Final = 5.0
_MAX_KEY_BYTES: Final = 1024
_DIGEST_FIELD: Final = "warrener-sha256"
_BUCKET_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,254}")
_CREDENTIALS_ADVICE: Final = "check the worker's AWS credentials (AWS_ACCESS_KEY_ID, AWS_PROFILE or ~/.aws)"
_TOKEN_CODES: Final = frozenset({"ExpiredToken", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired"})
_TRANSIENT_CODES: Final = frozenset(
    {"RequestTimeout", "IncompleteBody", "XAmzContentSHA256Mismatch", "ConditionalRequestConflict", "InternalError"}
)


class S3Error(TaskFailedError):
    """An S3 request failed. Repeating it does not help, unless this is an `S3UnavailableError`."""

    def __init__(self, message: str) -> None:
        TaskFailedError.__init__(self, FailureCause.STAGE, message)


class S3UnavailableError(S3Error, StorageUnavailableError):
    """The server is unreachable, overloaded or full, even after several tries. Retry later."""


class S3AccessError(S3Error):
    """The credentials are missing, wrong or expired, or they do not permit the request."""


class S3MissingBucketError(S3Error):
    """The bucket does not exist."""


class S3NotFoundError(S3Error):
    """The bucket exists, but the object does not."""


class S3ChecksumError(S3Error):
    """The content that was transferred does not have the expected digest."""


class S3ConflictError(S3Error):
    """The object has been replaced during its download."""


@dataclass(frozen=True, slots=True)
class S3Object:
    """One version of an object.

    Attributes:
        mtime_s: The time of the upload, as a Unix time on the server's clock.
        sha256: The digest that Warrener stored with the object, if any. Listings do not include it.
    """

    url: str
    size_bytes: int
    mtime_s: int
    etag: str
    sha256: str | None = None


def split_url(url: str) -> tuple[str, str]:
    """Return the bucket and the key of a URL. The key may be empty, or end with a slash.

    Raises:
        ValueError: If the URL is invalid, or a server or a file system could take its key for another one.
    """
    bucket, _, key = url.removeprefix("s3://").partition("/")
    if not url.startswith("s3://") or not _BUCKET_PATTERN.fullmatch(bucket):
        raise ValueError("write s3://BUCKET/KEY, without credentials or a port; AWS_ENDPOINT_URL selects the server")
    # Some servers treat a backslash as a separator.
    if key and ("" in key.removesuffix("/").split("/") or {".", ".."} & {*re.split(r"[/\\]", key)}):
        raise ValueError("an S3 key must not contain //, or . or .. between slashes")
    if re.search(r"[\x00-\x1f\x7f\ud800-\udfff]", key) or len(key.encode()) > _MAX_KEY_BYTES:
        raise ValueError(f"an S3 key must be plain text of at most {_MAX_KEY_BYTES:,} bytes")
    return bucket, key


def choose_part_bytes(size_bytes: int | None) -> int:
    """Return a part size with which an object fits into `MAX_PARTS` parts. An unknown size may reach 335 GB."""
    return 4 * PART_BYTES if size_bytes is None else max(PART_BYTES, -(-size_bytes // MAX_PARTS))


@dataclass(frozen=True, slots=True)
class S3Access:
    """A resolved AWS configuration, which can be passed to another process. Without keys, access is anonymous.

    Attributes:
        ca_certificates: Additional certificate authorities, in PEM format.
        uses_workload_identity: Whether obstore gets keys from the platform: for a web identity, container or instance.
        is_virtual_hosted: Whether a bucket's name belongs in front of the endpoint's host name, and not in the path.
    """

    endpoint: str
    region: str
    access_key_id: str = ""
    secret_access_key: str = field(default="", repr=False)
    token: str | None = field(default=None, repr=False)
    ca_certificates: str = field(default="", repr=False)
    uses_workload_identity: bool = False
    is_virtual_hosted: bool = False


class _BucketConnection:
    """The clients for one bucket, with the AWS configuration at the time of creation. All methods block."""

    def __init__(self, bucket: str, access: S3Access | None, resume_delays_s: Sequence[float]) -> None:
        from obstore.exceptions import GenericError
        from obstore.store import S3Store

        self._api: Any = None
        self._credentials: Any = None
        self.access = access or self._load_configuration(bucket)
        self.access = access = self.get_access()
        endpoint = access.endpoint.replace("://", f"://{bucket}.", 1) if access.is_virtual_hosted else access.endpoint
        options: Any = {
            "endpoint": endpoint,
            "aws_endpoint_url_s3": endpoint,
            "region": access.region,
            "virtual_hosted_style_request": access.is_virtual_hosted,
        }
        if not access.uses_workload_identity:
            options |= {"skip_signature": not access.access_key_id, "credential_provider": self._get_credential}
        http: Any = {"allow_http": True, "connect_timeout": "10s", "timeout": "15m"}
        if access.ca_certificates:
            http["root_certificate"] = access.ca_certificates
        try:
            self.writer = S3Store(bucket, client_options=http, retry_config={"max_retries": 0}, **options)
        except GenericError as error:  # No request has been sent, so a retry cannot help.
            if access.ca_certificates or not find_spec("certifi"):
                cause = "".join(line.strip(" ,}") for line in str(error).rpartition("source: ")[2].splitlines())
                raise S3Error(
                    f"cannot create an HTTP client for s3://{bucket}: {cause[:300]}; "
                    "check AWS_CA_BUNDLE, SSL_CERT_FILE and the system's CA certificates"
                ) from None
            import certifi

            # The system may have no certificate authorities, and obstore needs some even for plain HTTP.
            http["root_certificate"] = certifi.contents()
            self.writer = S3Store(bucket, client_options=http, retry_config={"max_retries": 0}, **options)
        self.reader = S3Store(
            bucket, client_options=http | {"read_timeout": "60s"}, retry_config={"max_retries": 0}, **options
        )
        # Only obstore can repeat a single part of an upload.
        shortest, longest = (timedelta(seconds=choose(resume_delays_s)) for choose in (min, max))
        backoff = {"init_backoff": shortest, "max_backoff": longest, "base": 4}
        retries: Any = {"max_retries": len(resume_delays_s), "backoff": backoff, "retry_timeout": timedelta(minutes=20)}
        self.part_writer = S3Store(bucket, client_options=http, retry_config=retries, **options)

    def _load_configuration(self, bucket: str) -> S3Access:
        import botocore.exceptions
        import botocore.session

        session = botocore.session.Session()
        self._credentials = session.get_credentials()
        region = os.environ.get("AWS_REGION") or session.get_config_variable("region") or "us-east-1"
        self._create_api(session, region)
        # The addressing style depends on the configuration, the endpoint and the bucket's name, so botocore decides it.
        urls: list[str] = []
        self._api.meta.events.register("before-send.s3.HeadBucket", lambda request, **_: urls.append(request.url))
        try:  # obstore follows no redirects, so it needs the bucket's own region. Even a refusal names it.
            response = self._api.head_bucket(Bucket=bucket)
        except botocore.exceptions.ClientError as error:
            response = error.response
        if (actual := response["ResponseMetadata"]["HTTPHeaders"].get("x-amz-bucket-region") or region) != region:
            self._create_api(session, actual)
        ca_bundle = session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE")
        certificates = Path(ca_bundle).read_text() if ca_bundle else ""
        is_virtual_hosted = not urlsplit(urls[0]).path.rstrip("/").endswith(f"/{bucket}")
        endpoint = self._api.meta.endpoint_url.rstrip("/")
        return S3Access(endpoint, actual, ca_certificates=certificates, is_virtual_hosted=is_virtual_hosted)

    def _create_api(self, session: Any, region: str, access: S3Access | None = None) -> None:
        from botocore import UNSIGNED
        from botocore.config import Config

        self.close()
        signature = None if self._credentials else UNSIGNED
        config = Config(connect_timeout=10, retries={"total_max_attempts": 1}, signature_version=signature)
        if access is not None:
            config = config.merge(Config(s3={"addressing_style": "virtual" if access.is_virtual_hosted else "path"}))
        self._api = session.create_client("s3", region, endpoint_url=access and access.endpoint, config=config)

    def call_api(self, operation: str, **parameters: str) -> Any:
        """Make a request with botocore."""
        if self._api is None:
            import botocore.session

            session = botocore.session.Session()
            access = self.access
            if access.access_key_id:
                session.set_credentials(access.access_key_id, access.secret_access_key, access.token)
                self._credentials = session.get_credentials()
            self._create_api(session, access.region, access)
        return getattr(self._api, operation)(**parameters)

    def get_access(self) -> S3Access:
        """Return the configuration with the current keys, which botocore renews before they expire."""
        if self._credentials is None:
            return self.access
        keys = self._credentials.get_frozen_credentials()
        return replace(self.access, access_key_id=keys.access_key, secret_access_key=keys.secret_key, token=keys.token)

    def _get_credential(self) -> S3Credential:
        access = self.get_access()
        return {
            "access_key_id": access.access_key_id,
            "secret_access_key": access.secret_access_key,
            "token": access.token,
            "expires_at": datetime.now(UTC) + timedelta(seconds=5),  # This makes obstore ask again.
        }

    def close(self) -> None:
        if self._api is not None:
            self._api.close()


class S3Client(AsyncCloseable):
    """Reads and writes the objects of any bucket, with the AWS configuration of this process.

    Without credentials, requests are anonymous. All methods raise `S3Error`, and may be called concurrently.

    Args:
        access: Replaces the AWS configuration. botocore is then needed only for listing.
        retry_delays_s: The delays before repeating a request that failed for a transient reason.
        resume_delays_s: The same for a part of a transfer that has begun. There must be some, and none may be zero.

    Raises:
        InvalidSettingsError: If the extra `s3` is not installed.
    """

    def __init__(
        self,
        access: S3Access | None = None,
        *,
        retry_delays_s: Sequence[float] = RETRY_DELAYS_S,
        resume_delays_s: Sequence[float] = RESUME_DELAYS_S,
    ) -> None:
        require_extra("s3", "S3", "obstore", *([] if access else ["botocore"]))
        self._access = access
        self._retry_delays_s = retry_delays_s
        self._resume_delays_s = resume_delays_s
        self._connections: dict[str, _BucketConnection] = {}
        self._lock = asyncio.Lock()

    async def close(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()

    async def get_access(self, url: str) -> S3Access:
        """Return the server and the current keys for the bucket of a URL. Temporary keys are not renewed."""
        return await self._call("access", url, lambda connection, _: asyncio.to_thread(connection.get_access))

    async def head(self, url: str) -> S3Object:
        """Return the metadata of an object. Raises `S3NotFoundError` if there is none."""

        async def request(connection: _BucketConnection, key: str) -> S3Object:
            try:
                result = await connection.reader.get_async(key, options={"head": True})
            except Exception as error:
                if "status code: 4" not in str(error):
                    raise
                result = await connection.reader.get_async(key)  # Only the response to a GET has the reason.
            meta = result.meta
            digest = result.attributes.get(_DIGEST_FIELD, "")
            sha256 = digest if re.fullmatch(r"[0-9a-f]{64}", digest) else None
            return S3Object(url, meta["size"], int(meta["last_modified"].timestamp()), meta["e_tag"] or "", sha256)

        return await self._call("read", url, request)

    async def stat(self, url: str) -> S3Object | None:
        """Return the metadata of an object, or `None` if there is none. A missing bucket is an error."""
        try:
            return await self.head(url)
        except S3NotFoundError:
            return None

    async def list_objects(self, prefix: str, *, recursive: bool = True) -> AsyncGenerator[S3Object]:
        """Yield the objects whose URLs start with `prefix`. Their keys are not validated.

        A URL that ends with a slash is a directory marker or, unless `recursive` is set, a subdirectory.
        """
        bucket = prefix.removeprefix("s3://").partition("/")[0]
        query = {"Bucket": bucket, "Prefix": prefix[len(f"s3://{bucket}/") :]} | (
            {} if recursive else {"Delimiter": "/"}
        )
        directory = prefix[: prefix.rfind("/") + 1] if query["Prefix"] else prefix
        while True:
            page = await self._call(
                "list", directory, lambda c, _: asyncio.to_thread(c.call_api, "list_objects_v2", **query)
            )
            for entry in page.get("Contents", ()):
                mtime_s = int(entry["LastModified"].timestamp())
                yield S3Object(f"s3://{bucket}/{entry['Key']}", entry["Size"], mtime_s, entry.get("ETag", ""))
            for entry in page.get("CommonPrefixes", ()):
                yield S3Object(f"s3://{bucket}/{entry['Prefix']}", 0, 0, "")
            if not page["IsTruncated"]:
                return
            query["ContinuationToken"] = page["NextContinuationToken"]

    async def read(self, source: S3Object, start: int = 0) -> AsyncGenerator[bytes]:
        """Yield an object's content from an offset. Raises `S3ConflictError` if the object has been replaced."""

        async def fetch(offset: int) -> bytes:
            async def request(connection: _BucketConnection, key: str) -> bytes:
                span = (offset, min(offset + PART_BYTES, source.size_bytes))
                result = await connection.reader.get_async(key, options={"range": span, "if_match": source.etag})
                return b"".join([chunk async for chunk in result.stream(PART_BYTES)])

            return await self._call("read", source.url, request, delays_s=self._resume_delays_s)

        pending: deque[asyncio.Task[bytes]] = deque()
        try:
            for offset in range(start, source.size_bytes, PART_BYTES):
                pending.append(asyncio.create_task(fetch(offset)))
                if len(pending) >= _CONCURRENT_PARTS:
                    yield await pending.popleft()
            while pending:
                yield await pending.popleft()
        finally:
            for task in pending:
                task.cancel()
            await asyncio.gather(*pending, return_exceptions=True)

    async def get(self, url: str) -> bytes:
        """Return the content of a small object. Raises `S3NotFoundError` if there is none."""

        async def request(connection: _BucketConnection, key: str) -> bytes:
            return bytes(await (await connection.reader.get_async(key)).bytes_async())

        return await self._call("read", url, request)

    async def put(self, url: str, content: bytes) -> None:
        """Write a small object."""
        metadata = {_DIGEST_FIELD: hashlib.sha256(content).hexdigest()}
        await self._call(
            "write", url, lambda c, key: c.writer.put_async(key, content, attributes=metadata, use_multipart=False)
        )

    async def delete(self, urls: Iterable[str]) -> None:
        """Delete objects. Those that do not exist are ignored."""
        keys: dict[str, list[str]] = {}
        for url in urls:
            bucket, key = _split_url_for("delete", url)
            keys.setdefault(bucket, []).append(key)
        for bucket, names in keys.items():
            await self._delete_keys(bucket, names)

    async def _delete_keys(self, bucket: str, keys: list[str]) -> None:
        await self._call("delete", f"s3://{bucket}/{keys[0]}", lambda c, _: c.writer.delete_async(keys))

    async def upload(
        self, chunks: AsyncIterable[bytes], url: str, *, size_bytes: int | None = None, sha256: str | None = None
    ) -> tuple[int, str]:
        """Write a stream to an object, which appears whole or not at all, and return its size in bytes and its digest.

        The object is written only if it has the given size and digest. An object larger than `PART_BYTES` gets its
        digest as metadata only if `sha256` is given, because the metadata is sent first.
        """
        digest = hashlib.sha256()
        total_bytes = 0

        async def verify() -> AsyncGenerator[bytes]:
            nonlocal total_bytes
            async for chunk in chunks:
                await run_in_thread(digest.update, chunk)
                total_bytes += len(chunk)
                yield chunk
            if size_bytes not in (None, total_bytes):
                raise S3Error(
                    f"cannot write {url}: received {total_bytes} bytes instead of the {size_bytes} announced; "
                    "the source was truncated or modified during the transfer"
                )
            _verify_digest("write", url, digest.hexdigest(), sha256)

        async with aclosing(verify()) as verified:
            first: list[bytes] = []
            async for chunk in verified:
                first.append(chunk)
                if total_bytes > PART_BYTES:
                    await self._upload_parts(first, verified, url, choose_part_bytes(size_bytes), sha256)
                    break
            else:
                await self.put(url, b"".join(first))
        return total_bytes, digest.hexdigest()

    async def _upload_parts(
        self, first: list[bytes], rest: AsyncIterator[bytes], url: str, part_bytes: int, sha256: str | None
    ) -> None:
        """Run a multipart upload.

        obstore aborts an upload whose input fails, but abandons one that is cancelled. It therefore runs in its own
        task, and a cancellation reaches it as a failure of the input.
        """
        await self.get_access(url)  # Connect first, with the usual retries.
        reading: asyncio.Future[bytes | None] | None = None
        source_error: Exception | None = None
        is_started = is_cancelled = False

        async def feed() -> AsyncIterator[bytes]:
            nonlocal reading, source_error, is_started
            is_started = True
            while first:
                yield first.pop(0)
            while not is_cancelled:
                reading = asyncio.ensure_future(anext(rest, None))
                await asyncio.wait([reading])
                if reading.cancelled():
                    break
                error = reading.exception()
                if isinstance(error, Exception):
                    source_error = error
                    break
                if (chunk := reading.result()) is None:
                    return
                yield chunk
            raise S3Error(f"the upload to {url} was aborted")

        async def request(connection: _BucketConnection, key: str) -> None:
            try:
                await connection.part_writer.put_async(
                    key,
                    feed(),
                    attributes={_DIGEST_FIELD: sha256} if sha256 else None,
                    chunk_size=part_bytes,
                    max_concurrency=_CONCURRENT_PARTS,
                )
            except Exception as error:
                # obstore does not abort the upload if one of the last parts fails.
                if found := re.search(r"uploadId=([^\s&]+)", str(error)):
                    names = {"Bucket": split_url(url)[0], "Key": key, "UploadId": unquote(found[1])}
                    with suppress(Exception):
                        await asyncio.to_thread(connection.call_api, "abort_multipart_upload", **names)
                raise

        upload = asyncio.create_task(self._call("write", url, request, delays_s=(), can_repeat=lambda: not is_started))
        try:
            await asyncio.wait([upload])
        finally:
            is_cancelled = True
            tasks: list[asyncio.Future[Any]] = [upload]
            if reading is not None:
                reading.cancel()
                tasks.append(reading)
            with suppress(TimeoutError):
                async with asyncio.timeout(_ABORT_TIMEOUT_S):
                    await asyncio.gather(*tasks, return_exceptions=True)
        if source_error is not None:
            raise source_error
        upload.result()

    async def _call(
        self,
        verb: str,
        url: str,
        request: Callable[[_BucketConnection, str], Awaitable[T]],
        *,
        delays_s: Sequence[float] | None = None,
        can_repeat: Callable[[], bool] = lambda: True,
    ) -> T:
        """Make a request. Repeat it after transient failures, and once with reloaded credentials after a refusal."""
        bucket, key = _split_url_for(verb, url)
        pending_s = deque(self._retry_delays_s if delays_s is None else delays_s)
        may_reload = bucket in self._connections
        while True:
            connection = None
            try:
                connection = self._connections.get(bucket) or await self._connect(bucket)
                return await request(connection, key)
            except S3Error:
                raise
            except Exception as error:  # noqa: BLE001 - both libraries also raise built-in exceptions
                failure = _translate_error(error, verb, url, connection)
            # The original error is not chained, because the server's response can quote a session token.
            is_permanent = type(failure) in (S3AccessError, S3MissingBucketError, S3Error)
            if is_permanent and connection is not None and self._connections.get(bucket) is connection:
                self._connections.pop(bucket).close()
            if isinstance(failure, S3AccessError) and may_reload and can_repeat():
                may_reload = False
            elif isinstance(failure, S3UnavailableError) and pending_s and can_repeat():
                await asyncio.sleep(pending_s.popleft())
            else:
                raise failure

    async def _connect(self, bucket: str) -> _BucketConnection:
        async with self._lock:
            if bucket not in self._connections:
                self._connections[bucket] = await asyncio.to_thread(
                    _BucketConnection, bucket, self._access, self._resume_delays_s
                )
            return self._connections[bucket]


async def compute_digest(descriptor: int) -> str:
    """Return the SHA-256 digest of an open file, without moving its offset."""
    digest = hashlib.sha256()
    async for chunk in _read_file(descriptor):
        await run_in_thread(digest.update, chunk)
    return digest.hexdigest()


async def _read_file(descriptor: int) -> AsyncIterator[bytes]:
    offset = 0
    while chunk := await run_in_thread(os.pread, descriptor, PART_BYTES, offset):
        offset += len(chunk)
        yield chunk


def _verify_digest(verb: str, url: str, actual: str, expected: str | None) -> None:
    if expected not in (None, actual):
        raise S3ChecksumError(
            f"cannot {verb} {url}: its sha256 is {actual}, but {expected} was expected; "
            "the source is corrupt or has changed"
        )


def _split_url_for(verb: str, url: str) -> tuple[str, str]:
    try:
        bucket, key = split_url(url)
    except ValueError as error:
        raise S3Error(f"cannot {verb} {url!a}: {error}") from error
    if verb not in ("access", "list") and (not key or key.endswith("/")):
        raise S3Error(f"cannot {verb} {url}: it is a directory; add the name of a file")
    return bucket, key


def _parse_error(error: Exception) -> tuple[int | None, str, str]:
    """Return the HTTP status, the S3 error code and the message of an exception from either library."""
    response = getattr(error, "response", None)
    if isinstance(response, dict):
        status = response["ResponseMetadata"]["HTTPStatusCode"]
        fields = response.get("Error", {})
    else:
        text, _, details = str(error).partition("\n\nDebug source")
        fields = dict(re.findall(r"<(Code|Message)>([^<]{0,300})", text))
        if (found := re.search(r"status code: (\d{3})", text)) is None:
            causes = re.findall(r'message: "([^"]{1,200})"', details)
            return None, "", fields.get("Message") or (causes[-1] if causes else text.rpartition(" - ")[2][:300])
        status = int(found[1])
    code = fields.get("Code", "")
    return status, code, f"{code or f'HTTP {status}'}: {fields.get('Message', '')}".rstrip(": .")


def _translate_error(error: Exception, verb: str, url: str, connection: _BucketConnection | None) -> S3Error:
    from obstore import exceptions as obstore

    status, code, message = _parse_error(error)
    server = f"the server {connection.access.endpoint}" if connection else "the server"
    classes = {base.__name__ for base in type(error).__mro__}  # botocore may not be installed.
    is_cut = status is None and bool(classes & {"ConnectionError", "HTTPClientError", "GenericError"})
    kind: type[S3Error] = S3Error
    if "SSLError" in classes:
        reason = f"{message}; check AWS_ENDPOINT_URL, and set AWS_CA_BUNDLE for a private certificate authority"
    elif is_cut and connection and connection.access.uses_workload_identity and "/latest/api/token" in str(error):
        # obstore asks the instance metadata service only if it has found no other identity.
        kind = S3AccessError
        reason = f"there are no keys and no workload identity; {_CREDENTIALS_ADVICE}"
    elif status == HTTPStatus.INSUFFICIENT_STORAGE or code.endswith("QuotaExceeded"):
        kind = S3UnavailableError
        reason = f"the bucket is full ({message}); free some space, or raise its quota"
    elif is_cut or status in (408, 429, 500, 502, 503, 504) or code in _TRANSIENT_CODES:
        kind = S3UnavailableError
        reason = f"{server} is unavailable ({explain_connection_error(message)}); check it and AWS_ENDPOINT_URL"
    elif connection is None or "BotoCoreError" in classes:
        kind = S3AccessError
        reason = f"the AWS configuration is unusable ({message}); {_CREDENTIALS_ADVICE}"
    elif code == "NoSuchBucket":
        kind = S3MissingBucketError
        reason = f"{server} has no such bucket ({message}); create it, or check its name and AWS_ENDPOINT_URL"
    elif code == "InvalidObjectState":  # Its status is 403, as for missing permissions.
        reason = f"the object is archived ({code}); {_get_restore_advice(url)}"
    elif isinstance(error, obstore.PreconditionError) or code == "InvalidRange":
        kind = S3ConflictError
        reason = f"the object has been written in the meantime ({message}); try again"
    elif isinstance(error, FileNotFoundError) and code != "NoSuchUpload":
        kind = S3NotFoundError
        reason = f"there is no such file ({message})"
    elif status in (401, 403) or code in _TOKEN_CODES:
        advice = _get_access_advice(connection.access, code)
        kind = S3AccessError
        reason = f"{server} refused access ({message}); {advice}"
    else:
        reason = f"{server} rejected the request ({message})"
    return kind(f"cannot {verb} {url}: {reason}")


def _get_restore_advice(url: str) -> str:
    bucket, key = split_url(url)
    command = f"aws s3api restore-object --bucket {bucket} --key={shlex.quote(key)} --restore-request Days=7"
    return (
        f"restore it with `{command}` (for Intelligent-Tiering, write '{{}}' instead of Days=7), "
        "and run again once that has finished, which can take hours"
    )


def _get_access_advice(access: S3Access, code: str) -> str:
    if not access.access_key_id:
        return f"no credentials were found, so {_CREDENTIALS_ADVICE}"
    if code == "AccessDenied":
        return f"{_CREDENTIALS_ADVICE} and their permissions"
    return f"{_CREDENTIALS_ADVICE}, and renew them if they have expired"
