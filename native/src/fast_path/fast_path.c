#include "fast_path.h"

#include <string.h>

#include "row_encoder.h"
#include "scanner.h"

enum { TARGET_VALUE = 3 };

/* Writes the position of a key, if the caller must look it up. */
static uint64_t *wanted(struct key_cache *c, bool surely, const uint8_t *batch, const uint64_t *key, uint64_t *out) {
    struct key_meta meta;
    if (!surely && key_cache_get(c, batch + key[0], key[1] - key[0], &meta)) return out;
    *out++ = key[0];
    *out++ = key[1];
    return out;
}

/* key_cache_prefetch for the key of each put, and for the first key that each transaction compares. */
static void prefetch(const struct key_cache *c, const uint8_t *batch, const uint64_t *numbers, size_t count, bool entry) {
    for (const uint64_t *n = numbers; n < numbers + count;) {
        const uint64_t *key = *n == SCAN_PUT ? n + 4 : *n == SCAN_TXN && n[5] ? n + 8 : NULL;
        if (key) key_cache_prefetch(c, batch + key[0], key[1] - key[0], entry);
        n = *n == SCAN_TXN ? numbers + n[4] : n + (*n == SCAN_PUT ? SCAN_PUT_NUMBERS : SCAN_HEAD_NUMBERS);
    }
}

size_t fast_path_keys(struct key_cache *c, bool changed, const uint8_t *batch, const uint64_t *numbers, size_t count,
                      uint64_t *out) {
    const uint64_t *n = numbers, *end = numbers + count;
    uint64_t *o = out;
    prefetch(c, batch, numbers, count, false);
    prefetch(c, batch, numbers, count, true);
    while (n < end) {
        if (*n == SCAN_PUT) {
            o = wanted(c, changed, batch, n + 4, o);
            n += SCAN_PUT_NUMBERS;
        } else if (*n == SCAN_TXN) {
            const uint64_t *next = numbers + n[4], *compare = n + 6, *ops = compare + SCAN_COMPARE_NUMBERS * n[5] + 2;
            for (; compare < ops - 2; compare += SCAN_COMPARE_NUMBERS)
                o = wanted(c, compare[0] == TARGET_VALUE, batch, compare + 2, o);
            for (; ops < next; ops += SCAN_OP_NUMBERS) o = wanted(c, changed && *ops != SCAN_GET, batch, ops + 1, o);
            n = next;
        } else {
            n += SCAN_HEAD_NUMBERS;
        }
    }
    return (size_t)(o - out);
}

/* How much of the room is used. */
struct output {
    const struct fast_path_room *room;
    size_t bytes, changes;
    uint64_t record_cost_max;
};

static bool has_room(const struct output *out, size_t bytes, size_t changes) {
    return bytes <= out->room->rows_size - out->bytes && changes <= out->room->changes_max - out->changes;
}

/* The most bytes that a change writes; its key and its value lie at `parts` in the batch. */
static size_t bytes_max(const uint64_t *parts) {
    return ROW_BYTES_MORE + 4 * (parts[1] - parts[0]) + parts[3] - parts[2];
}

/* A key may be changed here if it is in the cache and has no lease. */
static bool find(struct key_cache *c, const uint8_t *batch, const uint64_t *key, struct key_meta *meta) {
    return key_cache_get(c, batch + key[0], key[1] - key[0], meta) && !meta->lease;
}

/* Make one change. `behind`: how many revisions `main` is behind the first one. */
static void change(struct key_cache *c, struct output *out, const uint8_t *batch, bool put, const uint64_t *parts,
                   const struct key_meta *before, uint64_t main, uint32_t sub, uint32_t behind) {
    const uint8_t *key = batch + parts[0];
    size_t size = parts[1] - parts[0];
    uint8_t *rows = out->room->rows + out->bytes;
    uint32_t *ends = out->room->ends + FAST_ENDS * out->changes++;
    if (put) {
        uint64_t version = before->numbers[KEY_VERSION] + 1, create = version == 1 ? main : before->numbers[KEY_CREATE];
        encode_put(key, size, batch + parts[2], parts[3] - parts[2], 0, version, create, main, sub, rows, ends);
        key_cache_set(c, key, size, version, create, main, 0, ends[3] - ends[2]);
    } else {
        encode_deletion(key, size, main, sub, rows, ends);
        key_cache_set(c, key, size, 0, 0, 0, 0, 0);
    }
    for (int i = 0; i < ROW_ENDS; i++) ends[i] += (uint32_t)out->bytes;
    out->bytes = ends[ROW_ENDS - 1];
    ends[ROW_ENDS] = behind;
    uint64_t age = before->numbers[KEY_VERSION] ? main - before->numbers[KEY_MOD] : 0;
    ends[ROW_ENDS + 1] = age < FAST_AGE_MAX ? (uint32_t)age : FAST_AGE_MAX;
}

static bool holds(uint64_t result, uint64_t is, uint64_t asked) {
    switch (result) {
    case 0: return is == asked;
    case 1: return is > asked;
    case 2: return is < asked;
    default: return is != asked;
    }
}

/* The outcome of a transaction's comparisons; -1 if it can't be told here. Adds all of them to `cost`, and
 * those up to the first false one to `evaluated`. */
static int compared(struct key_cache *c, const uint8_t *batch, const uint64_t *n, const uint8_t *values_hold,
                    size_t values_count, uint64_t *cost, uint64_t *evaluated) {
    struct key_meta meta;
    int outcome = FAST_SUCCESS;
    for (const uint64_t *compare = n + 6, *end = compare + SCAN_COMPARE_NUMBERS * n[5]; compare < end;
         compare += SCAN_COMPARE_NUMBERS) {
        if (!key_cache_get(c, batch + compare[2], compare[3] - compare[2], &meta)) return -1;
        *cost += FAST_KEY_BYTES + meta.bytes;
        if (outcome == FAST_FAILURE) continue;
        ++*evaluated;
        if (compare[0] == TARGET_VALUE) {
            if (!values_count) return -1;
            values_count--;
            if (!*values_hold++) outcome = FAST_FAILURE;
        } else if (!holds(compare[1], meta.numbers[compare[0]], compare[4])) {
            outcome = FAST_FAILURE;
        }
    }
    return outcome;
}

/* The size of the key and value that an operation before `get` puts under the same key, 0 if none does. */
static uint64_t written_before(const uint8_t *batch, const uint64_t *ops, const uint64_t *get) {
    size_t size = get[2] - get[1];
    for (const uint64_t *op = ops; op < get; op += SCAN_OP_NUMBERS)
        if (*op == SCAN_PUT && op[2] - op[1] == size && !memcmp(batch + op[1], batch + get[1], size))
            return size + op[4] - op[3];
    return 0;
}

/* Do all operations of a branch, or none: false. No key is changed twice (native/src/fast_path/scanner.h), so what the cache says
 * before the first change is true until the last. A look-up may drop other keys from it, hence the copies. Adds the
 * operations to `cost`. */
static bool branch(struct key_cache *c, struct output *out, const uint8_t *batch, const uint64_t *ops, uint64_t count,
                   uint64_t main, uint32_t behind, bool *wrote, uint64_t *cost) {
    struct key_meta before[SCAN_LIST_MAX], read;
    const uint64_t *end = ops + SCAN_OP_NUMBERS * count;
    size_t changes = 0, bytes = 0;
    for (const uint64_t *op = ops; op < end; op += SCAN_OP_NUMBERS) {
        if (*op == SCAN_GET) {
            if (!key_cache_get(c, batch + op[1], op[2] - op[1], &read)) return false;
            *cost += FAST_KEY_BYTES + read.bytes + written_before(batch, ops, op);
            continue;
        }
        bytes += bytes_max(op + 1);
        if (!find(c, batch, op + 1, &before[changes++]) || !has_room(out, bytes, changes)) return false;
        *cost += FAST_KEY_BYTES + before[changes - 1].bytes;
    }
    if (*cost > out->record_cost_max) return false;
    const struct key_meta *meta = before;
    uint32_t sub = 0;
    for (const uint64_t *op = ops; op < end; op += SCAN_OP_NUMBERS) {
        if (*op == SCAN_GET) continue;
        if (*op == SCAN_PUT || meta->numbers[KEY_VERSION])
            change(c, out, batch, *op == SCAN_PUT, op + 1, meta, main, sub++, behind);
        meta++;
    }
    *wrote = sub;
    return true;
}

/* Count the operations of a transaction that was applied, after `compares` comparisons. */
static void count_txn(struct fast_path_done *done, uint64_t compares, const uint64_t *ops, uint64_t count) {
    done->ranges += compares;
    if (compares > 1) done->txns++;
    if (count > 1) done->txns++;
    for (const uint64_t *op = ops; op < ops + SCAN_OP_NUMBERS * count; op += SCAN_OP_NUMBERS) {
        if (*op == SCAN_GET) {
            done->ranges++;
        } else if (*op == SCAN_PUT) {
            done->puts++;
            done->put_bytes += op[2] - op[1] + op[4] - op[3];
        } else {
            done->deletes++;
        }
    }
}

void fast_path_apply(struct key_cache *c, const uint8_t *batch, const uint64_t *numbers, size_t from, size_t count,
                     uint64_t main, const uint8_t *values_hold, size_t values_count, uint64_t budget,
                     uint64_t record_cost_max, const struct fast_path_room *room, struct fast_path_done *done) {
    struct output out = {.room = room, .record_cost_max = record_cost_max};
    const uint64_t *n = numbers + from, *end = numbers + count;
    size_t records = 0;
    uint32_t revisions = 0;
    uint64_t spent = 0;
    *done = (struct fast_path_done){0};
    for (; n < end && records < room->records_max && spent < budget; records++) {
        uint64_t cost = 0;
        if (*n == SCAN_PUT) {
            struct key_meta before;
            if (!has_room(&out, bytes_max(n + 4), 1) || !find(c, batch, n + 4, &before)) break;
            cost = FAST_KEY_BYTES + before.bytes;
            if (cost > record_cost_max) break;
            change(c, &out, batch, true, n + 4, &before, main + revisions, 0, revisions);
            room->outcomes[records] = FAST_PUT;
            done->put_bytes += n[5] - n[4] + n[7] - n[6];
            revisions++;
            n += SCAN_PUT_NUMBERS;
        } else if (*n == SCAN_TXN) {
            const uint64_t *ops = n + 6 + SCAN_COMPARE_NUMBERS * n[5];
            uint64_t evaluated = 0;
            int outcome = compared(c, batch, n, values_hold, records ? 0 : values_count, &cost, &evaluated);
            if (outcome < 0) break;
            bool wrote, success = outcome == FAST_SUCCESS;
            const uint64_t *taken = ops + 2 + (success ? 0 : SCAN_OP_NUMBERS * ops[0]);
            if (!branch(c, &out, batch, taken, ops[success ? 0 : 1], main + revisions, revisions, &wrote, &cost)) break;
            room->outcomes[records] = (uint8_t)outcome;
            count_txn(done, evaluated, taken, ops[success ? 0 : 1]);
            revisions += wrote;
            n = numbers + n[4];
        } else {
            break;
        }
        spent += cost;
    }
    done->records = records;
    done->changes = out.changes;
    done->revisions = revisions;
    done->next = (size_t)(n - numbers);
    done->cost = spent;
}
