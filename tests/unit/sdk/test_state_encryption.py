"""A caller's state can be read only with its key."""

from __future__ import annotations

from random import Random

import pytest

from warrener.sdk.encoding import SerializationError
from warrener.sdk.state_encryption import decrypt, encrypt

KEY = "01" * 32
OTHER_KEY = "02" * 32


@pytest.mark.parametrize("size_bytes", [0, 1, 2**20, 2**21 + 5])
def test_state_survives_its_encryption(size_bytes: int) -> None:
    data = Random(size_bytes).randbytes(size_bytes)
    assert decrypt(encrypt(KEY, data), [OTHER_KEY, KEY]) == data


def test_stored_form_stays_readable() -> None:
    stored = "57525331a2bfbba4da959fb53e73e54c5e6364a53584cac4443750dd3dae75090b6a4371bd414b9981c69a006e15088e9a224a"
    assert decrypt(bytes.fromhex(stored), [KEY]) == b"hunter2"


def test_equal_blocks_and_similar_texts_share_no_stream() -> None:
    one, other = (encrypt(KEY, bytes(2**21) + last)[-(2**21) - 1 :] for last in (b"a", b"b"))
    assert len({one[:32], one[2**20 :][:32], other[:32], bytes(32)}) == 4


def test_other_key_and_damage_are_refused() -> None:
    stored = encrypt(KEY, b"hunter2")
    with pytest.raises(SerializationError, match=r"claims\.key"):
        decrypt(stored, [OTHER_KEY])
    with pytest.raises(SerializationError, match="damaged"):
        decrypt(stored[:-1], [KEY])
