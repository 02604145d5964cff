"""Gives each task random numbers of its own, and a workflow function the same ones in every replay.

In plain Python, each call continues a generator where the previous one has left it. Tasks run in separate processes, so
they would all start from the same state, and a bootstrap would have no variance. A task is seeded with its name and
with the state of its caller's generators, so equal seeds give equal runs.

Every job imports this module, which therefore imports no generator itself.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from importlib import import_module
from typing import Any

_GENERATOR_CLASSES = (("random", "Random"), ("numpy.random", "RandomState"), ("numpy.random", "Generator"))


def is_generator(value: object) -> bool:
    """Return whether a value is a random number generator of the standard library or of NumPy."""
    return any(type(value) is getattr(sys.modules.get(module), name, None) for module, name in _GENERATOR_CLASSES)


def read_seeds() -> dict[str, str]:
    """Return a text for the state of each global generator that is loaded, by the name of its module."""
    states: dict[str, Any] = {}
    if (random := sys.modules.get("random")) is not None:
        states["random"] = hash(random.getstate()[1])
    if (numpy_random := sys.modules.get("numpy.random")) is not None:
        state = numpy_random.get_state(legacy=False)["state"]
        states["numpy.random"] = [value.tobytes() if hasattr(value, "tobytes") else value for value in state.values()]
    torch: Any = sys.modules.get("torch")
    if hasattr(torch, "initial_seed"):
        states["torch"] = torch.initial_seed()
    return {name: _derive_seed(state, name).hex() for name, state in states.items()}


def draw_seeds() -> dict[str, str]:
    """Return `read_seeds` for a new run. The generators move on, so that the next run gets other numbers."""
    seeds = read_seeds()
    for name in seeds.keys() - {"torch"}:
        sys.modules[name].random()
    return seeds


def apply_seeds(seeds: Mapping[str, str]) -> None:
    """Seed the global generators with a caller's `read_seeds`, as far as their libraries have been imported."""
    for name, text in seeds.items():
        if name == "random" or name.partition(".")[0] in sys.modules:
            _seed(import_module(name), bytes.fromhex(text))


def separate_streams(task_name: str, variables: Iterable[object]) -> None:
    """Seed the global generators, and those among some variables, with their present state and a task's name."""
    shared = [sys.modules[name] for name in ("random", "numpy.random") if name in sys.modules]
    generators: list[Any] = [*shared, *{id(one): one for one in variables if is_generator(one)}.values()]
    for generator in generators:
        _seed(generator, _derive_seed(generator.random(), task_name))
    torch: Any = sys.modules.get("torch")
    if hasattr(torch, "initial_seed"):
        _seed(torch, _derive_seed(torch.initial_seed(), task_name))


def _seed(generator: Any, seed: bytes) -> None:
    if hasattr(generator, "manual_seed"):
        generator.manual_seed(int.from_bytes(seed[:4], "big"))
    elif hasattr(generator, "get_state"):
        generator.seed([*seed])
    elif hasattr(generator, "bit_generator"):
        generator.bit_generator.state = type(generator.bit_generator)([*seed]).state
    else:
        generator.seed(seed)


def seed_workflow(run_id: str, *, is_imported: bool) -> None:
    """Seed the global generators before the workflow's module is imported, and afterwards any that it has loaded."""
    if not is_imported:
        import_module("random").seed(run_id)
    if (numpy := sys.modules.get("numpy")) is not None:
        generator = getattr(numpy.random, "get_bit_generator", object)()
        if not is_imported or getattr(generator, "seed_seq", True) is not None:  # It is None after `seed`.
            numpy.random.seed([*_derive_seed(0, run_id)])


def _derive_seed(state: object, name: str) -> bytes:
    """Return 128 bits. With 32, which is all that NumPy takes as an integer, tasks of a large map would share seeds."""
    return bytes(import_module("hashlib").sha256(f"{state!r} {name}".encode()).digest()[:16])
