"""The query that the service answers: which Unicode characters have a word in their name?"""

import sys
import unicodedata

from warrener import task, workflow


@task(cache="1h", timeout="1m")
def scan(word: str) -> dict:
    characters = map(chr, range(sys.maxunicode + 1))
    found = [character for character in characters if word in unicodedata.name(character, "").split()]
    return {"count": len(found), "first": found[:10]}


@workflow
def search(word: str) -> dict:
    return scan(word.upper())
