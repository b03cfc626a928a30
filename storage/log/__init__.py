"""The Raft log on disk: the WAL, and the formats of its entries.

docs/internals/formats.md has the layout of the WAL. It consists of *segment* files, and a *spare* is a preallocated
file that will become one. A record's *base* is the offset up to which its segment was synced when it was written. So a
valid record is a *witness* that unreadable bytes before its base are damage, and not the effect of a crash.

Writing:

Records that accumulate while the writer is busy form a *group*, which takes one write and one `fdatasync`. The base of
each is the end of the previous group. If nothing is waiting after a sync, the writer adds an unsynced *mark*, an empty
record that serves as a witness. Entries leave the last 56 bytes of a segment free for a mark and a *release*, the
record that discards old segments, so that a release is possible on a full disk.

To start a segment, the writer syncs the old one, writes the header into a spare, syncs it, renames it and syncs the
directory. Only then does it write records. To release segments, it syncs a release record and then recycles or removes
the files, oldest first.

To open the WAL:

1. Lock the directory, read all needed segments, and remove incomplete spares.
2. In the newest segment, zero everything from the end to its last valid record beyond the end.
3. Rewrite the records from the last base to the end. After a failed sync, the kernel can mark unwritten pages as clean.
4. Sync the file and the directory.
5. Remove segments below the oldest needed one. Before step 4, their release might not have been durable.

Why this is safe:

- An acknowledged entry is durable. The durable position advances only after a successful `fdatasync`, in a file
  whose name was synced first. After a failed write or sync, it never advances again in this process.
- A crash leaves a prefix. Any subset of the last group's sectors can reach the disk. All of its records have the
  same base, so none is a witness, and the group is truncated at its first invalid record. It had not been acknowledged.
- Truncated records never return. Step 2 erases them before anything is appended. Steps 2 and 3 change nothing
  before the end, so they can be repeated after a crash.
- Stale records in a recycled file are invalid. A record's checksum is seeded with the log's random ID and the
  segment's sequence number. That number has changed, and a CRC detects every difference within 32 bits. A client cannot
  forge a record inside a value, because no response reveals the log ID.
- A crash while a segment starts leaves either an ignored spare or an empty segment. A crash during recycling leaves
  only released files. A missing segment is detected, because the newest one names the oldest.
- A full disk is detected when a spare is prepared, and the append is rejected as a whole. The WAL leaves 64 MiB
  free, because the store must flush before segments can be released. On a copy-on-write file system, allocated space
  can still run out, which is a failed write.
"""
