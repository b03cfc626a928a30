"""The commands for keys: put, get, del, txn, compaction, watch, edit, ls, du and grep."""
