/* The log's internals, shared by its three files. wal.h describes its purpose and why it is safe; this page says which
 * thread may use what.
 *
 *   under `lock`         the batch that gathers and the place of its next record (fill_*), the counts of spares, the
 *                        requests to the writer (stopping, retry, recycle_to), the statistics that others may read
 *   the writer's alone   the batch being written, the open files, the names of the spares, written / synced / chain
 *
 *   wal_append.c         the calling thread: assigns places and copies data, all under the lock
 *   wal_writer.c         the writer thread: checksums, writes, syncs, segments, spares
 *   wal.c                opening and closing, when the thread doesn't run, and reading the state
 *
 * The appending side assigns places before anything is on disk. It knows the segment sizes and how many spares are
 * ready, so it can refuse a batch before it accepts any of it. The writer fills in checksums and bases, since only it
 * knows what had been synced when a record is written. The raft process pays for one copy and no more. */
#ifndef KVORUM_WAL_INSIDE_H
#define KVORUM_WAL_INSIDE_H

#include <errno.h>
#include <pthread.h>
#include <stdatomic.h>

#include "wal_format.h"
#include "wal_io.h"

enum {
    WAL_RESERVE = WAL_MARK_RESERVE + WAL_RELEASE_RESERVE, /* entries leave this much free at a segment's end */
    WAL_ZERO_BYTES = 1 << 20    /* spares are filled in steps of this size, and groups are written in between */
};

#define WAL_DRAFT_NAME "spare.tmp"

extern uint8_t wal_zeros[WAL_ZERO_BYTES]; /* read-only */

/* From byte `at` of a batch on, records go into a new segment. The writer fills in how the previous one ended. */
struct wal_switch {
    size_t at;
    struct wal_header header;
};

struct wal_batch {
    uint8_t *bytes;
    size_t used, room;
    struct wal_switch switches[WAL_SPARES_MAX];
    uint32_t switch_count;
    uint64_t position;    /* the position that is reached when this batch is on disk */
    uint64_t oldest;      /* then segments before this one may be recycled; 0: no change */
};

struct wal {
    /* constant */
    int dir, event;
    uint64_t cluster_id, member_id, log_id;
    uint32_t capacity, reserve, postpone_until;
    pthread_t thread;

    atomic_uint_fast64_t durable;
    atomic_int failed;

    pthread_mutex_t lock;
    pthread_cond_t work;        /* the writer waits here */
    pthread_cond_t progress;    /* callers wait here: for a spare, for the writer to be idle */
    struct wal_batch *gather;
    uint64_t fill_sequence;
    uint32_t fill, fill_capacity;
    uint64_t position, last_index, last_term, oldest, oldest_deferred;
    struct wal_hard hard;
    uint32_t ready, claimed;    /* spare files; how many of them already have records placed in them */
    uint32_t want;              /* how many unclaimed spares an append waits for */
    int no_space;               /* the errno of the last failed preparation of a spare, until one succeeds */
    int retry, stopping, idle;
    uint64_t recycle_to;
    uint64_t appends;
    struct wal_stats shown;

    /* the writer's */
    struct wal_batch *writing;
    struct wal_file file, draft;
    uint64_t sequence, first;       /* the segment being written; the oldest file that is still named as a segment */
    uint32_t seed, written, synced, chain;
    int marked;                     /* everything synced has a later record that confirms it */
    uint64_t spares[WAL_SPARES_MAX], next_spare;
    uint32_t drafted;
    uint64_t prepare_debt;          /* bytes of the next spare that must be prepared, in proportion to what was
                                       written */
    struct wal_stats tally;
};

/* With the lock held. A spare is claimed when records get places in it, and used up when they are written. */
static inline uint32_t wal_unclaimed(const struct wal *w) { return w->ready - w->claimed; }

/* With the lock held: further records go to the next spare, under the next sequence. */
void wal_claim_spare(struct wal *w);

static inline int wal_is_no_space(int error) { return error == ENOSPC || error == EDQUOT; }

void wal_name_segment(char name[WAL_NAME_BYTES], uint64_t sequence);

/* Begin the next segment, see wal_writer.c. Returns 0 or an errno. */
int wal_next_segment(struct wal *w, struct wal_header *header);

/* Do one step of preparing the next spare, see wal_writer.c. Returns 0 or an errno. */
int wal_prepare_step(struct wal *w);

/* The writer's next job. With the lock held. */
enum wal_job { JOB_NOTHING, JOB_WRITE, JOB_RECYCLE, JOB_PREPARE, JOB_MARK, JOB_STOP };
enum wal_job wal_next_job(const struct wal *w);

void *wal_writer_main(void *wal);

#endif
