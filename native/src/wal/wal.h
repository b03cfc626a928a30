/* The write-ahead log: a member's promises, on disk before they are sent. docs/internals/formats.md draws the bytes.
 *
 *      wal_append()                     writer thread                       disk
 *   raft --copy--> [  filling  ] --swap--> [ writing ] --pwrite, fdatasync--> segment n, segment n+1, ...
 *     ^                                                          |
 *     +------------- eventfd, wal_durable() ----------- position +        ready spares <- prepared ahead, or recycled
 *
 * One caller appends, one thread writes. Everything that gathers during a sync is written and synced together the next
 * time, so a slow disk makes larger groups, not more syncs.
 *
 * What makes it safe:
 * - The position rises only after fdatasync has returned 0 for every byte before it. After a failed write or sync it
 *   never rises again: it is unknown what the page cache holds, and a later success would prove nothing.
 * - Everything accepted has a place: wal_append() takes records only if the current segment and the allocated spares
 *   can hold them. So a full disk refuses a batch before any of it is accepted. A copy-on-write file system can still
 *   refuse the write or the sync. That is a failure like any other, and wal_open() recovers from it once there is space.
 * - Every record names the point up to which its segment was on disk when the record was written (`base`). So the
 *   reader can tell a group that a power loss tore (no later record: cut it) from damage to synced data (there is a
 *   later record: refuse). For this, the writer adds a mark after each group when it is idle.
 * - A segment gets its name only when its header and everything before it are on disk, and the header says where and
 *   how the previous segment ends. So a missing, shortened, swapped or damaged segment is always noticed.
 * - Checksums begin with (log id, sequence, offset). Within one log no two sequences share a seed, so old records in
 *   a recycled file always fail. The log id is random and secret, so no client can hide a record in a value. */
#ifndef KVORUM_WAL_H
#define KVORUM_WAL_H

#include <stddef.h>
#include <stdint.h>

/* cdef: begin */

enum wal_sizes {
    WAL_VERSION = 2,
    WAL_HEADER_BYTES = 512,           /* the segment header, alone in the first sector */
    WAL_RECORD_BYTES = 20,            /* before each payload */
    WAL_ENTRY_BYTES = 24,             /* the head of an entry: before its data */
    WAL_SEGMENT_BYTES_MIN = 4096,
    WAL_SEGMENT_BYTES_MAX = 1 << 30,
    WAL_RELEASE_RESERVE = 32,         /* kept free at a segment's end for one release, so that freeing space needs no
                                         space */
    WAL_MARK_RESERVE = 24,            /* kept free before that for one mark */
    WAL_SPARES_MAX = 64
};

enum wal_type {
    WAL_ENTRY = 1,                    /* an entry, its head and its data: the log grows by it */
    WAL_HARD_STATE = 2,               /* term, vote, commit */
    WAL_MEMBERSHIP = 3,               /* number kept, not written yet */
    WAL_SNAPSHOT = 4,                 /* index, term: the log begins anew behind that entry */
    WAL_CUT = 5,                      /* index, term: entries above that index are replaced */
    WAL_MARK = 6,                     /* empty: its base says that everything before it is on disk */
    WAL_RELEASE = 7                   /* sequence: segments before that one are no longer needed */
};

struct wal_hard {
    uint64_t term, vote, commit;
};

struct wal_entry {
    uint64_t term, index;             /* set by the caller */
    const uint8_t *data;
    uint32_t length, kind;
    uint32_t offset;                  /* set by wal_append(): where the record is */
    uint64_t sequence;
};

/* A segment's header. prev_* is the log's state just before this segment; capacity is the size of the file. */
struct wal_header {
    uint64_t cluster_id, member_id, log_id, sequence, oldest;
    uint64_t prev_index, prev_term;
    struct wal_hard hard;
    uint32_t capacity, prev_end, prev_chain;
};

/* ---- reading: pure functions over bytes ---- */

enum wal_header_verdict {
    WAL_HEADER_OK = 0,
    WAL_HEADER_SHORT = 1,             /* fewer than WAL_HEADER_BYTES */
    WAL_HEADER_FOREIGN = 2,           /* not a segment: the magic is missing */
    WAL_HEADER_DAMAGED = 3,           /* the checksum or a number is wrong */
    WAL_HEADER_VERSION = 4            /* sound, but of a format version that is not ours */
};

int wal_header_read(const uint8_t *bytes, size_t size, struct wal_header *header);

enum wal_record_verdict {
    WAL_RECORD_OK = 0,
    WAL_RECORD_NONE = 1,              /* no record of this segment begins here */
    WAL_RECORD_BROKEN = 2             /* one begins here, but its payload is damaged */
};

struct wal_record {
    uint32_t offset, total;           /* offset and size in the segment, padding included */
    uint32_t length, base;
    uint32_t check;                   /* the header's checksum, from which the chain is computed */
    uint8_t type;
    const uint8_t *payload;           /* inside the bytes that were read */
};

/* Read the record at `bytes`, which is `offset` bytes into its segment; `size` bytes may be read from there. Fills
 * `record` unless the verdict is WAL_RECORD_NONE. */
int wal_record_read(const uint8_t *bytes, size_t size, uint64_t log_id, uint64_t sequence, uint32_t offset,
                    struct wal_record *record);

enum wal_verdict {
    WAL_CLEAN = 0,                    /* the records end at `end` */
    WAL_TORN = 1,                     /* the bytes at `end` were never synced, or nothing shows that they were: cut
                                         there */
    WAL_DAMAGED = 2,                  /* the bytes at `end` had been synced, and are unreadable */
    WAL_DISORDER = 3,                 /* the record at `end` is valid but does not fit the ones before */
    WAL_NEWER = 4                     /* the record at `end` is valid but of an unknown type */
};

/* `count` entries of one term with consecutive indexes. They replace everything above first - 1, whose term is
 * prev_term. With count 0 the run only cuts the log. If `anew` is 1, they replace everything below, too. */
struct wal_run {
    uint64_t first, prev_term, term;
    uint32_t count, anew;
};

/* The state after a segment: its header and all its records. */
struct wal_scan {
    struct wal_hard hard;
    uint64_t last_index, last_term, oldest;
    uint32_t end;                     /* where the records end */
    uint32_t witness;                 /* with WAL_DAMAGED in the last segment: a record that was written later */
    uint32_t dirty;                   /* the end of this segment's records behind `end`; 0 if there are none */
    uint32_t base;                    /* the newest record's base: everything before it is on disk */
    uint32_t chain;                   /* checksum over the checksums of all records */
    uint32_t records;
    uint32_t *places;                 /* offsets of the entries, run by run */
    uint32_t place_count, place_room;
    struct wal_run *runs;
    uint32_t run_count, run_room;
};

/* Read a segment with header `header`, whose first `size` bytes are at `bytes`. `limit` is where it must end (the next
 * header's prev_end), or 0 for the last segment; there, the bytes after the end are searched for witnesses. Returns a
 * wal_verdict, or -1 if there is no memory. Call wal_scan_free() in every case. */
int wal_scan_segment(const uint8_t *bytes, size_t size, const struct wal_header *header, uint32_t limit,
                     struct wal_scan *scan);
void wal_scan_free(struct wal_scan *scan);

/* ---- writing ---- */

struct wal;

/* Where to continue, as the reader found it. */
struct wal_start {
    uint64_t cluster_id, member_id, log_id;
    uint32_t capacity;                /* size of new segments */
    uint32_t reserve;                 /* new segments leave this much of the disk free */
    uint32_t postpone_until;          /* not 0: while an older segment could become the spare, prepare none until only
                                         so many bytes are free in the current one */
    uint64_t sequence;                /* the last segment; 0: there is none, begin a log */
    uint32_t last_capacity, end, dirty, base, chain;
    const uint8_t *unconfirmed;       /* the bytes from `base` to `end` that the reader has checked */
    uint64_t oldest, last_index, last_term;
    struct wal_hard hard;
    const uint64_t *spares;           /* numbers of ready spare files */
    uint32_t spare_count;
    uint64_t next_spare;              /* higher than the number of any spare file */
};

struct wal_stats {
    uint64_t appends, groups, syncs, bytes;   /* groups: writes of gathered appends; syncs: all fdatasync calls */
    uint64_t marks, segments, prepared, recycled, removed;
    uint64_t sync_nanoseconds;                /* in the groups' fdatasync calls */
    uint64_t sync_buckets[32];                /* how many took less than 2^i microseconds, and at least half of that */
    uint64_t write_nanoseconds;               /* the same for the writes of records */
    uint64_t write_buckets[32];
};

/* Open the log for writing. The caller has locked the directory `dir`, and keeps it open until after wal_close(). Wipes
 * the last segment's torn tail, makes everything that was read durable, and starts the thread. On failure returns NULL
 * with *error set; then nothing runs, and the directory may be opened again. */
struct wal *wal_open(int dir, const struct wal_start *start, int *error);

/* Append one batch: the hard state if not NULL, then the entries. They become durable in this order, and the writer
 * treats them as one piece. Indexes must be consecutive, and begin at or below the last one + 1. If they begin below
 * it, the log is cut there first; prev_term is the term of the entry before. The data is copied. Returns 0, and sets
 * *position to what wal_durable() reaches when everything is on disk. Otherwise nothing is accepted:
 *   ENOSPC, EDQUOT  the disk is full. Allocation is tried again every second and at each call.
 *   EMSGSIZE        an entry is larger than a segment, or the batch needs more than WAL_SPARES_MAX of them.
 *   EINVAL          the indexes or terms do not follow.
 *   ENOMEM          no memory.
 *   the errno of wal_failed()
 * Blocks only if the segment and all spares are full while the next spare is being prepared. */
int wal_append(struct wal *w, const struct wal_hard *hard, uint64_t prev_term, struct wal_entry *entries,
               uint32_t count, uint64_t *position);

/* Begin the log anew behind entry `index` of term `term`: a snapshot has replaced all entries. Otherwise like
 * wal_append(). Release the older segments next. */
int wal_restore(struct wal *w, uint64_t index, uint64_t term, uint64_t *position);

/* Release the segments before `sequence`, but never the current one: records that in the log, and when the record is
 * durable, makes spares of them or removes them. Returns 0 or the errno of wal_failed(), or ENOMEM. */
int wal_release(struct wal *w, uint64_t sequence);

/* The segment of the newest record. */
uint64_t wal_newest(struct wal *w);

/* Readable when the position has risen or the log has failed. */
int wal_fileno(const struct wal *w);

/* The position up to which everything is on disk. Call wal_clear() first, so that no rise is missed. */
uint64_t wal_durable(const struct wal *w);
void wal_clear(struct wal *w);

/* 0, or the errno of the first failed write or sync. It is final. */
int wal_failed(const struct wal *w);

/* Bytes of records, overheads included, that can certainly be appended: the room left in the current segment, or in a
 * spare if that is more. */
uint64_t wal_room(struct wal *w);

void wal_stats(struct wal *w, struct wal_stats *stats);

/* Wait until the thread has finished all work. Returns wal_failed(). */
int wal_wait_idle(struct wal *w);

/* Write and sync what has gathered, stop the thread, free everything. Returns wal_failed() as it was at the end. */
int wal_close(struct wal *w);

/* ---- for tests ---- */

enum wal_op_kind {
    WAL_OP_CREATE = 1,
    WAL_OP_ALLOCATE = 2,
    WAL_OP_WRITE = 3,
    WAL_OP_SYNC = 4,
    WAL_OP_RENAME = 5,
    WAL_OP_REMOVE = 6,
    WAL_OP_SYNC_DIR = 7
};

struct wal_op {
    int kind;
    const char *name, *to;            /* `to` with WAL_OP_RENAME */
    uint64_t offset, length;
    const uint8_t *data;
};

/* Called before each change to the disk, by the thread that makes it. Returns 0: go on; n > 0: fail with that errno,
 * without the change; n < 0, with WAL_OP_WRITE: write only -n bytes this time. Set it while no log is open; NULL
 * removes it. */
typedef int (*wal_hook)(const struct wal_op *op);
void wal_set_hook(wal_hook hook);

/* cdef: end */

#endif
