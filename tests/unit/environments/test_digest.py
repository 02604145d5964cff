"""Tests for the digest that identifies an environment."""

from __future__ import annotations

from warrener.workflow.spec.kinds import EnvSpec
from warrener_services.env_setup.builders.interpreter import PythonInterpreter
from warrener_services.env_setup.builders.venv import compute_digest

PYTHON = PythonInterpreter("/usr/bin/python3.11", "3.11.2", '{"libc": "glibc 2.36"}', has_ensurepip=True)
NEWER = PythonInterpreter("/usr/bin/python3.11", "3.11.3", '{"libc": "glibc 2.37"}', has_ensurepip=True)


def digest(python: PythonInterpreter = PYTHON, **recipe: object) -> str:
    return compute_digest(EnvSpec.model_validate(recipe), python)


def test_digest_ignores_order_and_duplicates_of_requirements() -> None:
    assert digest(requirements=["a==1", "b==2"]) == digest(requirements=["b==2", "a==1", "a==1 "])


def test_digest_depends_on_packages_lock_file_and_platform() -> None:
    digests = [
        digest(),
        digest(requirements=["a==1"]),
        digest(requirements=["a==2"]),
        digest(lock="a==1\n"),
        digest(NEWER),
    ]
    assert len(set(digests)) == len(digests)


def test_digest_ignores_how_python_was_specified() -> None:
    assert digest(python=PYTHON) == compute_digest(EnvSpec(python="3.11"), PYTHON)


def test_lock_file_takes_precedence_over_requirements() -> None:
    assert digest(lock="a==1\n") == digest(lock="a==1\n", requirements=["b"])
