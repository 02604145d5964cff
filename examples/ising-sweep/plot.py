"""Plot the simulated magnetization beside the exact one of an infinite lattice (Yang, Phys. Rev. 85, 808, 1952)."""

import numpy as np
from matplotlib.figure import Figure

points = np.array([np.loadtxt(path) for path in snakemake.input])  # noqa: F821
temperatures = np.linspace(points[:, 0].min(), points[:, 0].max(), 2000)
exact = np.clip(1 - np.sinh(2 / temperatures) ** -4, 0, None) ** (1 / 8)

figure = Figure(figsize=(5, 3.5), layout="constrained")
axes = figure.add_subplot(xlabel="temperature", ylabel="magnetization per spin")
axes.plot(temperatures, exact, color="gray", label="exact")
axes.plot(*points.T, "o", label="mean of the seeds")
axes.legend()
figure.savefig(snakemake.output[0], dpi=150)  # noqa: F821
