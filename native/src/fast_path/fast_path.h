/* Applies the plain puts of a batch.
 *
 *   batch, numbers (scanner.h) --> fast_path_apply --> rows (row_encoder.h)
 *                                       ^  |
 *                        key_cache.h: versions and revisions
 *
 * It writes the bytes that the general path (storage/state/changes.py) would write. It rejects nothing: it stops before a
 * record that it cannot do, having changed nothing for it; the caller does that record the general way and calls again. */
#ifndef KVORUM_FAST_PATH_H
#define KVORUM_FAST_PATH_H

#include "key_cache.h"

/* cdef: begin */

enum {
    /* Numbers for each put: the row encoder's ends, and how many revisions before it the key's last change was (at most
     * FAST_AGE_MAX), 0 if the key did not exist. */
    FAST_ENDS = 5,
    FAST_AGE_MAX = 0x7fffffff,
    FAST_KEY_BYTES = 512 /* the cost of a key beside its size (storage/mvcc/limits.py) */
};

/* Memory for the results, owned by the caller. */
struct fast_path_room {
    uint8_t *rows;
    size_t rows_size;
    uint32_t *ends;
    size_t puts_max;
};

struct fast_path_done {
    size_t puts;
    uint64_t cost;      /* as storage/state/costs.py measures it */
    uint64_t put_bytes; /* of the keys and values */
};

/* List the keys whose KeyValues the caller must look up before it applies a scanned batch: those of the plain puts that
 * are not in the cache, or with `all` of every plain put. Writes the positions of each key in the batch, two numbers;
 * the same key may come again. `out` has room for `count` numbers. Returns how many were written. */
size_t fast_path_keys(struct key_cache *c, bool all, const uint8_t *batch, const uint64_t *numbers, size_t count,
                      uint64_t *out);

/* Apply the records of a scanned batch, from number `from` up to `count`. Their revisions begin with `main`. The cache
 * follows the changes.
 *
 * Stops when `room` is used up or the records have cost `budget`, and before
 *   - any record that the scanner calls SCAN_OTHER
 *   - a key that is not in the cache, or has a lease */
void fast_path_apply(struct key_cache *c, const uint8_t *batch, const uint64_t *numbers, size_t from, size_t count,
                     uint64_t main, uint64_t budget, const struct fast_path_room *room, struct fast_path_done *done);

/* cdef: end */

#endif
