"""A task starts with its caller's state. Each script must print what it prints without Warrener's decorators."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.support.terminal import Terminal

LARGE_BYTES = 16 * 1024 * 1024
PLAIN_WARRENER = """
def task(function):
    function.map = lambda items: [*map(function, items)]
    return function

def workflow(function):
    function.run = function
    return function
"""
SETTINGS = """
import os, threading
LEVEL = 1
PLUGINS = []
HEADERS = {"Authorization": f"Bearer {os.environ['SHOP_TOKEN']}"}
SHARED = {"lock": threading.Lock(), "limit": 1}
PASSWORD = open("password").read()

def describe():
    return LEVEL, [*PLUGINS], SHARED["limit"], SHARED["lock"].locked(), len(PASSWORD)
"""
SCRIPT = """
import argparse, dataclasses, functools, os, sys, time
from pathlib import Path
from warrener import task, workflow
import settings
from settings import PLUGINS

parser = argparse.ArgumentParser()
parser.add_argument("--rate", type=int, default=1)
options = parser.parse_args()
STARTED = time.time_ns()
OUT = Path(f"out-{STARTED}")
NOTHING = object()
MODE = "default"
PLUGINS.append("top level")

@dataclasses.dataclass
class Scale:
    factor: int
    offset = 0

    def apply(self, x):
        return self.factor * x + self.offset + options.rate

    @task
    def remotely(self, x):
        return self.apply(x)

def fetch():
    return "real"

def doubled(function):
    @functools.wraps(function)
    def wrapper(*args):
        return 2 * function(*args)
    return wrapper

@doubled
@task
@doubled
def price():
    return settings.LEVEL

@task
def observe(_=NOTHING, since=time.time_ns()):
    environment = os.getenv("SHOP_STAGE"), settings.HEADERS["Authorization"] == f"Bearer {os.getenv('SHOP_TOKEN')}"
    seen = MODE, fetch(), settings.describe(), sorted(settings.HEADERS), sys.argv[1:], Path("name").read_text()
    return (STARTED, since), _ is NOTHING, environment, seen

@task
def write(n):
    OUT.mkdir(exist_ok=True)
    (OUT / str(n)).touch()

@task
def call(function):
    return function()

def get_mode():
    return MODE

@workflow
def flow():
    global MODE
    first = observe()
    write.map([1, 2])
    MODE = "workflow"
    Scale.offset = 100
    settings.LEVEL = 3
    settings.SHARED["limit"] = 2
    settings.HEADERS["Accept"] = "text/csv"
    PLUGINS.append("workflow")
    os.environ["SHOP_STAGE"] = "test"
    step = 5

    @task
    def nested():
        return step, MODE, settings.SHARED["lock"].locked()

    results = [price(), Scale(2).remotely(4), nested(), call(get_mode)]
    os.chdir("sub")
    second = observe()
    os.chdir("..")
    return first[0], first[0] == second[0], first[1:], second[1:], results

if __name__ == "__main__":
    MODE = "main"
    options.rate += 1
    fetch = lambda: "fake"
    times, *rest = flow.run()
    print(times[0] == STARTED, len([*OUT.iterdir()]), rest)
"""
NOTEBOOK = """
import os, re
from warrener import task, workflow

TABLE = os.urandom(2_000_000)
TOKEN = os.environ["SHOP_TOKEN"]
count = 0

class Row:
    def describe(self):
        return re.sub("a", "b", "a"), count

def factorial(n):
    return n * factorial(n - 1) if n else 1

@task
def pick(n):
    return TABLE[n], TOKEN == os.environ["SHOP_TOKEN"], factorial(3), Row()

@task
def describe(row):
    return row.describe()

@workflow
def flow():
    global count
    picked = pick.map(range(4))
    count = 7
    return [one[0] for one in picked], picked[0][1:3], describe(picked[0][3])

values, *rest = flow.run()
print(values == [*TABLE[:4]], rest)
"""
RANDOM = """
import random, sys
from warrener import task, workflow

@task
def draw(n):
    return random.random()

@workflow
def flow(seed=None):
    if seed is not None:
        random.seed(seed)
    return draw.map([1, 2])

if __name__ == "__main__":
    runs = [flow.run(1), flow.run(1), flow.run(2), flow.run()]
    for _ in range(2):
        random.seed(3)
        runs.append(flow.run())
    print([runs.index(run) for run in runs], len({*runs[0]}))
"""
CONNECTIONS = """
import logging, sqlite3, sys, time
from pathlib import Path
import httpx, sqlalchemy.orm
from warrener import task, workflow

OUT = Path(f"out-{time.time_ns()}")
OUT.mkdir()
logging.basicConfig(filename=OUT / "log", level=logging.INFO, format="%(message)s")
database = sqlite3.connect(OUT / "rows.db", isolation_level=None)
database.execute("create table if not exists rows (x)")
client = httpx.Client()
engine = sqlalchemy.create_engine("sqlite://")
Session = sqlalchemy.orm.sessionmaker(engine)

@task
def insert(x):
    logging.info("row %s", x)
    database.execute("insert into rows values (?)", [x])
    with Session() as session:
        return client.headers["stage"], session.scalar(sqlalchemy.text("select 1"))

@workflow
def flow():
    return insert(1), insert(2)

if __name__ == "__main__":
    client.headers["stage"] = "test"
    Session().execute(sqlalchemy.text("select 1"))
    print(flow.run(), database.execute("select x from rows").fetchall(), len([*Path().glob("out-*")]))
    print([line for line in (OUT / "log").read_text().splitlines() if line.startswith("row")])
    if sys.argv[1:]:
        Session.configure(bind=sqlalchemy.create_engine("sqlite:///other.db"))
        try:
            flow.run()
        except Exception as error:
            print("Session.kw.bind does not come from the import" in str(error))
"""
MEMBERS = """
import contextvars, dataclasses, enum, functools, sys, threading, time
import pydantic
from warrener import task, workflow

STAGE = contextvars.ContextVar("stage", default="production")
SHARED = {"lock": threading.Lock(), "db.url": "production", 1: "one", "removed": True}
OFFSET = 1

START_NS = time.time_ns()

class Clock(enum.Enum):
    STARTED = START_NS

class Settings(pydantic.BaseModel):
    started: int = START_NS
    is_dry_run: bool = False

class Base:
    limit = 1

class Child(Base):
    limit = 2

class Singleton:
    instance = None

    def __new__(cls):
        cls.instance = cls.instance or super().__new__(cls)
        return cls.instance

@dataclasses.dataclass
class Guarded:
    __slots__ = ("lock", "count")
    lock: object
    count: int

@functools.cache
def get_settings():
    return Settings()

def create_counter(count):
    def add(step):
        nonlocal count
        count += step
        return count
    return add

@functools.singledispatch
def shift(value):
    return value

shift.register(int, lambda value: value + OFFSET)
add = create_counter(0)
add.unit = "s"
get_start = create_counter(time.time_ns())
guarded = Guarded(threading.Lock(), 1)
singleton = Singleton()
singleton.count = 1
options = Settings()

@task
def observe():
    entries = {key: value for key, value in SHARED.items() if key != "lock"}
    objects = guarded.count, singleton.count, options.model_dump(exclude_unset=True), get_settings().is_dry_run
    started = Clock.STARTED.value + Settings().started + get_start(0)
    return started, repr([STAGE.get(), entries, Child.limit, add(0), add.unit, shift(1), objects])

@workflow
def flow():
    global OFFSET
    OFFSET = guarded.count = singleton.count = 5
    STAGE.set("test")
    SHARED.update({"db.url": "test", 1: "two"})
    del SHARED["removed"], Child.limit
    options.is_dry_run = get_settings().is_dry_run = True
    add(3)
    add.unit = "ms"
    return observe()

if __name__ == "__main__":
    started, seen = flow.run()
    print(started == Clock.STARTED.value + Settings().started + get_start(0), seen)
"""
OWN_VALUES = """
import os, sqlite3, time
from warrener import task, workflow

DEVICE = os.environ.get("SHOP_DEVICE", "cpu")
LIMIT = 1
connection = None

@task(env={"SHOP_DEVICE": "gpu"})
def train(n):
    return DEVICE, LIMIT

@task
def query():
    return connection.execute("select 1").fetchone()

@workflow
def flow():
    global LIMIT, connection
    LIMIT = 2
    print(train.map([1, 2]))
    connection = sqlite3.connect(":memory:")
    query()
"""
CHANGED_VARIABLES = """
import re, uuid
from warrener import TaskFailedError, task, workflow

RUN_ID = uuid.uuid4().hex
CACHE = {}
REJECTED = []
TOTAL = 0

@task
def look_up(key):
    return CACHE.setdefault(key, 1)

@task(worker="server")
def serve(key):
    return CACHE.setdefault(key, 1)

@task(cache=True)
def count():
    global TOTAL
    TOTAL += 1
    return TOTAL

@task
def reject(fails):
    REJECTED.append(1)
    if fails:
        raise ValueError

@task(env={"SHOP_STAGE": "test"})
def name_output(name=None):
    if name:
        return name
    return f"out-{RUN_ID}"

@workflow
def harmless():
    global TOTAL
    found = look_up.map(["a", "b"]), serve("a"), count(), name_output("own")
    TOTAL = 0
    reject.options(private_arguments=True)(fails=False)
    return *found, REJECTED, TOTAL

@workflow
def harmful(how):
    try:
        if how == "cached":
            count()
            return TOTAL
        reject(fails=how == "caught")
    except ValueError:
        return REJECTED
    if how == "worker":
        serve("a")
        return CACHE
    return name_output()

if __name__ == "__main__":
    print(harmless.run())
    for how in ("cached", "caught", "worker", "stamp"):
        try:
            harmful.run(how)
        except TaskFailedError as error:
            print(re.findall(r"flow.py:\\d+: [\\w ]+(?=, )", str(error))[-1])
"""
TOKEN = "a-token-from-the-environment"
PASSWORD = "a-password-from-a-file"

LARGE = """
import os, sys
from warrener import task, workflow

SIZE = int(sys.argv[1])
SENT = ASSIGNED = b""

@task
def measure(n):
    return len(SENT) - len(ASSIGNED) + n

@workflow
def flow():
    global ASSIGNED
    ASSIGNED = os.urandom(SIZE)
    return measure.map(range(2))

if __name__ == "__main__":
    SENT = os.urandom(SIZE + 1)
    print(flow.run())
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "4"):
            yield terminal


def run_python(server: Terminal, directory: Path, files: Mapping[str, str], *arguments: str) -> str:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    environment = server.environment | {"SHOP_TOKEN": TOKEN}
    command = [sys.executable, *arguments]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "warning" not in done.stderr
    return done.stdout


def read_stored_files(server: Terminal) -> list[bytes]:
    paths = Path(server.environment["WARRENER_STATE"]).rglob("*")
    return [path.read_bytes() for path in paths if path.is_file() and not {"attempts", "work"} & {*path.parts}]


def test_script_gives_the_results_of_plain_python(server: Terminal, tmp_path: Path) -> None:
    files = {"flow.py": SCRIPT, "settings.py": SETTINGS, "password": PASSWORD, "name": "top", "sub/name": "sub"}
    expected = run_python(server, tmp_path / "plain", files | {"warrener.py": PLAIN_WARRENER}, "flow.py", "--rate=5")
    assert run_python(server, tmp_path / "real", files, "flow.py", "--rate=5") == expected
    assert expected.startswith("True 2 [True, ")
    stored = read_stored_files(server)
    assert [secret for secret in (TOKEN, PASSWORD) if any(secret.encode() in content for content in stored)] == []


def test_notebook_gives_the_results_of_plain_python_and_stores_a_variable_once(
    server: Terminal, tmp_path: Path
) -> None:
    expected = run_python(server, tmp_path / "plain", {"warrener.py": PLAIN_WARRENER}, "-c", NOTEBOOK)
    assert run_python(server, tmp_path / "real", {"empty": ""}, "-c", NOTEBOOK) == expected
    stored = read_stored_files(server)
    assert not any(TOKEN.encode() in content for content in stored)
    assert sum(2_000_000 <= len(content) < 2_001_000 for content in stored) == 1


def test_large_variables_are_stored_once_and_survive_a_cleanup(server: Terminal, tmp_path: Path) -> None:
    def count_copies() -> int:
        return sum(len(content) >= LARGE_BYTES for content in read_stored_files(server))

    assert run_python(server, tmp_path, {"flow.py": LARGE}, "flow.py", str(LARGE_BYTES)) == "[1, 2]\n"
    assert count_copies() == 2
    assert server.run("clean", "--yes").returncode == 0
    assert count_copies() == 2


def test_members_of_functions_classes_and_objects_are_the_callers(server: Terminal, tmp_path: Path) -> None:
    files = {"flow.py": MEMBERS}
    expected = run_python(server, tmp_path / "plain", files | {"warrener.py": PLAIN_WARRENER}, "flow.py")
    assert run_python(server, tmp_path / "real", files, "flow.py") == expected


@pytest.mark.slow
def test_connections_have_the_callers_paths_and_settings(server: Terminal, tmp_path: Path) -> None:
    files = {"flow.py": CONNECTIONS}
    expected = run_python(server, tmp_path / "plain", files | {"warrener.py": PLAIN_WARRENER}, "flow.py")
    assert run_python(server, tmp_path / "real", files, "flow.py", "rebind") == expected + "True\n"


@pytest.mark.slow
def test_equal_seeds_give_equal_runs(server: Terminal, tmp_path: Path) -> None:
    assert run_python(server, tmp_path, {"flow.py": RANDOM}, "flow.py") == "[0, 0, 2, 3, 4, 4] 2\n"


def test_variables_that_a_task_does_not_get_are_named(server: Terminal, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(OWN_VALUES)
    done = Terminal(tmp_path, server.environment).run("run", "flow.py")
    output = done.stdout + done.stderr
    assert "[('gpu', 2), ('gpu', 2)]" in output
    assert "it has used its own value of DEVICE, which" in output
    assert "flow.py:23: SerializationError: connection does not come from the import of a module" in output


def test_function_fails_only_if_it_would_miss_a_change_or_a_task_would_use_another_stamp(
    server: Terminal, tmp_path: Path
) -> None:
    assert run_python(server, tmp_path, {"flow.py": CHANGED_VARIABLES}, "flow.py").splitlines() == [
        "([1, 1], 1, 1, 'own', [], 0)",
        "flow.py:49: count has changed the variable TOTAL",
        "flow.py:52: reject has changed the variable REJECTED",
        "flow.py:55: serve has changed the variable CACHE",
        "flow.py:34: each import computes another value of RUN_ID",
    ]
