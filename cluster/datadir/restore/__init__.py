"""Creates a member's data directory from a snapshot, a backup archive or a directory of etcdutl."""
