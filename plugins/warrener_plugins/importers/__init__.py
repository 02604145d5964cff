"""Importers that convert workflows and execution traces from other systems to Warrener workflows.

base.py      the `Importer` interface, the per-line import report, and helpers for names and shell scripts
cli.py       `warrener workflows import`
wfformat.py  WfFormat execution traces, replayed with the recorded task durations
dagman/      HTCondor DAGMan workflows
"""
