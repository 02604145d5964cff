"""Generates a program in two forms: as a workflow, and as plain Python that does not import Warrener.

Every call has a unique tag, which its task appends to the program's file of effects. A task also checks that the calls
for which the program has waited are already in that file. At some lines, the workflow's process kills itself once.
"""

from __future__ import annotations

import random
import re
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count

_HEADER = """\
import contextlib, dataclasses, os, time

@dataclasses.dataclass
class Box:
    items: list

class Opaque:
    def __init__(self, number): self.number = number

class Rejected(ValueError):
    def __init__(self, tag, *, number):
        super().__init__(f"{tag} rejects {number}")
        self.number = number

def record(tag, value, after):
    with open(EFFECTS, "a+") as file:
        file.seek(0)
        early = set(after) - {line.split()[0] for line in file}
        file.write(f"{tag} {value} {sorted(early)}\\t{os.environ.get('WARRENER_TASK')}\\n")

@task
def add(x, tag, y=0, after=()):
    record(tag, (x, y), after)
    time.sleep(x % 3 / 100)
    return (x * 7 + y + 3) % 101

@task
def check(x, tag, after=()):
    record(tag, x, after)
    if x % 4 == 0:
        raise Rejected(tag, number=x)
    if x % 7 == 1:
        raise KeyError(x)
    return x + 1

@task
def each(x, tag, fails=False):
    record(f"{tag}/{x}", x, ())
    if fails and x % 5 == 0:
        raise Rejected(tag, number=x)
    return x + 200

@task
def pack(x, tag, after=()):
    record(tag, x, after)
    return [(x, x + 1), Box([x] * (1 + x % 2 * 30_000)), Opaque(x), {x, -1}, {(x, 1): b"b"}, None][x % 6]

@task(private_arguments=True)
def unpack(packed, tag, after=()):
    record(tag, describe(packed), after)
    if isinstance(packed, Box):
        packed.items = None if IS_WORKFLOW else packed.items  # The caller's value must not change.
    return 5

def describe(packed):
    inner = {Box: lambda: sum(packed.items or ()), Opaque: lambda: packed.number, set: lambda: sorted(packed)}
    return f"{type(packed).__name__}:{inner.get(type(packed), lambda: packed)()}"

@contextlib.contextmanager
def resource(x, tag, done, swallows):
    handle = add(x, f"{tag}-open", after=done[-3:])
    done.append(f"{tag}-open")
    try:
        yield handle
    except Rejected:
        if not swallows:
            raise
    finally:
        add(handle, f"{tag}-close", after=done[-3:])
        done.append(f"{tag}-close")
"""
_WORKFLOW_PRELUDE = """\
from warrener import as_completed, now, sleep, task, workflow
IS_WORKFLOW = True

def crash(name):
    with contextlib.suppress(FileExistsError):
        open(f"{EFFECTS}.{name}", "x").close()
        os.kill(os.getpid(), 9)
"""
_PLAIN_PRELUDE = """\
from concurrent.futures import Future, as_completed
from time import sleep, time as now
IS_WORKFLOW = False

def submit(function):
    future = Future()
    try:
        future.set_result(function())
    except Exception as error:
        future.set_exception(error)
    return future

def gather(futures):
    return [future.result() for future in futures]
"""
_MAX_CRASHES = 3


@dataclass(frozen=True)
class Program:
    """The source of a module with a function `main`. It needs a variable `EFFECTS` with the path of a file."""

    workflow: str
    plain: str


def generate(seed: int, *, crashes: bool) -> Program:
    """Return the program for a seed. With `crashes`, the workflow function kills its process at some lines."""
    workflow, plain = (_Writer(seed, is_plain=is_plain, crashes=crashes).write() for is_plain in (False, True))
    return Program(_WORKFLOW_PRELUDE + workflow, _PLAIN_PRELUDE + re.sub(r"@(task.*|workflow)\n", "", plain))


class _Writer:
    def __init__(self, seed: int, *, is_plain: bool, crashes: bool) -> None:
        self._random, self._is_plain, self._crashes = random.Random(seed), is_plain, crashes * _MAX_CRASHES
        self._numbers, self._loops, self._children = count(), list[str](), list[str]()

    def write(self) -> str:
        functions = []
        for name in ("first", "second", "main"):
            body = self._block(2, 5) if name == "main" else self._block(1, 2)
            start = f"x={self._random.randrange(100)}, path='m'" if name == "main" else "x, path"
            end = "return x, out" if name == "main" else "return x + len(out)"
            functions.append(f"@workflow\ndef {name}({start}):\n    done, out = [], []\n{body}\n    {end}\n")
            self._children.append(name)
        return "\n".join([_HEADER, *functions])

    def _block(self, depth: int, size: int = 2) -> str:
        simple: list[Callable[[], str]] = [self._call, self._call, self._values, self._map, self._wait, self._closure]
        simple += [self._pipeline, *[self._child] * bool(self._children)]
        compound = [self._branch, self._loop, self._try, self._try, self._with, self._futures] if depth else []
        lines = []
        for _ in range(self._random.randint((size + 1) // 2, size)):
            choice = self._random.randrange(len(simple) + len(compound))
            lines.append(simple[choice]() if choice < len(simple) else compound[choice - len(simple)](depth - 1))
            if self._random.random() < 0.2 and self._crashes:
                self._crashes -= 1
                lines.append(self._choose(f"crash({self._crashes})", "pass"))
        return textwrap.indent("\n".join(lines), "    ")

    def _choose(self, workflow: str, plain: str) -> str:
        return plain if self._is_plain else workflow

    def _tag(self, suffix: str = "") -> str:
        return f'f"{{path}}.{next(self._numbers)}{"".join(f"_{{{name}}}" for name in self._loops)}{suffix}"'

    def _submit(self, function: str, arguments: str) -> str:
        """Return an expression that submits a call. `<name>` in its arguments is a future."""
        with_values = arguments.replace("<", "").replace(">", ".result()")
        with_futures = arguments.replace("<", "").replace(">", "")
        return self._choose(f"{function}.submit({with_futures})", f"submit(lambda: {function}({with_values}))")

    def _submit_map(self, function: str, items: str, arguments: str, *, are_futures: bool = False) -> str:
        item = "item.result()" if are_futures else "item"
        plain = f"[submit(lambda: {function}({item}, {arguments})) for item in {items}]"
        return self._choose(f"{function}.submit_map({items}, {arguments})", plain)

    def _call(self) -> str:
        tag, function = self._tag(), self._random.choice(["add", "add", "check"])
        return f"x = {function}(x, {tag}, after=done[-3:])\ndone.append({tag})\nout.append(x)"

    def _values(self) -> str:
        return (
            f"packed = pack(x, {self._tag()}, after=done[-3:])\n"
            f"x += unpack(packed, {self._tag()})\nout.append(describe(packed))"
        )

    def _map(self) -> str:
        items = f"range(x, x + {self._random.randrange(4)})"
        arguments = f"tag={self._tag()}, fails={self._random.random() < 0.3}"
        call = self._choose(f"each.map({items}, {arguments})", f"gather({self._submit_map('each', items, arguments)})")
        return f"out.append({call})\nx = (x + sum(out[-1])) % 101"

    def _pipeline(self) -> str:
        first = self._submit_map("each", "range(x, x + 3)", f"tag={self._tag()}, fails=True")
        second = self._submit_map("each", "stage", f"tag={self._tag()}", are_futures=True)
        return (
            f"stage = {first}\nfor future in as_completed({second}):\n"
            f"    x += 1 if future.exception() else each(future.result(), {self._tag()})\nx %= 101"
        )

    def _wait(self) -> str:
        return self._random.choice(["sleep(0.01)", "start = now()\nout.append(now() >= start)"])

    def _closure(self) -> str:
        return (
            f"offset, tag = x % 9, {self._tag()}\n"
            "@task\ndef shift(value):\n    record(tag, (value, offset), ())\n    return value + offset\nx = shift(x)"
        ).replace("@task\n", self._choose("@task\n", ""))

    def _child(self) -> str:
        name, form, tag = self._random.choice(self._children), self._random.randrange(3), self._tag()
        if form == 0:
            return f"x = {name}(x, {tag}) % 101"
        futures = f"[{self._submit(name, f'x, {tag}')}, {self._submit(name, f'x + 1, {self._tag()}')}]"
        if form == 1:
            return f"out.append([repr(f.exception() or f.result()) for f in {futures}])"
        return f"out.append(sorted(repr(f.exception() or f.result()) for f in as_completed({futures})))"

    def _branch(self, depth: int) -> str:
        return f"if x % {self._random.randint(2, 3)}:\n{self._block(depth)}\nelse:\n{self._block(depth)}"

    def _loop(self, depth: int) -> str:
        self._loops.append(name := f"i{next(self._numbers)}")
        body, stop = self._block(depth), f"    if x % 3 == 0:\n        {self._random.choice(['break', 'continue'])}"
        self._loops.pop()
        if self._random.random() < 0.5:
            return f"for {name} in range(x % 3 + 1):\n{body}\n{stop}\nelse:\n    out.append('else')"
        return f"{name} = 0\nwhile ({name} := {name} + 1) < 3 and x % 5:\n{body}\n{stop}"

    def _try(self, depth: int) -> str:
        text = f"try:\n{self._block(depth)}\n    x = check(x, {self._tag()}, after=done[-3:])"
        form = self._random.randrange(4)
        if form:
            caught = self._random.choice(["Rejected", "ValueError", "(Rejected, LookupError)", "Exception"])
            text += f"\nexcept {caught} as error:\n    out.append((repr(error), getattr(error, 'number', None)))\n"
            text += f"    x += 1\n{self._block(0, 1)}"
        if form == 1:
            text += f"\nelse:\n{self._block(0, 1)}"
        return f"{text}\nfinally:\n{self._block(0, 1)}" if form in (0, 2) else text

    def _with(self, depth: int) -> str:
        return f"with resource(x, {self._tag()}, done, {self._random.random() < 0.6}) as x:\n{self._block(depth)}"

    def _futures(self, depth: int) -> str:
        first, second, tag = f"f{next(self._numbers)}", f"f{next(self._numbers)}", self._tag()
        return (
            f"{first} = {self._submit(self._random.choice(['add', 'check']), f'x, {self._tag()}, after=done[-3:]')}\n"
            f"{second} = {self._submit('add', f'x, {tag}, y=<{first}>')}\n"
            f"try:\n{self._block(depth)}\nfinally:\n    {second}.exception()\nx = {second}.result()\ndone.append({tag})"
        )
