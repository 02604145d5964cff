"""The Warrener services and the command-line interface."""

try:
    from warrener.core.gc_tuning import set_gc_thresholds
except ImportError as error:  # On Windows, the command prints the library's advice without a traceback.
    raise SystemExit(error.msg) from None

# Tune the garbage collector before a service imports its modules, which creates many objects but hardly any garbage.
set_gc_thresholds()
