/* See relay.h. */
#include "relay.h"

#include <errno.h>
#include <stdbool.h>
#include <string.h>

#include "edge_inside.h"
#include "poller.h"

enum { RECORD_BYTES = 16, AT_KIND = 5, AT_INTERNAL = 11, INTERNAL = 0x80 }; /* kvorum/wire.py, cluster/gateway/responses.py */

/* Whether a batch has only answers to calls of clients, or with `streams` only messages of their streams. */
static bool is_plain(const uint8_t *batch, uint64_t size, bool streams) {
    for (uint64_t at = 0; at < size;) {
        uint32_t length;
        if (size - at < RECORD_BYTES || batch[at + AT_INTERNAL] & INTERNAL) return false;
        uint8_t kind = batch[at + AT_KIND];
        if (streams ? kind != EDGE_SEND : kind != EDGE_REPLY && kind != EDGE_PART) return false;
        memcpy(&length, batch + at, sizeof length);
        at += RECORD_BYTES + (uint64_t)length;
    }
    return true;
}

/* Give the answers that have come to the edge. False: Python must see what has come, or that the connection is lost. */
static bool pass_answers(struct relay *r, int source, uint64_t *ready) {
    if (!(*ready >> source & 1)) return true;
    const struct zmtp_part *parts;
    int dry = 0, count = ((typeof(&poller_take))r->take)(r->poller, source, &parts, &dry);
    if (count <= 0) return false;
    if (dry) *ready &= ~(1ull << source);
    bool plain = true, streams = source == r->watch_source;
    for (int i = 0; i < count; i++) plain &= parts[i].last && is_plain(parts[i].data, parts[i].size, streams);
    for (int i = 0; plain && i < count; i++) edge_deliver(r->edge, parts[i].data, parts[i].size);
    if (plain) return true;
    r->parts = (const struct relay_part *)parts;
    r->part_count = count;
    r->part_source = source;
    return false;
}

/* Send the calls that have come to apply. False: the edge has something for Python. */
static bool pass_calls(struct relay *r) {
    struct edge_batch batch;
    if (edge_poll(r->edge, 0, &batch) || batch.event_count) return false;
    if (!batch.call_count) return true;
    if (batch.waiting >= r->few || batch.calls_size > RELAY_BYTES_MAX) return false;
    if (((typeof(&poller_send))r->send)(r->poller, r->apply_source, "", 0, (const char *)batch.calls, batch.calls_size, "", 0, 0))
        return false;
    r->calls += batch.call_count;
    edge_clear(r->edge);
    return true;
}

int relay_wait(struct relay *r, uint64_t which, int timeout_ms, uint64_t *ready) {
    const uint64_t edge = 1ull << r->edge_source, apply = 1ull << r->apply_source, watch = 1ull << r->watch_source;
    uint64_t until = edge_milliseconds() + (uint64_t)timeout_ms;
    r->part_count = 0;
    for (;;) {
        if (((typeof(&poller_wait))r->wait)(r->poller, which, timeout_ms, ready)) return -1;
        if (!*ready || *ready & ~(edge | apply | watch)) return 0;
        if (!pass_answers(r, r->watch_source, ready) || !pass_answers(r, r->apply_source, ready)) return 0;
        if (*ready & edge && !pass_calls(r)) return 0;
        uint64_t now = edge_milliseconds();
        if (now >= until) { /* however much comes, Python gets its tick */
            *ready &= ~edge;
            return 0;
        }
        timeout_ms = (int)(until - now);
    }
}
