#include "call_tracker.h"

#include <string.h>

static size_t home(const struct call_tracker *t, struct call_source source) {
    uint64_t x = (((uint64_t)source.client << 32 | source.connection) ^ t->seed) * 0x9e3779b97f4a7c15u;
    return (size_t)(((x ^ x >> 32 ^ source.slot) * 0xd6e8feb86659fd93u) >> 32) % TRACKER_INDEX_SLOTS;
}

void tracker_count(struct call_tracker *t, struct call_source source) {
    size_t at = home(t, source);
    for (; t->index[at]; at = (at + 1) % TRACKER_INDEX_SLOTS) {
        struct source_count *count = &t->counts[t->index[at] - 1];
        const struct call_source *known = &count->source;
        if (known->client == source.client && known->connection == source.connection && known->slot == source.slot) {
            count->calls++;
            return;
        }
    }
    if (t->source_count == TRACKER_SOURCES_MAX) {
        t->uncounted++;
        return;
    }
    t->counts[t->source_count++] = (struct source_count){source, 1};
    t->index[at] = (uint16_t)t->source_count;
}

void tracker_clear_counts(struct call_tracker *t) {
    if (t->source_count) memset(t->index, 0, sizeof t->index);
    t->source_count = 0;
    t->uncounted = 0;
}

struct slow_call *tracker_add_slow(struct call_tracker *t) {
    uint64_t at = t->slow_count++;
    return at < TRACKER_SLOW_MAX ? &t->slow[at] : NULL;
}
