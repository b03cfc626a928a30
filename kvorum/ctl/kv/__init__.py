"""Reading, writing and searching keys: the commands put, get, del, txn, compaction, watch, edit, ls, du and grep."""
