/* The memory budget of responses, outbound_max. The caller's own queues count against it too (edge_share).
 *
 * It is shared by dynamic thresholds, as in cluster/scheduler.py: a holder may grow while it has less than is free. So
 * the heaviest is the first without room, and a lighter one still finds some.
 *
 *   a unary response     is charged in full when it begins. Without room, calls wait (edge_dispatch.c)
 *   a stream's messages  count until they are sent. Without room, the stream is EDGE_BLOCKED. Streams share half of the
 *                        budget, because they may stay unread for ever
 *
 * A response can exceed the whole budget, so one at a time is *unbounded* and does not count. A connection is *starved*
 * if it cannot get room by reading its own responses. Starved connections take turns at the unbounded response, one
 * of each address in a round.
 *
 * A client that has read nothing for stall_ms is closed only if it harms others: if it holds responses for whose room
 * another connection is starved, or if the budget is exceeded by responses that could not wait. */
#include "edge_inside.h"

enum { TICK_MS = 100 };

static uint64_t used(const struct edge *e) {
    return e->charged + e->uncharged;
}

uint64_t edge_room_free(const struct edge *e) {
    uint64_t taken = used(e) + e->outside;
    return taken < e->config.outbound_max ? e->config.outbound_max - taken : 0;
}

uint64_t edge_share(struct edge *e, uint64_t bytes) {
    e->outside = bytes;
    return used(e);
}

bool edge_room_is_long(const struct edge *e, uint64_t queued) {
    if (!queued) return false;
    return queued >= e->config.outbound_high || queued + e->uncharged >= e->config.outbound_max / 2 ||
           queued >= edge_room_free(e);
}

void edge_room_watch(struct edge *e) {
    if (e->room_timer.index || (used(e) <= e->config.outbound_max && edge_is_empty(&e->starved))) return;
    uint32_t ms = e->config.stall_ms < TICK_MS && edge_is_empty(&e->starved) ? e->config.stall_ms : TICK_MS;
    if (edge_timer_set(e, &e->room_timer, e->now + ms)) e->failed = true;
}

static struct edge_connection *starved(struct edge_link *link) {
    return EDGE_OWNER(link, struct edge_connection, starved);
}

void edge_room_starve(struct edge_connection *k) {
    struct edge_link *head = &k->edge->starved, *at = head->prev;
    while (at != head && starved(at)->address != k->address) at = at->prev;
    k->round = at != head ? starved(at)->round + 1 : edge_is_empty(head) ? 0 : starved(head->next)->round;
    for (at = at->next; at != head && starved(at)->round <= k->round;) at = at->next;
    edge_append(at, &k->starved); /* before `at` */
    edge_room_watch(k->edge);
}

/* ---- clients that do not read */

struct shortage {
    const struct edge_connection *spared; /* has the largest message that is not charged. That may have any size */
    bool exceeded;
    uint32_t patience_ms;
};

static uint64_t largest_of(const struct edge_connection *k) {
    return !k ? 0 : k->largest < k->owned ? k->largest : k->owned;
}

static bool starves_another(const struct edge_connection *k) {
    const struct edge *e = k->edge;
    bool alone = e->starved.next == &k->starved && e->starved.prev == &k->starved;
    if (alone || edge_is_empty(&e->starved)) return false;
    return k->reads.bytes || k->repeats.bytes || k->others.bytes || (e->unbounded && e->unbounded->connection == k);
}

/* The memory that closing the connection would free; 0 if there is no reason to close it. */
static uint64_t harm_of(const struct edge_connection *k, const struct shortage *s) {
    const struct edge *e = k->edge;
    if (k->gone || e->now < k->sent_at + s->patience_ms || !(s->exceeded || starves_another(k))) return 0;
    uint64_t bytes = k->owned - (k == s->spared ? largest_of(k) : 0);
    return bytes > edge_modest(e) ? bytes : 0;
}

void edge_room_tick(struct edge *e) {
    struct shortage s = {0};
    for (const struct edge_connection *k = e->connections; k; k = k->next)
        if (largest_of(k) > largest_of(s.spared)) s.spared = k;
    uint64_t most = 0, spared = largest_of(s.spared);
    s.exceeded = used(e) > e->config.outbound_max + spared;
    s.patience_ms = e->config.stall_ms / (used(e) > 2 * e->config.outbound_max + spared ? 4 : 1);
    for (const struct edge_connection *k = e->connections; k; k = k->next)
        if (harm_of(k, &s) > most) most = harm_of(k, &s);
    for (struct edge_connection *k = e->connections; k && most; k = k->next) {
        if (harm_of(k, &s) <= most / 2) continue;
        e->stats.floods++;
        e->stats.over_outbound_max++;
        edge_lose(k, EDGE_TOO_MUCH); /* no GOAWAY: a client that reads nothing would not read it either */
    }
    e->has_new_room = true; /* streams and the caller free memory without saying so */
    if (used(e) <= e->config.outbound_max && edge_is_empty(&e->starved)) return;
    if (edge_timer_set(e, &e->room_timer, e->now + TICK_MS)) e->failed = true;
}
