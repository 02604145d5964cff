"""Tests for building code packages from directories and Git commits, and for reading untrusted archives."""

from __future__ import annotations

import io
import os
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import pytest

from warrener.client.endpoints.code_packages import prepare_attachments
from warrener.core.errors import InvalidRequestError
from warrener.fs.code_package import MAX_PACKAGE_BYTES, PACKAGE_MARKER_FILE, build_package, list_package_files


def create_files(directory: Path, *names: str) -> Path:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)
    return directory


def git(directory: Path, *args: str) -> str:
    command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *args]
    return subprocess.run(command, cwd=directory, check=True, capture_output=True, text=True).stdout.strip()


def make_tar_header(name: str, **fields: Any) -> bytes:
    info = tarfile.TarInfo(name)
    for field, value in fields.items():
        setattr(info, field, value)
    return info.tobuf(tarfile.GNU_FORMAT)


def test_package_is_reproducible_and_readable_as_tar(tmp_path: Path) -> None:
    one, other = create_files(tmp_path / "1", "a", "b/ü"), create_files(tmp_path / "2", "b/ü", "a")
    os.utime(other / "a", (1, 1))
    (other / "a").chmod(0o600)
    assert build_package(one).digest == build_package(other).digest
    (other / "a").chmod(0o700)
    with tarfile.open(fileobj=io.BytesIO(build_package(other).content)) as archive:
        assert [(file.name, file.mode) for file in archive] == [("a", 0o755), ("b/ü", 0o644)]


def test_secrets_and_ignored_files_are_excluded(tmp_path: Path) -> None:
    create_files(
        tmp_path, "a", ".env", "v/pyvenv.cfg", "state/keys/dispatch.key", "state/db", "x/b.log", "out/c", "x/secret"
    )
    (tmp_path / ".warrenerignore").write_text("*.log\n/out/\n.*ignore\n")
    (tmp_path / ".gitignore").write_text("secret\n")
    (tmp_path / "link").symlink_to("a")
    git(tmp_path, "init")
    assert {file.name: bytes(file.content) for file in list_package_files(build_package(tmp_path).content)} == {
        "a": b"a",
        "link": b"a",
    }


@pytest.mark.parametrize(
    ("make", "description"),
    [
        (lambda path: path.symlink_to("/etc/passwd"), "x is neither"),
        (lambda path: path.symlink_to("x"), "x is neither"),
        (os.mkfifo, "x is neither"),
        (Path.mkdir, "has no files"),
        (lambda path: path.with_name("x" * 101).touch(), "rename it"),
        (
            lambda path: path.touch() or os.truncate(path, MAX_PACKAGE_BYTES),
            "x makes the code package larger than 64 MiB",
        ),
    ],
)
def test_error_names_file_that_cannot_be_packaged(tmp_path: Path, make: Any, description: str) -> None:
    make(tmp_path / "x")
    with pytest.raises(InvalidRequestError, match=description):
        build_package(tmp_path)


def test_malicious_archives_are_rejected() -> None:
    for content in (
        *(
            make_tar_header(name)
            for name in ("/etc/x", "../x", "a/../../x", "a//b", ".", "", PACKAGE_MARKER_FILE, "x" * 200)
        ),
        *(make_tar_header("x", type=bytes([kind]), linkname="/etc") for kind in b"123456xgS"),
        *(make_tar_header("x", size=size) for size in (-512, 1024, 2**40)),
        make_tar_header("x") * 2,
        make_tar_header("x") + make_tar_header("x/y"),
        b"".join(make_tar_header(str(n)) for n in range(5_001)),
        b"".join(make_tar_header(f"{n}{'/a' * 45}") for n in range(200)),
        b"\x1f\x8b" * 256,
    ):
        with pytest.raises(InvalidRequestError, match="the code package"):
            list_package_files(content + bytes(1024))
    assert list_package_files(make_tar_header("x", mode=0o6777) + bytes(1024))[0].mode == 0o755


def test_commit_gives_same_package_by_hash_short_hash_or_tag(tmp_path: Path) -> None:
    digest, url = build_package(create_files(tmp_path, "a")).digest, f"git+file://{tmp_path}"
    for args in ("init", "add a", "commit -m one", "tag -am one v1", "mv a b", "commit -m two"):
        git(tmp_path, *args.split())
    commit = git(tmp_path, "rev-parse", "HEAD~")
    for name in (commit, commit[:8], "v1"):
        with prepare_attachments(f"{url}@{name}", None) as attachments:
            code = {"digest": digest, "source": f"{url}@{commit}"}
            assert attachments.workflow_fields == {"code": code, "directory": None}  # The checkout is temporary.
            with pytest.raises(InvalidRequestError, match="has no file"):
                attachments.resolve_path("/etc/passwd")
    for wrong in (url, f"{url}@v2", f"{url}@--upload-pack=x", "git+ext::sh@a", "git+http://a:hush@127.0.0.1:1/x@a"):
        with pytest.raises(InvalidRequestError) as reported, prepare_attachments(wrong, None):
            pass
        assert "hush" not in str(reported.value)


@pytest.mark.parametrize("outer", ["submodule", "nested", "no repository"])
def test_files_ignored_by_nested_repository_are_excluded(tmp_path: Path, outer: str) -> None:
    inner = create_files(tmp_path / "deep/lib", "a.py", "keys/prod.pem")
    (inner / ".gitignore").write_text("*.pem\n")
    for args in ("init", "add .", "commit -m one"):
        git(inner, *args.split())
    if outer != "no repository":
        git(tmp_path, "init")
    if outer == "submodule":
        git(tmp_path, "add", "deep/lib")
    assert [file.name for file in list_package_files(build_package(tmp_path).content)] == [
        "deep/lib/.gitignore",
        "deep/lib/a.py",
    ]


@pytest.mark.parametrize("packed", [".", "lib", "lib/jobs"])
def test_packaging_fails_if_git_cannot_list_ignored_files(tmp_path: Path, packed: str) -> None:
    create_files(tmp_path, "lib/jobs/prod.pem", "lib/.git")
    with pytest.raises(InvalidRequestError, match="git cannot list the ignored files"):
        build_package(tmp_path / packed)


def test_directory_that_git_ignores_entirely_is_not_packaged(tmp_path: Path) -> None:
    create_files(tmp_path, "keys/prod.pem")
    (tmp_path / ".gitignore").write_text("keys\n")
    git(tmp_path, "init")
    with pytest.raises(InvalidRequestError, match="ignores"):
        build_package(tmp_path / "keys")
