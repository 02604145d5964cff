"""The command `python -m tests.reference.python`."""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
from pathlib import Path

from tests.reference.python.campaign import Campaign


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.reference.python", description="Compare generated workflows with plain Python."
    )
    parser.add_argument("seeds", help="a seed or an inclusive range, such as 7 or 0-499")
    parser.add_argument("--kills", action="store_true", help="kill the server and the workflow functions")
    arguments = parser.parse_args()
    first, _, last = arguments.seeds.partition("-")
    seeds, directory, failures = range(int(first), int(last or first) + 1), Path(tempfile.mkdtemp()), 0
    with (campaign := Campaign(directory, kills=arguments.kills)).start():
        for start in range(0, len(seeds), 5):
            for problem in campaign.check(seeds[start : start + 5]):
                failures += 1
                sys.stdout.write(f"{problem[:2_000]}\n")
    sys.stdout.write(f"{len(seeds)} programs, {failures} wrong: {dict(campaign.counts)}\n")
    if failures:
        sys.stdout.write(f"The programs and the server's state are in {directory}\n")
    else:
        shutil.rmtree(directory)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
