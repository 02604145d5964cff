"""The cores, memory and GPUs that the jobs of a worker take.

Schedulers count them too, but each hears of the others' orders late. So the worker has the last word.
"""

from __future__ import annotations

from collections.abc import Sequence

from warrener.messages.orders import Order
from warrener.rules.placing.amounts import Amounts, need_of


class Stock:
    """The free resources of a worker of jobs; `gpus`: the names of its devices."""

    def __init__(self, whole: Amounts, gpus: Sequence[str]) -> None:
        self._whole = self._free = whole
        self._gpus, self._given = gpus, set[str]()

    def has(self, order: Order) -> bool:
        """Tell whether the resources of a job are free."""
        return all(need <= free for need, free in zip(self._need(order), self._free, strict=True) if need)

    def with_gpus(self, order: Order) -> Order:
        """Return an order with the first free devices. A job that asks for none sees none."""
        free = [name for name in self._gpus if name not in self._given]
        return order.model_copy(update={"gpus": free[: self._need(order).gpus]}) if self._gpus else order

    def take(self, order: Order) -> None:
        self._free = self._free.minus(self._need(order))
        self._given.update(order.gpus or ())

    def release(self, order: Order) -> None:
        self._free = self._free.plus(self._need(order))
        self._given.difference_update(order.gpus or ())

    def _need(self, order: Order) -> Amounts:
        """Return the need of a job; one that asks for more than there is takes all."""
        try:
            return Amounts(*map(min, need_of(0, order.body), self._whole))
        except (TypeError, ValueError, AttributeError):  # its performer says what is wrong with it
            return Amounts(0)
