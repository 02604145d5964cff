"""Django's Tasks API on a real server. Each script is a new process of the project in `project/`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.django_site import WORKER, create_project, run_script
from tests.support.terminal import Terminal

pytestmark = pytest.mark.django


def test_another_process_gets_the_result_by_its_id(site: Terminal) -> None:
    result_id, status = run_script(site, """
        result = tasks.echo.using(priority=7, queue_name="mail").enqueue((1, "{{ é }}"), password="x", task={1: None})
        show(result.id, result.status)
    """)  # fmt: skip
    assert status == "READY"
    assert run_script(site, f"""
        r = wait(tasks.echo.get_result({result_id!r}))
        times = [r.enqueued_at, r.started_at, r.last_attempted_at, r.finished_at]
        show(r.status, r.return_value, r.args, r.kwargs, r.attempts, r.errors, times == sorted(times),
             r.task.priority, r.task.queue_name, r.backend)
    """) == [
        "SUCCESSFUL", [[[1, "{{ é }}"]], {"password": "x", "task": {"1": None}}],
        [[1, "{{ é }}"]], {"password": "x", "task": {"1": None}}, 1, [], True, 7, "mail", "default",
    ]  # fmt: skip


def test_password_is_stored_encrypted_and_only_the_site_reads_it(site: Terminal) -> None:
    password = "canary-0c1f7e52b9"
    (result_id,) = run_script(site, f"show(wait(tasks.log_in.enqueue('me', {password!r})).id)")
    args, foreign_args, traceback, log = run_script(site, f"""
        result = backend.get_result({result_id!r})
        django.conf.settings.SECRET_KEY = "another"
        show(result.args, backend.get_result(result.id).args, result.errors[0].traceback,
             Client().get_call(result.id).logs())
    """)  # fmt: skip
    assert (args, foreign_args) == (["me", password], ["me", "***"])
    assert "*** has 17 characters" in traceback
    assert "logging in with ***" in log
    files = (path for path in Path(site.environment["WARRENER_STATE"]).rglob("*") if path.is_file())
    assert [path for path in files if password.encode() in path.read_bytes()] == []


def test_large_arguments_are_kept_up_to_their_limit(site: Terminal) -> None:
    assert run_script(site, """
        result = backend.get_result(wait(tasks.shorten.enqueue("x" * 399_986)).id)
        with pytest.raises(ValueError, match="400,001 bytes"):
            tasks.shorten.enqueue("x" * 399_987)
        show(len(result.args[0]), len(result.return_value))
    """) == [399_986, 50_000]  # fmt: skip
    assert run_script(site, """
        result = backend.get_result(wait(tasks.log_in.enqueue("x" * 399_000, "a password")).id)
        show(len(result.args[0]), result.args[1])
    """) == [399_000, "a password"]  # fmt: skip


def test_failure_has_its_class_and_traceback(site: Terminal) -> None:
    status, paths, traceback, log = run_script(site, """
        results = [wait(task.enqueue()) for task in (tasks.fail, tasks.leave, tasks.return_a_set)]
        error = results[0].errors[0]
        assert error.exception_class is tasks.SampleError
        paths = [error.exception_class_path for result in results for error in result.errors]
        show([result.status for result in results], paths, error.traceback, Client().get_call(results[0].id).logs())
    """)  # fmt: skip
    assert status == ["FAILED"] * 3
    assert paths == ["lab.tasks.SampleError", "builtins.SystemExit", "builtins.TypeError"]
    assert ", in fail\n" in traceback
    assert traceback.endswith("lab.tasks.SampleError: the tube is empty\n")
    assert "lab.tasks.SampleError: the tube is empty" in log


def test_status_follows_the_task(site: Terminal) -> None:
    assert run_script(site, """
        result = wait(tasks.wait_for.enqueue("gate"), lambda result: result.status == "RUNNING")
        running = [result.attempts, result.started_at is not None, result.finished_at]
        pathlib.Path("gate").touch()
        show(running, wait(result).status)
    """) == [[1, True, None], "SUCCESSFUL"]  # fmt: skip


def test_higher_priorities_start_first(site: Terminal) -> None:
    site.check_output("pause", "kind/call")
    try:
        (ids,) = run_script(site, """
            show([tasks.echo.using(priority=one).enqueue().id for one in (0, -100, 1, 100, -1, 50)])
        """)  # fmt: skip
    finally:
        site.check_output("resume", "kind/call")
    assert run_script(site, f"""
        results = sorted((wait(backend.get_result(one)) for one in {ids}), key=lambda result: result.started_at)
        show(*(result.task.priority for result in results))
    """) == [100, 50, 1, 0, -1, -100]  # fmt: skip


def test_priorities_keep_their_order_and_use_the_whole_range(site: Terminal) -> None:
    mapped = run_script(site, """
        from warrener_plugins.django.backend import convert_priority
        show(*map(convert_priority, range(-100, 101)))
    """)  # fmt: skip
    assert mapped == sorted(mapped)
    assert (set(mapped), mapped[99:102]) == (set(range(10)), [3, 4, 5])


@pytest.mark.parametrize("use_tz", ["true", "false"])
def test_task_does_not_start_before_run_after(tmp_path: Path, use_tz: str) -> None:
    terminal = create_project(tmp_path, USE_TZ=use_tz)
    script = """
        now = timezone.now()
        later, soon, past = (
            tasks.echo.using(run_after=now + delay).enqueue()
            for delay in (timedelta(days=400), timedelta(seconds=1), timedelta(days=-1))
        )
        wait(soon)
        later = backend.get_result(later.id)
        show(later.status, later.task.run_after - now == timedelta(days=400), soon.started_at >= soon.task.run_after,
             soon.status, wait(past).status)
    """
    with terminal.run_up("--app", WORKER):
        assert run_script(terminal, script) == ["READY", True, True, "SUCCESSFUL", "SUCCESSFUL"]


def test_queue_without_a_worker_waits_and_can_be_cancelled(site: Terminal) -> None:
    assert run_script(site, """
        result = tasks.echo.using(queue_name="idle").enqueue()
        wait(tasks.echo.enqueue())
        result.refresh()
        status = result.status
        Client().get_call(result.id).cancel()
        show(status, wait(result).status, result.attempts, result.errors[0].exception_class.__name__)
    """) == ["READY", "FAILED", 0, "TaskFailedError"]  # fmt: skip


def test_async_task_is_enqueued_and_read_from_async_code(site: Terminal) -> None:
    assert run_script(site, """
        async def main():
            result = await tasks.create_sample.aenqueue("async")
            await asyncio.to_thread(wait, result)
            return await tasks.create_sample.aget_result(result.id)
        show(Sample.objects.get(pk=asyncio.run(main()).return_value).name)
    """) == ["async"]  # fmt: skip


def test_context_has_the_id_and_the_attempt(site: Terminal) -> None:
    result_id, value = run_script(site, "r = wait(tasks.describe.enqueue('a')); show(r.id, r.return_value)")
    assert value == [result_id, 1, "RUNNING", "a"]


def test_only_a_committed_transaction_enqueues(site: Terminal) -> None:
    assert run_script(site, """
        def list_runs():
            return {run.id for run in Client().list_runs().runs}

        before = list_runs()
        with pytest.raises(ZeroDivisionError), transaction.atomic():
            transaction.on_commit(partial(tasks.read_sample.enqueue, Sample.objects.create(name="lost").pk))
            1 / 0
        with transaction.atomic():
            transaction.on_commit(partial(tasks.read_sample.enqueue, Sample.objects.create(name="kept").pk))
            assert list_runs() == before
        show(*(wait(backend.get_result(one)).return_value for one in list_runs() - before))
    """) == ["kept"]  # fmt: skip


def test_connections_are_closed_after_each_task(site: Terminal) -> None:
    assert run_script(site, """
        first = wait(tasks.create_sample.enqueue("one"))
        wait(tasks.read_sample.enqueue(first.return_value))
        wait(tasks.read_sample.enqueue(0))
        show(*wait(tasks.count_connections.enqueue()).return_value)
    """) == [True, 0]  # fmt: skip


def test_signals_are_sent_and_a_failing_receiver_changes_nothing(site: Terminal) -> None:
    assert run_script(site, """
        results = [wait(tasks.echo.enqueue()), wait(tasks.fail.enqueue())]
        show(*(sorted(pathlib.Path(f"{one.id}.signals").read_text().splitlines()) for one in results))
    """) == [
        ["enqueued WarrenerBackend READY", "finished WarrenerBackend SUCCESSFUL", "started WarrenerBackend RUNNING"],
        ["enqueued WarrenerBackend READY", "finished WarrenerBackend FAILED", "started WarrenerBackend RUNNING"],
    ]  # fmt: skip


def test_worker_runs_only_the_tasks_of_the_project(site: Terminal) -> None:
    function, outside = run_script(site, """
        from warrener import TaskFailedError
        from warrener_plugins.django.messages import TaskMessage

        def call(path):
            message = TaskMessage.create(tasks.echo).model_copy(update={"path": path}).model_dump_json()
            with pytest.raises(TaskFailedError) as failure:
                Client().call("default.run_django_task", message, "[[], {}]", once=True).result()
            return str(failure.value)
        show(call("lab.tasks.plain_function"), call("outside.stray"))
    """)  # fmt: skip
    assert "lab.tasks.plain_function is not a Django Task" in function
    assert "outside.stray is neither in an installed app" in outside
    assert list(site.directory.glob("*.ran")) == []


def test_mistakes_raise_the_errors_of_django(site: Terminal) -> None:
    assert run_script(site, """
        from django.tasks import task
        from warrener_plugins.django.backend import WarrenerBackend

        def name_error(action, *args):
            with pytest.raises(Exception) as caught:
                action(*args)
            return caught.type.__name__

        @task
        def in_a_script(): ...

        invalid_settings = [{"QUEUES": []}, {"QUEUES": ["A b"]}, {"OPTIONS": {"url": ""}}]
        other_call = Client().submit_call("idle.other", kwargs={"message": "", "arguments": ""})
        show(
            [name_error(backend.get_result, one) for one in ("", "last", "0" * 16, other_call.id)],
            name_error(tasks.fail.get_result, tasks.echo.enqueue().id),
            name_error(tasks.echo.enqueue, timezone.now()),
            name_error(in_a_script.enqueue),
            [name_error(WarrenerBackend, "a", one) for one in invalid_settings],
        )
    """) == [
        ["TaskResultDoesNotExist"] * 4, "TaskResultMismatch", "TypeError", "InvalidTask", ["InvalidTaskBackend"] * 3,
    ]  # fmt: skip


def test_task_gets_a_second_attempt_after_its_worker_was_killed(tmp_path: Path) -> None:
    terminal = create_project(tmp_path)
    with terminal.start_until("Ctrl-C to stop", "up", "--app", WORKER):
        (result_id,) = run_script(terminal, """
            result = wait(tasks.hang_once.enqueue(), lambda result: pathlib.Path("hanging").exists())
            show(result.id)
        """)  # fmt: skip
    with terminal.run_up("--app", WORKER):
        assert run_script(terminal, f"""
            result = wait(backend.get_result({result_id!r}))
            show(result.return_value, result.attempts, result.started_at < result.last_attempted_at)
        """) == [2, 2, True]  # fmt: skip
