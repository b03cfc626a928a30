/* Finds the plain puts of a batch, and where their keys and values are.
 *
 *   batch  | record | record | ...        ->   out  | SCAN_NUMBERS numbers | SCAN_NUMBERS numbers | ...      64 bits each
 *
 *   SCAN_PUT    id   payload at, end   key at, end   value at, end       a part is [at, end) in the batch
 *   SCAN_OTHER  id   payload at, end   0, 0          0, 0
 *
 * A plain put has a key that is not empty, then a value or none, and nothing else, with lengths in their shortest form.
 * Every protobuf parser reads those bytes in the same way, and the request is valid. Anything else is SCAN_OTHER and
 * takes the general path (storage/state/methods.py), so the scanner rejects nothing. */
#ifndef KVORUM_SCAN_H
#define KVORUM_SCAN_H

#include <stddef.h>
#include <stdint.h>

/* cdef: begin */

enum scan {
    SCAN_OTHER = 0,
    SCAN_PUT = 1,
    SCAN_NUMBERS = 8
};

/* Scan the `size` bytes of a batch. Requests over `payload_max` bytes are SCAN_OTHER. Returns how many numbers were
 * written, and in `others` how many records are SCAN_OTHER; -1 if the batch is not a sequence of whole records; -2 if
 * `room` numbers are too few. size / 2 are always enough. */
int64_t scan_batch(const uint8_t *batch, size_t size, uint64_t payload_max, uint64_t *out, size_t room,
                   uint64_t *others);

/* The status that all records of a scanned batch have (kvorum/wire.py), or -1. */
int scan_status(const uint8_t *batch, const uint64_t *numbers, size_t count);

/* cdef: end */

#endif
