"""Find the temperature at which a two-dimensional magnet loses its magnetization, by simulating the Ising model."""

import numpy as np

from warrener import task, workflow

CRITICAL_TEMPERATURE = 2 / np.log(1 + np.sqrt(2))


@task(cache=True)
def simulate(temperature: float, size: int, steps: int) -> float:
    """Return the mean magnetization of a square lattice, sampled with the Metropolis algorithm."""
    random = np.random.default_rng(seed=1)
    spins = np.ones((size, size))
    checkerboard = np.indices(spins.shape).sum(axis=0) % 2
    samples = []
    for _ in range(steps):
        for colour in (0, 1):  # Spins of one colour are not neighbours, so they can all be updated at once.
            neighbours = sum(np.roll(spins, shift, axis) for shift in (-1, 1) for axis in (0, 1))
            accepted = random.random(spins.shape) < np.exp(-2 * spins * neighbours / temperature)
            spins[accepted & (checkerboard == colour)] *= -1
        samples.append(abs(spins.mean()))
    return float(np.mean(samples[steps // 2 :]))


@task(cache=True, outputs="magnetization.png")
def plot(temperatures: list[float], magnetizations: list[float]) -> dict[float, float]:
    from matplotlib.figure import Figure  # Every task imports this file, and only this one needs Matplotlib.

    below = np.linspace(min(temperatures), CRITICAL_TEMPERATURE, 500)
    figure = Figure(layout="constrained")
    axes = figure.subplots()
    axes.plot(below, (1 - np.sinh(2 / below) ** -4).clip(0) ** (1 / 8), label="Exact, for an infinite lattice")
    axes.plot(temperatures, magnetizations, "o", label="Simulated")
    axes.set(xlabel="Temperature", ylabel="Magnetization")
    axes.legend()
    figure.savefig("magnetization.png")
    return {temperature: round(value, 2) for temperature, value in zip(temperatures, magnetizations, strict=True)}


@workflow(publish="magnetization.png")
def ising(temperatures: tuple[float, ...] = (1.5, 2.0, 2.5, 3.0), size: int = 32, steps: int = 1000):
    return plot(temperatures, simulate.map(temperatures, size=size, steps=steps))


if __name__ == "__main__":
    for temperature, magnetization in ising.run().items():
        print(f"T = {temperature}: {magnetization:.2f}")
