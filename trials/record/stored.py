"""The runs of a database, as the lines of a history have them; read from outside, without the code under test."""

from __future__ import annotations


def stored_where(condition: str) -> str:
    """Return the query for the `stored` lines of the runs `r` that meet a condition, each as a text of JSON."""
    return f"""
SELECT json_build_object('run', r.id, 'key', r.key, 'state', r.state, 'n', (r.params::json->>'n')::int,
  'tasks', COALESCE((SELECT json_agg(json_build_array(t.name, t.kind, t.state, t.attempt, t.output::json, t.cause,
                       (SELECT count(*) FROM attempts a
                        WHERE a.run = t.run AND a.n = t.n AND a.started_at IS NULL AND a.ended = 'place_anew'))
                     ORDER BY t.n)
                     FROM tasks t WHERE t.run = r.id), '[]'::json)) AS line
FROM runs r WHERE {condition} ORDER BY r.id"""  # noqa: S608 - of the trials themselves
