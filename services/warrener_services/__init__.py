"""The programs of Warrener."""

from warrener.runtime.garbage import collect_seldom

collect_seldom()  # here, before a program loads its modules: they make many objects, and hardly any garbage
