#include "key_cache.h"

#include <stdlib.h>
#include <string.h>

enum { UNIT = 8, ENTRY_BYTES_LEAST = 32 };

static const uint64_t INVALID = UINT64_MAX; /* as a version: the key has no entry */

struct entry {
    uint64_t numbers[3];
    int64_t lease;
    uint32_t bytes, hash;
    uint16_t size;
    uint8_t key[];
};

/* Entries one behind the other. `index` holds the position of each, in units and plus one; 0 is a free place. */
struct generation {
    uint8_t *entries;
    size_t used;
    uint32_t *index;
};

struct key_cache {
    size_t size;
    uint32_t mask;
    struct generation young, old;
};

static uint32_t hash(const uint8_t *key, size_t size) {
    uint64_t h = size, word;
    for (; size >= 8; size -= 8, key += 8) {
        memcpy(&word, key, 8);
        h = (h ^ word) * 0x9e3779b97f4a7c15u;
        h ^= h >> 32;
    }
    word = 0;
    memcpy(&word, key, size);
    h = (h ^ word) * 0x9e3779b97f4a7c15u;
    return (uint32_t)(h >> 32 ^ h);
}

static struct entry *find(const struct key_cache *c, const struct generation *g, uint32_t h, const uint8_t *key,
                          size_t size) {
    for (uint32_t i = 0; i < KEY_CACHE_WINDOW; i++) {
        uint32_t place = g->index[(h + i) & c->mask];
        if (!place) return NULL;
        struct entry *e = (struct entry *)(void *)(g->entries + (size_t)(place - 1) * UNIT);
        if (e->hash == h && e->size == size && !memcmp(e->key, key, size)) return e;
    }
    return NULL;
}

static void empty(const struct key_cache *c, struct generation *g) {
    g->used = 0;
    memset(g->index, 0, ((size_t)c->mask + 1) * sizeof *g->index);
}

static void fill(struct entry *e, const struct key_meta *meta) {
    memcpy(e->numbers, meta->numbers, sizeof e->numbers);
    e->bytes = (uint32_t)meta->bytes;
    e->lease = meta->lease;
}

/* Add an entry for a key that has none in `young`, if the generation is large enough for it. */
static void add(struct key_cache *c, uint32_t h, const uint8_t *key, size_t size, const struct key_meta *meta) {
    size_t bytes = (offsetof(struct entry, key) + size + UNIT - 1) / UNIT * UNIT;
    if (bytes > c->size) return;
    if (c->young.used + bytes > c->size) {
        struct generation oldest = c->old;
        c->old = c->young;
        c->young = oldest;
        empty(c, &c->young);
    }
    struct generation *g = &c->young;
    uint32_t taken = 0;
    while (taken < KEY_CACHE_WINDOW && g->index[(h + taken) & c->mask]) taken++;
    g->index[(h + taken % KEY_CACHE_WINDOW) & c->mask] = (uint32_t)(g->used / UNIT) + 1;
    struct entry *e = (struct entry *)(void *)(g->entries + g->used);
    g->used += bytes;
    e->hash = h;
    e->size = (uint16_t)size;
    fill(e, meta);
    memcpy(e->key, key, size);
}

struct key_cache *key_cache_open(size_t size) {
    struct key_cache *c = calloc(1, sizeof *c);
    if (!c) return NULL;
    c->size = size / UNIT * UNIT;
    size_t places = 64;
    while (places < size / ENTRY_BYTES_LEAST) places *= 2;
    c->mask = (uint32_t)(places - 1);
    struct generation *both[] = {&c->young, &c->old};
    for (int i = 0; i < 2; i++) {
        both[i]->entries = malloc(c->size);
        both[i]->index = calloc(places, sizeof *both[i]->index);
        if (!both[i]->entries || !both[i]->index) {
            key_cache_close(c);
            return NULL;
        }
    }
    return c;
}

void key_cache_close(struct key_cache *c) {
    if (!c) return;
    free(c->young.entries);
    free(c->young.index);
    free(c->old.entries);
    free(c->old.index);
    free(c);
}

void key_cache_clear(struct key_cache *c) {
    empty(c, &c->young);
    empty(c, &c->old);
}

void key_cache_prefetch(const struct key_cache *c, const uint8_t *key, size_t size, bool entry) {
    if (size > KEY_CACHE_KEY_MAX) return;
    const uint32_t *place = &c->young.index[hash(key, size) & c->mask];
    if (!entry) __builtin_prefetch(place);
    else if (*place) __builtin_prefetch(c->young.entries + (size_t)(*place - 1) * UNIT);
}

bool key_cache_get(struct key_cache *c, const uint8_t *key, size_t size, struct key_meta *meta) {
    if (size > KEY_CACHE_KEY_MAX) return false;
    uint32_t h = hash(key, size);
    struct entry *young = find(c, &c->young, h, key, size);
    struct entry *e = young ? young : find(c, &c->old, h, key, size);
    if (!e || e->numbers[KEY_VERSION] == INVALID) return false;
    memcpy(meta->numbers, e->numbers, sizeof meta->numbers);
    meta->bytes = e->bytes;
    meta->lease = e->lease;
    if (!young) {
        e->numbers[KEY_VERSION] = INVALID;
        add(c, h, key, size, meta);
    }
    return true;
}

void key_cache_set(struct key_cache *c, const uint8_t *key, size_t size, uint64_t version, uint64_t create,
                   uint64_t mod, int64_t lease, uint32_t bytes) {
    if (size > KEY_CACHE_KEY_MAX) return;
    struct key_meta meta = {{[KEY_VERSION] = version, [KEY_CREATE] = create, [KEY_MOD] = mod}, lease, bytes};
    uint32_t h = hash(key, size);
    struct entry *e = find(c, &c->young, h, key, size);
    if (e) {
        fill(e, &meta);
        return;
    }
    e = find(c, &c->old, h, key, size);
    if (e) e->numbers[KEY_VERSION] = INVALID;
    add(c, h, key, size, &meta);
}

void key_cache_drop(struct key_cache *c, const uint8_t *key, size_t size) {
    if (size > KEY_CACHE_KEY_MAX) return;
    uint32_t h = hash(key, size);
    struct entry *e = find(c, &c->young, h, key, size);
    if (!e) e = find(c, &c->old, h, key, size);
    if (e) e->numbers[KEY_VERSION] = INVALID;
}
