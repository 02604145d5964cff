"""The command `python -m tests.reference.sweeps FIRST LAST`, which checks the sweeps of a range of seeds."""

from __future__ import annotations

import sys

from tests.reference.files.installation import Installation, Options
from tests.reference.sweeps.sweep import Sweep
from tests.support.isolation import isolate_process
from tests.support.servers.process import install_cleanup_signal_handlers


def main(first: str, last: str) -> int:
    isolate_process()
    install_cleanup_signal_handlers()
    seeds = range(int(first), int(last) + 1)
    failed = 0
    with Installation(Options()) as installation:
        for seed in seeds:
            differences = Sweep(seed).check(installation)
            failed += bool(differences)
            installation.keeps_files |= bool(differences)
            sys.stdout.write(f"seed {seed}: {'; '.join(differences)[:2_000] or 'ok'}\n")
    sys.stdout.write(f"{len(seeds) - failed} of {len(seeds)} sweeps have the results of bash\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
