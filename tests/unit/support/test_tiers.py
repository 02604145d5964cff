"""Tests for the pytest plug-in that sorts tests into tiers, using small generated test files."""

from __future__ import annotations

import pytest

SUITE = """
import pytest

@pytest.fixture
def postgresql_url(): ...

@pytest.fixture
def store(postgresql_url): ...

@pytest.fixture
def sshd(): ...

def test_plain(): ...
def test_database(store): ...
def test_database_and_ssh(store, sshd): ...
"""


def run(pytester: pytest.Pytester, source: str, *arguments: str) -> pytest.RunResult:
    pytester.makepyfile(source)
    return pytester.runpytest("-p", "tests.tiers", "--disable-plugin-autoload", *arguments)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("arguments", "selected"),
    [
        (["--tier", "fast"], ["test_plain"]),
        (["--tier", "standard"], ["test_plain", "test_database"]),
        ([], ["test_plain", "test_database", "test_database_and_ssh"]),
        (["-m", "postgresql"], ["test_database", "test_database_and_ssh"]),
    ],
)
def test_fixtures_decide_the_markers_and_the_tier(pytester, arguments, selected):
    result = run(pytester, SUITE, "--collect-only", "-q", *arguments)
    assert [line.partition("::")[2] for line in result.outlines if "::" in line] == selected


@pytest.mark.parametrize(("tier", "count"), [("fast", 2), ("standard", 2), ("all", 6)])
def test_only_the_highest_tier_runs_every_case_of_a_sampled_test(pytester, monkeypatch, tier, count):
    monkeypatch.setattr("tests.support.sampling.RUN_ALL", False)
    source = """
    import pytest

    @pytest.mark.sampled
    @pytest.mark.parametrize("case", range(6))
    def test_matrix(case): ...
    """
    run(pytester, source, "--tier", tier).assert_outcomes(passed=count)


def test_starting_a_server_without_its_marker_fails(pytester):
    source = """
    from tests.support.servers.process import ManagedProcess

    def test_undeclared(tmp_path):
        ManagedProcess.start("Serf", ["/nonexistent/serf", "agent"], log=tmp_path / "log")
    """
    result = run(pytester, source)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*This test starts serf. Use the `serf_agent` fixture, or add @pytest.mark.serf.*"])


def test_summary_says_how_to_get_a_missing_server(pytester):
    source = """
    import pytest
    from tests.support.servers.process import find_program

    @pytest.mark.parametrize("number", range(3))
    def test_missing(number):
        find_program("no-such-server", package="its-package")
    """
    result = run(pytester, source)
    result.assert_outcomes(skipped=3)
    result.stdout.fnmatch_lines(["*3 These tests start their own server: *apt-get install its-package"])


def flaky_tests(count: int, arguments: str = 'reason="a race"') -> str:
    tests = (f"@pytest.mark.flaky({arguments})\ndef test_{number}(): assert False\n" for number in range(count))
    return "import pytest\n" + "".join(tests)


def test_five_flaky_tests_may_fail(pytester):
    run(pytester, flaky_tests(5)).assert_outcomes(xfailed=5)


@pytest.mark.parametrize(
    ("source", "error"), [(flaky_tests(6), "*at most 5*"), (flaky_tests(1, ""), "*say why the test is flaky*")],
    ids=["too many", "no reason"],
)  # fmt: skip
def test_misuse_of_the_flaky_marker_fails_the_run(pytester, source, error):
    result = run(pytester, source)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines([error])
