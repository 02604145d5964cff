"""Names the items of a map by their values, as in `align[wt,1]`.

An item whose values cannot be a name gets its position instead, as in `align[#3]`, and the others keep their names.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

_NAME_PATTERN: Final = re.compile(r"(?! |.*://)[\w.+@=,:/()* -]{1,100}(?<! )")
"""Matches what is safe in a quoted string. A URL may hold credentials. `*` stands for a value that is not known yet."""
_OLD_TABLE_PATTERN: Final = re.compile(r"[\w*][\w.+@=,:* -]{0,99}(?<! )")
_OLD_LIST_PATTERN: Final = re.compile(r"\w[\w.+@=,: -]{0,63}(?<! )")


def is_valid_name(text: str, *, has_old_names: bool = False) -> bool:
    """Return whether a text can name an item. See `RunRow.has_old_names` for the option."""
    return (_OLD_TABLE_PATTERN if has_old_names else _NAME_PATTERN).fullmatch(text) is not None


def choose_names(texts: Sequence[str], *, has_old_names: bool = False) -> list[str] | None:
    """Return a name for each item, given its values as a text, or None if these do not tell the items apart."""
    are_valid = [is_valid_name(text, has_old_names=has_old_names) for text in texts]
    if not (all(are_valid) if has_old_names else any(are_valid)):
        return None
    names = [text if are_valid[n] else f"#{n}" for n, text in enumerate(texts)]
    return names if len({*names}) == len(names) else None


def name_listed_items(texts: Sequence[str], *, has_old_names: bool = False) -> list[str]:
    """Name the items of a list by their file names, or else by their whole texts, or else by their indexes."""
    file_names = [text.rpartition("/")[2] for text in texts]
    if has_old_names:
        are_valid = all(map(_OLD_LIST_PATTERN.fullmatch, file_names))
        names = choose_names(file_names, has_old_names=True) if are_valid else None
    else:
        file_names = ["" if "*" in name else name for name in file_names]
        names = choose_names(file_names) or choose_names(["" if "*" in text else text for text in texts])
    return names or [*map(str, range(len(texts)))]
