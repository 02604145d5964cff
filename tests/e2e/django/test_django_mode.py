"""The Django mode of the worker, with Warrener's own decorators and with Django's."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.support.django_site import WORKER, create_project, run_script
from tests.support.servers.process import find_free_port
from tests.support.terminal import Terminal

pytestmark = pytest.mark.django


def test_calls_share_a_process_until_it_has_grown(site: Terminal) -> None:
    first, second, third = run_script(site, "show(*(jobs.describe_process.delay(mb).result() for mb in (0, 300, 0)))")
    assert first == second != third


def test_broken_connection_is_not_used_again(site: Terminal) -> None:
    assert run_script(site, "show(*(jobs.query.delay(then_break=one).exception() for one in (True, False)))") == [
        None, None,
    ]  # fmt: skip


def test_cancelled_call_frees_the_only_slot_and_has_shown_its_progress(site: Terminal) -> None:
    assert run_script(site, """
        call = jobs.hang.delay("hanging")
        wait_until_sync(call.progress)
        progress = call.progress()
        call.cancel()
        show(progress, jobs.double.delay(2).result(), call.exception().cause)
    """) == [[0.5, "half way"], 4, "cancelled"]  # fmt: skip


def test_limits_stop_tasks_of_both_kinds(site: Terminal) -> None:
    assert run_script(site, """
        hard, soft = wait(tasks.hang.enqueue()), wait(tasks.hang_softly.enqueue())
        show("timeout of 0.3 s" in hard.errors[0].traceback, soft.errors[0].exception_class.__name__,
             jobs.clean_up.delay().result())
    """) == [True, "SoftTimeoutError", "cleaned up"]  # fmt: skip


def test_retries_of_a_django_task_depend_on_its_exception(site: Terminal) -> None:
    assert run_script(site, """
        listed, other = wait(tasks.fail_until.enqueue(3)), wait(tasks.fail_until.enqueue(3, "KeyError"))
        show(listed.return_value, listed.attempts, other.status, other.attempts)
    """) == [3, 3, "FAILED", 1]  # fmt: skip


def test_runs_and_hooks_have_the_name_of_the_task(site: Terminal) -> None:
    assert run_script(site, """
        ids = [wait(tasks.fail.enqueue()).id, (call := jobs.double.delay(1)).id]
        call.result()
        show(*([Client().get_status(one).workflow, pathlib.Path(f"{one}.hook").read_text()] for one in ids))
    """) == [
        ["default-lab-fail", "lab.tasks.fail raised SampleError"], ["default-double", "lab.jobs.double returned"],
    ]  # fmt: skip


def test_hook_can_tell_the_last_failure(site: Terminal) -> None:
    assert run_script(site, """
        calls = [jobs.look_up.delay("a"), jobs.look_up.delay([])]
        show(*(call.exception() and pathlib.Path(f"{call.id}.retries").read_text().splitlines() for call in calls))
    """) == [["True {'key': 'a'}", "False {'key': 'a'}"], ["False {'key': []}"]]  # fmt: skip


def test_decorators_get_the_arguments_as_they_were_passed(site: Terminal) -> None:
    assert run_script(site, """
        from django.utils.safestring import mark_safe
        call = jobs.greet.delay(mark_safe("hello"), end="!")
        show(call.result(), jobs.label.delay(5).result(), "pickle" in json.dumps(call.status().params))
    """) == [[["hello"], {"end": "!"}, "hello ada!"], "sample 5", False]  # fmt: skip


def test_worker_goes_on_without_the_process_that_it_forks(tmp_path: Path) -> None:
    terminal = create_project(tmp_path)
    with terminal.run_up("--slots", "1", f"--app={WORKER}:default"):
        first, second = run_script(terminal, """
            import os, signal
            first = jobs.describe_process.delay().result()
            os.kill(jobs.find_parent.delay().result(), signal.SIGKILL)
            wait_until_sync(lambda: jobs.describe_process.delay().result() != first)
            show(first, jobs.describe_process.delay().result())
        """)  # fmt: skip
    assert first != second


def test_workflow_can_query_and_hides_its_password_but_cannot_change_what_a_task_reads(site: Terminal) -> None:
    assert run_script(site, """
        with pytest.raises(warrener.TaskFailedError, match="has changed grown"):
            jobs.uses_state.delay("canary-7f3a9c21d4", change=True).result()
        *values, text = jobs.uses_state.delay("canary-7f3a9c21d4", change=False).result()
        show(*values, len(text))
    """) == [0, 20, True, 20_000]  # fmt: skip
    files = (path for path in Path(site.environment["WARRENER_STATE"]).rglob("warrener.db*"))
    assert [path for path in files if b"precanary-7f3a9c21d4" in path.read_bytes()] == []


def test_id_stands_for_the_latest_rerun(site: Terminal) -> None:
    assert run_script(site, """
        call, result = jobs.read.delay("mounted"), wait(tasks.read_file.enqueue("mounted"))
        before = [type(call.exception()).__name__, result.status]
        pathlib.Path("mounted").write_text("data")
        for one in (call.id, result.id):
            Client().rerun(one)
        again = wait(tasks.read_file.get_result(result.id))
        show(before, call.result(), Client().get_call(call.id).state(), again.return_value, again.id == result.id)
    """) == [["FileNotFoundError", "FAILED"], "data", "succeeded", "data", True]  # fmt: skip


def test_call_is_stored_at_the_commit_with_the_arguments_that_it_had(site: Terminal) -> None:
    assert run_script(site, """
        def count():
            return len(Client().list_runs(workflow="mail-add").runs)

        before, values = count(), [1, 2]
        with pytest.raises(ZeroDivisionError), transaction.atomic():
            jobs.add.delay_on_commit(values)
            1 / 0
        with transaction.atomic():
            jobs.add.delay_on_commit(values)
            values.append(100)
            during = count()
        newest = Client().list_runs(workflow="mail-add").runs[0]
        show(during - before, count() - before, Client().get_call(newest.id).result())
    """) == [0, 1, 3]  # fmt: skip


def test_delay_counts_from_the_call_and_a_model_is_refused(site: Terminal) -> None:
    assert run_script(site, """
        start = timezone.now()
        call = jobs.double.options(delay="0.5s").delay(1)
        call.result()
        with pytest.raises(Exception, match="pass a primary key") as refusal:
            jobs.name_of.delay([Sample(name="liver")])
        show(call.status().tasks[0].started_at - start >= timedelta(seconds=0.5), refusal.typename)
    """) == [True, "SerializationError"]  # fmt: skip


def test_workflow_runs_on_the_worker_and_holds_no_slot(site: Terminal) -> None:
    assert run_script(site, """
        runs = [jobs.chord.delay(4), jobs.chord.delay(2, datetime.date(2030, 1, 1)), jobs.large.delay(10_000)]
        show(*(run.result() for run in runs), sorted({task.kind for task in runs[0].status().tasks}))
    """) == [[12, 2027, "lab_sample"], [2, 2030, "lab_sample"], 40_002, ["call"]]  # fmt: skip


def test_workflow_whose_process_is_killed_repeats_no_call(site: Terminal) -> None:
    (run,) = run_script(site, """
        run = jobs.interrupted.delay("go")
        wait_until_sync(lambda: any(task.name == "wait_for_file" for task in run.status().tasks))
        show(run.id)
    """)  # fmt: skip
    pids = site.directory / "go.pids"
    os.kill(int(pids.read_text()), signal.SIGKILL)
    (site.directory / "go").touch()
    value, attempts = run_script(site, f"""
        run = Client().get_run({run!r})
        show(run.result()[1], [task.attempt for task in run.status().tasks if task.is_dynamic])
    """)  # fmt: skip
    assert (value, attempts, len(pids.read_text().split())) == (2, [1, 1, 1], 2)


def test_rerun_of_a_workflow_keeps_its_finished_calls(site: Terminal) -> None:
    assert run_script(site, """
        run = jobs.failing.delay("late")
        with pytest.raises(warrener.TaskFailedError) as failure:
            run.result()
        pathlib.Path("late").write_text("data")
        run.rerun()
        show(type(failure.value.__cause__).__name__, run.result(),
             {task.name: bool(task.cache_hit) for task in run.status().tasks if task.is_dynamic})
    """) == ["FileNotFoundError", "4 data", {"double": True, "read": False}]  # fmt: skip


@pytest.mark.parametrize("with_command", [False, True])
def test_workflow_on_a_worker_cannot_start_jobs(site: Terminal, *, with_command: bool) -> None:
    run_script(site, f"""
        with pytest.raises(warrener.TaskFailedError, match="can call only tasks that have a worker too"):
            jobs.misuse.delay(with_command={with_command}).result()
        show()
    """)  # fmt: skip


def test_commands_run_a_workflow_and_deploy_the_schedule_of_a_task(site: Terminal) -> None:
    assert "[6, 2027, " in site.check_output("run", "lab/jobs.py:chord", "-p", "count=3")
    site.check_output("deploy", "lab/jobs.py:nightly")
    assert "0 3 * * *" in site.check_output("workflows", "show", "default-nightly")
    assert run_script(site, """
        run = Client().get_run(Client().trigger("default-nightly").id)
        show(run.outputs())
    """) == [{"nightly": 2027}]  # fmt: skip


def test_eager_mode_needs_no_server(tmp_path: Path) -> None:
    assert run_script(create_project(tmp_path, WARRENER_GATEWAY="http://127.0.0.1:1"), """
        with warrener.eager():
            call, result = jobs.double.delay([1]), tasks.echo.enqueue(1)
            values = [Client().get_call(call.id).result(), tasks.echo.get_result(result.id).return_value]
            values += [jobs.chord.delay(3).result()[0], pathlib.Path(f"{call.id}.hook").read_text()]
            with pytest.raises(tasks.SampleError):
                tasks.fail.enqueue()
            with pytest.raises(Exception, match="pass a primary key"):
                jobs.name_of.delay(Sample())
        with warrener.eager(propagate=False):
            show(*values, jobs.read.delay("missing").state(), tasks.fail.enqueue().status)
    """) == [[1, 1], [[1], {}], 6, "lab.jobs.double returned", "failed", "FAILED"]  # fmt: skip


def test_new_task_waits_for_its_release_and_a_task_has_a_token(tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{find_free_port()}"
    terminal = create_project(tmp_path, WARRENER_LISTEN=url, WARRENER_TOKEN="t" * 32)
    with terminal.run_up("--django"):
        run_script(terminal, "show(jobs.double.delay(1).result())")
        with (tmp_path / "lab/tasks.py").open("a") as file:
            file.write("\n\n@task\ndef added():\n    return 1\n")
        with (tmp_path / "lab/jobs.py").open("a") as file:
            file.write("\n\n@task(worker='default')\ndef added():\n    return 2\n")
        reasons, result_id, call_id = run_script(terminal, """
            result, call = tasks.added.enqueue(), jobs.added.delay()
            calls = [Client().get_call(result.id), call]
            wait_until_sync(lambda: all(one.state() == "no_worker" for one in calls))
            show([one.wait_reason()[:29] for one in calls], result.id, call.id)
        """)  # fmt: skip
        assert reasons == ["It is waiting for a release, "] * 2
        terminal.check_output("workers", "restart", "default")
        assert run_script(terminal, f"""
            result = wait(tasks.added.get_result({result_id!r}))
            show(result.return_value, result.attempts, Client().get_call({call_id!r}).result())
        """) == [1, 1, 2]  # fmt: skip
        assert run_script(terminal, f"""
            parent = jobs.use_gateway.delay({url!r})
            child, refusal, token = parent.result()

            def is_revoked():
                try:
                    Client({url!r}, token=token).get_status(child)
                except warrener.UnauthenticatedError:
                    return True

            wait_until_sync(is_revoked)
            call = Client().get_call(child)
            show(call.result(), call.status().owner == parent.status().owner, refusal)
        """) == [42, True, "ForbiddenError"]  # fmt: skip
