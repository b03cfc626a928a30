"""The past of keys: the commands history, diff and undo (docs/develop/history.md), on top of kvorum.undo."""
