"""kvorumctl, the command line client. Its commands, flags, output and exit codes are etcdctl's (3.7).

Private: the command is public, this package is not (docs/reference/python.md).
"""

__all__: list[str] = []
