/* Encodes the rows that a put writes (storage/row_keys.py draws the tables).
 *
 *   out   | k key | h key | event: tag, size, KeyValue |
 *                 '       '                 '          '
 *   ends          0       1                 2          3
 *
 *   k key -> KeyValue     h key -> tag and size     r revision -> event; the caller makes its key
 *
 * KeyValues have protobuf's field order and shortest form. Pure. */
#ifndef KVORUM_ROW_ENCODER_H
#define KVORUM_ROW_ENCODER_H

#include <stddef.h>
#include <stdint.h>

/* cdef: begin */

enum {
    ROW_ENDS = 4,
    ROW_BYTES_MORE = 128 /* a change writes at most this, four times its key, and its value */
};

/* Change `sub` of revision `main` is a put. `out` has room for it. */
void encode_put(const uint8_t *key, size_t key_size, const uint8_t *value, size_t value_size, uint64_t lease,
                uint64_t version, uint64_t create, uint64_t main, uint32_t sub, uint8_t *out, uint32_t *ends);

/* cdef: end */

#endif
