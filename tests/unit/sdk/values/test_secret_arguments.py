"""Secret texts among a call's arguments are stored only encrypted, and change neither its values nor its identity."""

from __future__ import annotations

import base64
import io
import json
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from warrener.client.secret_params import encrypt_params
from warrener.sdk.encoding import SerializationError, drop_encryption, drop_hidden_arguments, to_readable
from warrener.sdk.futures import Request
from warrener.sdk.redaction import SecretRedactor
from warrener.sdk.state_encryption import create_key
from warrener.sdk.storage import ValueStore, iter_all_references
from warrener.sdk.values.secret_arguments import ArgumentSecrets, reveal
from warrener.sdk.values.serialization import INLINE_ITEM_BYTES, Decoder, Encoder
from warrener.sdk.workflow_function.call_names import CallNames
from warrener.sdk.workflow_function.task_fields import FieldBuilder, restore_words

KEY = create_key()
NAMED = "hunter2-hunter2"
VARIABLE = "s3cr3t/from+env"


@dataclass
class Login:
    user: str
    password: str


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.sdk.state_encryption._process_keys", [KEY])
    monkeypatch.setenv("DB_PASSWORD", VARIABLE)


def encode(arguments: dict[str, Any], store: ValueStore, secrets: ArgumentSecrets | None) -> dict[str, Any]:
    encoder = Encoder(store, for_definition=True, secrets=secrets)
    nodes = {name: encoder.encode(value, INLINE_ITEM_BYTES, parameter=name) for name, value in arguments.items()}
    return nodes if secrets is None else secrets.hide(nodes)


@pytest.mark.parametrize(
    "arguments",
    [
        {"password": NAMED},
        {"db_pass": NAMED},
        {"dsn": f"host=db user=me password={NAMED}"},
        {"password": NAMED + "{{ x }}\0"},
        {"private_key": NAMED * 1000},
        {"api_keys": (NAMED, "other")},
        {"url": f"https://example.org/?key={VARIABLE}"},
        {"url": "https://example.org/?key=s3cr3t%2Ffrom%2Benv"},
        {"url": f"postgresql://me:{NAMED}@host/db"},
        {"url": f"https://example.org/?key={NAMED}", "token": NAMED},
        {"settings": {"z": 1, "db": [{"password": NAMED}]}},
        {"logins": {VARIABLE: 1}},
        {"login": Login("me", NAMED)},
        {"login": SimpleNamespace(password=NAMED)},
        {"login": SimpleNamespace(urls=[VARIABLE], parse=len)},
        {"data": VARIABLE.encode()},
        {"rows": [*range(2000), Login("me", NAMED)]},
        {"rows": ["x" * 5000, VARIABLE * 500, *[VARIABLE] * 500]},
    ],
    ids=lambda arguments: repr(arguments)[:50],
)
def test_secret_is_encrypted_and_keeps_its_value_and_identity(arguments: dict[str, Any], tmp_path: Path) -> None:
    store = ValueStore(tmp_path / "hidden")
    hidden = encode(arguments, store, ArgumentSecrets(KEY))
    references = [
        *iter_all_references([*hidden.values()], lambda one: io.BytesIO(Path(store.locate(one)).read_bytes()))
    ]
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert len(references) == len(files)
    stored = b"".join([json.dumps(hidden).encode(), *(path.read_bytes() for path in files)])
    assert [part for part in (b"hunter2", b"s3cr3t", base64.b64encode(b"s3cr3t")) if part in stored] == []

    nodes = reveal({"kwargs": hidden}).body["kwargs"]
    assert Decoder(store, trusts_all=True).decode(nodes) == arguments
    plain = encode(arguments, ValueStore(tmp_path / "plain"), None)
    assert json.dumps(drop_encryption(nodes)) == json.dumps(plain)


def test_only_the_secret_is_hidden_from_display(tmp_path: Path) -> None:
    arguments = {"login": Login("me", "1234"), "url": f"https://example.org/?key={VARIABLE}", "n": 1234}
    shown = to_readable(drop_hidden_arguments(encode(arguments, ValueStore(tmp_path), ArgumentSecrets(KEY))))
    assert shown == {"login": {"user": "me", "password": "***"}, "url": "https://example.org/?key=***", "n": 1234}


def test_paths_numbers_and_short_credentials_stay_plain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSH_KEY", str(tmp_path / "id_rsa"))
    monkeypatch.setenv("API_TOKEN", "1234567")
    arguments = {
        "key": str(tmp_path / "id_rsa"), "credentials": str(tmp_path), "token_file": "later.json", "max_tokens": 5,
        "secrets": Path("later"), "text": "order 1234567", "password": "",
    }  # fmt: skip
    store = ValueStore(tmp_path)
    assert encode(arguments, store, ArgumentSecrets(KEY)) == encode(arguments, store, None)


def test_secrets_need_their_key(tmp_path: Path) -> None:
    hidden = encode({"password": NAMED}, ValueStore(tmp_path), ArgumentSecrets(KEY))
    with pytest.raises(SerializationError, match="secret arguments cannot be read: the value is encrypted with a key"):
        reveal({"kwargs": hidden}, [create_key()])


def test_secret_argument_is_masked_in_a_log_but_may_be_returned() -> None:
    redactor = SecretRedactor(["stored-secret"], [NAMED])
    assert redactor.redact_text(f"{NAMED} stored-secret") == "*** ***"
    assert not redactor.is_in_result({"result": NAMED})
    assert redactor.is_in_result({"result": "stored-secret"})


def test_command_has_stand_ins_for_its_secret_words() -> None:
    command = "login {password} {urls} {user}"
    values = {"password": "it's {secret}", "urls": ["a", f"b?{VARIABLE}"], "user": "me"}
    secrets = ArgumentSecrets(KEY)
    script = FieldBuilder({}, values, id).build_script(command, secrets)
    assert "s3cr3t" not in script
    words = {"•secret-1•": "it's {secret}", "•secret-2•": f"b?{VARIABLE}"}
    assert restore_words(script, words) == FieldBuilder({}, values, id).build_script(command)
    rendered = {"argv": ["login '•secret-1•' 'a' '•secret-2•'"], **secrets.build_command_fields()}
    assert reveal(rendered).body == {"argv": [f"login 'it'\\''s {{secret}}' 'a' 'b?{VARIABLE}'"]}


@pytest.mark.parametrize(("recorded", "keys"), [((), ["0", "1"]), (("login[other]",), [NAMED, "other"])])
def test_secret_items_have_numbers_unless_a_replay_needs_their_names(recorded: Any, keys: list[str]) -> None:
    subject = SimpleNamespace(function=lambda password: password)
    items = [NAMED, "other"]
    requests = [Request("task", subject, {}, (item,), {}) for item in items]
    assert CallNames((), str, id, recorded.__contains__).list_keys("login", requests, items) == keys


async def test_parameter_is_encrypted_unless_the_gateway_must_check_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def seal_key(_: str) -> str:
        return f"{'0' * 64}:AAAA"

    monkeypatch.setattr("warrener.client.caller_key.get_caller_key", lambda _: KEY)
    declared = {"db": {"type": "object"}, "tokenizer": {"type": "string", "choices": ["bert"]}}
    definition = {"params": declared, "tasks": {"workflow": {"is_workflow_function": True}}}
    params = {"db": {"password": NAMED, "user": "me"}, "tokenizer": "bert"}
    encrypted = await encrypt_params(definition, params, seal_key)
    assert (NAMED in json.dumps(encrypted), encrypted["tokenizer"]) == (False, "bert")
    assert await encrypt_params(definition, encrypted, seal_key) == encrypted
    assert reveal({"is_workflow_function": True, "kwargs": encrypted}).body["kwargs"] == params
