"""The main module of a job with a Python script, which runs the script in its own namespace.

`multiprocessing` runs this module again in the processes that it spawns, so that they get the `snakemake` object too.
"""

if __name__ in ("__main__", "__mp_main__"):
    __import__("warrener_script").run_script(globals())
