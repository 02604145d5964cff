"""The syntax of the setting `target`."""

from hypothesis import given
from hypothesis import strategies as st

from warrener.config.target_address import TargetAddress, parse_target_address


@given(
    user=st.sampled_from(["", "Ada_L", "ada@example.org"]),
    host=st.sampled_from(["HPC", "bastion+hpc", "login.example.org", "::1"]),
    port=st.none() | st.integers(1, 65535),
    start=st.sampled_from(["/scratch/", "~/"]),
    name=st.text("a 20%?#:@~é'", min_size=1),
)
def test_every_address_survives_formatting(user: str, host: str, port: int | None, start: str, name: str) -> None:
    address = TargetAddress("slurm+ssh", user, host, port, start + name)
    assert parse_target_address(address.format_url()) == address
