"""Carries out what `control_plane.cache.resolve` decides for cached tasks.

A task is a hit or a miss, or it waits for another task.

**A miss** costs nothing but its own dispatch. It takes a lease in the commit of that dispatch, and its result is stored
in the commit of its report, which has the digest of its inputs. A lease lasts only while an attempt is in flight, so a
task that cannot start never holds up another.

**A hit** needs a worker to look at the job's files. That happens in one of three ways:

- One helper task, `T[inputs][]`, answers the queries of all jobs that ask in a tick. If the last result of a job has a
  *trace* (see `job_submission/inputs/input_traces.py`), the query has only that, and the job is not even rendered.
- The same helper answers for jobs that have not asked yet. These answers are *prechecks*, and are kept in memory. They
  cover the successors that will start if the earlier jobs are hits, and the next items of a map, which are then
  inserted as succeeded.
- A job whose upstream job has just written new outputs will hardly be a hit. It is dispatched at once, with the input
  digests of its earlier results. If it has one of them after all, its worker reports that instead of starting it.

A module imports only those above it:

cached_tasks.py   works out what a task would do
entries.py        loads the entries that matter to a task
results.py        records which result a task has computed or used
leases.py         lets one task at a time compute a result
input_queries.py  builds the queries about inputs
prechecks.py      asks about jobs that have not started yet
input_helpers.py  has a helper answer the queries
lookup.py         decides whether a task must run
"""
