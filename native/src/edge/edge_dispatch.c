/* When a complete unary call is passed on. Small calls with small responses go at once.
 *
 *   complete --> its connection has room for responses --> there is room for its request --> passed on
 *                    ^  (edge_account.waiting)                 (edge.held)                      |
 *                    +------------- a read whose large response found no room -----------------+
 *
 * Requests. The processes behind the edge refuse writes when too many bytes are pending. So a large request waits while
 * those without a response have passed_max. It still counts for its connection, whose client is slowed (edge_flow.c).
 *
 * Responses. The size of a response is unknown until it comes, and one read of a socket can hold thousands of requests.
 * So the request of an EDGE_REPEATABLE call is kept. If its response finds no room (edge_room.c), that is dropped. The
 * call is passed on again when there is room, which is then reserved, so a call is repeated at most once. Both attempts
 * lie within the call, so the read stays linearizable. Other responses cannot be dropped. While they have no room,
 * further such calls wait. A connection has an account for each kind of response, so that none waits for another kind:
 *
 *   briefs    reads with modest responses, also when they are repeated
 *   reads     other reads, at their first attempt
 *   repeats   these at their second. They leave a quarter of the budget free. Reservations last long, and if they took
 *             all room, every read would be repeated from then on
 *   others    all other calls
 *
 * Streams count in no account: a client may leave a stream unread while it waits for a unary call.
 *
 * Waiting calls are passed on only within edge_poll(). So none gets into the batch between edge_fail() and the
 * EDGE_IDENTIFY records that follow it. */
#include "edge_inside.h"

/* Whether the account, with `size` more, would hold no more than stays free. */
static bool has_room(const struct edge_connection *k, const struct edge_account *a, uint64_t size) {
    const struct edge *e = k->edge;
    uint64_t spared = a == &k->repeats ? e->config.outbound_max / 4 : 0;
    return a->bytes + size <= edge_modest(e) || a->bytes + 2 * size + spared <= edge_room_free(e);
}

/* Whether a read's response is too large to find room when the connection's other ones have been sent. */
static bool needs_others(const struct edge_connection *k, uint64_t size) {
    return size > edge_modest(k->edge) && k->reads.bytes + k->repeats.bytes < size;
}

static bool may_be_unbounded(const struct edge_connection *k) {
    const struct edge *e = k->edge;
    return !e->unbounded && (edge_is_empty(&e->starved) || e->starved.next == &k->starved);
}

static void charge(struct edge_call *c, uint32_t size) {
    struct edge_connection *k = c->connection;
    struct edge *e = k->edge;
    if (c != e->unbounded) {
        c->account->bytes += (uint64_t)size - c->charged;
        e->charged += (uint64_t)size - c->charged;
    }
    if (size < c->charged) {
        e->has_new_room |= c->charged > edge_modest(e);
        if (!edge_is_empty(&c->account->waiting) || !edge_is_empty(&k->repeats.waiting)) edge_flow_wake(k);
    }
    c->charged = size;
}

static void make_unbounded(struct edge_call *c) {
    charge(c, 0);
    c->connection->edge->unbounded = c;
    edge_unlink(&c->connection->starved);
}

static void wait_for_room(struct edge_call *c, struct edge_account *a) {
    c->account = a;
    edge_append(&a->waiting, &c->link);
}

/* ---- requests */

/* Whether the batch `calls` takes its message. One read can complete many large messages, and the others become
 * events. */
bool edge_dispatch_fits(const struct edge_call *c) {
    const struct edge *e = c->connection->edge;
    return !c->connection->unidentified && e->calls.size < e->config.batch_bytes &&
           e->call_count < e->config.batch_records;
}

static void pass_on(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    if (edge_call_expired(c)) edge_call_timer(c);
    if (!(c->flags & CALL_FINISHED) && edge_call_unpack(c)) {
        if (!(c->shape & EDGE_PIPE) || c->metadata || !edge_dispatch_fits(c))
            edge_call_tell(c, EDGE_CALL, c->message, c->have);
        else if (edge_call_record(c)) edge_call_list(c, &e->piped, CALL_PIPED);
        bool large = c->have > edge_small(e);
        if (large && c->shape & EDGE_PIPE) e->passed += c->passed = c->have;
        if (!large && c->shape & EDGE_REPEATABLE) {
            edge_call_hold(c, -(int64_t)c->room - c->token_length);
            c->flags |= CALL_KEPT;
            edge_flow_release(c);
            return;
        }
    }
    edge_call_drop_request(c);
}

/* A compressed request counts as large: it stays compressed while it waits. */
static void offer(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    bool large = c->have > edge_small(e) || c->flags & CALL_PACKED;
    if (large && (e->passed >= e->config.passed_max || !edge_is_empty(&e->held))) edge_append(&e->held, &c->link);
    else pass_on(c);
}

void edge_dispatch(struct edge_call *c) {
    struct edge_connection *k = c->connection;
    if (!(c->shape & EDGE_PIPE)) pass_on(c);
    else if (c->shape & EDGE_REPEATABLE || (edge_is_empty(&k->others.waiting) && has_room(k, &k->others, 0))) offer(c);
    else wait_for_room(c, &k->others);
}

static bool has_request_room(const struct edge *e) {
    return !edge_is_empty(&e->held) && e->passed < e->config.passed_max;
}

bool edge_dispatch_is_due(const struct edge *e) {
    return has_request_room(e) || (e->has_new_room && !edge_is_empty(&e->starved));
}

void edge_dispatch_held(struct edge *e) {
    while (has_request_room(e)) {
        struct edge_call *c = EDGE_OWNER(e->held.next, struct edge_call, link);
        edge_unlink(&c->link);
        if (c->connection->gone || c->connection->closing) continue;
        pass_on(c);
        edge_call_set_timer(c);
    }
    if (!e->has_new_room) return;
    e->has_new_room = false;
    for (struct edge_link *link = e->starved.next, *next; link != &e->starved; link = next) {
        struct edge_connection *k = EDGE_OWNER(link, struct edge_connection, starved);
        next = link->next;
        if (k->gone || k->closing) edge_unlink(link);
        else edge_flow_wake(k);
    }
}

/* Pass on the calls that have room now. Returns the size that the next one needs, or 0 if none waits. */
static uint32_t resume(struct edge_connection *k, struct edge_account *a) {
    while (!edge_is_empty(&a->waiting)) {
        struct edge_call *c = EDGE_OWNER(a->waiting.next, struct edge_call, link);
        uint32_t size = a == &k->others ? k->usual : c->expected;
        if ((a->bytes || a == &k->repeats) && !has_room(k, a, size)) {
            if (a != &k->repeats || !needs_others(k, size) || !may_be_unbounded(k)) return size;
            make_unbounded(c);
        }
        edge_unlink(&c->link);
        charge(c, size);
        offer(c);
        edge_call_set_timer(c);
    }
    return 0;
}

void edge_dispatch_waiting(struct edge_connection *k) {
    struct edge *e = k->edge;
    resume(k, &k->briefs);
    resume(k, &k->others);
    if (!needs_others(k, resume(k, &k->repeats))) {
        e->has_new_room |= e->starved.next == &k->starved; /* it is the next one's turn */
        edge_unlink(&k->starved);
    } else if (!k->starved.next) {
        edge_room_starve(k);
    }
}

void edge_dispatch_finished(struct edge_call *c) {
    c->connection->edge->passed -= c->passed;
    c->passed = 0;
}

void edge_dispatch_closed(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    edge_dispatch_finished(c);
    if (c->charged) charge(c, 0);
    if (c != e->unbounded) return;
    e->unbounded = NULL;
    e->has_new_room = true;
}

/* ---- responses */

/* Charge a response that begins, unless it has no room and can be dropped. */
static bool admit(struct edge_call *c, uint32_t size) {
    struct edge_connection *k = c->connection;
    struct edge *e = k->edge;
    bool is_read = c->shape & EDGE_REPEATABLE, may_drop = c->flags & CALL_KEPT && !c->expected;
    if (!c->account) c->account = !is_read ? &k->others : size <= edge_modest(e) ? &k->briefs : &k->reads;
    if (size > c->charged && c != e->unbounded && !has_room(k, c->account, size - c->charged)) {
        if (needs_others(k, size) && may_be_unbounded(k)) make_unbounded(c);
        else if (may_drop) return false;
    }
    if (!is_read) k->usual = size > k->usual - k->usual / 8 ? size : k->usual - k->usual / 8;
    charge(c, size);
    c->queue.charged = true;
    return true;
}

bool edge_dispatch_drops(struct edge_call *c, uint32_t size, uint32_t part) {
    struct edge_connection *k = c->connection;
    if (!c->skipped) {
        if (!(c->shape & EDGE_PIPE) || c->flags & (CALL_FINISHED | CALL_ANSWERED)) return false;
        if ((size <= edge_small(k->edge) && !c->charged) || admit(c, size)) return false;
        c->skipped = c->expected = size;
        k->edge->stats.repeated++;
    }
    c->skipped -= part < c->skipped ? part : c->skipped;
    if (c->skipped || c->flags & CALL_FINISHED) return true;
    edge_call_unlist(c, &k->edge->piped, CALL_PIPED);
    c->flags &= (uint16_t)~CALL_TOLD;
    wait_for_room(c, c->account == &k->briefs ? &k->briefs : &k->repeats);
    edge_flow_wake(k);
    return true;
}
