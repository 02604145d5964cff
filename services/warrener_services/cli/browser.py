"""Open a link in the user's browser."""

from __future__ import annotations

import os
import subprocess
import sys
from html import escape
from pathlib import Path

from warrener.config.state_directory import create_state_dir
from warrener.core.errors import InvalidSettingsError
from warrener.core.system.host import has_display
from warrener_services.cli.formatting.terminal import print_stderr

_REDIRECT_FILE = "login.html"
_REDIRECT_PAGE = """\
<!DOCTYPE html>
<html lang="en"><meta charset="utf-8"><meta http-equiv="refresh" content="0;url={url}"><title>Warrener</title>
<p><a href="{url}">Open Warrener</a></p></html>
"""


def has_local_display() -> bool:
    """Return whether a browser would appear on the user's own screen. Over SSH, a tunnel is faster than X11."""
    return has_display() and not os.environ.get("SSH_CONNECTION")


def open_browser(url: str, state: Path) -> None:
    """Open a login link through a private file that redirects to it, because every user can read command lines.

    The file is in the state directory, because a browser from a Snap package cannot read `/tmp`.
    """
    if not url.startswith(("http://", "https://")):
        return
    path = (state / _REDIRECT_FILE).absolute()
    try:
        create_state_dir(state)
        path.unlink(missing_ok=True)
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(_REDIRECT_PAGE.format(url=escape(url)))
        # In a session of its own, the browser survives Ctrl-C. The shell lets this process forget about it.
        subprocess.run(  # noqa: S603 - these are our own arguments
            ["/bin/sh", "-c", '"$@" &', "sh", sys.executable, "-P", "-m", "webbrowser", "-t", path.as_uri()],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            check=False,
        )
    except (OSError, InvalidSettingsError) as error:
        print_stderr(f"warning: cannot open a browser ({error}); open the link yourself")
