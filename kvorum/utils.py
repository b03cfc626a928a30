"""Functions of kvorum.txn, under python-etcd3's names."""

from kvorum.txn import lease_id as lease_to_id
from kvorum.txn import prefix_end as increment_last_byte
from kvorum.txn import to_bytes

__all__ = ["increment_last_byte", "lease_to_id", "to_bytes"]
