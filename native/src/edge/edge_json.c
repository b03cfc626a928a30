/* etcd's JSON of KeyValues, which make up nearly all of a large response. The text is that of
 * cluster/gateway/http/json_codec.py, which takes twenty times as long, and which converts whatever is left here. */
#include "edge_inside.h"

#include <openssl/evp.h>
#include <string.h>

enum { VARINT = 0, DELIMITED = 2, FIELDS = 6, NAMES_BYTES_MAX = 200 /* of a KeyValue's text, without its base64 */ };

static const struct {
    const char *head;
    uint8_t type;
} fields[1 + FIELDS] = {
    [1] = {"\"key\":\"", DELIMITED},  [2] = {"\"create_revision\":\"", VARINT}, [3] = {"\"mod_revision\":\"", VARINT},
    [4] = {"\"version\":\"", VARINT}, [5] = {"\"value\":\"", DELIMITED},        [6] = {"\"lease\":\"", VARINT},
};

static bool read_varint(const uint8_t **at, const uint8_t *end, uint64_t *n) {
    *n = 0;
    for (int shift = 0; shift < 64 && *at < end; shift += 7) {
        uint8_t byte = *(*at)++;
        *n |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) return true;
    }
    return false;
}

static char *decimal(char *to, uint64_t n) {
    char digits[20];
    int count = 0;
    if (n >> 63) *to++ = '-', n = -n;
    do digits[count++] = (char)('0' + n % 10);
    while (n /= 10);
    while (count) *to++ = digits[--count];
    return to;
}

/* Returns the end of the text, or NULL if the fields are not known ones in ascending order. */
static char *key_value(char *to, const uint8_t *at, const uint8_t *end) {
    const char *first = to + 1;
    *to++ = '{';
    for (unsigned last = 0; at < end;) {
        unsigned number = *at >> 3, type = *at & 7;
        uint64_t n;
        at++;
        if (number <= last || number > FIELDS || type != fields[number].type || !read_varint(&at, end, &n)) return NULL;
        if (type == DELIMITED && n > (uint64_t)(end - at)) return NULL;
        last = number;
        if (!n) continue;
        if (to != first) *to++ = ',';
        to = stpcpy(to, fields[number].head);
        if (type == VARINT) {
            to = decimal(to, n);
        } else {
            to += EVP_EncodeBlock((unsigned char *)to, at, (int)n);
            at += n;
        }
        *to++ = '"';
    }
    *to++ = '}';
    return to;
}

uint32_t edge_json_key_values(const uint8_t *data, size_t *at, size_t end, char *text, uint32_t room) {
    const uint8_t *next = data + *at, *limit = data + end, *first = next;
    char *to = text;
    while (next < limit && *next == *first && *next < 0x80 && (*next & 7) == DELIMITED) {
        const uint8_t *body = next + 1;
        uint64_t size;
        if (!read_varint(&body, limit, &size) || size > (uint64_t)(limit - body)) break;
        if (size / 3 * 4 + NAMES_BYTES_MAX > room - (uint64_t)(to - text)) break;
        char *after = key_value(to + (to != text), body, body + size);
        if (!after) break;
        if (to != text) *to = ',';
        to = after;
        next = body + size;
    }
    *at = (size_t)(next - data);
    return (uint32_t)(to - text);
}
