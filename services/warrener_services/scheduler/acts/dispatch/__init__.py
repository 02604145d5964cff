"""A tick's side of the dispatcher: tasks that wait, produce, defer or are cached; circuits, loans and watchers."""
