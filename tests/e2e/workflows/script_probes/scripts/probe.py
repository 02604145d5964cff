"""Writes down everything that a script can see."""

# ruff: noqa: BLE001, F401, F821, F841, PTH123, SIM115, T201 - it is written as scripts for Snakemake are
import copy
import json
import multiprocessing
import os
import pickle
import sys

from _helpers import double

EXPRESSIONS = [
    *(
        pattern.replace("X", f"snakemake.{name}")
        for name in ("input", "output", "params", "wildcards", "log")
        for pattern in (
            "X[0]", "X[-1]", "X[1:]", "f'{X[1:]}'", "list(X)", "len(X)", "bool(X)", "str(X)", "f'{X}'", "repr(X)",
            "list(X.keys())", "list(X.items())", "dict(X)", "(lambda **names: names)(**X)", "X.get('absent')",
            "X.get('absent', 1)", "X.absent", "X['absent']", "X[99]", "hasattr(X, 'absent')", "isinstance(X, list)",
            "json.dumps(X)", "X + ['more']", "'genome' in X", "list(pickle.loads(pickle.dumps(X)).items())",
            "list(copy.deepcopy(X).items())",
        )
    ),
    "snakemake.input.genome", "snakemake.input['genome']", "snakemake.input.get('genome')", "snakemake.input.reads",
    "str(snakemake.input.reads)", "f'{snakemake.input.reads}'", "snakemake.input.reads[1]", "snakemake.input.one",
    "f'{snakemake.input.one}'", "snakemake.input.none", "f'{snakemake.input.none}'", "f'{snakemake.input:q}'",
    "snakemake.input.size_mb", "snakemake.output.report", "snakemake.log.main", "snakemake.wildcards.sample",
    "snakemake.wildcards['lane']", "snakemake.params.words", "str(snakemake.params.words)", "snakemake.params.nested",
    "snakemake.params.nothing", "snakemake.params.get('nothing', 1)", "snakemake.params.label", "snakemake.threads",
    "snakemake.resources.mem_mb", "snakemake.resources['mem_mb']", "snakemake.resources.mem_mib",
    "snakemake.resources.get('absent', 1)", "snakemake.resources.disk_mb", "snakemake.resources._cores",
    "os.path.isdir(snakemake.resources.tmpdir)", "snakemake.rule", "os.path.relpath(snakemake.scriptdir)",
    "os.path.isabs(snakemake.scriptdir)", "type(snakemake.scriptdir)", "json.dumps(snakemake.config, sort_keys=True)",
    "snakemake.config['nested']", "isinstance(snakemake.config, dict)", "snakemake.config.get('absent', 1)",
    *(
        f"snakemake.log_fmt_shell(stdout={out}, stderr={err}, append={append})"
        for out, err in ((True, True), (True, False), (False, True)) for append in (True, False)
    ),
    "snakemake.log_fmt_shell()", "'snakemake' in globals()", "os.path.relpath(__file__)", "os.path.isabs(__file__)",
    "sys.argv[1:]", "__name__", "double(2)", "pickle.loads(pickle.dumps(snakemake)).input.genome",
    "use_pool()", "use_shell()", "os.environ.get('OMP_NUM_THREADS')",
]  # fmt: skip


def describe_sample(number):
    return f"{snakemake.wildcards.sample}{double(number)}"


def use_pool():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.map(describe_sample, [1, 2])


def use_shell():
    from snakemake.shell import shell

    words = ["a b", "c"]
    command = "printf '%s,' {snakemake.input.reads} {words} {words:q} {extra} {{}}"
    return [shell(command, extra=1, read=True), list(shell("echo 1; echo 2", iterable=True)), shell("true")]


if __name__ == "__main__":
    sys.stderr = open(snakemake.log[0], "w")
    print("logged", file=sys.stderr)
    with open(snakemake.output.report, "w") as report:
        for expression in EXPRESSIONS:
            try:
                value = repr(eval(expression))
            except Exception as error:
                value = f"raises {type(error).__name__}"
            print(expression, "=>", value, file=report)
    open(snakemake.output[1], "w").close()
