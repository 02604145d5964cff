"""`warrener clean` in projects without a running server, on a real SSH host, and on shared servers."""

from __future__ import annotations

import hashlib
import json
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from tests.e2e.hpc.test_target_flag import Project, project
from tests.reference.files.installation import Installation, Options
from tests.support.waiting import wait_until_sync

__all__ = ["project"]
pytestmark = [pytest.mark.ssh, pytest.mark.slow]

TASKS = {
    "a": {"inputs": "in.txt", "outputs": "a.txt", "shell": "sed s/^/a/ in.txt >a.txt; echo a >>$HOME/executed"},
    "b": {"inputs": "a.txt", "outputs": "b.txt", "shell": "sed s/^/b/ a.txt >b.txt; ! grep -q fail a.txt"},
}


def run(project: Project, text: str, *options: str) -> str:
    """Run the workflow with an input, and return the ID of the run."""
    project.run("sh", "-c", f"echo {text} >in.txt")
    project.write("w.yaml", publish=["b.txt"], tasks=TASKS)
    project.run("warrener", "run", "w.yaml", *options, exit_code=int("fail" in text))
    return query(project, "SELECT id FROM runs ORDER BY accepted_at")[-1]


def query(project: Project, sql: str) -> list[str]:
    project.wait_for_server_exit()
    with closing(sqlite3.connect(f"file:{project.directory}/.warrener/warrener.db?immutable=1", uri=True)) as database:
        return [value for (value,) in database.execute(sql)]


def list_copies(site: Path) -> list[Path]:
    return [path for path in site.glob("store/default/*/*") if path.is_file()]


def read_store(site: Path) -> set[str]:
    """Return the texts in a store other than manifests, including those that it has only at a location."""
    contents = {path.name: path.read_bytes() for path in list_copies(site)}
    assert [name for name, data in contents.items() if hashlib.sha256(data).hexdigest() != name] == []
    for link in site.glob("store/default/*/*.at/*"):
        if link.exists() and hashlib.sha256(link.read_bytes()).hexdigest() == link.parent.stem:
            contents[link.parent.stem] = link.read_bytes()
    return {data.decode().strip() for data in contents.values() if not data.startswith(b"[")}


def test_only_the_latest_and_the_latest_successful_run_keep_their_files(project: Project) -> None:
    site = project.directory / ".warrener/site"
    old, _, succeeded, failed = (run(project, text) for text in ("1", "fail2", "3", "fail4"))
    project.run("sh", "-c", f"echo mine >{site}/runs/{old}/notes; echo part >{site}/store/default/incoming/x")
    before = sorted(site.rglob("*"))
    assert "use --yes" in project.run("sh", "-c", "python -m warrener_services.cli clean </dev/null", exit_code=2)
    assert "Would delete" in project.run("warrener", "clean", "--dry-run")
    assert sorted(site.rglob("*")) == before

    project.run("warrener", "clean", "--yes")
    assert read_store(site) == {"a3", "ba3", "afail4"}
    kept = query(project, f"SELECT files FROM tasks WHERE files IS NOT NULL AND run IN ('{succeeded}', '{failed}')")
    manifests = {digest for files in kept for digest in json.loads(files)[::2] if digest}
    assert {path.name for path in list_copies(site) if path.read_text().startswith("[")} == manifests
    assert [path.name for path in site.glob("failed/*")] == [failed]
    assert [path.name for path in (site / "runs" / old).rglob("*") if path.is_file()] == ["notes"]
    assert (project.read_lines("results/b.txt"), project.read_lines("in.txt")) == (["ba3"], ["fail4"])
    assert "Nothing to delete" in project.run("warrener", "clean", "--yes")

    assert "no longer stored" in project.run("warrener", "runs", "download", old, "b.txt", exit_code=2)
    run(project, "3")
    assert len(project.read_lines("executed")) == 4
    project.run("sh", "-c", "echo 1 >in.txt")
    assert "1 to run, 1 may run, 0 cached" in project.run("warrener", "run", "w.yaml", "--dry-run")
    project.run("warrener", "rerun", old, "--from", "b", "--watch")
    project.run("warrener", "runs", "download", "last", "b.txt")
    assert project.read_lines("b.txt") == ["ba1"]


def test_deleted_run_leaves_its_text_in_no_row_and_no_file(project: Project) -> None:
    kept = run(project, "1")
    tasks = {
        "a": {
            "outputs": "a",
            "shell": "echo canary {{ params.p }} | tee a; seq 900000; echo '\"canary\"' >$WARRENER_OUTPUT",
        },
        "b": {"inputs": "a", "outputs": "b", "shell": "cp a b; cat a >&2; exit 1"},
    }
    project.write("w.yaml", params={"p": ""}, tasks=tasks)
    project.run("warrener", "run", "w.yaml", "-p", "p=canary", "--quiet", exit_code=1)
    contents = list_copies(project.directory / ".warrener/site")
    rows = json.loads(project.run("warrener", "admin", "usage", "--json"))["rows"]
    row = rows[-1]
    assert (row["runs"], row["jobs"], row["cpu_s"] > 0) == (2, 4, True)
    logs = (project.directory / ".warrener/site/logs").iterdir()
    file_bytes = sum(path.stat().st_size for path in (*contents, *logs))
    other_bytes = sum(one["stored_bytes"] for one in rows) - file_bytes
    assert 1_000_000 < other_bytes < 1_200_000  # The log and the directories count too.
    assert "(total)" in project.run("warrener", "admin", "usage")

    project.run("warrener", "runs", "delete", "last", "--yes")
    assert query(project, "SELECT id FROM runs") == [kept]
    with closing(sqlite3.connect(f"file:{project.directory}/.warrener/warrener.db?immutable=1", uri=True)) as database:
        assert [line for line in database.iterdump() if "canary" in line] == []
    project.run("grep", "-rl", "--exclude=journal", "canary", ".warrener/site", exit_code=1)
    run(project, "1")
    assert len(project.read_lines("executed")) == 1


def test_missing_manifest_of_a_kept_run_spares_all_contents(project: Project) -> None:
    site = project.directory / ".warrener/site"
    run(project, "1")
    latest = run(project, "2")
    digest = json.loads(query(project, f"SELECT files FROM tasks WHERE run = '{latest}' AND name = 'b'")[0])[0]
    (site / "store/default" / digest[:2] / digest).unlink()
    assert f"outputs of run {latest} is missing" in project.run("warrener", "clean", "--yes")
    assert read_store(site) == {"a1", "ba1", "a2", "ba2"}
    project.run("warrener", "clean", "--yes", "--force")
    assert read_store(site) == {"a2"}


def test_uncached_run_survives_cleanups_at_any_moment(project: Project) -> None:
    run(project, "1")
    run(project, "2")  # The next run writes "a1" again, while the collector finds the old copy unused.
    steps = {f"t{n}": {"needs": [f"t{n - 1}"] * (n > 0), "shell": f"echo a1 >{n}.part; sleep 0.3"} for n in range(12)}
    steps["join"] = {"needs": ["t11"], "outputs": "all", "shell": "cat *.part >all"}
    project.write("long.yaml", workflow="long", publish=["all"], tasks=steps)
    with project.start("warrener", "run", "long.yaml") as process:
        wait_until_sync(lambda: any(project.directory.glob(".warrener/site/work/*")), timeout_s=60)
        while process.poll() is None:
            project.run("warrener", "clean", "--yes")
        assert process.returncode == 0, process.communicate()[0]
    assert project.read_lines("results/all") == ["a1"] * 12


def test_remote_store_is_collected_unless_another_project_shares_it(project: Project) -> None:
    remote = project.remote_home / "jobs"
    target = ("--target", f"ssh://HPC{remote}")
    for text in ("fail1", "2", "3"):
        run(project, text, *target)
    project.run("warrener", "clean", "--yes")
    assert read_store(remote) == {"3", "a3", "ba3"}
    assert [*remote.glob("failed/*")] == []

    project.run("mkdir", "other")
    other = replace(project, directory=project.directory / "other", env=project.env | {"WARRENER_STATE": "state"})
    other.write("w.yaml", tasks={"t": {"outputs": "x", "shell": "echo other >x"}})
    other.run("warrener", "run", "w.yaml", *target)
    assert "shared with the project in" in project.run("warrener", "clean", "--yes")
    assert "shared with the project in" in other.run("warrener", "clean", "--yes")
    assert read_store(remote) == {"3", "a3", "ba3", "other"}


@pytest.mark.parametrize(
    ("server", "places"),
    [
        pytest.param("remote", {""}, id="remote"),
        pytest.param("bucket", {"", "s3:"}, id="bucket", marks=[pytest.mark.s3, pytest.mark.rabbitmq]),
    ],
)
def test_shared_server_deletes_old_uploads_and_contents(server: str, places: set[str]) -> None:
    def warrener(*arguments: str, exit_code: int = 0) -> str:
        (command := installation.start(arguments, root)).wait()
        assert command.exit_code == exit_code, command.output
        return command.output

    with Installation(Options(server=server)) as installation:
        (root := installation.directory / "project").mkdir()
        (root / "w.yaml").write_text(json.dumps({"workflow": "w", "publish": ["b.txt"], "tasks": TASKS}))
        if token := installation._server_env.get("WARRENER_TOKEN"):
            assert "needs the role maintainer" in warrener("clean", "--yes", exit_code=2)
            installation._call("admin", "projects", "set-member", "lab", "ada", "maintainer", WARRENER_TOKEN=token)
            # The gateway remembers a token's roles for a few seconds.
            wait_until_sync(lambda: warrener("clean", "--yes"), ignore=AssertionError)
        for text in ("1", "2"):
            (root / "in.txt").write_text(text)
            warrener("run", "w.yaml")
        warrener("clean", "--yes")
        assert "stored files" not in warrener("clean", "--dry-run")
        warrener("runs", "download", "last", "a.txt")
        assert (root / "a.txt").read_text() == "a2"
        assert "0 ran, 2 cached" in warrener("run", "w.yaml")
        (root / "in.txt").write_text("1")
        assert "2 ran, 0 cached" in warrener("run", "w.yaml")
        assert (root / "results/b.txt").read_text() == "ba1"
        items = json.loads(warrener("clean", "--yes", "--json"))["items"]
        assert {item["place"].partition("/")[0] for item in items if item["kind"] == "stored files"} >= places
        old_upload = hashlib.sha256(b"2").hexdigest()
        assert [*installation.directory.rglob(old_upload)] == []
        usage = json.loads(warrener("admin", "usage", "--json"))
        assert [(it["jobs"], it["cpu_s"] > 0, it["stored_bytes"] > 0) for it in usage["rows"] if it["owner"]] == [
            (6, True, True)
        ]


@pytest.mark.slow
def test_project_over_its_storage_quota_gets_no_runs_until_it_is_cleaned() -> None:
    def warrener(*arguments: str) -> str:
        (command := installation.start(arguments, root)).wait()
        return command.output

    def run(size_bytes: int) -> str:
        tasks = {"a": {"shell": f"head -c {size_bytes} /dev/urandom > a.bin", "outputs": ["a.bin"]}}
        (root / "w.yaml").write_text(json.dumps({"workflow": "w", "tasks": tasks}))
        return warrener("run", "w.yaml")

    with Installation(Options()) as installation:
        (root := installation.directory / "project").mkdir()
        run(2_000_000)
        run(1)
        warrener("admin", "set", "project/default", "quotas={storage: 1MB}")
        warrener("admin", "usage")
        assert "stores 2.0 MB, and its quota is 1.0 MB" in run(2)
        warrener("clean", "--yes")
        assert "1 ran" in run(2)
