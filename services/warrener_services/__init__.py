"""The programs of Warrener."""

from warrener.runtime.gc_tuning import collect_seldom

collect_seldom()  # here, before a program loads its modules: they make many objects, and hardly any garbage
