"""The secrets that maintainers set reach their project's jobs, and are stored nowhere in plain text."""

from __future__ import annotations

import asyncio
import json

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.terminal import WARRENER, Terminal, type_into
from tests.support.waiting import wait_until, wait_until_sync
from warrener.messages.encryption import decrypt, encrypt, get_public_key, seal, unseal
from warrener.messages.signing import ClaimTokenKey, read_keys
from warrener.worker.executor import PoolSecretsKey

KEYS = ClaimTokenKey(bytes(32))


@pytest.mark.parametrize("wrong", [("other", "ocean", "db"), ("", "other", "db"), ("", "ocean", "other")])
def test_secret_is_bound_to_its_key_project_and_name(wrong):
    key, (pool, *label) = KEYS.secrets_key(), wrong
    texts = {unseal: seal(get_public_key(key), "ocean", "db", "pä\nss"), decrypt: encrypt(key, "ocean", "db", "pä\nss")}
    for read, text in texts.items():
        assert read(KEYS.for_restore(1).secrets_key(), "ocean", "db", text) == "pä\nss"
        with pytest.raises(ValueError, match="another key"):
            read(KEYS.secrets_key(pool), *label, text)


async def test_job_that_is_recovered_during_an_outage_waits_for_the_key_and_is_not_fenced(tmp_path):
    worker, key = JobExecutorHarness(tmp_path), KEYS.secrets_key("pool")
    first = worker.make_assignment('echo "is $DB"', secrets={"DB": "secret://db"})
    first.dispatch = first.dispatch.model_copy(update={"secrets": {"db": encrypt(key, "default", "db", "hunter2")}})
    first.secrets_key = PoolSecretsKey()
    first.secrets_key.set(key)
    await worker.executor.execute(first)
    successor = worker.restart()
    (recovered,) = await successor.executor.recover()
    recovered.secrets_key, recovered.log = PoolSecretsKey(), successor.log
    execution = asyncio.create_task(successor.executor.execute(recovered))
    await wait_until(lambda: recovered.is_suspendable)
    recovered.secrets_key.set(key)
    await execution
    assert successor.output["stdout"] == "is ***\n"


@pytest.mark.slow
def test_secret_survives_a_crash_and_a_restore_without_being_stored(tmp_path):
    shell = Terminal.create(tmp_path, WARRENER_LEASE="10s")
    script = f'cd {tmp_path}; echo >>starts; until [ -e go ]; do sleep 0.1; done; echo "$DB has ${{#DB}}"'
    workflow = {"workflow": "w", "tasks": {"t": {"shell": script, "env": {"DB": "secret://db"}}}}
    (tmp_path / "w.yaml").write_text(json.dumps(workflow))
    ocean, set_secret = ("--project", "ocean"), ("admin", "set", "secret/db")
    with shell.start_until("Ctrl-C to stop", "up"):
        file = "{projects: {ocean: {}}, pools: {default: {projects: [ocean]}}}"
        assert (applied := shell.run("admin", "apply", "-", typed=file)).returncode == 0, applied.stderr
        assert "pipe it in" in shell.run(*set_secret, "hunter2").stderr
        assert "stdin:1: a file must not" in shell.run("admin", "apply", "-", typed="secrets: {db: hunter2}").stderr
        assert shell.run(*set_secret, *ocean, typed="hunter2\n").stdout == "secret/db created\n"
        run = shell.submit("w.yaml", *ocean).split()[0]
        wait_until_sync((tmp_path / "starts").exists)
        typed = type_into([WARRENER, *set_secret, *ocean], "Value of db", ["hunter3!"], env=shell.environment)
        assert typed == (0, "Value of db: \r\nsecret/db changed\r\n")
        assert "hunter" not in shell.check_output("admin", "get", "secrets", "--json", *ocean)
        shell.check_output("admin", "backup", "backup")
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"hunter" not in stored
    assert read_keys(tmp_path / "state/keys").claims.secrets_key("default").encode() not in stored
    (tmp_path / "go").touch()
    with shell.run_up():
        shell.check_output("status", run, "--watch")
        assert "*** has 7" in shell.check_output("logs", run, "t")
        shell.check_output("admin", "delete", "secret/db", *ocean)
        failed = shell.run("run", "w.yaml", *ocean)
        assert "the secret 'db' is not set" in failed.stdout + failed.stderr
    shell.check_output("admin", "restore", "backup")
    with shell.run_up():
        done = shell.run("run", "w.yaml", *ocean)
        assert "*** has 8" in done.stdout + done.stderr
