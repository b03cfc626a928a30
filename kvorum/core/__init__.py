"""The client's protocol logic and state machines, without I/O. Pure: no socket, thread or clock.

Private, except for the arguments and results of public methods, which are in the `__all__` of their modules
(docs/reference/python.md).
"""

from kvorum import _deprecation

__all__: list[str] = []

__getattr__ = _deprecation.moved_names(__name__, {"Call": "kvorum.core.call"})
