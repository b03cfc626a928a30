/* When a complete unary call is passed on. Small calls go at once.
 *
 * The processes behind the edge hold a request until they respond. So large ones without a response share passed_max: a
 * connection may pass one more on while it has less than is free. The others wait, and their connections take turns. A
 * waiting request still counts for its connection, whose client is slowed (edge_flow.c).
 *
 * Waiting calls are passed on only within edge_poll(). So none gets into the batch between edge_fail() and the
 * EDGE_IDENTIFY records that follow it. */
#include "edge_inside.h"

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
        if (c->have > edge_small(e) && c->shape & EDGE_PIPE) {
            e->passed += c->passed = c->have;
            c->connection->passed_bytes += c->passed;
        }
    }
    edge_call_drop_request(c);
}

static bool has_room(const struct edge_connection *k) {
    return k->passed_bytes + k->edge->passed < k->edge->config.passed_max;
}

static void await_turn(struct edge_connection *k) {
    if (!k->turn.next && !edge_is_empty(&k->held_calls)) edge_append(&k->edge->held, &k->turn);
}

/* A compressed request counts as large: it stays compressed while it waits. */
void edge_dispatch(struct edge_call *c) {
    struct edge_connection *k = c->connection;
    bool large = c->shape & EDGE_PIPE && (c->have > edge_small(k->edge) || c->flags & CALL_PACKED);
    if (!large || (has_room(k) && edge_is_empty(&k->held_calls) && edge_is_empty(&k->edge->held))) {
        pass_on(c);
        return;
    }
    edge_append(&k->held_calls, &c->link);
    await_turn(k);
}

bool edge_dispatch_is_due(const struct edge *e) {
    return !edge_is_empty(&e->held) && e->passed < e->config.passed_max;
}

/* A connection without room has calls without a response, and awaits its next turn when one of them ends. */
void edge_dispatch_held(struct edge *e) {
    while (edge_dispatch_is_due(e)) {
        struct edge_connection *k = EDGE_OWNER(e->held.next, struct edge_connection, turn);
        edge_unlink(&k->turn);
        if (k->gone || k->closing || edge_is_empty(&k->held_calls) || !has_room(k)) continue;
        struct edge_call *c = EDGE_OWNER(k->held_calls.next, struct edge_call, link);
        edge_unlink(&c->link);
        pass_on(c);
        edge_call_set_timer(c);
        await_turn(k);
    }
}

void edge_dispatch_finished(struct edge_call *c) {
    struct edge_connection *k = c->connection;
    if (!c->passed) return;
    k->edge->passed -= c->passed;
    k->passed_bytes -= c->passed;
    c->passed = 0;
    await_turn(k);
}
