"""Tests for the digest that identifies an environment."""

from __future__ import annotations

from warrener.targets.environments.base import EnvironmentRequest
from warrener.targets.environments.store import compute_key
from warrener.workflows.spec.task_kinds import EnvironmentTaskSpec

PLATFORM, NEWER = '{"libc": "glibc 2.36"}', '{"libc": "glibc 2.37"}'


def digest(platform: str = PLATFORM, **fields: object) -> str:
    spec = EnvironmentTaskSpec.model_validate({"pip": fields})
    return compute_key(spec.to_request(), platform)


def test_digest_ignores_order_and_duplicates_of_requirements() -> None:
    assert digest(packages=["a==1", "b==2"]) == digest(packages=["b==2", "a==1", "a==1 "])


def test_digest_depends_on_packages_lock_file_and_platform() -> None:
    digests = [
        digest(),
        digest(packages=["a==1"]),
        digest(packages=["a==2"]),
        digest(text="a==1\n"),
        digest(NEWER),
        compute_key(EnvironmentRequest("conda"), PLATFORM),
    ]
    assert len(set(digests)) == len(digests)


def test_digest_ignores_how_python_was_specified() -> None:
    assert digest() == digest(python="3.11")
