"""A user's script that does what programs and libraries do with an executor. Its argument is the target."""

import asyncio
import os
import sys
from concurrent.futures import as_completed
from dataclasses import dataclass
from functools import partial

from warrener import Executor


@dataclass
class Scale:
    factor: int

    def apply(self, value: int) -> "Scale":
        return Scale(self.factor * value)


class RefusedError(Exception):
    def __init__(self, *, code: int) -> None:
        super().__init__(f"refused with {code}")
        self.code = code


def refuse(code: int) -> None:
    raise RefusedError(code=code)


async def await_power(pool: Executor) -> object:
    return await asyncio.get_running_loop().run_in_executor(pool, pow, 2, 5)


def main(target: str) -> None:
    import helper  # type: ignore[import-not-found]
    from dask.delayed import delayed
    from scipy.integrate import quad_vec

    with Executor(2, target=target, cpus=1) as pool:
        assert pool.submit(pow, 2, 8).result() == 256
        assert list(pool.map(lambda x: x * x, range(3))) == [0, 1, 4]
        assert type(pool.submit(int, "x").exception()) is ValueError
        assert asyncio.run(await_power(pool)) == 32
        x = 40
        while x > 10:
            x = pool.submit(lambda v: v // 2, x).result()
        assert x == 10
        assert round(quad_vec(lambda t: t * t, 0, 3, workers=pool.map)[0], 6) == 9
        assert pool._max_workers == 2
        assert delayed(sum)([delayed(helper.triple)(n) for n in range(3)]).compute(scheduler=pool) == 9

        large = os.urandom(2_000_000)
        expected = {
            pool.submit(Scale(2).apply, 3): Scale(6),
            pool.submit(partial(sorted, key=helper.triple), {2, 1}): [1, 2],
            pool.submit(lambda: large[::-1]): large[::-1],
            pool.submit(lambda: "SLURM_JOB_ID" in os.environ): "slurm" in target,
        }
        assert {future: future.result() for future in as_completed(expected)} == expected
        assert pool.submit(lambda n: lambda: n, 7).result()() == 7
        error = pool.submit(refuse, 4).exception()
        assert (type(error), vars(error)["code"]) == (RefusedError, 4)


if __name__ == "__main__":
    main(sys.argv[1])
