"""The events of a watch, where python-etcd3 has them."""

from kvorum.results import DeleteEvent, Event, PutEvent

__all__ = ["DeleteEvent", "Event", "PutEvent"]
