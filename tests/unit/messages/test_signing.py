"""Tests for the keys, signatures and claim tokens that authenticate messages."""

from __future__ import annotations

import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from warrener.core.errors import ForgedMessageError, InvalidSettingsError
from warrener.messages.signing import (
    ClaimTokenKey,
    SubmissionSigningKey,
    create_keys,
    is_same_token,
    read_keys,
    read_submit_key,
    read_verifier,
)
from warrener.model.ids import AttemptRef, InstanceId, RunId, WorkerName

REF = AttemptRef(RunId("0" * 16), 1, 2)
WORKER, INSTANCE_ID = WorkerName("job-a"), InstanceId("b1")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    directory = tmp_path / "deployment" / "keys"
    create_keys(directory)
    return directory


def test_keys_are_readable_only_by_owner(directory: Path) -> None:
    names = {"submit.key", "claims.key", "dispatch.key", "dispatch.pub", "gossip.key"}
    assert {path.name for path in directory.iterdir()} == names
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    for path in directory.iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_creating_keys_is_idempotent(directory: Path) -> None:
    before = {path.name: path.read_bytes() for path in directory.iterdir()}
    create_keys(directory)
    assert {path.name: path.read_bytes() for path in directory.iterdir()} == before


def test_concurrent_key_creation_yields_consistent_keys(tmp_path: Path) -> None:
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(create_keys, [tmp_path / "keys"] * 8))
    keys = read_keys(tmp_path / "keys")
    read_verifier(tmp_path / "keys").verify(b"body", keys.signer.sign(b"body"))
    assert not list((tmp_path / "keys").glob(".*"))


def test_world_readable_keys_are_accepted_in_mounted_secrets_directory(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for path in directory.iterdir():
        path.chmod(0o444)
    monkeypatch.setattr("warrener.fs.mounted_secrets.MOUNTED_SECRETS_DIR", directory)
    read_keys(directory)


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o644, 0o660])
@pytest.mark.parametrize("name", ["submit.key", "claims.key", "dispatch.key"])
def test_secret_key_readable_by_others_is_rejected(directory: Path, name: str, mode: int) -> None:
    (directory / name).chmod(mode)
    with pytest.raises(InvalidSettingsError, match=rf"{name} can be read by others; run: chmod 600"):
        read_keys(directory)


def test_public_key_may_be_world_readable(directory: Path) -> None:
    (directory / "dispatch.pub").chmod(0o644)
    read_verifier(directory)


def test_missing_key_error_explains_how_to_create_it(tmp_path: Path) -> None:
    with pytest.raises(
        InvalidSettingsError, match=r"submit\.key; create the installation's keys with `warrener admin keys"
    ):
        read_submit_key(tmp_path)


@pytest.mark.parametrize("content", ["", "zz", "00", "00" * 31, "00" * 33])
def test_error_names_corrupt_key_file(directory: Path, content: str) -> None:
    (directory / "claims.key").write_text(content)
    with pytest.raises(InvalidSettingsError, match=r"claims\.key"):
        read_keys(directory)


def test_submission_signature_is_verified_with_submit_key(directory: Path) -> None:
    key = read_submit_key(directory)
    signature = key.sign(b"body")
    key.verify(b"body", signature)
    for body, wrong in ((b"Body", signature), (b"body", ""), (b"body", signature[:-1]), (b"body", "é" * 64)):
        with pytest.raises(ForgedMessageError, match=r"submit\.key"):
            key.verify(body, wrong)
    with pytest.raises(ForgedMessageError):
        SubmissionSigningKey(b"another").verify(b"body", signature)


def test_dispatch_signature_is_verified_with_public_key(directory: Path, tmp_path: Path) -> None:
    signer, verifier = read_keys(directory).signer, read_verifier(directory)
    signature = signer.sign(b"body")
    verifier.verify(b"body", signature)
    assert len(signature) == 128
    create_keys(tmp_path / "other")
    for body, wrong in (
        (b"Body", signature), (b"body", ""), (b"body", "not hex"), (b"body", signature[:-2]),
        (b"body", read_keys(tmp_path / "other").signer.sign(b"body")),
    ):  # fmt: skip
        with pytest.raises(ForgedMessageError, match=r"dispatch\.pub"):
            verifier.verify(body, wrong)


def test_public_key_file_matches_signer(directory: Path) -> None:
    signer = read_keys(directory).signer
    signer.get_verifier().verify(b"x", signer.sign(b"x"))
    read_verifier(directory).verify(b"x", signer.sign(b"x"))


def test_claim_token_depends_on_attempt_worker_and_instance() -> None:
    key = ClaimTokenKey(b"secret")
    token = key.token(REF, WORKER, INSTANCE_ID)
    assert len(token) == 32
    assert is_same_token(token, ClaimTokenKey(b"secret").token(REF, WORKER, INSTANCE_ID))
    others = {
        key.token(REF._replace(attempt=3), WORKER, INSTANCE_ID),
        key.token(REF._replace(n=2), WORKER, INSTANCE_ID),
        key.token(REF._replace(run=RunId("1" * 16)), WORKER, INSTANCE_ID),
        key.token(REF, WorkerName("job-b"), INSTANCE_ID),
        key.token(REF, WORKER, InstanceId("b2")),
        key.direct_token(REF, "app"),
        key.direct_token(REF, "other"),
        ClaimTokenKey(b"another").token(REF, WORKER, INSTANCE_ID),
    }
    assert len(others) == 8
    assert token not in others


def test_non_ascii_token_compares_unequal_without_raising() -> None:
    assert not is_same_token("0" * 32, "é" * 32)
