"""Generates a workflow with a package of several modules and data files, and edits it at random.

Every definition adds its own number to the values of those that it uses, so plain Python shows each edit that matters.
The generator also knows what each task *may* reach, which is an upper bound for the edits that may change its key.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from random import Random

MODULE_COUNT = 4
TASK_COUNT = 3
_KINDS = ("function",) * 6 + ("constant", "computed", "class", "class", "data", "data", "data", "registered", "entry")
_IMPORTS = {
    "plain": ("import pkg.m{m}.core", "pkg.m{m}.core.{name}"),
    "module alias": ("import pkg.m{m}.core as core{m}", "core{m}.{name}"),
    "from": ("from pkg.m{m}.core import {name}", "{name}"),
    "alias": ("from pkg.m{m}.core import {name} as other_{name}", "other_{name}"),
    "star": ("from pkg.m{m}.core import *", "{name}"),
    "re-export": ("from pkg import m{m}", "m{m}.{name}"),
    "relative": ("from {root}m{m}.core import {name}", "{name}"),
    "inside": ("from pkg.m{m} import {name}", "{name}"),
    "getattr": ("import pkg.m{m}.core as core{m}", "getattr(core{m}, {reversed!r}[::-1])"),
    "importlib": ("import importlib, pkg.m{m}", "importlib.import_module('pkg.m' + str({m})).{name}"),
}
_READS = (
    'Path(__file__).with_name("{name}.txt").read_text()',
    '(HERE{m} / "{name}.txt").read_text()',
    'open(os.path.join(os.path.dirname(__file__), "{name}.txt")).read()',
    'files("pkg.m{m}").joinpath("{name}.txt").read_text()',
    'pkgutil.get_data(__name__, "{name}.txt")',
    'read{m}("{name}")',
    'next(HERE{m}.glob("{name}.t*")).read_text()',
)
_HEADER = """\
import os, pkgutil
from importlib.resources import files
from pathlib import Path
HERE{m} = Path(__file__).parent
TABLE{m} = dict()
def read{m}(name):
    return (HERE{m} / f"{{name}}.txt").read_text()
def register{m}(function):
    TABLE{m}[function.__name__] = function
    return function
"""


@dataclass
class Definition:
    """A function, a class, a variable or a data file. `uses` has the import style for each that it uses."""

    name: str
    module: int
    kind: str
    number: int
    read_style: str = ""
    uses: dict[str, str] = field(default_factory=dict)


class GeneratedPackage:
    """The tasks are `t0`, `t1` and so on in `flow.py`. Each gets an instance or a function of `arguments`, or None."""

    def __init__(self, rng: Random, *, lists_files: bool = True) -> None:
        self._rng = rng
        self._comments = 0
        self.definitions = dict[str, Definition]()
        for module in range(MODULE_COUNT):
            for kind in rng.choices(_KINDS, k=7):
                self._define(f"d{len(self.definitions)}x", module, kind).read_style = rng.choice(
                    _READS if lists_files else _READS[:-1]
                )
        passable = [one.name for one in self.definitions.values() if one.kind in ("class", "function")]
        self.arguments = {f"t{n}": rng.choice([None, rng.choice(passable)]) for n in range(TASK_COUNT)}
        for name in self.arguments:
            self._define(name, MODULE_COUNT, "task")

    def _define(self, name: str, module: int, kind: str) -> Definition:
        definition = Definition(name, module, kind, self._rng.randrange(10**6))
        self.definitions[name] = definition
        self._choose_uses(definition)
        return definition

    def _choose_uses(self, user: Definition) -> None:
        names = [*self.definitions]
        earlier = [name for name in names[: names.index(user.name)] if self.definitions[name].kind != "task"]
        count = (
            0 if user.kind in ("constant", "data", "entry") else self._rng.choice([0, 1, 1, 2]) + (user.kind == "task")
        )
        styles = [style for style in _IMPORTS if style != "inside" or user.kind != "computed"]
        weights = [1 if style in ("getattr", "importlib") else 12 for style in styles]
        used = self._rng.sample(earlier, min(count, len(earlier)))
        user.uses = {name: self._rng.choices(styles, weights)[0] for name in used}

    def edit(self) -> str:
        """Make one edit, and return the name of the edited definition, or nothing if it is only a comment."""
        choice = self._rng.random()
        if choice < 0.05:
            self._comments += 1
            return ""
        definition = self._rng.choice([*self.definitions.values()])
        if choice < 0.25:
            self._choose_uses(definition)
        definition.number += self._rng.randrange(1, 1_000)
        return definition.name

    def list_reachable(self, task: str) -> set[str]:
        """Return the definitions that a task may reach, or whose execution by an import may affect it."""
        effects = [one.name for one in self.definitions.values() if one.kind in ("computed", "registered", "entry")]
        found = [task, *filter(None, [self.arguments[task]]), *effects]
        for name in found:  # The list grows.
            user = self.definitions[name]
            for used, style in user.uses.items():
                module = self.definitions[used].module
                new = [used]
                if module != user.module and style in ("getattr", "importlib"):  # A module may have `pkg` itself.
                    new = [*self.definitions]
                found += (one for one in new if one not in found)
        return {*found}

    def list_imports(self) -> list[str]:
        """Return the top-level imports of all modules. Importing another module may have effects."""
        sources = self.render().values()
        return [line for text in sources for line in text.splitlines() if line.startswith(("import", "from"))]

    def write(self, directory: Path, ledger: str = "") -> None:
        """Write the files. With a `ledger`, each execution of a task appends its name to that file."""
        for name, text in self.render(ledger).items():
            path = directory / name
            if not path.exists() or path.read_text() != text:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(text)

    def render(self, ledger: str = "") -> dict[str, str]:
        """Return the text of each file."""
        files = {"pkg/__init__.py": ""}
        for module in range(MODULE_COUNT + 1):
            imports = list[str]()
            own = [one for one in self.definitions.values() if one.module == module]
            body = "".join(self._render_definition(one, imports, ledger) for one in own)
            head = "# A comment.\n" * self._comments + "".join(f"{line}\n" for line in dict.fromkeys(imports))
            if module < MODULE_COUNT:
                files[f"pkg/m{module}/core.py"] = head + _HEADER.format(m=module) + body
                files[f"pkg/m{module}/__init__.py"] = f"from .core import {', '.join(one.name for one in own)}\n"
                files |= {f"pkg/m{module}/{one.name}.txt": str(one.number) for one in own if one.kind == "data"}
            else:
                files["flow.py"] = head + self._render_workflow(body)
        return files

    def _render_workflow(self, tasks: str) -> str:
        modules = "".join(f"import pkg.m{module}\n" for module in range(MODULE_COUNT))
        calls = ", ".join(f"{task}({self.render_argument(task)})" for task in self.arguments)
        return f"{modules}from warrener import task, workflow\n{tasks}@workflow\ndef flow():\n    return [{calls}]\n"

    def render_argument(self, task: str) -> str:
        """Return the expression for the argument of a task."""
        if (name := self.arguments[task]) is None:
            return "None"
        given = self.definitions[name]
        return f"pkg.m{given.module}.{name}" + "()" * (given.kind == "class")

    def _render_definition(self, one: Definition, imports: list[str], ledger: str) -> str:
        inside = list[str]()
        terms = [str(one.number)]
        for name, style in one.uses.items():
            used = self.definitions[name]
            statement, expression = ("", "{name}") if used.module == one.module else _IMPORTS[style]
            fields = {"m": used.module, "name": name, "reversed": name[::-1]}
            statement = statement.format(**fields, root="pkg." if one.kind == "task" else "..")
            (inside if style == "inside" else imports).extend(filter(None, [statement]))
            call = {"class": "()()", "constant": "", "computed": ""}.get(used.kind, "()")
            terms.append(expression.format(**fields) + call)
        value = " + ".join(terms)
        body = "; ".join([*inside, f"return {value}"])
        name, m = one.name, one.module
        hidden = f"{f'_{name}'[::-1]!r}[::-1]"
        note = f"open({ledger!r}, 'a', buffering=1).write('{name}\\n'); " if ledger else ""
        return {
            "function": f"def {name}():\n    {body}\n",
            "constant": f"{name} = {value}\n",
            "computed": f"{name} = {value}\n",
            "class": f"class {name}:\n    def __call__(self): return self.add()\n    def add(self): {body}\n",
            "data": f"def {name}():\n    return int({one.read_style.format(name=name, m=m)})\n",
            "registered": f"@register{m}\ndef _{name}(): {body}\ndef {name}(): return TABLE{m}[{hidden}]()\n",
            "entry": f"TABLE{m}[{name[::-1]!r}] = {value}\ndef {name}():\n    return TABLE{m}[{name[::-1]!r}]\n",
            "task": f"@task(cache=True)\ndef {name}(given):\n    {note}{body} + (given() if given else 0)\n",
        }[one.kind]
