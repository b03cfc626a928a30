#include "scanner.h"

#include <stdbool.h>

enum {
    RECORD_BYTES = 16,
    METHOD_PUT = 3,
    KEY_TAG = 1 << 3 | 2,
    VALUE_TAG = 2 << 3 | 2
};

/* The rest of a message, and the beginning of its batch. */
struct span {
    const uint8_t *batch, *at, *end;
};

static uint64_t little(const uint8_t *from, int bytes) {
    uint64_t n = 0;
    for (int i = bytes - 1; i >= 0; i--) n = n << 8 | from[i];
    return n;
}

/* A varint of at most 63 bits, in its shortest form. False: it is longer, padded or broken. */
static bool varint(struct span *s, uint64_t *n) {
    uint64_t found = 0;
    for (int shift = 0; shift < 63; shift += 7) {
        if (s->at == s->end) return false;
        uint8_t byte = *s->at++;
        found |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) {
            *n = found;
            return byte || !shift;
        }
    }
    return false;
}

/* If a length-delimited field with this tag is next, write where its bytes are, and move behind it. */
static bool field(struct span *s, uint8_t tag, uint64_t *part) {
    uint64_t length;
    if (s->at == s->end || *s->at++ != tag) return false;
    if (!varint(s, &length) || length > (uint64_t)(s->end - s->at)) return false;
    part[0] = (uint64_t)(s->at - s->batch);
    part[1] = part[0] + length;
    s->at += length;
    return true;
}

/* Write the positions of a plain put's key and value. */
static bool plain_put(struct span s, uint64_t *parts) {
    if (!field(&s, KEY_TAG, parts) || parts[0] == parts[1]) return false;
    return s.at == s.end || (field(&s, VALUE_TAG, parts + 2) && s.at == s.end);
}

int64_t scan_batch(const uint8_t *batch, size_t size, uint64_t payload_max, uint64_t *out, size_t room,
                   uint64_t *others) {
    size_t from = 0, n = 0;
    *others = 0;
    for (; from < size; n += SCAN_NUMBERS) {
        if (size - from < RECORD_BYTES) return -1;
        uint64_t length = little(batch + from, 4), id = little(batch + from + 8, 8);
        unsigned method = batch[from + 4], kind = batch[from + 5];
        from += RECORD_BYTES;
        if (length > size - from) return -1;
        if (room - n < SCAN_NUMBERS) return -2;
        struct span payload = {batch, batch + from, batch + from + length};
        uint64_t *o = out + n, parts[4] = {0};
        bool put = method == METHOD_PUT && kind == 0 && length <= payload_max && plain_put(payload, parts);
        o[0] = put ? SCAN_PUT : SCAN_OTHER;
        o[1] = id;
        o[2] = from;
        o[3] = from += length;
        for (int i = 0; i < 4; i++) o[4 + i] = put ? parts[i] : 0;
        *others += !put;
    }
    return (int64_t)n;
}

int scan_status(const uint8_t *batch, const uint64_t *numbers, size_t count) {
    int status = -1;
    for (const uint64_t *n = numbers; n < numbers + count; n += SCAN_NUMBERS) {
        int own = (int)little(batch + n[2] - RECORD_BYTES + 6, 2);
        if (status >= 0 && own != status) return -1;
        status = own;
    }
    return status;
}
