"""The lifecycle of runs and tasks: admission, expansion, dependencies, maps, reruns and appended tasks."""
