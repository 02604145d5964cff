"""Gives each task random numbers of its own, and a workflow function the same ones in every replay.

In plain Python, each call continues a generator where the previous one has left it. Tasks run in separate processes, so
they would all start from the same state, and a bootstrap would have no variance. A task is seeded with its name and
with the state of its caller's generators, so equal seeds give equal runs.

Every job imports this module, which therefore imports no generator itself.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping
from importlib import import_module
from typing import Any

from warrener.sdk.introspection.user_modules import is_user_module

_GENERATOR_CLASSES = (("random", "Random"), ("numpy.random", "RandomState"), ("numpy.random", "Generator"))
_GENERATOR_NAMES = frozenset(name for _, name in _GENERATOR_CLASSES)


def is_generator(value: object) -> bool:
    """Return whether a value is a random number generator of the standard library or of NumPy."""
    kind = type(value)
    if kind.__name__ not in _GENERATOR_NAMES:
        return False
    return any(kind is getattr(sys.modules.get(module), name, None) for module, name in _GENERATOR_CLASSES)


def list_library_generators(modules: Iterable[Any]) -> list[Any]:
    """Return the generators that some installed modules keep in their variables, apart from the global ones."""
    classes = {getattr(sys.modules.get(module), name, None) for module, name in _GENERATOR_CLASSES}
    shared = [sys.modules[name].random.__self__ for name in ("random", "numpy.random") if name in sys.modules]
    libraries = (one for one in modules if isinstance(one, type(sys)) and not is_user_module(one))
    found = (value for module in libraries for value in [*vars(module).values()] if type(value) in classes)
    return [value for value in found if not any(value is one for one in shared)]


class GlobalGenerators:
    """Gives a forked process the global generators that its own import would have left: seeded, or else random."""

    def __init__(self) -> None:
        self._mark = 0.0
        self._state: Any = None

    def mark(self) -> None:
        """Prepare `keep_seeded`. Seeding discards the second of two normal deviates, which nothing else notices."""
        random = import_module("random")
        random.seed()
        random.gauss(0, 1)
        self._mark = random.getstate()[2]

    def keep_seeded(self) -> None:
        """Remember the state of `random` if an import has seeded it. A fork would replace it."""
        state = import_module("random").getstate()
        self._state = None if state[2] == self._mark else state

    def restore(self) -> None:
        """Set the generators after a fork."""
        if self._state is not None:
            import_module("random").setstate(self._state)
        if (numpy_random := sys.modules.get("numpy.random")) is not None and not _is_seeded(numpy_random):
            _seed_afresh(numpy_random)


def _is_seeded(numpy_random: Any) -> bool:
    generator = getattr(numpy_random, "get_bit_generator", object)()
    return getattr(generator, "seed_seq", True) is None  # `seed` removes it.


def _seed_afresh(numpy_random: Any) -> None:
    """Give NumPy's global generator a random state, after which it still counts as not seeded."""
    state = numpy_random.get_state()
    key = import_module("numpy").frombuffer(os.urandom(state[1].nbytes), state[1].dtype)
    numpy_random.set_state((state[0], key, len(key)))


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
    numpy = sys.modules.get("numpy")
    if numpy is not None and not (is_imported and _is_seeded(numpy.random)):
        numpy.random.seed([*_derive_seed(0, run_id)])


def _derive_seed(state: object, name: str) -> bytes:
    """Return 128 bits. With 32, which is all that NumPy takes as an integer, tasks of a large map would share seeds."""
    return bytes(import_module("hashlib").sha256(f"{state!r} {name}".encode()).digest()[:16])
