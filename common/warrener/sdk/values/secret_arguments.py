"""Keeps the secrets in a call's arguments out of everything that is stored or shown.

A text is secret if it stands under a name such as `password`, if it contains one of this process's credentials, or if
it contains a URL with a password. The `Encoder` asks `ArgumentSecrets` about each text, and still gives plain nodes,
so a call is identified in the same way with and without secrets.

Before the nodes leave the process, `hide` puts asterisks into them. The real ones go into one more argument, which is
encrypted like a caller's state. Only the scheduler, for a key, and the worker, for the call itself, `reveal` them.
A stored value is encrypted when it is written, and its reference has its plain digest as `IDENTITY`.

A command has no arguments. Its script gets a stand-in for each secret word, and its field `SECRET_WORDS` has the words.
The parameters of a workflow outlive its definition, so each secret there becomes a text that has its own sealed key.
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from warrener.sdk.credentials import CREDENTIALS, SECRET_PARAM_PATTERN, is_path, list_url_passwords
from warrener.sdk.encoding import (
    ENCRYPTED_TEXT_PATTERN,
    MIN_SECRET_PART_CHARS,
    SECRET_MASK,
    SECRETS_ARGUMENT,
    VALUE,
    SerializationError,
    get_tag,
)
from warrener.sdk.state_encryption import decrypt, encrypt
from warrener.sdk.storage import find_nested_references

SECRET_WORDS = "secret_words"  # noqa: S105
_STAND_IN = "\N{BULLET}secret-{}\N{BULLET}"
_FILE_MAGIC = b"WRA1"
_FILE_NAME_PATTERN = re.compile(r"(?i:(?:^|_)(?:file|filename|path|dir)s?)$|[a-z](?:File|Path|Dir)$")
_SHORT_NAME_PATTERN = re.compile(r"(?i)(?:^|_)pwd$|(?:db|database|user|admin|smtp|mail)_pass$")
_MAX_KEYS = 20
_MAX_MASKS = 100
_MAX_MASK_CHARS = 8 * 1024
_MAX_SHOWN_CHARS = 200


@lru_cache(maxsize=4_096)
def is_secret_name(name: str) -> bool:
    """Return whether the texts under a name are secret. Those of `token_file` are inputs, which must stay visible."""
    is_password = SECRET_PARAM_PATTERN.search(name) or _SHORT_NAME_PATTERN.search(name)
    return bool(is_password) and _FILE_NAME_PATTERN.search(name) is None


def find_secrets(text: str) -> list[str]:
    """Return the credentials and the passwords in a text."""
    if len(text) < MIN_SECRET_PART_CHARS:
        return []
    return [one for one in CREDENTIALS.get() if one in text] + list_url_passwords(text)


class ArgumentSecrets:
    """The secrets among the arguments of one call. It is true if there are any.

    Args:
        key: Encrypts them. Without one, they are only hidden from display.
        is_from_here: Whether the arguments come from this process. Otherwise neither its credentials nor its files
            count, because the caller could probe them.
    """

    def __init__(self, key: str, *, is_from_here: bool = True) -> None:
        self.key = key
        self._is_from_here = is_from_here
        self._texts: dict[str, None] = {}
        """The texts that are hidden as a whole."""
        self._masks: dict[str, None] = {}
        """The texts that are hidden wherever they occur, also in the call's log."""
        self._words: dict[str, str] = {}

    def __bool__(self) -> bool:
        return bool(self._texts or self._masks)

    @property
    def masks(self) -> list[str]:
        """The texts that must be hidden wherever they occur."""
        return [*self._masks]

    def check(self, text: str, *, is_named: bool) -> bool:
        """Return whether a text is secret, and remember it if so. `is_named` says that its name suggests that."""
        parts = find_secrets(text) if self._is_from_here else list_url_passwords(text)
        if is_named and text and (parts or text in self._texts or not (self._is_from_here and is_path(text))):
            self._texts[text] = None
            parts.append(text)
        for part in parts:
            if MIN_SECRET_PART_CHARS <= len(part) <= _MAX_MASK_CHARS and len(self._masks) < _MAX_MASKS:
                self._masks[part] = None
                continue
            self._texts[text] = None
            if len(part) > _MAX_MASK_CHARS and len(self._masks) < _MAX_MASKS:  # Messages quote its ends.
                self._masks.update(dict.fromkeys([part[: _MAX_MASK_CHARS // 2], part[-_MAX_MASK_CHARS // 2 :]]))
        return bool(parts) or text in self._texts

    def check_data(self, data: bytes, *, is_named: bool) -> bool:
        """Return whether some bytes or a pickle are secret."""
        known = (*CREDENTIALS.get(), *self._masks)
        found = [one for one in known if one.encode("utf-8", "surrogatepass") in data]
        self._masks.update(dict.fromkeys(found))
        return is_named or bool(found)

    def check_named(self, name: object, value: Any, *, is_named: bool = False) -> None:
        """Check the texts in nested lists and dictionaries, for a value whose name the `Encoder` does not see."""
        is_named = is_named or (type(name) is str and is_secret_name(name))
        if isinstance(value, str):
            self.check(value, is_named=is_named)
        elif isinstance(value, dict):
            for key, item in value.items():
                self.check_named(None, key)
                self.check_named(key, item, is_named=is_named)
        elif isinstance(value, (list, tuple)):
            for item in value:
                self.check_named(None, item, is_named=is_named)

    def add_encoded(self, text: str) -> None:
        """Hide another form of a secret, such as its Base64."""
        self._texts[text] = None

    def derive_key(self, salt: str) -> str:
        """Return a key that is the same in every process that has found these secrets."""
        import hashlib

        return hashlib.sha256(json.dumps([salt, sorted({*self._texts, *self._masks})]).encode()).hexdigest()

    def mask(self, node: Any) -> Any:
        """Return an encoded value with asterisks in place of its secrets."""
        if isinstance(node, str):
            return SECRET_MASK if node in self._texts else self._mask_parts(node)
        if isinstance(node, list):
            return [self.mask(item) for item in node]
        if not isinstance(node, dict):
            return node
        tag = get_tag(node)
        if tag is None:
            return {self.mask(key): self.mask(item) for key, item in node.items()}
        return node if tag in ("stored", "file", "Path") else {**node, VALUE: self.mask(node[VALUE])}

    def _mask_parts(self, text: str) -> str:
        parts = sorted((part for part in self._masks if part in text), key=len, reverse=True)
        if parts and len(text) > _MAX_SHOWN_CHARS:
            return SECRET_MASK
        for part in parts:
            text = text.replace(part, SECRET_MASK)
        return text

    def hide(self, nodes: Mapping[str, Any], wrap: Callable[[Any], Any] = lambda node: node) -> dict[str, Any]:
        """Return encoded arguments as they may be stored. `wrap` gives the form that each one has in a spec."""
        if not (self and self.key):
            return {name: wrap(node) for name, node in nodes.items()}
        masked = {name: node if name.startswith("__") and name.endswith("__") else self.mask(node)
                  for name, node in nodes.items()}  # fmt: skip
        real = {name: wrap(node) for name, node in nodes.items() if node != masked[name]}
        return {**{name: wrap(node) for name, node in masked.items()}, SECRETS_ARGUMENT: self._seal(real, self._masks)}

    def replace_word(self, word: Any, *, is_named: bool) -> Any:
        """Return a word of a command, or a stand-in for it if it is secret."""
        if not (isinstance(word, str) and self.key and self.check(word, is_named=is_named)):
            return word
        return self._words.setdefault(word, _STAND_IN.format(len(self._words) + 1))

    def build_command_fields(self) -> dict[str, str]:
        """Return the field with the words that `replace_word` has replaced, if there are any."""
        words = {stand_in: word for word, stand_in in self._words.items()}
        return {SECRET_WORDS: self._seal(words, self._masks)} if words else {}

    def encrypt_texts(self, value: Any, sealed_key: str) -> Any:
        """Return a parameter's value with an encrypted text in place of each secret one."""
        if isinstance(value, dict):
            return {key: self.encrypt_texts(item, sealed_key) for key, item in value.items()}
        if isinstance(value, (list, tuple)):
            return [self.encrypt_texts(item, sealed_key) for item in value]
        if not isinstance(value, str) or self.mask(value) == value or ENCRYPTED_TEXT_PATTERN.fullmatch(value):
            return value
        return f"encrypted:{sealed_key}:{self._seal({'text': value}, [one for one in self._masks if one in value])}"

    def _seal(self, values: Mapping[str, Any], masks: Iterable[str]) -> str:
        data = json.dumps({"values": values, "masks": [*masks]}, ensure_ascii=False, separators=(",", ":"))
        return binascii.b2a_base64(encrypt(self.key, data.encode("utf-8", "surrogatepass")), newline=False).decode()

    def encrypt_file(self, data: bytes, *, is_nested: bool) -> bytes:
        """Return the content of a stored value. Its references stay readable, because workers follow them."""
        references = json.dumps(find_nested_references([data]) if is_nested else [], separators=(",", ":"))
        return b"".join([_FILE_MAGIC, references.encode(), b"\n", encrypt(self.key, data)])


def decrypt_file(data: bytes) -> bytes:
    """Reverse `ArgumentSecrets.encrypt_file`, with the keys of this process. Other content stays as it is."""
    return decrypt(data.partition(b"\n")[2]) if data.startswith(_FILE_MAGIC) else data


class Revealed(NamedTuple):
    """A rendered spec with its secrets, and the texts to hide in what its task prints or raises."""

    body: Mapping[str, Any]
    masks: list[str]


def has_secrets(body: Mapping[str, Any]) -> bool:
    """Return whether a rendered spec has encrypted arguments, parameters or words."""
    arguments = body.get("kwargs") or body.get("args")
    is_encrypted = body.get(SECRET_WORDS) or (isinstance(arguments, dict) and SECRETS_ARGUMENT in arguments)
    return bool(is_encrypted or list_parameter_keys(body))


def list_parameter_keys(body: Mapping[str, Any]) -> list[str]:
    """Return the sealed keys of the encrypted parameters in a rendered spec."""
    text = json.dumps(body.get("kwargs") or body.get("args")) if body.get("is_workflow_function") else ""
    return [*dict.fromkeys(key for key, _ in ENCRYPTED_TEXT_PATTERN.findall(text))][:_MAX_KEYS]


def read_words(body: Mapping[str, Any], keys: Iterable[str]) -> dict[str, str]:
    """Return the secret words of a command by their stand-ins, once `reveal` has accepted its spec."""
    return _open(body[SECRET_WORDS], keys)[0]


def reveal(body: Mapping[str, Any], keys: Iterable[str] | None = None) -> Revealed:
    """Return a rendered spec as it would be without encryption, by default with the keys of this process.

    Raises:
        SerializationError: If none of the keys fits, or if the secrets are damaged.
    """
    if not has_secrets(body):
        return Revealed(body, [])
    revealed = dict(body)
    field = "kwargs" if body.get("kwargs") else "args"
    try:
        if body.get("is_workflow_function"):
            masks: list[str] = []
            revealed[field] = _decrypt_texts(body[field], keys, masks)
        elif body.get(SECRET_WORDS):
            words, masks = _open(revealed.pop(SECRET_WORDS), keys)
            revealed["argv"] = [_insert_words(text, words) for text in body["argv"]]
        else:
            arguments = dict(body[field])
            real, masks = _open(arguments.pop(SECRETS_ARGUMENT), keys)
            revealed[field] = {**arguments, **real}
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise SerializationError(f"the call's secret arguments cannot be read: {error}") from None
    return Revealed(revealed, masks)


def _open(sealed: str, keys: Iterable[str] | None) -> tuple[dict[str, Any], list[str]]:
    content = json.loads(decrypt(binascii.a2b_base64(sealed), keys).decode("utf-8", "surrogatepass"))
    return content["values"], [str(mask) for mask in content["masks"][: _MAX_MASKS + 1]]


def _decrypt_texts(node: Any, keys: Iterable[str] | None, masks: list[str]) -> Any:
    """Reverse `ArgumentSecrets.encrypt_texts`, and add the texts to hide to `masks`."""
    if isinstance(node, dict):
        return {key: _decrypt_texts(item, keys, masks) for key, item in node.items()}
    if isinstance(node, list):
        return [_decrypt_texts(item, keys, masks) for item in node]
    if not (isinstance(node, str) and (found := ENCRYPTED_TEXT_PATTERN.fullmatch(node))):
        return node
    values, own_masks = _open(found[2], keys)
    masks += own_masks
    return values["text"]


def _insert_words(script: str, words: Mapping[str, str]) -> str:
    """Replace the stand-ins in a rendered script, where every value is in single quotes."""
    return re.sub(_STAND_IN.format(r"\d+"), lambda one: words.get(one[0], one[0]).replace("'", "'\\''"), script)
