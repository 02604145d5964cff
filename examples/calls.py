"""Call the functions of your own worker as if they were local. Each call returns a future.

warrener up --app images       # Serves the module `images` from docs/how-to/call-functions.md.
python examples/calls.py
"""

from concurrent.futures import as_completed
from itertools import repeat

from warrener import Client, TaskFailedError

with Client() as client:
    thumbnail = client.call("images.thumbnail", path="photo.png")
    print(thumbnail.result(timeout=600))

    paths = [f"photo-{n}.png" for n in range(100)]
    for made in client.map("images.thumbnail", path=paths, size=repeat(64)):
        print(made["path"])  # Results arrive in the order of the paths.

    calls = {client.call("images.thumbnail", path=path): path for path in ("a.png", None)}
    for call in as_completed(calls):  # Calls are yielded as they finish.
        try:
            print(call.result())
        except TaskFailedError as error:
            print(calls[call], "failed:", error.cause, str(error).splitlines()[0])
