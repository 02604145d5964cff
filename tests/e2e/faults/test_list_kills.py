"""Runners, workers and servers are killed while short jobs run in lists. Nothing is lost, overlaps or counts twice.

With `scripts/test --all`, or `LIST_KILLS=100`, the two cases make 200 kills together.
"""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from tests.chaos.kill_loop.installations import FAST_SETTINGS, INSTALLATIONS
from tests.support.sampling import RUN_ALL, SEED
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.core.errors import UnavailableError

KILLS = int(os.environ.get("LIST_KILLS") or (100 if RUN_ALL else 10))
ITEMS = 200
JOB = """
name={{ run.id }}-{{ item }}
exec 9> DIR/locks/$name
flock -n 9 || echo "overlap $name" >> DIR/ledger
size=0
attempt=${WARRENER_OUTPUT%/out/*}
for journal in ${attempt%/*}/.list-*; do
    text=$(cut -c1-50 $journal 2>/dev/null) || continue
    [[ $text != *"${attempt##*/}"* ]] || size=$(grep -c ^job <<< "$text")
done
echo "start $name $PPID $size" >> DIR/ledger
echo {{ item }} > out-{{ item }}.txt
"""
"""Notes its runner, and the size of its list. Its lock shows if another attempt of its task is still running."""


def build_workflow(directory: Path) -> dict:
    item = {"for_each": [*range(ITEMS)], "outputs": "out-{{ item }}.txt", "shell": JOB.replace("DIR", str(directory))}
    total = {"needs": ["item"], "inputs": "out-*.txt", "shell": f"cat out-*.txt > {directory}/total-{{{{ run.id }}}}"}
    return {"workflow": "lists", "tasks": {"item": item, "total": total}}


def read_ledger(directory: Path) -> list[list[str]]:
    return [line.split() for line in (directory / "ledger").read_text().splitlines()]


def kill_runner(pid: int, directory: Path) -> bool:
    """Kill a process if it is still a runner of this installation, and return whether it was."""
    with suppress(FileNotFoundError, ProcessLookupError):
        if Path(f"/proc/{pid}/cmdline").read_text().startswith(f"runner {directory}/"):
            os.kill(pid, signal.SIGKILL)
            return True
    return False


@pytest.mark.slow
@pytest.mark.timeout(1500)
@pytest.mark.rabbitmq
@pytest.mark.postgresql
@pytest.mark.parametrize(("where", "services"), [("fleet", ["job_submission", "scheduler"]), ("embedded", ["up"])])
def test_kills_during_lists_lose_and_duplicate_nothing(where: str, services: list[str]) -> None:
    directory = Path(tempfile.mkdtemp(prefix=f"warrener-lists-{where}-"))
    directory.chmod(0o755)
    (directory / "locks").mkdir()
    (directory / "ledger").touch()
    about = f"TEST_SEED={SEED}, logs in {directory}"
    rng = Random(SEED)
    kills = Counter[str]()
    with INSTALLATIONS[where](directory / where, {**FAST_SETTINGS, "WARRENER_SLOTS": "2"}) as installation:
        client = Client(installation.settings.listen_url)
        runs = list[str]()

        def is_in_list(since: int) -> bool:
            ledger = read_ledger(directory)
            if len({line[1] for line in ledger}) > (len(runs) - 1) * ITEMS:  # Keep a whole run waiting.
                with suppress(UnavailableError):
                    runs.append(client.submit(build_workflow(directory), key=str(len(runs))).id)
            return len(ledger) > since and int(ledger[-1][-1]) > 1

        def has_finished() -> bool:
            with suppress(UnavailableError):
                return all(client.get_status(run, max_tasks=0).is_finished for run in runs)
            return False

        while kills.total() < KILLS:
            since = len(read_ledger(directory)) + rng.randrange(3, 30)
            wait_until_sync(lambda since=since: is_in_list(since), bool, timeout_s=120)
            time.sleep(rng.random() * 0.02)
            victim = "runner" if rng.random() < 0.5 else rng.choice(services)
            if victim == "runner":
                kills[victim] += kill_runner(int(read_ledger(directory)[-1][2]), directory)
            else:
                installation.kill(victim)
                installation.restart(victim)
                kills[victim] += 1
        wait_until_sync(has_finished, bool, timeout_s=300)
        states = {client.get_status(run, max_tasks=0).state for run in runs}
        client.close()

    ledger = read_ledger(directory)
    listed = sum(int(line[-1]) > 1 for line in ledger if line[0] == "start")
    print(f"{dict(kills)}; {len(runs) * ITEMS} jobs, {len(ledger)} starts, {listed} in lists")  # noqa: T201
    assert states == {"succeeded"}, about
    assert [line for line in ledger if line[0] != "start"] == [], about
    for run in runs:
        assert sorted(map(int, (directory / f"total-{run}").read_text().split())) == [*range(ITEMS)], about
    # Only the job that a killed runner was running may start again.
    assert len(ledger) - len(runs) * ITEMS <= kills["runner"], about
    assert listed >= KILLS, about  # On a busy machine, many jobs take too long for a list.
    shutil.rmtree(directory)
