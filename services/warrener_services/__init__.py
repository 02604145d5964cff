"""The Warrener services and the command-line interface."""

import sys

if sys.version_info >= (3, 15) and sys.get_lazy_imports() == "all":
    sys.set_lazy_imports("normal")  # Libraries such as SQLAlchemy rely on the effects of their imports.

try:
    from warrener.core.gc_tuning import set_gc_thresholds
except ImportError as error:  # On Windows, the command prints the library's advice without a traceback.
    raise SystemExit(error.msg) from None

# Tune the garbage collector before a service imports its modules, which creates many objects but hardly any garbage.
set_gc_thresholds()
