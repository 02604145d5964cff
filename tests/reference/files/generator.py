"""Draws projects: source files, a workflow of real commands, and edits of both. Imports nothing from the product."""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

SAMPLE = "{{ sample }}"
INPUTS = "{{ inputs }}"
TOOL_SCRIPT = "tool/build.sh"
"""The only tracked file of `tool/`, which is a Git repository inside the project's."""
LARGE_BYTES = 17 * 2**20
_SIZES_BYTES = (0, 1, 300, 300, 300, 5_000, 300_000, 1_200_000)
_MODES = (0o644, 0o644, 0o664, 0o600, 0o444)
_SAMPLE_NAMES = ("a", "b c", "d.1", "e", "f")
_SHEET, _SHEET_SAMPLE_NAMES = "lanes.csv", ("wt", "wt_heat", "007", "NA", "b c")
_NESTED_SOURCES = (
    "nested/a.csv", "nested/b.txt", "nested/2026/a b.csv", "nested/2026/may/a.csv", "nested/2026/may/c.csv",
    "nested/.old/a.csv",
)  # fmt: skip
_SEEDS_WITH_SHEET = range(100, 300)
_FIRST_SEED_WITH_PITFALLS = 300
"""The projects of earlier seeds stay as they are, because tests have chosen some of them."""
_SHEET_FUNCTIONS = r"""
rows() { tail -n +2 lanes.csv | tr -d '\r'; }
distinct() { awk '!seen[$0]++'; }
values() { rows | cut -d, -f"$1" | distinct; }
files() { mapfile -t inputs < <(rows | awk -F, -v k="$2" "\$$1 == k \"\" { print $3 }" | distinct); }
existing() { inputs=(); for file; do if test -e "$file"; then inputs+=("$file"); fi; done; }
"""
_SCRIPTS = {
    "scripts/sum.sh": 'source scripts/lib.sh\necho "$label" {n}\ncksum\n',
    "scripts/lib.sh": "label=lib{n}\n",
    "scripts/tool": "#!/bin/sh\necho tool {n}\nwc -c\n",
    "scripts/size.py": "import sys\nimport helper\nprint({n}, helper.N, len(sys.stdin.buffer.read()))\n",
    "scripts/helper.py": "N = {n}\n",
    TOOL_SCRIPT: "echo built {n}\n",
    "tool/.gitignore": "# {n}\n*.log\n",
    "ref/.ignore": "# {n}\ntwin.txt\n",
}
_COMPRESSORS = (("gzip -1n", "gunzip", "gz"), ("bzip2 -1", "bunzip2", "bz2"), ("xz -0 -T1", "unxz", "xz"))
_SQL = (
    "python3 -S -c 'import sqlite3, sys; "
    "print(*sqlite3.connect(sys.argv[1], isolation_level=None).execute(sys.argv[2]))'"
)


@dataclass(frozen=True)
class Source:
    """A file of the user, whose content is `text` repeated up to `size_bytes`."""

    text: str
    size_bytes: int
    mode: int
    mtime_s: int

    @property
    def content(self) -> bytes:
        if self.size_bytes >= LARGE_BYTES:  # bzip2 is slow on repeated lines, but not on a repeated byte.
            return self.text.encode().ljust(self.size_bytes, b".")
        return (self.text.encode() * (self.size_bytes // len(self.text) + 1))[: self.size_bytes]


@dataclass(frozen=True)
class Mistake:
    """How a task is first written. Warrener must either give the results of the correct task, or stop with advice.

    Attributes:
        changes: The attributes in which that version differs from the correct `Task`, which is what bash runs.
        advice: A regular expression for the error. It should match both the cause and what to add.
    """

    changes: dict[str, Any]
    advice: str


@dataclass
class Task:
    """A command. Paths that end with a slash are directories, and a task with `SAMPLE` in its output is a map.

    Attributes:
        name: The task's name.
        command: A bash script, in which `$V` is the version.
        output: The path that the command writes.
        inputs: The declared inputs.
        undeclared: The other paths that it reads: project files that it names, and outputs of the tasks in `needs`.
        needs: The declared dependencies.
        declares_output: Whether the workflow lists the output.
        has_for_each: Whether a map has its own glob. Otherwise it follows the map that writes its input.
        may_be_temporary: Whether the workflow would be valid with `is_temporary`.
        is_temporary: Whether the output is listed in `temporary`.
        may_be_published: Whether the output is certain to exist.
        may_work_in_project: Whether the command gives the same result among the files of earlier runs.
        works_in_project: Whether it has `workdir: project`.
        version: A number that edits of the workflow change.
        fields: Further fields of the task.
        loop: For a task over the sample sheet, the bash loop that does the same. It sets the variables and `inputs`,
            and calls `job`.
        mistake: What is wrong with the task in the workflow, until the scenario removes it.
    """

    name: str
    command: str
    output: str
    inputs: list[str] = field(default_factory=list)
    undeclared: list[str] = field(default_factory=list)
    needs: list[str] = field(default_factory=list)
    declares_output: bool = True
    has_for_each: bool = False
    may_be_temporary: bool = True
    is_temporary: bool = False
    may_be_published: bool = True
    may_work_in_project: bool = False
    works_in_project: bool = False
    version: int = 1
    fields: dict[str, Any] = field(default_factory=dict)
    loop: str = ""
    mistake: Mistake | None = None

    @property
    def is_map(self) -> bool:
        return SAMPLE in self.output

    @property
    def has_switches(self) -> bool:
        """Whether it is certain to have a job, if it is a map for each sample, and that job has one known output."""
        return "chunk" not in self.output and "when" not in self.fields

    @property
    def script(self) -> str:
        return f"export LC_ALL=C\nV={self.version}\n{self.command}\n"


def _toggle_executable(mode: int) -> int:
    return mode ^ ((mode & 0o444) >> 2)


class Project:
    """The present state of a project. `tasks` is in an order in which they can run.

    Args:
        seed: Decides everything that is drawn.
        is_visible: Whether jobs can see the project's directory. Otherwise no task has `workdir: project`.
    """

    def __init__(self, seed: int, *, is_visible: bool = True) -> None:
        self.searches_upwards = False
        self._is_visible = is_visible
        self.seed, self._random = seed, Random(f"project {seed}")
        self.sources: dict[str, Source] = {}
        self.tasks: list[Task] = []
        self.publish: list[str] = []
        self._edit_count = 0
        self._files, self._directories = ["ref/table.txt"], ["ref/", "data/"]
        self._has_sheet = seed in _SEEDS_WITH_SHEET
        self._names = _SHEET_SAMPLE_NAMES if self._has_sheet else _SAMPLE_NAMES
        self._create_sources()
        if self._has_sheet:
            self._add_sheet_tasks()
        for _ in range(self._random.randint(3, 4) - 3 * self._has_sheet):
            self._add_step()
        self._choose_published(self.tasks)

    @property
    def samples(self) -> list[str]:
        return sorted(path[5:-4] for path in self.sources if path.startswith("data/"))

    def format_workflow(self, switch_prefix: str) -> dict[str, Any]:
        """Return the workflow's definition.

        After its work, each command looks for files whose paths start with `switch_prefix`. They make it wait, or spoil
        its output and fail. No file has the prefix itself as its path, so the switches are not inputs.
        """
        tasks = {}
        for correct in self.tasks:
            task = replace(correct, **correct.mistake.changes) if correct.mistake else correct
            switch = f'"$S-{task.name}"{SAMPLE if task.is_map else ""}'
            debris = f"{task.output}debris" if task.output.endswith("/") else task.output
            fields = {
                "for_each": "data/{sample}.txt" if task.has_for_each else None,
                **task.fields,
                "needs": task.needs,
                "inputs": task.inputs,
                "outputs": [task.output] if task.declares_output else None,
                "temporary": task.is_temporary,
                "workdir": "project" if task.works_in_project else None,
                "old_outputs": "keep" if task.works_in_project else None,
                "shell": f"{task.script}S={switch_prefix}\n"
                f'while test -e {switch}.hold; do : > "$S-reached"; sleep 0.05; done\n'
                f"if test -e {switch}.fail; then rm -f {debris}; echo debris > {debris}; exit 17; fi\n",
            }
            tasks[task.name] = {name: value for name, value in fields.items() if value}
        publish = {"files": self.publish, "mirror": True}  # The histories cover what other runs leave.
        return {"workflow": f"project{self.seed}", "publish": publish, "tasks": tasks}

    def edit_source(self) -> str:
        """Change one source file that a task reads, and return its path."""
        random = self._random
        read = tuple(re.split(r"[{*]", path)[0] for task in self.tasks for path in (*task.inputs, *task.undeclared))
        path = random.choice([path for path in self.sources if path.startswith(read)] or ["ref/table.txt"])
        old = self.sources[path]
        if path == _SHEET:
            new = self._draw_sheet()
        elif path in _SCRIPTS:
            text = _SCRIPTS[path].format(
                n=random.choice([n for n in range(3) if _SCRIPTS[path].format(n=n) != old.text])
            )
            new = Source(text, len(text), old.mode, self._draw_mtime())
        elif path.startswith("notes/"):
            # A change of time alone reruns nothing, so a file whose time is read never returns to an earlier content.
            self._edit_count += 1
            new = Source(f"{self.seed} edit {self._edit_count}\n", 100, old.mode, self._draw_mtime())
        else:
            other_text = random.choice([text for text in map(self._format_line, range(3)) if text != old.text])
            new = random.choice(
                [
                    replace(old, text=other_text),  # The same size and time, as after `cp -p` or `rsync -t`.
                    replace(old, text=other_text, size_bytes=old.size_bytes + 70, mtime_s=self._draw_mtime()),
                    replace(old, mode=_toggle_executable(old.mode)),
                    replace(old, mtime_s=self._draw_mtime()),
                    self._draw_source(path),
                ]
            )
        self.sources[path] = new
        return path

    def edit_samples(self) -> str:
        """Add, remove or rename a sample, and return its path."""
        random, samples = self._random, self.samples
        unused = [name for name in self._names if name not in samples]
        if unused and (len(samples) == 1 or random.random() < 0.4):
            path = f"data/{random.choice(unused)}.txt"
            self.sources[path] = self._draw_source(path)
        else:
            removed = self.sources.pop(path := f"data/{random.choice(samples)}.txt")
            if unused and random.random() < 0.3:
                new_path = f"data/{random.choice(unused)}.txt"
                self.sources[new_path] = replace(removed, mode=self._get_mode(new_path))
        if self._has_sheet:
            self.sources[_SHEET] = self._draw_sheet()
        return path

    def edit_workflow(self) -> str:
        """Change a command, add tasks, or change `temporary` or `workdir`, and return the task's name."""
        task, choice = self._random.choice(self.tasks), self._random.random()
        if choice < 0.3:
            count = len(self.tasks)
            self._add_step()
            self._choose_published(self.tasks[count:])
            for added in self.tasks[count:]:
                added.mistake = None  # Only the first runs of a project may stop.
            return self.tasks[-1].name
        if choice < 0.5 and task.may_be_temporary:
            task.is_temporary = not task.is_temporary
        elif choice < 0.7 and task.may_work_in_project:
            task.works_in_project = self._is_visible and not task.works_in_project
        else:
            task.version = task.version % 2 + 1  # A second edit returns to results that the cache has.
        return task.name

    def _format_line(self, variant: int) -> str:
        return f"{variant} of project {self.seed} {'.' * 60}\n"

    def _draw_mtime(self) -> int:
        return self._random.randrange(1_000_000_000, 1_600_000_000)

    def _get_mode(self, path: str) -> int:
        """Return a source's mode. Commands read it, so a path keeps the bits that do not count for the cache."""
        return Random(f"mode {self.seed} {path}").choice(_MODES)

    def _draw_source(self, path: str) -> Source:
        """Draw from few texts and sizes, so that equal contents with different modes and times are common."""
        random = self._random
        line = self._format_line(random.randrange(3))
        mode = self._get_mode(path)
        if random.random() < 0.2:
            mode = _toggle_executable(mode)
        return Source(line, random.choice(_SIZES_BYTES), mode, self._draw_mtime())

    def _create_sources(self) -> None:
        random, sources = self._random, self.sources
        samples = [f"data/{name}.txt" for name in random.sample(self._names, random.randint(2, 3))]
        for path in (*samples, "ref/table.txt", "ref/.hidden", "ref/sub dir/deep.txt", "ledger.txt"):
            sources[path] = self._draw_source(path)
        for path in ("tool/draft.txt", "tool/ignored.log"):
            sources[path] = self._draw_source(path)
        if random.random() < 0.25:
            for path in ("ref/table.txt", samples[0]):
                sources[path] = replace(sources[path], size_bytes=LARGE_BYTES)
        sources["ref/twin.txt"] = replace(
            sources["ref/table.txt"], mode=self._get_mode("ref/twin.txt"), mtime_s=self._draw_mtime()
        )
        for name in "xyz":
            sources[f"notes/{name}.txt"] = Source(self._format_line(0), 100, 0o644, self._draw_mtime())
        for path, template in _SCRIPTS.items():
            text = template.format(n=0)
            sources[path] = Source(text, len(text), 0o755 if text.startswith("#!") else 0o644, self._draw_mtime())

    def _choose_published(self, tasks: list[Task]) -> None:
        """Publish the outputs that nothing reads and some others, and make some of the rest temporary."""
        for task in tasks:
            root = task.output.partition("{")[0]
            later = self.tasks[self.tasks.index(task) + 1 :]
            is_read = any(path.startswith(root) for each in later for path in (*each.inputs, *each.undeclared))
            if not task.declares_output or any(each.output == task.output for each in later):
                continue
            if not is_read or (task.may_be_published and self._random.random() < 0.3):
                self.publish.append(
                    self._random.choice([root, f"{root}*.txt"]) if task.is_map and not task.loop else root
                )
                task.may_be_temporary = False
            else:
                task.is_temporary = task.may_be_temporary and self._random.random() < 0.5

    def _draw_sheet(self) -> Source:
        random, rows = self._random, list[str]()
        for sample in self.samples:
            group, normal = random.choice("xy"), random.choice(self.samples)
            for lane in random.sample(["1", "2", "10"], random.randint(1, 2)):
                rows.append(f"{sample},{lane},{group},{normal},data/{sample}.txt,{random.choice(['', 'ledger.txt'])}")
        random.shuffle(rows)
        start, end = random.choice([("", "\n"), ("\ufeff", "\r\n")])
        text = start + end.join(["sample,lane,group,normal,first,second", *rows, ""])
        return Source(text, len(text.encode()), 0o644, self._draw_mtime())

    def _add_sheet_tasks(self) -> None:
        """Add tasks that gather lanes by sample, and some that scatter, split and regroup the samples."""
        self.sources[_SHEET] = self._draw_sheet()
        self._files.append("ledger.txt")

        def add(name: str, inputs: str, output: str, loop: str, command: str = "", **fields: Any) -> None:
            command = command or f"{{ cksum /dev/null [inputs]; echo $V; }} > {output}"
            command, output, *paths = (re.sub(r"\[(\w+)]", r"{{ \1 }}", t) for t in (command, output, *inputs.split()))
            read = [_SHEET, "data/", "ledger.txt", *fields.pop("tables", ())]
            self.tasks.append(Task(name, command, output, paths, read, fields=fields, loop=_SHEET_FUNCTIONS + loop))

        def for_samples(body: str) -> str:
            return f"values 1 | while read -r sample; do {body}; done"

        choices, path = self._random.sample(["group", "scatter", "split"], self._random.randint(1, 2)), "bam/[sample]"
        for_rows = "rows | while IFS=, read -r sample lane _ _ first second; do"
        layout = self._random.random()
        if layout < 0.15:
            loop = for_samples("""files 1 "$sample" '$5'; job""")
            add("merge", "[first]", path, loop, for_each={"table": _SHEET, "group_by": "sample"})
        elif layout < 0.6:
            for name, operator in (("single", "=="), ("paired", "!=")):
                loop = f'{for_rows} if [ "$second" {operator} "" ]; then inputs=("$first" $second); job; fi; done'
                when = f"second {operator} ''"
                add(name, "[first] [second]", f"{name}/[sample]_[lane]", loop, for_each={"table": _SHEET}, when=when)
                self.tasks[-1].may_be_published = False
            either = "single/[sample]_[lane] paired/[sample]_[lane]"
            if layout < 0.4:
                loop = f'{for_rows} existing {{single,paired}}/"${{sample}}_$lane"; job; done'
                add("align", either, "lanes/[sample]_[lane]", loop)
                add(
                    "merge",
                    "lanes/[sample]_[lane]",
                    path,
                    for_samples("""files 1 "$sample" '"lanes/" $1 "_" $2'; job"""),
                )
            else:
                lanes = """files 1 "$sample" '$1 "_" $2'; existing "${inputs[@]/#/single/}" "${inputs[@]/#/paired/}\""""
                add("merge", either, path, for_samples(f"{lanes}; job"))
        else:
            loop = f'{for_rows} inputs=("$first" $second); job; done'
            add("align", "[first] [second]", "lanes/[sample]_[lane]", loop, for_each={"table": _SHEET})
            add("merge", "lanes/[sample]_[lane]", path, for_samples("""files 1 "$sample" '"lanes/" $1 "_" $2'; job"""))
        if "group" in choices:
            add("pool", path, "pools/[group]", """for group in $(values 3); do files 3 $group '"bam/" $1'; job; done""")
        if "scatter" in choices:
            command = "{ echo contig; seq 10 -4 $((V % 2 * 4)); } > contigs.tsv"
            self.tasks.append(Task("contigs", command, "contigs.tsv", ["ledger.txt"], may_be_temporary=False))
            contigs, tables = "for contig in $(tail -n +2 contigs.tsv); do", ["contigs.tsv"]
            loop = for_samples(f"""{contigs} files 1 "$sample" '"bam/" $4'; inputs+=("bam/$sample"); job; done""")
            add(
                "call",
                f"bam/[normal] {path}",
                "calls/[sample]/[contig]",
                loop,
                for_each={"table": tables},
                tables=tables,
            )
            loop = for_samples(f'inputs=(); {contigs} inputs+=("calls/$sample/$contig"); done; job')
            add("gather", "calls/[sample]/[contig]", path := "vcf/[sample]", loop, tables=tables)
        if "split" in choices:
            number = "n=$(cksum < [inputs] | cut -d' ' -f1); n=$((n + V))"
            command = f"{number}; for i in $(seq 9 $((8 + n % 3))); do echo $n $i > chunks/[sample]/$i; done"
            loop = for_samples(f'inputs=("{path.replace("[sample]", "$sample")}"); job')
            add("split", path, "chunks/[sample]/{chunk}", loop, command)
            chunks = 'for chunk in $(ls -v "chunks/$sample"); do'
            command = f"{number}; if ((n % 3)); then cksum [inputs] > counts/[sample]/[chunk]; fi"
            loop = for_samples(f'{chunks} inputs=("chunks/$sample/$chunk"); job; done')
            add("count", "chunks/[sample]/[chunk]", "counts/[sample]/[chunk]", loop, command, optional=True)
            loop = for_samples('mapfile -t inputs < <(ls -vd "counts/$sample"/* 2>/dev/null); job')
            add("total", "counts/[sample]/[chunk]", path := "totals/[sample]", loop)
        add("report", path, "report.out", f"mapfile -t inputs < <(values 1 | sed 's|^|{path[:-8]}|'); job")
        self._files.append("report.out")

    def _add_step(self) -> None:
        steps = [self._add_directory_reader, self._add_directory_writer, self._add_map] * 3
        steps += [self._add_file_reader] * 2 + [self._add_undeclared] * 2 + [self._add_update, self._add_times]
        steps += [self._add_consumer] * 4 + [self._add_search] * 2 + [self._add_unpacking, self._add_database]
        steps += [self._add_project_chain] * 3
        if self.seed >= _FIRST_SEED_WITH_PITFALLS and self._random.random() < 0.6:
            steps = [self._add_substitution, self._add_background_writer, self._add_deep_reader, self._add_lister]
        self._random.choice(steps)(f"t{len(self.tasks)}")

    def _add(self, task: Task, *, is_readable: bool = True) -> None:
        self.tasks.append(task)
        if is_readable:
            (self._directories if task.output.endswith("/") else self._files).append(task.output)

    def _allow_project(self, task: Task, probability: float) -> None:
        """Let a task work in the project, unless another task's version of a source would be delivered there."""
        task.may_work_in_project = "ledger.txt" not in task.inputs
        is_drawn = self._random.random() < probability
        task.works_in_project = is_drawn and task.may_work_in_project and self._is_visible

    def _pick(self, paths: list[str]) -> str:
        """Choose an input, with a preference for the latest output, so that tasks form chains."""
        return self._random.choice([*paths, paths[-1]])

    def _draw_filter(self) -> tuple[str, list[str]]:
        """Return a command that reads its standard input, and the project files that it uses."""
        return self._random.choice(
            [
                ("cksum", []),
                ("cat", []),
                ("gzip -1n", []),  # Without -n, the output would contain the time of the input.
                ("bash scripts/sum.sh", ["scripts/sum.sh", "scripts/lib.sh"]),
                ("./scripts/tool", ["scripts/tool"]),
                ("python3 -S scripts/size.py", ["scripts/size.py", "scripts/helper.py"]),
            ]
        )

    def _add_file_reader(self, name: str) -> None:
        file, output, (program, scripts) = self._pick(self._files), f"{name}.out", self._draw_filter()
        filtered = (f"{{ {program} < {file}; echo $V; }} > {output}", scripts)
        command, named = self._random.choice(
            [
                filtered,
                filtered,
                (f"{{ stat -c '%a %s %F' {file}; echo $V; }} > {output}", []),
                (f"cp -a {file} {output}; chmod u+w {output}; echo $V >> {output}", []),
                (f"ln {file} {output}", []),
            ]
        )
        self._add(Task(name, command, output, [file], named))

    def _add_project_chain(self, name: str) -> None:
        """Add two tasks that may work in the project, of which the second reads the output of the first."""
        file = self._pick(self._files)
        for stage, probability in ((name, 0.9), (f"{name}next", 0.4)):
            program, scripts = self._draw_filter()
            output = f"{stage}.out"
            command = f"{{ {program} < {file}; echo $V; }} > {output}"
            if stage != name and self._random.random() < 0.4:
                output = f"{stage}/"
                command = f"rm -rf {stage}; mkdir {stage}; {program} < {file} > {stage}/v$V; cat {file} > {stage}/copy"
            self._add(Task(stage, command, output, [file], scripts))
            self._allow_project(self.tasks[-1], probability)
            file = output

    def _add_consumer(self, name: str) -> None:
        """Add a job that removes, renames, locks or touches its input."""
        file = self._random.choice(["ref/table.txt", self._pick(self._files)])
        output = f"{name}.out"
        compress, _, suffix = self._random.choice(_COMPRESSORS)
        command = self._random.choice(
            [
                f"{compress} {file}; mv {file}.{suffix} {output}",
                f"{compress} -k {file}; cksum {file} {file}.{suffix} > {output}",
                f"mv {file} {output}",
                f"mv {file} {output}",
                f"touch -d @1234567890 {file}; stat -c '%Y %s %h' {file} > {output}",
                f"chmod 700 {file}; stat -c '%a %s' {file} > {output}",
                f"flock -n {file} cksum {file} > {output}",
                f"cksum {file} > {output}; rm -f {file}",
            ]
        )
        self._add(Task(name, f"{command}\nchmod u+w {output}; echo $V >> {output}", output, [file]))

    def _add_substitution(self, name: str) -> None:
        """Add a job whose output comes from a process substitution, which may outlive bash."""
        file, output = self._pick(self._files), f"{name}.out"
        lines, delay_s = self._random.choice([(100, 0), (1_000_000, 0), (100, 0.5)])
        data = f"{{ cksum < {file}; seq {lines}; echo $V; }}"
        writer = self._random.choice(
            [
                f"{{ sleep {delay_s}; sort -r; }} > {output}",
                f"sleep {delay_s}; sort -r | gzip -1n > {output}",
                f"sort -r > {name}.tmp; sleep {delay_s}; cksum < {name}.tmp > {output}",
                f"tee >(sleep {delay_s}; sort -r | cksum > {output}) > /dev/null",
            ]
        )
        command = self._random.choice(
            [
                f"{data} | tee >({writer}) > /dev/null",
                f"{data} > >({writer})",
                f"write() {{ ({data} > >({writer})); }}; write",
                f"export V; bash -c '{data} | tee >({writer}) > /dev/null'",
                f"export V; bash -c '{data} | tee >({writer}) > /dev/null' & wait",
                f"sleep 300 > /dev/null 2>&1 &\n{data} > >({writer})",
                f"exec > >({writer}); {data}; sleep 1 &",
            ]
        )
        self._add(Task(name, command, output, [file]))
        if ".tmp" not in command:
            self._allow_project(self.tasks[-1], 0.2)

    def _add_background_writer(self, name: str) -> None:
        """Add a job that writes its output with `&`, and may at first lack its `wait`."""
        file, output = self._pick(self._files), f"{name}.out"
        lines, delay_s = self._random.choice([(100, 0), (1_000_000, 0), (100, 0.5)])
        data = f"{{ cksum < {file}; seq {lines}; sleep {delay_s}; echo $V; }}"
        command = self._random.choice(
            [
                f"{data} > {output} &",
                f"{data} | sort -r > {output} &",
                f"{data} | tee {output} > /dev/null &",
                f"(sleep {delay_s}; {data} > {output}) &",
            ]
        )
        mistake = None
        if self._random.random() < 0.6:
            mistake = Mistake({"command": command}, rf"(?s){re.escape(output)}.*`wait`")
        self._add(Task(name, f"{command}\nwait", output, [file], mistake=mistake))

    def _add_nested_sources(self) -> None:
        for path in _NESTED_SOURCES:
            if path not in self.sources:
                self.sources[path] = self._draw_source(path)

    def _add_deep_reader(self, name: str) -> None:
        """Add a job that reads a pattern with `**`, over sources or over the outputs of a job before it."""
        self._add_nested_sources()
        pattern = self._random.choice(["nested/**/*.csv", "nested/**/a*.csv", "nested/*/**/*.csv", "nested/**/may/*"])
        if self._random.random() < 0.4:
            tree = f"{name}tree"
            command = f"mkdir -p {tree}/a/b$V {tree}/.c; cksum < {(file := self._pick(self._files))} | "
            command += f"tee {tree}/x.csv {tree}/a/x.txt {tree}/.c/x.csv > {tree}/a/b$V/x.csv"
            self._add(Task(tree, command, f"{tree}/", [file]), is_readable=False)
            pattern = f"{tree}/**/*.csv"
        self._add(Task(name, f"{{ cksum {INPUTS}; echo $V; }} > {name}.out", f"{name}.out", [pattern]))
        self._allow_project(self.tasks[-1], 0.3)

    def _add_lister(self, name: str) -> None:
        """Add a job whose Python code lists a directory, which it may at first not declare."""
        self._add_nested_sources()
        listing, entry = self._random.choice(
            [
                ('glob.glob("nested/*.csv")', "nested/*.csv"),
                ('glob.glob(os.path.join("nested", "**", "*.csv"), recursive=True)', "nested/**/*.csv"),
                ('Path("nested").rglob("*.csv")', "nested/"),
                ('(Path() / "nested" / "2026").iterdir()', "nested/2026/"),
                ('(f"nested/{name}" for name in os.listdir("nested"))', "nested/"),
                ('(f"{root}/{name}" for root, _, names in os.walk("nested") for name in names)', "nested/"),
            ]
        )
        sizes = f"[(str(path), os.path.isfile(path) and os.path.getsize(path)) for path in sorted({listing})]"
        code = f"import glob, os; from pathlib import Path; print({sizes})"
        mistake = Mistake({"inputs": ["ledger.txt"]}, r"(?s)lists\s+nested.*add\s+to\s+its\s+inputs")
        command = f"{{ python3 -S -c '{code}'; echo $V; }} > {name}.out"
        self._add(Task(name, command, f"{name}.out", [entry], mistake=mistake if self._random.random() < 0.6 else None))

    def _add_unpacking(self, name: str) -> None:
        file = self._pick(self._files)
        compress, decompress, suffix = self._random.choice(_COMPRESSORS)
        archive = f"{name}.data.{suffix}"
        self.tasks.append(Task(name, f"{{ cat {file}; echo $V; }} | {compress} > {archive}", archive, [file]))
        option = self._random.choice(["", "-k"])
        command = f"{decompress} {option} {archive}; mv {name}.data {name}.out; echo $V >> {name}.out"
        self._add(Task(f"{name}unpack", command, f"{name}.out", [archive]))

    def _add_database(self, name: str) -> None:
        """Add a job that creates a database, and two that each rename and update it."""
        file = self._random.choice(["ref/table.txt", self._pick(self._files)])
        database = f"{name}.db"
        command = f'{_SQL} {database} "CREATE TABLE t AS SELECT $V AS n, zeroblob($(wc -c < {file})) AS data"'
        self.tasks.append(Task(name, command, database, [file], may_be_published=False))
        for stage in (f"{name}left", f"{name}right"):
            command = (
                f'mv {database} own.db; {_SQL} own.db "UPDATE t SET n = n * 10 + $V"\n'
                f'{_SQL} own.db "SELECT n, length(data) FROM t" > {stage}.out'
            )
            self._add(Task(stage, command, f"{stage}.out", [database]))

    def _add_search(self, name: str) -> None:
        """Add a job whose programs look for a repository or for ignore files in the directories above them."""
        self.searches_upwards = True
        directory = self._pick(self._directories)
        search = "if command -v rg > /dev/null; then rg --files {0} || test $? = 1; fi | sort"
        command, path = self._random.choice(
            [
                ("cd tool; git rev-parse --show-prefix; git status --porcelain; git show HEAD:build.sh", "tool/"),
                ("cd tool; git reset -q --hard; sh build.sh; cksum draft.txt", "tool/"),
                ("mv tool own; cd own; echo false > build.sh; git reset -q --hard; git clean -qfd; ls", "tool/"),
                (f"cd {directory}; git reset -q --hard 2> /dev/null || echo no repository", directory),
                (f"git rev-parse --is-inside-work-tree 2> /dev/null || ls {directory}", directory),
                (search.format("tool"), "tool/"),
                (search.format(directory), directory),
                (search.format(directory), directory),
            ]
        )
        self._add(Task(name, f"({command}; echo $V) > {name}.out", f"{name}.out", [path]))

    def _add_directory_reader(self, name: str, directory: str = "") -> None:
        directory, output = directory or self._pick(self._directories), f"{name}.out"
        command = self._random.choice(
            [
                f"find {directory} -type f -exec cksum {{}} + | sort",
                f"find {directory} -type f -printf '%p %m %s\\n' -o -printf '%p %y\\n' | sort",
                f"tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=g-s -cf - {directory}",
                f"{{ grep -rac project {directory} || test $? = 1; }} | sort",
            ]
        )
        inputs = [directory]
        if self._random.random() < 0.3:
            part = "ref/table.txt" if directory == "ref/" else f"{directory}*"
            inputs.insert(self._random.randrange(2), self._random.choice([part, part, directory]))
        self._add(Task(name, f"{{ {command}; echo $V; }} > {output}", output, inputs))

    def _add_directory_writer(self, name: str) -> None:
        directory, file = self._pick(self._directories), self._pick(self._files)
        edit = (
            f'find {name} ! -type d | sort | while read -r f; do test -L "$f" || chmod u+w "$f"; echo $V >> "$f"; done'
        )
        copy = (f"cp -r {directory} {name}\n{edit}", directory)
        command, path = self._random.choice(
            [
                copy,
                copy,
                (f"mkdir {name}; {{ head -c 900 {file}; echo; }} | split -b $((100 * V)) - {name}/part-", file),
                (f"mkdir -p {name}/empty {name}/v$V; cksum < {file} > {name}/v$V/sum; : > {name}/nothing", file),
                (f"mkdir {name}; cksum < {file} > {name}/v$V; ln -s v$V {name}/latest", file),
            ]
        )
        self._add(Task(name, command, f"{name}/", [path]))
        if self._random.random() < 0.5:
            self._add_directory_reader(f"{name}read", f"{name}/")

    def _add_map(self, name: str) -> None:
        path = f"data/{SAMPLE}.txt"
        for stage in (name, f"{name}next")[: self._random.choice([1, 1, 2])]:
            (program, scripts), output = self._draw_filter(), f"{stage}/{SAMPLE}.txt"
            shared = [self._pick(self._files)] if self._random.random() < 0.3 else []
            if stage == name and self._random.random() < 0.2:
                shared = ["data/*.txt"]
            command = f"{{ {program} < {path}; {''.join(f'cksum {file}; ' for file in shared)}echo $V; }} > {output}"
            inputs = self._random.choice([[path, *shared], [*shared, path]])
            self.tasks.append(Task(stage, command, output, inputs, scripts, has_for_each=stage == name))
            self._allow_project(self.tasks[-1], 0.25)
            path = output
        if self._random.random() < 0.5:
            self._add_directory_reader(f"{name}all", f"{stage}/")
        else:
            command = f"{{ cksum {stage}/*.txt; echo $V; }} > {name}.out"
            self._add(Task(f"{name}all", command, f"{name}.out", [f"{stage}/*.txt"]))

    def _add_update(self, name: str) -> None:
        if self._random.random() < 0.3 and "ledger.txt" not in self._files:
            path = "ledger.txt"
        else:
            file, path = self._pick(self._files), f"{name}.out"
            self.tasks.append(Task(name, f"{{ cat {file}; echo $V; }} > {path}", path, [file], may_be_temporary=False))
        command = f"chmod u+w {path}; echo update $V >> {path}"
        self._add(Task(f"{name}update", command, path, [path], may_be_temporary=False))

    def _add_times(self, name: str) -> None:
        directory = "notes/"
        if self._random.random() < 0.4:
            directory, file = f"{name}/", self._pick(self._files)
            command = (
                f"mkdir {name}; for f in a b c; do cat {file} > {name}/$f; done\n"
                f"chmod 755 {name}/a; chmod 400 {name}/b\n"
                f"touch -d @1200000000 {name}/a; touch -d @1300000000 {name}/b; touch -d @1100000000 {name}/c"
            )
            self._add(Task(name, command, directory, [file]))
        command = f"{{ ls -t {directory}; stat -c '%n %a %Y' {directory}*; echo $V; }} > {name}.out"
        self._add(Task(f"{name}times", command, f"{name}.out", [directory]))

    def _add_undeclared(self, name: str) -> None:
        """Add a job that declares no files, perhaps a second that changes its files, and a job that reads them."""
        directory, last, (program, scripts) = f"{name}/", name, self._draw_filter()
        fields: dict[str, Any] = {"declares_output": False, "may_be_temporary": False}
        command = (
            f"mkdir -p {name}; {program} < ref/table.txt > {name}/v$V-$(wc -c < ref/table.txt); echo $V > {name}/log"
        )
        self.tasks.append(Task(name, command, directory, undeclared=["ref/table.txt", *scripts], **fields))
        if self._random.random() < 0.4:
            last, command = f"{name}change", f"echo changed $V >> {name}/log"
            self.tasks.append(Task(last, command, directory, undeclared=[directory], needs=[name], **fields))
        reader = Task(f"{name}read", f"{{ cksum {name}/*; echo $V; }} > {name}.out", f"{name}.out", needs=[last])
        (reader.inputs if self._random.random() < 0.5 else reader.undeclared).append(directory)
        self._add(reader)
