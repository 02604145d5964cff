"""Common commands that consume, alter or lock an input work at every size, and never reach the user's original."""

from __future__ import annotations

import gzip
import hashlib
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import duckdb
import pytest
import yaml

from tests.reference.files.installation import Installation, Options

pytestmark = pytest.mark.integration

LINE = b"A" * 9_999 + b"\n"
HEADER = b">" + b"n" * 9_998 + b"\n"

# Each command gets one input, and prints the sequence file that it has made from it.
COMMANDS = {
    "gzip": ("seq.fa", "gzip -1 seq.fa; zcat seq.fa.gz"),
    "gzip_keep": ("seq.fa", "gzip -1k seq.fa; zcat seq.fa.gz"),
    "gunzip": ("packed.gz", "gunzip packed.gz; cat packed"),
    "gunzip_keep": ("packed.gz", "gunzip -k packed.gz; cat packed"),
    "bzip2": ("seq.fa", "bzip2 -1 seq.fa; bzcat seq.fa.bz2"),
    "bzip2_keep": ("seq.fa", "bzip2 -1k seq.fa; bzcat seq.fa.bz2"),
    "xz": ("seq.fa", "xz -0 seq.fa; xzcat seq.fa.xz"),
    "xz_keep": ("seq.fa", "xz -0k seq.fa; xzcat seq.fa.xz"),
    "pigz": ("seq.fa", "pigz -1 seq.fa; zcat seq.fa.gz"),
    "unpigz": ("packed.gz", "unpigz packed.gz; cat packed"),
    "zstd_remove": ("seq.fa", "zstd -q --rm seq.fa; zstdcat seq.fa.zst"),
    "bgzip": ("seq.fa", "bgzip -l 1 seq.fa; zcat seq.fa.gz"),
    "samtools_faidx": ("seq.fa", "samtools faidx seq.fa; test -s seq.fa.fai; cat seq.fa"),
    "samtools_index": ("reads.bam", "samtools index reads.bam; samtools view reads.bam chr | cut -f 12 | cut -c 6-"),
    "tar": ("seq.fa", "tar -cf - seq.fa | tar -xOf -"),
    "cp_archive": ("seq.fa", "cp -a seq.fa own.fa; cat own.fa"),
    "rsync": ("seq.fa", "rsync -a seq.fa own.fa; cat own.fa"),
    "git_add": ("seq.fa", "git init -q; git add seq.fa; git cat-file blob :seq.fa"),
    "touch": ("seq.fa", "touch seq.fa; cat seq.fa"),
    "chmod": ("seq.fa", "chmod 700 seq.fa; cat seq.fa"),
    "mv_and_append": ("seq.fa", "mv seq.fa own.fa; chmod u+w own.fa; echo >> own.fa; head -c -1 own.fa"),
    "mv_and_update": ("lines.db", "mv lines.db own.db; chmod u+w own.db; python -S update.py"),
    "flock_first": ("seq.fa", "flock -n seq.fa sh meet.sh first second; cat seq.fa"),
    "flock_second": ("seq.fa", "flock -n seq.fa sh meet.sh second first; cat seq.fa"),
    "duckdb_first": ("lines.duckdb", "chmod u+w lines.duckdb; python lock.py sh meet.sh left right"),
    "duckdb_second": ("lines.duckdb", "chmod u+w lines.duckdb; python lock.py sh meet.sh right left"),
}
SCRIPTS = {
    "meet.sh": ': > "$MEETING-$1"\nuntil test -e "$MEETING-$2"; do sleep 0.02; done\n',
    "update.py": """\
import sqlite3
database = sqlite3.connect("own.db", isolation_level=None)
database.execute("UPDATE lines SET is_seen = 1")
print(end="".join(line for (line,) in database.execute("SELECT line FROM lines WHERE is_seen")))
""",
    "lock.py": """\
import duckdb, subprocess, sys
database = duckdb.connect("lines.duckdb")
subprocess.run(sys.argv[1:], check=True)
print(end=database.execute("SELECT content FROM lines").fetchall()[0][0])
""",
}


def write_sources(root: Path, lines: list[bytes]) -> None:
    """Write the lines as a sequence file, an archive, two databases and alignments, none of which is smaller."""
    (root / "seq.fa").write_bytes(b"".join(lines))
    (root / "packed.gz").write_bytes(gzip.compress(b"".join(lines), compresslevel=0))
    with closing(sqlite3.connect(root / "lines.db")) as database, database:
        database.execute("CREATE TABLE lines (is_seen, line)")
        database.executemany("INSERT INTO lines VALUES (0, ?)", ([line.decode()] for line in lines))
    with duckdb.connect(root / "lines.duckdb") as warehouse:
        warehouse.execute("SET force_compression = 'uncompressed'")
        warehouse.execute("CREATE TABLE lines AS SELECT content FROM read_text(?)", [str(root / "seq.fa")])
    if shutil.which("samtools"):
        reads = b"".join(b"r\t0\tchr\t1\t60\t1M\t*\t0\t0\tA\t*\tXL:Z:" + line for line in lines)
        command = ["samtools", "view", "-u", "-o", root / "reads.bam", "-"]
        subprocess.run(command, input=b"@SQ\tSN:chr\tLN:10\n" + reads, check=True)
    for name, text in SCRIPTS.items():
        (root / name).write_text(text)


def describe(paths: list[Path]) -> dict[str, tuple[str, int, int, int]]:
    states = {}
    for path in paths:
        info = path.stat()
        states[path.name] = hashlib.sha256(path.read_bytes()).hexdigest(), info.st_mode, info.st_mtime_ns, info.st_nlink
    return states


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "size_bytes", [pytest.param(200_000, id="200 kB"), pytest.param(200_000_000, id="200 MB", marks=pytest.mark.slow)]
)
def test_commands_work_on_an_input_and_leave_the_original_intact(size_bytes: int) -> None:
    """A command whose program is not installed is left out."""
    lines = [HEADER] + [LINE] * (size_bytes // len(LINE) - 1)
    commands = {name: entry for name, entry in COMMANDS.items() if shutil.which(entry[1].split()[0])}
    with Installation(Options(timeout_s=800)) as installation:
        root = installation.directory / "project"
        root.mkdir()
        write_sources(root, lines)
        sources = sorted(root.iterdir())
        for path in sources:
            path.chmod(0o444)
        before = describe(sources)
        tasks = {
            name: {
                "inputs": [path],
                "outputs": [f"sums/{name}"],
                "env": {"MEETING": str(installation.directory / "meeting")},
                "timeout": "3m",
                "shell": f"({command}) | sha256sum | cut -c 1-64 > sums/{name}",
            }
            for name, (path, command) in commands.items()
        }
        (root / "w.yaml").write_text(yaml.safe_dump({"workflow": "tools", "publish": ["sums/"], "tasks": tasks}))

        run = installation.start(["run", "w.yaml", "--quiet"], root)
        run.wait()

        assert run.exit_code == 0, run.output
        sums = {path.name: path.read_text().strip() for path in (root / "results/sums").iterdir()}
        assert sums == dict.fromkeys(commands, hashlib.sha256(b"".join(lines)).hexdigest())
        assert describe(sources) == before
