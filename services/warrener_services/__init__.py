"""The Warrener services and the command-line interface."""

from warrener.runtime.gc_tuning import set_gc_thresholds

# Tune the garbage collector before a service imports its modules, which creates many objects but hardly any garbage.
set_gc_thresholds()
