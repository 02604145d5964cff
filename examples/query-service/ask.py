"""Send one request for each word to the service, all at once. Usage: ask.py WORD..."""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import quote


def ask(word):
    with closing(HTTPConnection("127.0.0.1", int(os.environ.get("PORT", "8000")))) as connection:
        connection.request("GET", f"/{quote(word)}")
        response = connection.getresponse()
        answer = json.load(response)
    return f"{word:8} {response.headers['X-Cache']:4} {answer['count']} found: {' '.join(answer['first'])}"


with ThreadPoolExecutor(len(sys.argv)) as pool:
    print(*pool.map(ask, sys.argv[1:]), sep="\n")
