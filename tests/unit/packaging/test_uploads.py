"""Tests for which files a client uploads: those of a directory or a Git commit, and those that a workflow needs."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from warrener.client.endpoints.uploads import prepare_attachments
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.fs.permissions import FilePermissions, use_permissions
from warrener.packaging.uploads import (
    Upload,
    admit_declared_files,
    find_changed_source,
    read_directory,
    replace_directory,
)
from warrener.workflows.loader import set_directory
from warrener.workflows.planning.definition import WorkflowDefinition


def create_files(directory: Path, *names: str) -> Path:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)
    return directory


def git(directory: Path, *args: str) -> str:
    command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *args]
    return subprocess.run(command, cwd=directory, check=True, capture_output=True, text=True).stdout.strip()


def test_secrets_and_ignored_files_are_excluded(tmp_path: Path) -> None:
    create_files(
        tmp_path, "a", ".env", "v/pyvenv.cfg", "state/keys/dispatch.key", "state/db", "x/b.log", "out/c", "x/secret"
    )
    create_files(tmp_path, ".uploads/0123/sheet.csv")
    (tmp_path / ".warrenerignore").write_text("*.log\n/out/\n.*ignore\n.env\n")
    (tmp_path / ".gitignore").write_text("secret\n")
    (tmp_path / "link").symlink_to("a")
    git(tmp_path, "init")
    assert read_directory(tmp_path).paths == ["a", "link"]


@pytest.mark.parametrize(
    ("make", "description"),
    [
        (lambda path: path.symlink_to("/etc/passwd"), "x is neither"),
        (lambda path: path.symlink_to("x"), "x is neither"),
        (os.mkfifo, "x is neither"),
        (Path.mkdir, "has no files"),
    ],
)
def test_error_names_file_that_cannot_be_uploaded(tmp_path: Path, make: Any, description: str) -> None:
    make(tmp_path / "x")
    with pytest.raises(InvalidRequestError, match=description):
        read_directory(tmp_path)


def test_commit_gives_same_upload_by_hash_short_hash_or_tag(tmp_path: Path) -> None:
    digest, url = Upload.from_contents({"a": b"a"}).digest, f"git+file://{create_files(tmp_path, 'a')}"
    for args in ("init", "add a", "commit -m one", "tag -am one v1", "mv a b", "commit -m two"):
        git(tmp_path, *args.split())
    commit = git(tmp_path, "rev-parse", "HEAD~")
    for name in (commit, commit[:8], "v1"):
        with prepare_attachments(f"{url}@{name}", None) as attachments:
            code = {"digest": digest, "source": f"{url}@{commit}"}
            assert attachments.workflow_fields == {"code": code, "directory": None}  # The checkout is temporary.
            with pytest.raises(InvalidRequestError, match="has no file"):
                attachments.resolve_path("/etc/passwd")
    for wrong in (url, f"{url}@v2", f"{url}@--upload-pack=x", "git+ext::sh@a", "git+http://a:hush@127.0.0.1:1/x@a"):
        with pytest.raises(InvalidRequestError) as reported, prepare_attachments(wrong, None):
            pass
        assert "hush" not in str(reported.value)


@pytest.mark.parametrize("outer", ["submodule", "nested", "no repository"])
def test_files_ignored_by_nested_repository_are_excluded(tmp_path: Path, outer: str) -> None:
    inner = create_files(tmp_path / "deep/lib", "a.py", "keys/prod.pem")
    (inner / ".gitignore").write_text("*.pem\n")
    for args in ("init", "add .", "commit -m one"):
        git(inner, *args.split())
    if outer != "no repository":
        git(tmp_path, "init")
    if outer == "submodule":
        git(tmp_path, "add", "deep/lib")
    assert read_directory(tmp_path).paths == [
        "deep/lib/.gitignore",
        "deep/lib/a.py",
    ]


@pytest.mark.parametrize("packed", [".", "lib", "lib/jobs"])
def test_upload_fails_if_git_cannot_list_ignored_files(tmp_path: Path, packed: str) -> None:
    create_files(tmp_path, "lib/jobs/prod.pem", "lib/.git")
    with pytest.raises(InvalidRequestError, match="git cannot list the ignored files"):
        read_directory(tmp_path / packed)


def test_directory_that_git_ignores_entirely_is_not_uploaded(tmp_path: Path) -> None:
    create_files(tmp_path, "keys/prod.pem")
    (tmp_path / ".gitignore").write_text("keys\n")
    git(tmp_path, "init")
    with pytest.raises(InvalidRequestError, match="ignores"):
        read_directory(tmp_path / "keys")


def define(directory: Path, task: dict[str, Any], **fields: Any) -> WorkflowDefinition:
    create_files(directory, "a.txt", "unused", "data/x/1.csv", "data/y/2.csv")
    return WorkflowDefinition.parse(set_directory({"workflow": "w", "tasks": {"t": task}, **fields}, directory))


@pytest.mark.parametrize(
    ("task", "params", "paths"),
    [
        ({"shell": "cat a.txt /etc/passwd"}, {}, ["a.txt"]),
        ({"shell": "true", "inputs": "data/x"}, {}, ["data/x", "data/x/1.csv"]),
        ({"shell": "cat {{ params.file }}"}, {"file": "data/y/2.csv"}, ["data/y/2.csv"]),
        ({"shell": "true", "for_each": "data/{{ params.set }}/{n}.csv"}, {}, ["data/x/1.csv"]),
        ({"shell": "true", "for_each": "data/{{ params.set }}/{n}.csv"}, None, ["data/x/1.csv", "data/y/2.csv"]),
        ({"stage": [{"from": "file:data/{{ params.set }}/1.csv", "to": "in"}]}, None, ["data/x/1.csv"]),
    ],
)
def test_only_what_a_workflow_may_read_replaces_its_directory(
    tmp_path: Path, task: dict[str, Any], params: dict[str, Any] | None, paths: list[str]
) -> None:
    declared = {"set": "x", "file": {"type": "file", "default": "a.txt"}}
    fields, upload = replace_directory(define(tmp_path, task, params=declared), [params], None)
    assert upload is not None
    assert ([entry.path for entry in upload.manifest], fields["directory"]) == (paths, None)


@pytest.mark.parametrize(
    ("task", "fields", "problem"),
    [
        ({"shell": "true", "workdir": "project"}, {}, "tasks.t: the job has `workdir: project`"),
        ({"shell": "true", "inputs": "../other"}, {}, r"a task reads \.\./other"),
        ({"shell": "cat ROOT/a.txt"}, {}, "a task reads /.*/a.txt"),
        ({"stage": [{"from": "file:a.txt", "to": "file:b.txt"}]}, {}, "file:b.txt is relative"),
        ({"shell": "date > o", "outputs": "o"}, {"publish": {"to": "../out", "files": "o"}}, "is outside"),
    ],
)
def test_use_of_the_directory_that_no_upload_can_replace_is_rejected(
    tmp_path: Path, task: dict[str, Any], fields: dict[str, Any], problem: str
) -> None:
    create_files(tmp_path, "other")
    task = json.loads(json.dumps(task).replace("ROOT", str(tmp_path / "project")))
    with pytest.raises(InvalidWorkflowError, match=f"{problem}.*the workers cannot read"):
        replace_directory(define(tmp_path / "project", task, **fields), [{}], None)


def prepare(directory: Path, task: dict[str, Any]) -> Upload:
    definition = define(directory, task)
    _, upload = replace_directory(definition, [{}], None)
    assert upload is not None
    upload = admit_declared_files(upload, definition, [{}])
    upload.check_files(is_local=False)
    return upload


@pytest.mark.parametrize("name", [".env", "conf/secrets.yaml", ".ssh/config", "tls.key", "db_password.txt"])
def test_file_that_may_hold_credentials_stops_the_upload_of_its_directory(tmp_path: Path, name: str) -> None:
    create_files(tmp_path / "tool", name)
    with pytest.raises(InvalidRequestError, match=f"tool/{name} may hold credentials"):
        prepare(tmp_path, {"shell": "true", "inputs": "tool/"})
    with pytest.raises(InvalidRequestError, match=f"tool/{name} may hold credentials"):
        read_directory(tmp_path).check_files(is_local=False)


def test_file_that_may_hold_credentials_is_not_sent_because_a_script_names_it(tmp_path: Path) -> None:
    (create_files(tmp_path, ".env") / "a.py").write_text("load_dotenv('.env')")
    with pytest.raises(InvalidRequestError, match=r"\.env may hold credentials"):
        prepare(tmp_path, {"shell": "python a.py"})


def test_inputs_send_and_the_ignore_file_leaves_out_what_may_hold_credentials(tmp_path: Path) -> None:
    create_files(tmp_path / "tool", ".env", ".env.example", "ca.pem", "secretome.csv")
    (tmp_path / ".warrenerignore").write_text(".env\n*.pem\n*.csv\n")
    upload = prepare(tmp_path, {"shell": "true", "inputs": ["tool/", "tool/ca.pem"]})
    assert sorted(upload.paths) == ["tool/.env.example", "tool/ca.pem", "tool/secretome.csv"]


@pytest.mark.parametrize("name", ["tool/.git/config", "tool/.git/modules/lib/config"])
def test_git_settings_are_uploaded_without_credentials(tmp_path: Path, name: str) -> None:
    (create_files(tmp_path, name) / name).write_text(
        '[remote "a"]\n\turl = https://hush@example.org/a\n\tpushurl = ssh://git:hush@example.org/a\n'
        "[http]\n\textraHeader = Authorization: hush\n[credential]\n\thelper = !echo password=hush\n"
    )
    upload = prepare(tmp_path, {"shell": "true", "inputs": "tool/"})
    assert upload.contents[upload.manifest.entries[name].digest] == (
        b'[remote "a"]\n\turl = https://example.org/a\n\tpushurl = ssh://git@example.org/a\n'
        b"[http]\n\t\n[credential]\n\t\n"
    )
    assert find_changed_source([], upload.manifest, tmp_path) is None


@pytest.mark.parametrize("name", ["service-account.json", "kaggle.json", ".cdsapirc", "conf/secrets.yaml", "token"])
def test_usual_name_of_credentials_also_stops_a_local_upload(tmp_path: Path, name: str) -> None:
    with pytest.raises(InvalidRequestError, match=f"{name} may hold credentials"):
        read_directory(create_files(tmp_path, name)).check_files(is_local=True)


@pytest.mark.parametrize("name", ["token/vocab.txt", "password_strength.csv"])
def test_name_that_suggests_credentials_stops_only_an_upload_to_another_machine(tmp_path: Path, name: str) -> None:
    upload = read_directory(create_files(tmp_path, name))
    upload.check_files(is_local=True)
    with pytest.raises(InvalidRequestError, match=f"{name} may hold credentials"):
        upload.check_files(is_local=False)


@pytest.mark.parametrize(
    ("umask", "modes", "expected"),
    [
        (0o022, {"a.py": 0o600, "b": 0o600, "c": 0o644}, ["a.py", "b"]),
        (0o027, {"a": 0o600, "b": 0o640, "c": 0o644}, ["a"]),
        (0o077, {"a": 0o600, "c": 0o644}, []),
        (0o022, {"data/a": 0o600, "data/b": 0o600, "c": 0o644}, []),
        (0o022, {"keys/deploy": 0o600, "c": 0o644}, ["keys/deploy"]),
        (0o022, {"a": 0o600}, []),
    ],
)
def test_file_that_is_more_private_than_its_neighbours_may_hold_credentials(
    tmp_path: Path, umask: int, modes: dict[str, int], expected: list[str]
) -> None:
    create_files(tmp_path, *modes)
    for name, mode in modes.items():
        (tmp_path / name).chmod(mode)
    with use_permissions(FilePermissions(umask)):
        assert sorted(read_directory(tmp_path).credentials) == expected


def test_private_file_is_sent_if_inputs_name_it_and_left_out_if_it_is_ignored(tmp_path: Path) -> None:
    create_files(tmp_path, "tool/a", "tool/b", "tool/c")
    for name, mode in {"a": 0o600, "b": 0o600, "c": 0o644}.items():
        (tmp_path / "tool" / name).chmod(mode)
    task = {"shell": "true", "inputs": ["tool/", "tool/a"]}
    with use_permissions(FilePermissions(0o022)):
        with pytest.raises(InvalidRequestError, match="uploaded: tool/b may hold credentials, because it is more"):
            prepare(tmp_path, task)
        (tmp_path / ".warrenerignore").write_text("b\n")
        assert sorted(prepare(tmp_path, task).paths) == ["tool/a", "tool/c"]


def test_published_result_may_be_private(tmp_path: Path) -> None:
    create_files(tmp_path, "results/model", "results/plot")
    (tmp_path / "results/model").chmod(0o600)
    (tmp_path / "results/plot").chmod(0o644)
    record = f".warrener/delivered/{hashlib.sha256(b'results').hexdigest()[:16]}.json"
    (create_files(tmp_path, record) / record).write_text('{"model": [[], {}]}')
    with use_permissions(FilePermissions(0o022)):
        assert read_directory(tmp_path).credentials == {}


def test_own_files_are_never_sent(tmp_path: Path) -> None:
    create_files(tmp_path, "warrener.toml", "tool/warrener.toml", "tool/.warrener/db", "tool/a")
    upload = read_directory(tmp_path)
    upload.check_files(is_local=False)
    assert upload.paths == prepare(tmp_path, {"shell": "cat warrener.toml", "inputs": "tool/"}).paths == ["tool/a"]
    with pytest.raises(InvalidWorkflowError, match=r"reads warrener\.toml, but Warrener's own files are never"):
        prepare(tmp_path, {"shell": "true", "inputs": "warrener.toml"})
