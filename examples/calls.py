"""Call functions of a worker of your own, as if they were here: one call, one future.

warrener up --app images       # the module `images` of the README; leave it running
python examples/calls.py
"""

from concurrent.futures import as_completed
from itertools import repeat

from warrener import Client, TaskFailedError

with Client() as client:
    thumbnail = client.call("images.thumbnail", path="meadow.png")
    print(thumbnail.result(timeout=600))

    paths = [f"meadow-{n}.png" for n in range(100)]
    for made in client.map("images.thumbnail", path=paths, size=repeat(64)):
        print(made["path"])  # in the order of the paths

    calls = {client.call("images.thumbnail", path=path): path for path in ("a.png", None)}
    for call in as_completed(calls):  # as they end
        try:
            print(call.result())
        except TaskFailedError as error:
            print(calls[call], "failed:", error.cause, str(error).splitlines()[0])
