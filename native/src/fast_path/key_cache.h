/* A cache of key metadata: the version, revisions, lease and size of the keys that were changed or looked up lately.
 *
 * A put keeps the key's create revision and raises its version by one. Most transactions compare one of these numbers
 * or the revision of the last change. Reading the whole KeyValue from the store for three numbers is the most expensive
 * part of either. An entry takes about 60 bytes for a key of usual length. A key that doesn't exist has an entry, too,
 * with zeros.
 *
 *   young  | entry | entry | ...     new entries, and those that a look-up found in `old`
 *   old    | entry | entry | ...     dropped as a whole when `young` is full and takes its place
 *
 * A key has one valid entry at most: a new entry in `young` makes the one in `old` invalid. A look-up tries
 * KEY_CACHE_WINDOW places of the index. When all of them are taken, a new entry takes the first, so a look-up is short
 * whatever the keys are.
 *
 * The cache may drop an entry at any time, but an entry must never be wrong: every member must write the same bytes.
 * For one thread. */
#ifndef KVORUM_KEY_CACHE_H
#define KVORUM_KEY_CACHE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* cdef: begin */

enum {
    KEY_VERSION = 0, /* the numbers of a key */
    KEY_CREATE = 1,
    KEY_MOD = 2,
    KEY_CACHE_WINDOW = 16,
    KEY_CACHE_KEY_MAX = 4096 /* bytes; a longer key is not cached */
};

struct key_meta {
    uint64_t numbers[3]; /* all 0: the key doesn't exist */
    int64_t lease;       /* 0: none */
    uint64_t bytes;      /* of its encoded KeyValue */
};

struct key_cache;

/* Entries take at most twice `size` bytes, the index a quarter of that. Pages are taken from the system when they are
 * first used. NULL: out of memory. */
struct key_cache *key_cache_open(size_t size);
void key_cache_close(struct key_cache *c);

/* Drop all entries. */
void key_cache_clear(struct key_cache *c);

/* Begin to load what a look-up of this key will read. In a batch, the waits for memory then overlap. `entry`: its entry,
 * for which the place in the index must be read; else that place. */
void key_cache_prefetch(const struct key_cache *c, const uint8_t *key, size_t size, bool entry);

/* Copy the metadata of a key to `meta`. False: the key is not in the cache. */
bool key_cache_get(struct key_cache *c, const uint8_t *key, size_t size, struct key_meta *meta);
void key_cache_set(struct key_cache *c, const uint8_t *key, size_t size, uint64_t version, uint64_t create,
                   uint64_t mod, int64_t lease, uint32_t bytes);
void key_cache_drop(struct key_cache *c, const uint8_t *key, size_t size);

/* cdef: end */

#endif
