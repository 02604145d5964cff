"""The line of a failure message that says where the files of the failed attempt are kept.

It is the second line, because the first one summarizes the failure and the last ones are the job's errors.
"""

from __future__ import annotations

_LABEL = "Files that it wrote: "


def format_kept_dir(directory: str) -> str:
    """Return the line that names the directory."""
    return _LABEL + directory


def insert_kept_dir(message: str, directory: str) -> str:
    """Return a failure message with the line that names the directory."""
    first, line_end, rest = message.partition("\n")
    return f"{first}\n{format_kept_dir(directory)}{line_end}{rest}"


def split_kept_dir(message: str) -> tuple[str, str]:
    """Return a failure message without that line, and the directory or an empty string."""
    first, *rest = message.split("\n")
    if rest and rest[0].startswith(_LABEL):
        return "\n".join([first, *rest[1:]]), rest[0].removeprefix(_LABEL)
    return message, ""
