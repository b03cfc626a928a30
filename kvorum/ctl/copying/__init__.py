"""The commands copy and move (docs/develop/copy.md).

`transfer` says what is asked for and refuses mistaken names, and `planning` makes the plan. The console uses both.
"""
