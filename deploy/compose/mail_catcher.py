"""An SMTP server that prints the stack's emails to its log, and delivers none of them."""

from __future__ import annotations

import asyncio
import email
import email.policy
import ssl
from functools import partial

from aiosmtpd.smtp import SMTP, Envelope, Session

PORT = 1025
MAX_MAIL_BYTES = 1024 * 1024


class MailPrinter:
    """Prints the main headers and the plain text of each email."""

    async def handle_DATA(self, _server: SMTP, _session: Session, envelope: Envelope) -> str:  # noqa: N802 - aiosmtpd's name
        mail = email.message_from_bytes(envelope.original_content or b"", policy=email.policy.default)
        body = mail.get_body(("plain",))
        headers = [f"{name}: {mail[name]}" for name in ("From", "To", "Date", "Subject")]
        text = "\n".join([*headers, "", body.get_content() if body else "(no text)", "-" * 79])
        # An email may quote a job's output, which must not control the reader's terminal.
        print("".join(character for character in text if character.isprintable() or character in "\n\t"), flush=True)
        return "250 OK"


async def main() -> None:
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain("/run/secrets/mail.pem")
    create_session = partial(
        SMTP, MailPrinter(), data_size_limit=MAX_MAIL_BYTES, hostname="mail", enable_SMTPUTF8=True,
        tls_context=tls, require_starttls=True,
    )  # fmt: skip
    async with await asyncio.get_running_loop().create_server(create_session, port=PORT) as server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
