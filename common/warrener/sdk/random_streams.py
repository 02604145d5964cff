"""Gives each task random numbers of its own, and a workflow function the same ones in every replay.

In plain Python, each call continues a generator where the previous one has left it. Tasks run in separate processes, so
they would all start from the same state, and a bootstrap would have no variance. Every job imports this module, which
therefore imports no generator itself.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from importlib import import_module
from typing import Any

_GENERATOR_CLASSES = (("random", "Random"), ("numpy.random", "RandomState"), ("numpy.random", "Generator"))


def is_generator(value: object) -> bool:
    """Return whether a value is a random number generator of the standard library or of NumPy."""
    return any(type(value) is getattr(sys.modules.get(module), name, None) for module, name in _GENERATOR_CLASSES)


def separate_streams(task_name: str, variables: Iterable[object]) -> None:
    """Seed the global generators, and those among some variables, with their present state and a task's name."""
    shared = [sys.modules[name] for name in ("random", "numpy.random") if name in sys.modules]
    generators: list[Any] = [*shared, *{id(one): one for one in variables if is_generator(one)}.values()]
    for generator in generators:
        seed = _derive_seed(generator.random(), task_name)
        if hasattr(generator, "bit_generator") and generator not in shared:
            generator.bit_generator.state = type(generator.bit_generator)([*seed]).state
        else:
            generator.seed([*seed] if hasattr(generator, "get_state") else seed)
    if (torch := sys.modules.get("torch")) is not None and hasattr(torch, "initial_seed"):
        torch.manual_seed(int.from_bytes(_derive_seed(torch.initial_seed(), task_name)[:4], "big"))


def seed_workflow(run_id: str, *, is_imported: bool) -> None:
    """Seed the global generators before the workflow's module is imported, and afterwards any that it has loaded."""
    if not is_imported:
        import_module("random").seed(run_id)
    if (numpy := sys.modules.get("numpy")) is not None:
        generator = getattr(numpy.random, "get_bit_generator", object)()
        if not is_imported or getattr(generator, "seed_seq", True) is not None:  # It is None after `seed`.
            numpy.random.seed([*_derive_seed(0, run_id)])


def _derive_seed(state: float, name: str) -> bytes:
    """Return 128 bits. With 32, which is all that NumPy takes as an integer, tasks of a large map would share seeds."""
    return bytes(import_module("hashlib").sha256(f"{state!r} {name}".encode()).digest()[:16])
