"""An SMTP server that stores all of the stack's emails in a maildir for inspection, and delivers none of them."""

from __future__ import annotations

import asyncio
import ssl
import sys
from email.message import Message
from pathlib import Path

from aiosmtpd.handlers import Mailbox
from aiosmtpd.smtp import SMTP

PORT = 1025
SECRETS = Path("/run/secrets")
MAX_MAILS = 1000
MAX_BYTES = 1024 * 1024


class BoundedMailbox(Mailbox):
    """A maildir that keeps only the newest `MAX_MAILS` emails."""

    def handle_message(self, message: Message[str, str]) -> None:
        super().handle_message(message)
        mails = sorted(Path(self.mail_dir, "new").iterdir(), key=lambda mail: mail.stat().st_mtime)
        for mail in mails[:-MAX_MAILS]:
            mail.unlink(missing_ok=True)


async def main(directory: str) -> None:
    # The volume's directory already exists, and in that case `Mailbox` does not create the subdirectories.
    for name in ("cur", "new", "tmp"):
        Path(directory, name).mkdir(exist_ok=True)
    box = BoundedMailbox(Path(directory))
    loop = asyncio.get_running_loop()
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(SECRETS / "mail.crt", SECRETS / "mail.pem")

    def connected() -> SMTP:
        return SMTP(
            box, data_size_limit=MAX_BYTES, hostname="mail", enable_SMTPUTF8=True, loop=loop,
            tls_context=tls, require_starttls=True,
        )  # fmt: skip

    server = await loop.create_server(connected, port=PORT)
    async with server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
