"""The event classes of a watch, under the module name that python-etcd3 uses for them."""

from kvorum.results import DeleteEvent, Event, PutEvent

__all__ = ["DeleteEvent", "Event", "PutEvent"]
