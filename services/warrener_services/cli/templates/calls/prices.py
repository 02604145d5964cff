"""Functions for workflows to call. Serve them with `warrener up --app prices`."""

from warrener import task


@task(worker="prices")
def with_tax(euros: float, rate: float = 0.19) -> float:
    """Add the tax to a price."""
    return round(euros * (1 + rate), 2)


@task(worker="prices")
def label(euros: float) -> str:
    """Format a price for display."""
    return f"{euros:.2f} €"
