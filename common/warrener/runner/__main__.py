"""Starts a runner on an interpreter in which Warrener is not installed.

python -I -S __main__.py batch <attempt directory> [--time-reduced]    the script of a batch job
python -I -S __main__.py serve <attempts directory> [options]          see `fork_server.py`
python -I -S __main__.py sandbox <three descriptors>                   the first process of a sandbox
"""

import os
import sys

if __name__ == "__main__":
    sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))
    if sys.argv[1] == "batch":
        from warrener.runner.factory import run_batch_script

        run_batch_script(*sys.argv[2:])
    elif sys.argv[1] == "serve":
        from warrener.runner import fork_server

        fork_server.main(*sys.argv[2:])
    else:
        from warrener.runner import sandbox

        sandbox.main(*map(int, sys.argv[2:]))
