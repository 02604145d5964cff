"""Workflows that read and write a bucket, run with the CLI."""

from __future__ import annotations

import signal
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.doc_examples import DOCS, list_examples
from tests.support.terminal import Terminal

PIPELINE = """
workflow: pipeline
params:
  root: {type: string}
  reference: {type: file}
tasks:
  join:
    for_each: "{{ params.root }}/reads/{sample}.txt"
    inputs: {reads: "{{ params.root }}/reads/{{ sample }}.txt", reference: "{{ params.reference }}"}
    outputs: ["out/{{ sample }}.txt"]
    shell: cat {{ inputs.reads }} {{ params.reference }} > {{ outputs }}
  list:
    inputs: ["{{ params.root }}/reads/*.txt", "{{ params.root }}/ref/"]
    outputs: [names, "s*"]
    shell: find {{ inputs }} -type f > names; touch s3/own
publish: {to: "{{ params.root }}/results/", files: [out, names, "s*"]}
"""
STAGING = """
workflow: staging
tasks:
  get:
    awaits: [{file: BUCKET/in/, done: _DONE, every: 1s}]
    stage: [{from: "BUCKET/in/*.txt", to: data/}]
  mark:
    stage: [{from: BUCKET/in/b.txt, to: BUCKET/in/_DONE}]
  put:
    stage: [{from: data/, to: BUCKET/copy/}]
"""
PYTHON = """
from pathlib import Path
from warrener import File, shell, task, workflow

@task(inputs="{path}", cache=True)
def read(path: str) -> str:
    assert not path.startswith("s3:")
    return Path(path).read_text()

@workflow(publish={"to": "BUCKET/results", "files": "all"})
def flow(last: str = "BUCKET/last"):
    texts = read.map(["BUCKET/in/a.txt", "BUCKET/in/b.txt"])
    command = shell.options(awaits=File("BUCKET/last"))
    command("echo {texts} $(cat {inputs}) > all", texts=texts, inputs=last, outputs="all")
"""


@pytest.fixture(scope="module")
def terminal(minio):
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory), **minio.env)
        with terminal.run_up("--slots", "4"):
            yield terminal


def run(terminal, *args):
    done = terminal.run("run", *args)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def prepare_pipeline(terminal, bucket):
    for key, content in {"reads/": b"", "reads/a 1%41.txt": b"a", "reads/b.txt": b"b", "ref/r": b"r"}.items():
        bucket.write(key, content)
    (terminal.directory / "pipeline.yaml").write_text(PIPELINE)
    return "pipeline.yaml", "-p", f"root={bucket.url}", "-p", f"reference={bucket.url}/ref/r"


def test_only_jobs_whose_objects_have_changed_run_again(terminal, bucket):
    args = prepare_pipeline(terminal, bucket)
    bucket.write("results/out/old.txt", b"old")
    output = run(terminal, *args)
    assert f"Results: {bucket.url}/results/names" in output
    assert f"Not from this run: {bucket.url}/results/out/old.txt" in output
    assert bucket.read("results/out/a 1%41.txt") == b"ar"
    names = [f"s3/{bucket.name}/{key}" for key in ("reads/a 1%41.txt", "reads/b.txt", "ref/r")]
    assert bucket.read("results/names").decode().splitlines() == names
    assert bucket.list_keys("results/s") == ["results/s3/own"]

    bucket.write("ref/r", b"r")
    bucket.write("reads/b.txt", b"B")
    assert f"{bucket.url}/reads/b.txt changed" in run(terminal, *args, "--dry-run")
    assert "2 ran, 1 cached" in run(terminal, *args)
    assert bucket.read("results/out/b.txt") == b"Br"


def test_job_on_an_ssh_host_gets_its_objects(bucket, sshd, tmp_path):
    terminal = Terminal.create(tmp_path, WARRENER_SSH=str(sshd.client), WARRENER_TARGET_PYTHON=sys.executable)
    run(terminal, *prepare_pipeline(terminal, bucket), "--target", f"ssh://127.0.0.1:{sshd.port}{tmp_path}/remote")
    assert bucket.list_keys("results/s") == ["results/s3/own"]
    assert bucket.read("results/out/b.txt") == b"br"


def test_object_brings_its_companions(terminal, bucket):
    for key in ("g.fa", "g.fa.fai", "g.fasta", "g.fa.d/x"):
        bucket.write(key, b"x")
    task = f"{{inputs: '{bucket.url}/g.fa', outputs: seen, shell: 'ls s3/* > seen'}}"
    (terminal.directory / "index.yaml").write_text(f"{{workflow: index, publish: [seen], tasks: {{t: {task}}}}}")
    run(terminal, "index.yaml")
    assert (terminal.directory / "results/seen").read_text() == "g.fa\ng.fa.fai\n"


def test_double_star_matches_objects_at_any_depth(terminal, bucket):
    for key in ("in/a.csv", "in/x/b.csv", "in/x/y/c.csv", "in/x/d.txt", "in/.old/e.csv"):
        bucket.write(key, Path(key).stem.encode())
    task = f"{{inputs: '{bucket.url}/in/**/*.csv', outputs: deep, shell: 'cat {{{{ inputs }}}} > deep'}}"
    (terminal.directory / "deep.yaml").write_text(f"{{workflow: deep, publish: [deep], tasks: {{t: {task}}}}}")
    run(terminal, "deep.yaml")
    assert (terminal.directory / "results/deep").read_text() == "abc"


def test_sensor_and_stage_tasks(terminal, bucket):
    for name in ("a %41?#.txt", "b.txt", "c.csv"):
        bucket.write(f"in/{name}", b"x")
    (terminal.directory / "staging.yaml").write_text(STAGING.replace("BUCKET", bucket.url))
    run(terminal, "staging.yaml")
    assert bucket.list_keys("copy") == ["copy/a %41?#.txt", "copy/b.txt"]


def test_python_workflow(terminal, bucket):
    for key, content in {"in/a.txt": b"a", "in/b.txt": b"b", "last": b"c"}.items():
        bucket.write(key, content)
    (terminal.directory / "flow.py").write_text(PYTHON.replace("BUCKET", bucket.url))
    run(terminal, "flow.py")
    bucket.write("in/a.txt", b"A")
    assert "2 ran, 1 cached" in run(terminal, "flow.py")
    assert bucket.read("results/all") == b"A b c\n"


def test_interrupted_run_is_not_resumed_with_results_of_old_objects(terminal, bucket):
    bucket.write("a", b"old\n")
    (terminal.directory / "slow.yaml").write_text(f"""
        workflow: slow
        tasks:
          copy: {{inputs: [{bucket.url}/a], outputs: [b], shell: cp {bucket.url}/a b}}
          show: {{inputs: [b], shell: "echo got $(cat b); grep -q new b || sleep 100"}}
    """)
    with terminal.start_until("got old", "run", "slow.yaml") as (process, _):
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=60)
    bucket.write("a", b"new\n")
    assert "got new" in run(terminal, "slow.yaml")


def test_example_of_the_how_to_guide(terminal, bucket):
    [example] = list_examples(DOCS / "how-to/use-s3.md")
    (terminal.directory / "reads.py").write_text(example.text.replace("s3://lab", bucket.url))
    for count, sample in enumerate("abc", 1):
        bucket.write(f"reads/{sample}.fq", b"@r\nACGT\n+\nIIII\n" * count)
    run(terminal, "reads.py")
    assert bucket.read("results/reads.tsv") == b"a\t1\nb\t2\nc\t3\n"


def test_active_run_is_continued_only_with_the_same_objects(terminal, bucket):
    bucket.write("in/a", b"old\n")
    (terminal.directory / "active.yaml").write_text(f"""
        workflow: active
        tasks:
          get: {{stage: [{{from: {bucket.url}/in/, to: in/}}]}}
          show: {{inputs: [in/a], shell: "echo got $(cat in/a); grep -q new in/a || sleep 200"}}
    """)
    for text in ("got old", "Resuming run"):
        with terminal.start_until(text, "run", "active.yaml") as (process, _):
            process.kill()
            process.communicate(timeout=60)
    bucket.write("in/a", b"new\n")
    assert "got new" in run(terminal, "active.yaml")


def test_publishing_waits_for_another_publisher(terminal, bucket):
    args = prepare_pipeline(terminal, bucket)
    bucket.write(lock := "results/.warrener/locks/other", b"")
    with terminal.start_until("another run is publishing", "run", *args) as (process, _):
        assert bucket.list_keys("results/out") == []
        bucket.delete(lock)
        process.communicate(timeout=120)
    assert (process.returncode, bucket.list_keys("results/.warrener/locks")) == (0, [])


def test_publishing_waits_while_the_bucket_is_full(terminal, bucket):
    args = prepare_pipeline(terminal, bucket)
    bucket.set_quota(1)
    with terminal.start_until("the bucket is full", "run", *args) as (process, _):
        bucket.set_quota(10**9)
        process.communicate(timeout=120)
    assert process.returncode == 0
    assert bucket.read("results/out/b.txt") == b"br"


def test_missing_publish_bucket_is_reported_before_the_run(terminal):
    (terminal.directory / "typo.yaml").write_text("""
        workflow: typo
        params: {to: {type: string, default: "s3://typo"}}
        tasks: {make: {outputs: [a], shell: touch a}}
        publish: {to: "{{ params.to }}/results", files: [a]}
    """)
    done = terminal.run("run", "typo.yaml")
    assert done.returncode != 0
    assert "cannot publish to s3://typo/results: the server" in done.stderr
