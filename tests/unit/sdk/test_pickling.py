"""Bytecode is executed only by the version of Python that has written it."""

from __future__ import annotations

from fractions import Fraction
from pathlib import Path
from typing import Any

import pytest
from pydantic import SecretStr

from warrener.sdk import pickling
from warrener.sdk.encoding import SerializationError, drop_encryption
from warrener.sdk.state_encryption import add_keys, create_key, encrypt
from warrener.sdk.storage import ConstantStore, ValueStore
from warrener.sdk.values.serialization import Decoder, Encoder

KEY = create_key()
OTHER_PYTHON = r"pickled by python3\.\d+, but this process runs python4\.0"


@pytest.fixture(autouse=True)
def keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.sdk.state_encryption._process_keys", [])
    add_keys([KEY])


def upgrade_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pickling, "get_python_tag", lambda: "python4.0")


@pytest.mark.parametrize("for_definition", [False, True])
@pytest.mark.parametrize("held", [40, SecretStr("x")])
def test_lambda_is_loaded_only_by_its_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, held: Any, *, for_definition: bool
) -> None:
    store = ValueStore(tmp_path)
    node = Encoder(store, for_definition=for_definition, secret_key=KEY).encode(lambda: held)
    assert Decoder(store, trusts_all=True).decode(node)() == held
    upgrade_python(monkeypatch)
    with pytest.raises(SerializationError, match=OTHER_PYTHON):
        Decoder(store, trusts_all=True).decode(node)


def test_lambda_in_a_variable_is_loaded_only_by_its_python(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = encrypt(KEY, pickling.add_python_tag(pickling.dump(lambda: 42)))
    assert pickling.load_with_references(stored)() == 42
    upgrade_python(monkeypatch)
    with pytest.raises(SerializationError, match=OTHER_PYTHON):
        pickling.load_with_references(stored)


def test_pickle_without_code_is_loaded_by_any_python(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Encoder(ValueStore(tmp_path)).encode(Fraction(1, 3))
    upgrade_python(monkeypatch)
    assert Decoder(ValueStore(tmp_path), trusts_all=True).decode(node) == Fraction(1, 3)


def test_lambda_that_names_no_python_is_still_loaded() -> None:
    assert pickling.load(bytes(32) + pickling.dump(lambda: 42), "", is_trusted=True)() == 42


@pytest.mark.parametrize("count", [1, 50])
def test_name_of_python_is_no_part_of_a_key(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    value = [lambda: 42] * count
    tagged = Encoder(ConstantStore(), for_definition=True).encode(value, 4096)
    monkeypatch.setattr(pickling, "add_python_tag", lambda data: data)
    assert drop_encryption({"f": tagged}) == {"f": Encoder(ConstantStore(), for_definition=True).encode(value, 4096)}
