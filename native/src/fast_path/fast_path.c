#include "fast_path.h"

#include "row_encoder.h"
#include "scanner.h"

/* key_cache_prefetch for the key of each put. */
static void prefetch(const struct key_cache *c, const uint8_t *batch, const uint64_t *numbers, size_t count, bool entry) {
    for (const uint64_t *n = numbers; n < numbers + count; n += SCAN_NUMBERS)
        if (*n == SCAN_PUT) key_cache_prefetch(c, batch + n[4], n[5] - n[4], entry);
}

size_t fast_path_keys(struct key_cache *c, bool all, const uint8_t *batch, const uint64_t *numbers, size_t count,
                      uint64_t *out) {
    struct key_meta meta;
    uint64_t *o = out;
    prefetch(c, batch, numbers, count, false);
    prefetch(c, batch, numbers, count, true);
    for (const uint64_t *n = numbers; n < numbers + count; n += SCAN_NUMBERS) {
        if (*n != SCAN_PUT || (!all && key_cache_get(c, batch + n[4], n[5] - n[4], &meta))) continue;
        *o++ = n[4];
        *o++ = n[5];
    }
    return (size_t)(o - out);
}

void fast_path_apply(struct key_cache *c, const uint8_t *batch, const uint64_t *numbers, size_t from, size_t count,
                     uint64_t main, uint64_t budget, const struct fast_path_room *room, struct fast_path_done *done) {
    size_t used = 0; /* of the rows */
    *done = (struct fast_path_done){0};
    for (const uint64_t *n = numbers + from; n < numbers + count && *n == SCAN_PUT; n += SCAN_NUMBERS, main++) {
        const uint8_t *key = batch + n[4];
        size_t key_size = n[5] - n[4], value_size = n[7] - n[6];
        struct key_meta before;
        if (done->puts == room->puts_max || done->cost >= budget) break;
        if (ROW_BYTES_MORE + 4 * key_size + value_size > room->rows_size - used) break;
        if (!key_cache_get(c, key, key_size, &before) || before.lease) break;

        uint64_t version = before.numbers[KEY_VERSION] + 1, create = version == 1 ? main : before.numbers[KEY_CREATE];
        uint64_t age = version == 1 ? 0 : main - before.numbers[KEY_MOD];
        uint32_t *ends = room->ends + FAST_ENDS * done->puts++;
        encode_put(key, key_size, batch + n[6], value_size, 0, version, create, main, 0, room->rows + used, ends);
        key_cache_set(c, key, key_size, version, create, main, 0, ends[3] - ends[2]);
        for (int i = 0; i < ROW_ENDS; i++) ends[i] += (uint32_t)used;
        used = ends[ROW_ENDS - 1];
        ends[ROW_ENDS] = age < FAST_AGE_MAX ? (uint32_t)age : FAST_AGE_MAX;
        done->cost += FAST_KEY_BYTES + before.bytes;
        done->put_bytes += key_size + value_size;
    }
}
