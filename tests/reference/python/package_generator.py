"""Generates a small script with a package, whose tasks change their arguments and read the package's data files.

The workflow may also send a request before it waits, and the second run follows an edit. A number such as `<rate>` in
a source is one that an edit can change. `argument_steps` writes the steps with changed arguments.
"""

from __future__ import annotations

import random
import re
import textwrap
from collections import defaultdict

from tests.reference.python import argument_steps
from tests.reference.python.project_generator import Project

_LATER_USE_PERIOD = 25
"""One of this many programs uses the original of a changed argument."""
_RECORDS = """\
import collections, dataclasses

from probe import execution
from warrener import task

@dataclasses.dataclass
class Order:
    name: str
    items: list
    total: int = 0

@dataclasses.dataclass
class Model:
    name: str
    weights: list

    @task(cache={is_cached})
    def fit(self, tag):
        with execution(tag):
            {change}
            return self
"""
_RATES = """\
RATE = <rate>

class Tax:
    percent = <percent>

    def add(self, amount):
        return amount + self.percent * <method>

def scale(amount, offset=<default>):
    return Tax().add(amount * RATE) + offset + <body>

def format_report(amount):
    return f"{amount} <unreachable>"
"""
_DATA_READERS = (
    "from pathlib import Path\ndef load():\n    return (Path(__file__).parent / 'data' / 'fees.txt').read_text()",
    (
        "from pathlib import Path\nDATA = Path(__file__).resolve().parent / 'data'\n"
        "def load(name='fees'):\n    return (DATA / f'{name}.txt').read_text()"
    ),
    (
        "import os\ndef load():\n    with open(os.path.join(os.path.dirname(__file__), 'data', 'fees.txt')) as file:\n"
        "        return file.read()"
    ),
    (
        "from importlib import resources\ndef load():\n"
        "    return resources.files(__package__).joinpath('data/fees.txt').read_text()"
    ),
    "import pkgutil\ndef load():\n    return pkgutil.get_data('shop', 'data/fees.txt').decode()",
    (
        "from pathlib import Path\nFEES = Path(__file__).with_name('data').joinpath('fees.txt').read_text()\n"
        "def load():\n    return FEES"
    ),
    (
        "from pathlib import Path\ndef load():\n"
        "    return [path.read_text() for path in sorted(Path(__file__).parent.glob('data/*.txt'))]"
    ),
    (
        "import functools, json, pathlib\n@functools.cache\ndef load():\n"
        "    return json.loads(pathlib.Path(__file__).with_suffix('.json').read_text())"
    ),
    "from pathlib import Path\ndef load():\n    return Path('shop/data/fees.txt').read_text()",
)
_IMPORTS = (
    ("from shop import rates, tables", "", "rates.scale", "tables.load"),
    ("from shop.rates import scale\nfrom shop.tables import load", "", "scale", "load"),
    ("import shop.rates, shop.tables", "", "shop.rates.scale", "shop.tables.load"),
    ("", "from shop import rates, tables; ", "rates.scale", "tables.load"),
    ("from shop import rates, tables\nSTEPS = {'a': rates.scale, 'b': tables.load}", "", "STEPS['a']", "STEPS['b']"),
)
"""The imports of a module and of its task, and what the task then calls the two functions."""
_CLIENTS = (
    (
        "import urllib.request\ndef post(tag):\n"
        "    with urllib.request.urlopen(f'http://127.0.0.1:{PORT}/{tag}', b'') as response:\n"
        "        return int(response.read())"
    ),
    (
        "import http.client\nSESSION = http.client.HTTPConnection('127.0.0.1', PORT)\n{connect}\n"
        "def post(tag):\n    SESSION.request('POST', f'/{tag}')\n    return int(SESSION.getresponse().read())"
    ),
    (
        "import socket\ndef post(tag):\n    with socket.create_connection(('127.0.0.1', PORT)) as connection:\n"
        "        connection.sendall(f'POST /{tag} HTTP/1.1\\r\\n\\r\\n'.encode())\n"
        "        return int(connection.recv(99)[-1:])"
    ),
)
_SENDERS = (
    "{result} = client.post({tag})",
    "{result} = client.post({tag})",
    "with concurrent.futures.ThreadPoolExecutor() as pool:\n    {result} = pool.submit(client.post, {tag}).result()",
    "{result} = subprocess.check_output([sys.executable, '-S', '-m', 'shop.client', {tag}], text=True)",
    "{result} = send({tag})",
)
_FLOW = """\
import collections, concurrent.futures, json, subprocess, sys

from probe import execution
from shop.records import Model, Order
from warrener import sleep, task, workflow
"""
_PUBLISH = """\
@task
def publish(value, tag):
    with execution(tag), open("published.txt", "a") as file:
        file.write(f"{tag} {value}\\n")
"""
_SEND = """\
@task
def send(tag):
    with execution(tag):
        return client.post(tag)
"""


def generate_package(seed: int, *, has_edit: bool) -> Project:
    """Return the project for a seed. With `has_edit`, it has a cached task, and some of its files change."""
    return _Writer(seed, has_edit=has_edit).write()


class _Writer:
    def __init__(self, seed: int, *, has_edit: bool) -> None:
        self._seed = seed
        self._has_edit = has_edit
        self._random = random.Random(seed)
        self._project = Project()
        self._definitions: list[str] = []
        self._sources = {"shop/__init__.py": ""}
        self._is_method_cached = self._chance(0.3)

    def write(self) -> Project:
        change = self._random.choice(["self.weights.append(<fit>)", "self.weights = [*self.weights, <fit>]"])
        self._sources["shop/records.py"] = _RECORDS.format(is_cached=self._is_method_cached, change=change)
        writers = [self._change_argument]
        writers += [self._use_package] * (self._has_edit or self._chance(0.3))
        writers += [self._send_and_wait] * self._chance(0.3)
        self._random.shuffle(writers)
        steps = [write(step) for step, write in enumerate(writers, 1)]
        if self._seed % _LATER_USE_PERIOD == 7:
            steps += [self._change_argument(8, uses_original=True), "publish(seen, 't9')"]
            self._definitions.append(_PUBLISH)
        body = _indent("\n".join(["seen = {}", *steps, "return seen"]))
        self._sources["flow.py"] = "\n".join([
            _FLOW, *self._definitions, f"@workflow(name='flow{self._seed}')\ndef main(value=<parameter>):\n{body}\n",
            "if __name__ == '__main__':\n    print('RESULT', json.dumps(main.run(), default=repr))\n",
        ])  # fmt: skip
        self._fill_in_numbers()
        return self._project

    def _fill_in_numbers(self) -> None:
        pattern = re.compile(r"<(\w+)>")
        names = sorted({name for source in self._sources.values() for name in pattern.findall(source)})
        numbers = defaultdict[str, str](lambda: "2")

        def render() -> dict[str, str]:
            return {path: pattern.sub(lambda match: numbers[match[1]], text) for path, text in self._sources.items()}

        self._project.sources = render()
        if self._has_edit:
            edited = self._random.choices(names, [6 if name == "fees" else 1 for name in names])[0]
            numbers[edited] = "3"
            self._project.inputs[1].update(render().items() - self._project.sources.items())

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _change_argument(self, step: int, *, uses_original: bool = False) -> str:
        is_cached = self._chance(0.3)
        written = argument_steps.write_step(self._random, step, is_cached=is_cached, uses_original=uses_original)
        if self._is_method_cached if written.argument == "self" else is_cached:
            self._project.cached_steps.add(step)
        if uses_original:
            self._project.outdated_argument = written.argument
        self._project.reads_unchanged_part |= written.reads_unchanged_part
        self._definitions.append(written.definitions)
        return written.code

    def _use_package(self, step: int) -> str:
        imports, inner_imports, scale, load = self._random.choice(_IMPORTS)
        is_cached = self._has_edit or self._chance(0.5)
        if is_cached:
            self._project.cached_steps.add(step)
        definition = (
            f"{imports}\n\n@task(cache={is_cached})\ndef price(amount, tag):\n    with execution(tag):\n"
            f"        {inner_imports}return [{scale}(amount) + <task>, {load}()]\n"
        )
        if self._chance(0.5):
            self._sources["shop/tasks.py"] = f"from probe import execution\nfrom warrener import task\n{definition}"
            definition = "from shop.tasks import price\n"
        self._definitions.append(definition)
        self._sources |= {
            "shop/rates.py": _RATES,
            "shop/tables.py": self._random.choice(_DATA_READERS) + "\n",
            "shop/tables.json": '{"fee": <fees>}\n',
            "shop/data/fees.txt": "fee <fees>\n",
            "shop/data/regions.txt": "region <regions>\n",
        }
        return f"seen['t{step}'] = price(value, 't{step}')"

    def _send_and_wait(self, step: int) -> str:
        self._project.sleeps = True
        client = self._random.choice(_CLIENTS).replace("{connect}", self._random.choice(["", "SESSION.connect()"]))
        self._sources["shop/client.py"] = (
            f"import sys\nfrom probe import PORT\n{client}\nif __name__ == '__main__':\n    print(post(sys.argv[1]))\n"
        )
        sender = self._random.choice(_SENDERS)
        self._definitions.append("from shop import client\n\n" + _SEND * ("send(" in sender))
        if self._chance(0.25):
            code = sender.format(result=f"seen[f't{step}:{{i}}']", tag=f"f't{step}:{{i}}'")
            return f"for i in range(2):\n{_indent(code)}\n    sleep(0.1)"
        return sender.format(result=f"seen['t{step}']", tag=f"'t{step}'") + "\nsleep(0.1)"


def _indent(code: str) -> str:
    return textwrap.indent(code, "    ")
