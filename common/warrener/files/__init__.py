"""The files of runs: manifests, the stores that keep their contents, and the directories in which jobs work.

Content is immutable, and is stored by digest. An attempt reports the digest of a *manifest* of its outputs, and the
scheduler's acceptance of that report is the only commit. A later attempt gets the manifests of its upstream tasks.

`manifest`, `digests`, `directory_store` and `workspace` also run on the hosts of jobs, so they import only the standard
library and modules of Warrener that do the same.
"""
