"""Importers that convert workflows and execution traces from other systems to Warrener workflows.

base.py      the per-line import report, name conversion, placeholder jobs and shell quoting
wfformat.py  WfFormat execution traces, replayed with the recorded task durations
dagman/      HTCondor DAGMan workflows
oozie/       Apache Oozie workflows, coordinators and bundles
"""
