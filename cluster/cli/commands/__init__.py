"""The arguments of each `kvorum` command, and the function that passes them on.

Each module has `add(commands)`, which cluster/cli/main.py calls. Every start imports all of them, so they import the
code that does the work only when their command runs.
"""
