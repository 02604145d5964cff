"""The lifecycle of runs and tasks: admission, expansion, dependencies, maps, child runs, reruns and appended tasks."""
