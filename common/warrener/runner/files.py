"""Reads and writes the files of the attempt in the current directory, which its command could tamper with."""

from __future__ import annotations

import os

from warrener.core.system.files import link_open_file, open_unnamed_file, sync_filesystem
from warrener.core.system.host import BOOT_ID
from warrener.core.system.processes import ProcessStatus

CHUNK_BYTES = 64 * 1024
SMALL_BYTES = 64 * 1024
END_BYTES = 4096  # Reserved for `exit.json`, so that a full disk cannot prevent the exit report.
SPEC_BYTES = 16 * 1024 * 1024  # More than the kernel accepts for arguments and environment.
MAX_INPUT_LIST_BYTES = 256 * 1024 * 1024
FILE_TYPE = 0o170000
REGULAR = 0o100000  # Defined here to avoid the import time of `stat`.


def read_bytes(name: str, maximum: int, until: bytes = b"") -> bytes:
    """Return up to `maximum` bytes of a file, or nothing if it is missing or is not a regular file.

    With `until`, reading stops after the chunk that has those bytes.
    """
    try:
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        data = b""
        if os.fstat(file).st_mode & FILE_TYPE == REGULAR:
            while len(data) < maximum and (chunk := os.read(file, min(CHUNK_BYTES, maximum - len(data)))):
                data += chunk
                if until and until in data[-len(chunk) - len(until) :]:
                    break
        return data
    finally:
        os.close(file)


def read_text(name: str) -> str:
    """Return the text of a small file, or an empty string if it is missing."""
    return read_bytes(name, SMALL_BYTES).decode("utf-8", "replace").strip()


def is_purged(directory: str, input_list: str) -> bool:
    """Return whether a job has lost its list of inputs, or one of the paths in it."""
    paths, end, _ = read_bytes(input_list, MAX_INPUT_LIST_BYTES, b"\0\0").partition(b"\0\0")
    if not end:
        return not os.access(input_list, os.F_OK)
    missing = set(os.fsdecode(paths).split("\0")) - {""}
    for prefix in {name[: name.rfind("/") + 1] for name in missing}:
        try:  # On a network file system, listing is faster than `stat`.
            missing -= {prefix + entry for entry in os.listdir(os.path.join(directory, prefix))}
        except OSError:
            return True
    return bool(missing)


def create_file(name: str) -> int:
    """Create a new file and open it for writing. Raises `OSError` if it already exists."""
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)


def remove_file(name: str) -> None:
    """Remove a file, ignoring errors."""
    try:
        os.unlink(name)
    except OSError:
        pass


def write_all(file: int, data: bytes) -> None:
    """Write all of the data, continuing after short writes. Raises `OSError` on failure."""
    while data:
        data = data[os.write(file, data) :]


def read_lease() -> float:
    """Return the expiry time of the lease, on the boot-time clock."""
    return float(read_text("lease").split()[0])


def write_atomically(name: str, text: str, *, sync: bool = False) -> None:
    """Write a file atomically. The temporary name is random, so a job cannot create it first."""
    new = f".{name}.{os.urandom(8).hex()}"
    file = create_file(new)
    try:
        write_all(file, text.encode())
        if sync:
            os.fsync(file)
        os.rename(new, name)
    except OSError:
        remove_file(new)
        raise
    finally:
        os.close(file)
    if sync:
        sync_paths(b".")


def sync_paths(*paths: bytes, with_filesystem: bool = False) -> None:
    """Flush files and directories to disk, or else their whole file systems. Raises `OSError` on failure."""
    sync = sync_filesystem if with_filesystem else os.fsync
    for path in paths:
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            sync(file)
        finally:
            os.close(file)


def reserve_space() -> int:
    """Open an unnamed file with space for the exit report. Returns -1 if the disk is full or does not support it."""
    file = -1
    try:
        file = open_unnamed_file(".")
        write_all(file, bytes(END_BYTES))
    except OSError:
        if file >= 0:
            os.close(file)
        return -1
    return file


def write_reserved(file: int, name: str, text: str, *, sync: bool) -> bool:
    """Write a text to the file from `reserve_space`, link it as `name` and close it. Return whether that succeeded."""
    data = text.encode()
    if file < 0:
        return False
    dir_fd = os.open(".", os.O_RDONLY)
    try:
        if len(data) > END_BYTES:
            return False
        os.pwrite(file, data, 0)
        os.ftruncate(file, len(data))
        if sync:
            os.fsync(file)
        remove_file(name)
        link_open_file(file, name, dir_fd)
        if sync:
            os.fsync(dir_fd)
    except OSError:
        return False
    finally:
        os.close(dir_fd)
        os.close(file)
    return True


def touch_heartbeat() -> None:
    """Update the modification time of the `runner` file, which shows other hosts that this process is still alive."""
    try:
        os.utime("runner")
    except OSError:
        pass


def describe_process() -> str:
    """Return the content of a `runner` file for this process."""
    pid = os.getpid()
    return f"{pid} {ProcessStatus(pid).start_time} {BOOT_ID}\n"


def claim_attempt() -> str:
    """Register this process as the attempt's only runner, by creating the `runner` file.

    Returns:
        The content of that file, or an empty string if another runner was first.
    """
    try:
        os.lstat("unstarted")
    except FileNotFoundError:
        return ""
    temp_name = f".runner.{os.urandom(8).hex()}"
    record = describe_process()
    file = create_file(temp_name)
    try:
        write_all(file, record.encode())
        os.link(temp_name, "runner")
    except FileExistsError:
        return ""
    finally:
        os.close(file)
        os.unlink(temp_name)
    remove_file("unstarted")
    return record


def _split_records(raw: bytes) -> list[bytes]:
    return raw.split(b"\0")[:-1]


def split_pair(record: bytes) -> tuple[bytes, bytes]:
    """Return the name and the value of a record `name=value`."""
    name, _, value = record.partition(b"=")
    return name, value


def read_spec() -> dict[str, list[bytes]]:
    """Return the values of each key in the `spec` file."""
    return parse_spec(read_bytes("spec", SPEC_BYTES))


def parse_spec(records: bytes) -> dict[str, list[bytes]]:
    """Return the values of each key in a spec."""
    spec: dict[str, list[bytes]] = {}
    for key, value in map(split_pair, _split_records(records)):
        spec.setdefault(key.decode(), []).append(value)
    return spec


def read_secrets(file: int) -> list[bytes]:
    """Read the records of the job's secrets from a pipe. Raises `EOFError` if its writer has died."""
    secrets = b""
    while chunk := os.read(file, CHUNK_BYTES):
        secrets += chunk
    if secrets and not secrets.endswith(b"\0\0"):
        raise EOFError("the job's secrets are incomplete")
    return _split_records(secrets[:-1])
