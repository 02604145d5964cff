"""An exception keeps everything that can be pickled."""

from __future__ import annotations

import io
import json
import subprocess
import threading
import traceback
import urllib.error
from collections.abc import Callable
from email.message import Message
from pathlib import Path
from typing import Any

import httpx
import pydantic
import pytest

from warrener.sdk.exceptions import decode_exception, encode_exception
from warrener.sdk.storage import ValueStore
from warrener.sdk.values.serialization import Decoder, Encoder

Send = Callable[..., Any]


class OddError(Exception):
    __slots__ = ("code",)

    def __new__(cls, *, code: int) -> Any:
        return super().__new__(cls)

    def __init__(self, *, code: int) -> None:
        super().__init__(f"code {code}")
        self.code = code


class Unloadable:
    def __reduce__(self) -> Any:
        return int, ("no number",)


@pytest.fixture
def send(tmp_path: Path) -> Send:
    def send(error: BaseException, *, key: str = "key", secrets: tuple[str, ...] = ()) -> BaseException:
        store = ValueStore(tmp_path)
        text = json.dumps(encode_exception(error, "the traceback", Encoder(store, pickle_key="key"), secrets=secrets))
        assert len(text) < 20_000
        return decode_exception(json.loads(text), "the task f", Decoder(store, pickle_key=key).decode)

    return send


def catch(function: Callable[..., Any], *args: Any) -> Exception:
    try:
        function(*args)
    except Exception as error:  # noqa: BLE001
        return error
    raise AssertionError


@pytest.mark.parametrize(
    ("error", "names"),
    [
        (subprocess.CalledProcessError(3, ["tool"], b"x" * 3_000_000, "y" * 100_000), "returncode cmd stdout stderr"),
        (catch(open, "/no/such/file"), "errno strerror filename filename2"),
        (OSError("plain"), "errno filename"),
        (catch(b"\xff".decode), "object start reason"),
        (catch(json.loads, "[" + "1," * 50_000), "pos doc"),
        (catch(compile, "1 +", "file.py", "eval"), "lineno filename msg"),
        (catch(__import__, "no_such_module"), "name"),
        (catch({}.__getitem__, (1, "a")), ""),
        (SystemExit(4), "code"),
        (OddError(code=7), "code"),
        (catch(pydantic.TypeAdapter(list[int]).validate_python, ["a"]), "title"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_exception_keeps_its_class_its_message_and_its_attributes(send: Send, error: Any, names: str) -> None:
    found = send(error)
    assert (type(found), str(found), found.args) == (type(error), str(error), error.args)
    assert [getattr(found, name) for name in names.split()] == [getattr(error, name) for name in names.split()]
    assert found.__notes__ == ["\nIt was raised by the task f:\nthe traceback"]


def test_only_the_attributes_that_cannot_be_passed_on_are_left_out(send: Send) -> None:
    error: Any = ValueError("bad", threading.Lock())
    vars(error).update(lock=threading.Lock(), broken=Unloadable(), row=5, others=[OddError(code=1)])
    found = send(error)
    assert (str(found), found.row, found.others[0].args) == (str(error), 5, ("code 1",))
    assert "(without lock, broken, which could not be passed on)" in found.__notes__[0]


def test_group_keeps_its_members_causes_and_notes(send: Send) -> None:
    member = OddError(code=2)
    member.add_note("row 5")
    group = ExceptionGroup("several", [member, ExceptionGroup("inner", [KeyError("k")])])
    member.__cause__ = urllib.error.URLError(ConnectionRefusedError(111, "refused"))
    member.__context__ = group
    found = send(group)
    first, inner = found.exceptions
    assert (found.message, first.code, first.__notes__, inner.exceptions[0].args) == ("several", 2, ["row 5"], ("k",))
    assert (first.__cause__.reason.errno, first.__context__, first.__suppress_context__) == (111, found, True)


def test_http_error_of_urllib_keeps_its_code_its_headers_and_its_body(send: Send) -> None:
    headers = Message()
    headers["Retry-After"] = "5"
    error = urllib.error.HTTPError("http://host/a", 429, "Slow down", headers, io.BytesIO(b"body"))
    with error, send(error) as found:
        assert found.read() == b"body"
    assert (found.code, found.url, found.headers["Retry-After"]) == (429, "http://host/a", "5")
    assert "HTTP Error 429: Slow down\n\nIt was raised by the task f:" in "".join(traceback.format_exception(found))


def test_secret_is_masked_in_the_request_of_an_http_error(send: Send, tmp_path: Path) -> None:
    request = httpx.Request("GET", "http://host/?key=open-sesame", headers={"Authorization": "open-sesame"})
    error = catch(httpx.Response(503, request=request, content=b"x" * 100_000).raise_for_status)
    found = send(error, secrets=("open-sesame",))
    assert (type(found), found.response.status_code, len(found.response.content)) == (type(error), 503, 100_000)
    assert (found.request.headers["Authorization"], "sesame" in str(found)) == ("***********", False)
    assert not any(b"sesame" in path.read_bytes() for path in tmp_path.glob("*/value"))


def test_reader_that_may_not_load_pickles_gets_the_class_and_the_plain_attributes(send: Send) -> None:
    error: Any = subprocess.CalledProcessError(3, "tool")
    error.client = httpx.URL("http://host")
    found = send(error, key="another")
    assert (type(found), found.returncode, hasattr(found, "client")) == (subprocess.CalledProcessError, 3, False)


def test_class_that_is_not_known_is_replaced_with_its_nearest_base(send: Send) -> None:
    class LocalError(ConnectionError):
        def __str__(self) -> str:
            return "it is down"

    assert type(send(LocalError())).__name__ == "LocalError"
    found = send(LocalError(), key="another")
    assert (type(found), str(found)) == (ConnectionError, "it is down")
