"""The rule that keeps failed logins below the limits of fail2ban."""

from hypothesis import given
from hypothesis import strategies as st

from warrener.ssh.login_limiter import FailedLogin, get_next_login_s


@given(st.lists(st.tuples(st.floats(0, 300), st.sampled_from("abcdefg"), st.booleans()), min_size=10))
def test_no_ten_minutes_have_more_than_three_failures(tries: list[tuple[float, str, bool]]) -> None:
    failures, now_s = list[FailedLogin](), 0.0
    for pause_s, credentials, is_rejected in tries:
        next_s = get_next_login_s(failures, credentials)
        assert next_s <= now_s + 660
        now_s = max(now_s + pause_s, next_s)
        failures.append(FailedLogin(now_s, "ada", credentials if is_rejected else "", ""))
        assert sum(now_s - failure.at_s <= 600 for failure in failures) <= 3


def test_retries_leave_room_for_new_credentials() -> None:
    failures: list[FailedLogin] = []
    for _ in range(10):
        failures.append(FailedLogin(get_next_login_s(failures, "expired"), "ada", "expired", ""))
        assert get_next_login_s(failures, "renewed") <= failures[-1].at_s
