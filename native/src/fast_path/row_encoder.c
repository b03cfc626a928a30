#include "row_encoder.h"

#include <string.h>

static uint8_t *copy(uint8_t *to, const uint8_t *from, size_t size) {
    memcpy(to, from, size);
    return to + size;
}

static uint8_t *varint(uint8_t *to, uint64_t n) {
    for (; n > 0x7f; n >>= 7) *to++ = (uint8_t)(n | 0x80);
    *to++ = (uint8_t)n;
    return to;
}

static size_t varint_size(uint64_t n) {
    size_t size = 1;
    while (n >>= 7) size++;
    return size;
}

static uint8_t *tag(uint8_t *to, unsigned field, unsigned wire_type) {
    *to = (uint8_t)(field << 3 | wire_type);
    return to + 1;
}

static uint8_t *big_endian(uint8_t *to, uint64_t n, int bytes) {
    for (int i = bytes - 1; i >= 0; i--) *to++ = (uint8_t)(n >> 8 * i);
    return to;
}

/* A zero is followed by FF, and the key is closed by 00 00, so no key's rows lie among another's. */
static uint8_t *escaped(uint8_t *to, const uint8_t *key, size_t size) {
    if (!memchr(key, 0, size)) {
        to = copy(to, key, size);
    } else {
        for (const uint8_t *end = key + size; key < end; key++) {
            *to++ = *key;
            if (!*key) *to++ = 0xff;
        }
    }
    *to++ = 0;
    *to++ = 0;
    return to;
}

/* Write the keys of the `k` and `h` rows, and their ends. */
static uint8_t *row_keys(uint8_t *out, const uint8_t *key, size_t size, uint64_t main, uint32_t sub, uint32_t *ends) {
    uint8_t *o = out;
    *o++ = 'k';
    o = copy(o, key, size);
    ends[0] = (uint32_t)(o - out);
    *o++ = 'h';
    o = escaped(o, key, size);
    o = big_endian(o, ~main, 8);
    o = big_endian(o, ~sub, 4);
    ends[1] = (uint32_t)(o - out);
    return o;
}

void encode_put(const uint8_t *key, size_t key_size, const uint8_t *value, size_t value_size, uint64_t lease,
                uint64_t version, uint64_t create, uint64_t main, uint32_t sub, uint8_t *out, uint32_t *ends) {
    size_t size = 1 + varint_size(key_size) + key_size;
    size += 3 + varint_size(create) + varint_size(main) + varint_size(version);
    if (value_size) size += 1 + varint_size(value_size) + value_size;
    if (lease) size += 1 + varint_size(lease);

    uint8_t *o = row_keys(out, key, key_size, main, sub, ends);
    o = varint(tag(o, 2, 2), size);
    ends[2] = (uint32_t)(o - out);
    o = varint(tag(o, 1, 2), key_size);
    o = copy(o, key, key_size);
    o = varint(tag(o, 2, 0), create);
    o = varint(tag(o, 3, 0), main);
    o = varint(tag(o, 4, 0), version);
    if (value_size) {
        o = varint(tag(o, 5, 2), value_size);
        o = copy(o, value, value_size);
    }
    if (lease) o = varint(tag(o, 6, 0), lease);
    ends[3] = (uint32_t)(o - out);
}
