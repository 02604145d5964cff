"""The field `notify`, with which a workflow asks for emails and webhook calls about its runs.

The path of a webhook's URL is often its only credential, so no error or log may repeat it.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any, Literal
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field

from warrener.formats.field_types import validate_email_address
from warrener.formats.redaction import SECRET_NAME_RULE, SECRET_PREFIX, is_secret_reference
from warrener.formats.yaml_shorthands import OneOrMany, ShortForm, ShortFormModel
from warrener.workflows.templates import TEMPLATE_OPEN

OWNER = "owner"
"""The recipient that stands for the address of a run's owner."""
_LOOPBACK = ("127.0.0.1", "::1", "localhost")
_MAX_URL_LENGTH = 2_000
_URL_PATTERN = re.compile(r"https?://\S+")


def is_webhook(recipient: str) -> bool:
    """Return whether a valid recipient is the URL of a webhook, or refers to a secret that holds one."""
    return "://" in recipient


def validate_webhook_url(url: str) -> str:
    """Return the URL if it is valid for a webhook, and otherwise raise `ValueError`."""
    with suppress(ValueError):  # The original error is suppressed because its message may contain a secret.
        parts = urlsplit(url)
        if (parts.scheme == "https" and parts.hostname) or (parts.scheme == "http" and parts.hostname in _LOOPBACK):
            return url
    raise ValueError(
        "a webhook must be an https:// URL; http:// is allowed only for this host, as in http://127.0.0.1:8080/hook"
    )


def validate_workflow_webhook(url: str) -> str:
    """Return the URL if a workflow may use it as a webhook, and otherwise raise `ValueError`."""
    parts = urlsplit(validate_webhook_url(url))
    with suppress(ValueError):  # Reading an invalid port raises this.
        is_plain = url.isprintable() and _URL_PATTERN.fullmatch(url) and len(url) <= _MAX_URL_LENGTH
        if is_plain and "@" not in parts.netloc and parts.port != 0:
            return url
    raise ValueError("a webhook must have the form https://HOST[:PORT]/PATH, without a user, a password or spaces")


def _validate_recipient(text: str) -> str:
    if TEMPLATE_OPEN in text:
        raise ValueError("a recipient cannot contain a template")
    if text.startswith(SECRET_PREFIX):
        if not is_secret_reference(text):
            raise ValueError(f"this is not a valid secret name: {SECRET_NAME_RULE}")
        return text
    if is_webhook(text):
        return validate_workflow_webhook(text)
    try:
        return text if text == OWNER else validate_email_address(text.removeprefix("mailto:"))
    except ValueError:  # The text is not repeated, because it may be a URL without its scheme.
        raise ValueError("expected an email address, the https:// URL of a webhook, secret://NAME or `owner`") from None


class NotifySpec(ShortFormModel):
    """Who is notified about the workflow's runs, and when. A recipient or a list of them is short for `to`."""

    short_form = ShortForm("to", (str, list), "an email address, a URL, a list of them, or {on: [failed], to: owner}")

    on: Annotated[tuple[Literal["ended", "failed", "late"], ...], Field(min_length=1, max_length=3), OneOrMany()] = (
        "failed",
    )
    """The events to report. The default is `failed`."""
    to: Annotated[
        tuple[Annotated[str, AfterValidator(_validate_recipient)], ...], Field(min_length=1, max_length=10), OneOrMany()
    ] = (OWNER,)
    """Email addresses, URLs of webhooks, `secret://NAME` for a secret that holds such a URL, or `owner`."""


def get_notify_spec(definition: Mapping[str, Any]) -> NotifySpec | None:
    """Return the `notify` field of a valid definition in its long form, or `None` if it has none."""
    written = definition.get("notify")
    return None if written is None else NotifySpec.model_validate(written)


def describe_webhook(recipient: str) -> str:
    """Return what may be shown of a workflow's webhook: its host, or the name of its secret."""
    return recipient if is_secret_reference(recipient) else str(urlsplit(recipient).hostname)


def hide_webhook_paths(definition: Mapping[str, Any]) -> dict[str, Any]:
    """Return a definition for display, with a digest in place of the path of each webhook in `notify`."""

    def hide(value: Any) -> Any:
        if isinstance(value, Mapping):
            return {name: hide(item) for name, item in value.items()}
        if isinstance(value, (list, tuple)):
            return [hide(item) for item in value]
        if isinstance(value, str) and is_webhook(value) and not is_secret_reference(value):
            parts = urlsplit(value)
            return f"{parts.scheme}://{parts.netloc}/hidden-{hashlib.sha256(value.encode()).hexdigest()[:8]}"
        return value

    shown = dict(definition)
    if "notify" in shown:
        shown["notify"] = hide(shown["notify"])
    inner = shown.get("workflows")
    # A definition from database format 1 (version 0.2) may have sub-workflows, whose webhooks are secret too.
    if isinstance(inner, Mapping):
        shown["workflows"] = {
            name: hide_webhook_paths(item) if isinstance(item, Mapping) else item for name, item in inner.items()
        }
    return shown
