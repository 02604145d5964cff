"""The programs of Warrener."""

from warrener.runtime.gc_tuning import set_gc_thresholds

set_gc_thresholds()  # here, before a program loads its modules: they make many objects, and hardly any garbage
