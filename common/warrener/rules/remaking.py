"""The chain: the tasks that begin anew when a run leaves its lost site.

Tasks share the folder of their run, so a task may read the files of any task before it, however far back. Needs are
the only order that a run knows: a task between the maker of a file and its user runs again, or the user would not wait.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from collections.abc import Set as AbstractSet

from warrener.rules.behind import all_behind


def chain(
    needs: Iterable[tuple[int, int]], *, makers: AbstractSet[int], users: AbstractSet[int],
    unfinished: AbstractSet[int], passed: AbstractSet[int],
) -> set[int]:  # fmt: skip
    """Return the fewest tasks that have to begin anew, so that every user finds its files at another site.

    `needs`: (upstream, n). `makers` have left files at the site, and `users` work with files. The run has gone past the
    `passed` tasks without running them: it may take their way when a task before them ends differently.
    """
    before: dict[int, list[int]] = defaultdict(list)
    behind: dict[int, list[int]] = defaultdict(list)
    for need, n in needs:
        before[n].append(need)
        behind[need].append(n)
    touched = all_behind(makers, behind.__getitem__)

    def drawn_in(n: int) -> Iterable[int]:
        yield from (one for one in behind[n] if one in unfinished or one in passed)
        if n in users:
            yield from needed_by(n)

    def needed_by(user: int) -> set[int]:
        found = all_behind({user}, lambda n: (need for need in before[n] if need in unasked))
        unasked.difference_update(found)  # so each task is walked once, however many users it has
        return found

    unasked = set(touched)
    return all_behind(touched & users & unfinished, drawn_in)
