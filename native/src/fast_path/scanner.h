/* Finds the usual requests of a batch, and where their parts are.
 *
 *   batch  | record | record | record | ...        ->   out  | tag, id, ... | tag, id, ... | ...      64 bits each
 *
 * Most writes are a put of a key and a value, or a transaction of a few comparisons, puts, gets and deletes of single
 * keys. For these requests, and only for these, scan_batch() writes down where in the batch their parts are. So neither
 * the member that takes them in nor the members that apply them parse them as protobuf messages.
 *
 * For a usual request the result is exactly what protobuf and the rules of etcd's API would make of the bytes. Any
 * other request (with a field that is not listed below or is there twice, with an empty key, a padded varint or one
 * over 63 bits, or that breaks a rule) is SCAN_OTHER, and the caller handles it the general way. So the scanner has no errors
 * that a client could see. What is usual depends on the bytes and the two limits alone, and both ways must give the
 * same result on every member.
 *
 *   PutRequest         key, value
 *   TxnRequest         comparisons and operations, at most SCAN_LIST_MAX and `ops_max` in each list; at least one of the
 *                      operations writes
 *   Compare            result, target (VERSION, CREATE, MOD, VALUE), key, and the union's field of that target or none
 *   RangeRequest       key, serializable (which has no meaning inside a transaction)
 *   DeleteRangeRequest key
 *
 * A branch changes no key twice. (etcd refuses to put a key twice, or to put and delete it.)
 *
 * out, per record; positions are offsets in the batch, a part is [at, end):
 *
 *   SCAN_OTHER  id  payload at, end
 *   SCAN_PUT    id  payload at, end   key at, end   value at, end
 *   SCAN_TXN    id  payload at, end   next   n  n x compare   success: n  failure: n   n x op ... n x op ...
 *                                     next: where in `out` the next record begins
 *       compare  target  result  key at, end   number, 0  or  value at, end
 *       op       SCAN_GET / SCAN_PUT / SCAN_DELETE   key at, end   value at, end (0, 0 but for a put) */
#ifndef KVORUM_SCAN_H
#define KVORUM_SCAN_H

#include <stddef.h>
#include <stdint.h>

/* cdef: begin */

enum scan {
    SCAN_OTHER = 0,
    SCAN_GET = 1,
    SCAN_PUT = 2,
    SCAN_DELETE = 3,
    SCAN_TXN = 4,
    SCAN_LIST_MAX = 128,
    SCAN_HEAD_NUMBERS = 4, /* the head of a record; SCAN_OTHER has nothing else */
    SCAN_PUT_NUMBERS = 8,
    SCAN_COMPARE_NUMBERS = 6,
    SCAN_OP_NUMBERS = 5
};

/* Scan the `size` bytes of a batch. Requests over `payload_max` bytes, and transactions with more than `ops_max`
 * comparisons or operations in a list, are SCAN_OTHER. Returns how many numbers were written, and in `others` how many
 * records are SCAN_OTHER; -1 if the batch is not a sequence of whole records; -2 if `room` numbers are too few. 2 *
 * size + 16 are always enough. */
int64_t scan_batch(const uint8_t *batch, size_t size, uint64_t payload_max, uint32_t ops_max, uint64_t *out,
                   size_t room, uint64_t *others);

/* Write down where the records begin that are SCAN_OTHER. Returns how many there are. */
size_t scan_others(const uint64_t *numbers, size_t count, uint64_t *out);

/* The status that all records of a scanned batch have (kvorum/wire.py), or -1. */
int scan_status(const uint8_t *batch, const uint64_t *numbers, size_t count);

/* cdef: end */

#endif
