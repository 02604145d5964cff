"""A function on a host with only some of the project's files is noticed exactly if its answer differs."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from warrener.sdk.file_access import list_data_matches

SCRIPT = """
import glob, json, os, pickle, shutil, subprocess, sys
from pathlib import Path
from warrener.sdk.file_access import LookupWatcher

def read(name):
    try:
        return open(name).read()
    except OSError:
        return None

watcher = LookupWatcher({os.getcwd(): ""}, is_private=False)
print(json.dumps([%s, watcher.finish()], default=str))
"""


@pytest.mark.expensive
@pytest.mark.parametrize(
    "expression",
    [
        "Path('data/7.txt').exists()",
        "Path('data/sent.txt').exists(), Path('none').exists(), glob.glob('*.none')",
        "os.path.isfile('data/[x]')",
        "os.access('old', os.R_OK)",
        "read('old/result')",
        "Path('data/7.txt').is_file(), Path('data/7.txt').touch()",
        "len(glob.glob('data/*.txt')), Path('data/new.txt').touch()",
        "[*os.walk('old')]",
        "sum(os.path.exists(f'data/{n}.txt') for n in range(1000))",
        "sum(os.path.exists(f'data/{n}.none') for n in range(1000))",
        "subprocess.getoutput('cat data/*.txt|wc -c')",
        "subprocess.getoutput('cd data && echo *')",
        "subprocess.getoutput('cat data/sent.txt; mkdir -p old; echo > old/result')",
        "subprocess.check_output(['find', '.'], cwd='data')",
        "subprocess.check_output([sys.executable, '-Sc', 'import glob; print(glob.glob(\"old/*\"))'])",
        "os.system('test -e old')",
        "(os.path.isdir('old') or os.mkdir('old'), shutil.copy2('data/sent.txt', 'old/result'))[1]",
        "Path('old/result').resolve().name, pickle.loads(pickle.dumps(os.stat))('data/sent.txt').st_size",
    ],
)
def test_lookup_is_noticed_if_it_changes_the_answer(tmp_path: Path, expression: str) -> None:
    def call(host: str) -> list:
        (script := tmp_path / host / "flow.py").write_text(SCRIPT % f"({expression})")
        return json.loads(subprocess.check_output([sys.executable, script], cwd=script.parent))

    for name in ("there/data/sent.txt", "here/data/sent.txt", "here/data/7.txt", "here/data/[x]", "here/old/result"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("x")
    answer, counts = call("there")
    is_noticed = any(len(list_data_matches(str(tmp_path / "here"), name)) > count for name, count in counts.items())
    assert is_noticed == (answer != call("here")[0])
