/* Flow control of requests: clients that send more than the edge should hold are slowed down.
 *
 * A connection. Its HTTP/2 window is returned at once, because a client may spend all of it on messages that it then
 * cannot finish. The limit is in the windows of the streams. They begin wide (stream_window), so that a large message
 * takes one round trip. When the connection holds an eighth of inbound_connection_max, a SETTINGS frame narrows all of
 * them to stream_window_min. Small messages always get window. A larger one that lacks window waits in a queue:
 *
 *   waiting --(a quarter of inbound_connection_max has room for it)--> reserved: window for all of it --> passed on
 *
 * A connection can always reserve one message, and that message depends on no other. So there is no deadlock. The
 * connection holds at most
 *
 *   2 * (inbound_connection_max / 8 + connection_window + streams * stream_window_min) + the reserved messages
 *
 * where 2 is for buffers that grow by doubling.
 *
 * All connections. Windows that were given cannot be taken back. So above half of inbound_max, a connection that holds
 * more than a small message is throttled: its socket is not read. The first throttled one is favoured: it is read until
 * it has passed a message on and holds no more than before. Favoured clients may be slow, or never finish. While little
 * arrives from them, each tick favours twice as many more as the tick before.
 *
 * Only a client that ignores its windows or leaves messages unfinished should reach the limits themselves
 * (edge_call_grow). */
#include "edge_inside.h"

enum {
    TICK_MS = 100,
    FAVOUR_MS = 1000 /* after so long, a favour ends with the next message, so that a busy connection starves no other */
};

static bool is_scarce(const struct edge *e) {
    return e->stats.inbound > e->config.inbound_max / 2;
}

static bool holds_much(const struct edge_connection *k) {
    return k->inbound > edge_small(k->edge);
}

static bool is_narrow(const struct edge_connection *k) {
    return k->window != k->edge->config.stream_window;
}

void edge_flow_wake(struct edge_connection *k) {
    if (!k->due.next) edge_append(&k->edge->due, &k->due);
}

/* ---- the window of a stream */

/* What the client may send once it has read all of our frames. Negative if narrowing took more than was left. nghttp2
 * counts with the last setting that the client has acknowledged. */
static int64_t window_of(const struct edge_call *c) {
    nghttp2_session *session = c->connection->session;
    return (int64_t)nghttp2_session_get_stream_effective_local_window_size(session, c->stream) -
           nghttp2_session_get_stream_effective_recv_data_length(session, c->stream) -
           nghttp2_session_get_local_settings(session, NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE) + c->connection->window;
}

/* The size of the message that is being assembled; 0 if it is unknown or none. A request that isn't gRPC may have any. */
static uint32_t size_of(const struct edge_call *c) {
    if (c->flags & CALL_PLAIN) return c->bad ? 0 : c->connection->edge->config.message_max;
    return c->framing_have == EDGE_FRAMING_BYTES ? c->want : 0;
}

/* Give a stream the window that it may have, or queue it for a reservation. */
static void replenish(struct edge_call *c) {
    struct edge_connection *k = c->connection;
    if (c->flags & (CALL_REMOTE_CLOSED | CALL_DISCARD_INPUT) || c->link.next) return;
    uint32_t size = size_of(c);
    int64_t window = window_of(c), rest = size ? size - c->have : 0;
    if (size > k->edge->config.stream_window_min && !c->reserved) {
        if (window >= (c->flags & CALL_PLAIN ? k->window / 2 : rest)) return;
        edge_append(&k->waiting, &c->link);
        edge_flow_wake(k);
        return;
    }
    int64_t spare = c->flags & CALL_UNGRANTED ? 0 : k->window, more = rest + spare - window;
    if (more <= spare / 2) return;
    if (more > INT32_MAX || nghttp2_submit_window_update(k->session, NGHTTP2_FLAG_NONE, c->stream, (int32_t)more))
        edge_lose(k, EDGE_BY_US);
    edge_ready(k);
}

static void set_windows(struct edge_connection *k, uint32_t window) {
    const nghttp2_settings_entry setting = {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, window};
    k->window = window;
    if (nghttp2_submit_settings(k->session, NGHTTP2_FLAG_NONE, &setting, 1)) edge_lose(k, EDGE_BY_US);
    edge_ready(k);
    for (struct edge_call *c = k->calls; c; c = c->next) replenish(c);
}

void edge_flow_received(struct edge_call *c) {
    struct edge_connection *k = c->connection;
    const struct edge *e = k->edge;
    if (holds_much(k) && !is_narrow(k) && (k->inbound > e->config.inbound_connection_max / 8 || is_scarce(e)))
        set_windows(k, e->config.stream_window_min);
    replenish(c);
}

void edge_flow_grant(struct edge_call *c) {
    c->flags &= (uint16_t)~CALL_UNGRANTED;
    replenish(c);
}

void edge_flow_release(struct edge_call *c) {
    struct edge_connection *k = c->connection;
    if (!c->link.next && !c->reserved && !is_narrow(k) && !k->favoured_at) return;
    edge_unlink(&c->link);
    k->reserved -= c->reserved;
    c->reserved = 0;
    k->released = true;
    edge_flow_wake(k);
}

static void reserve(struct edge_connection *k) {
    struct edge *e = k->edge;
    uint64_t room = is_scarce(e) ? 0 : e->config.inbound_connection_max / 4;
    while (!edge_is_empty(&k->waiting)) {
        struct edge_call *c = EDGE_OWNER(k->waiting.next, struct edge_call, link);
        if (k->reserved && k->reserved + size_of(c) > room) return;
        edge_unlink(&c->link);
        k->reserved += c->reserved = size_of(c);
        if (c->assembly) c->assembly = e->now + e->config.assembly_ms;
        replenish(c);
    }
}

uint64_t edge_flow_assembly_end(const struct edge_call *c) {
    const struct edge_connection *k = c->connection;
    uint64_t end = (c->link.next || k->throttled.next ? k->edge->now : k->resumed_at) + k->edge->config.assembly_ms;
    return end > c->assembly ? end : c->assembly;
}

/* ---- throttling of sockets */

size_t edge_flow_read_size(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (!is_scarce(e) || k->favoured_at || k->closing || k->mode == MODE_HTTP1) return EDGE_READ_BYTES;
    /* A TLS record is read whole, because epoll does not report what OpenSSL has buffered. */
    if (!holds_much(k)) return k->tls || edge_small(e) > EDGE_READ_BYTES ? EDGE_READ_BYTES : edge_small(e);
    edge_append(&e->throttled, &k->throttled);
    return 0;
}

static struct edge_connection *resume_first(struct edge *e) {
    struct edge_connection *k = EDGE_OWNER(e->throttled.next, struct edge_connection, throttled);
    edge_unlink(&k->throttled);
    k->resumed_at = e->now;
    edge_interest(k);
    return k;
}

static void favour_first(struct edge *e) {
    struct edge_connection *k = resume_first(e);
    k->favoured_at = e->now;
    k->favoured_inbound = k->inbound;
    e->favoured++;
}

static void end_favour(struct edge_connection *k) {
    if (k->favoured_at) k->edge->favoured--;
    k->favoured_at = 0;
}

void edge_flow_tick(struct edge *e) {
    bool stalled = e->favoured_bytes < e->config.message_max / 8 && edge_is_empty(&e->held);
    e->favoured_bytes = 0;
    e->favour_step = !stalled ? 0 : e->favour_step ? 2 * e->favour_step : 1;
    for (uint32_t i = 0; i < e->favour_step && !edge_is_empty(&e->throttled); i++) favour_first(e);
    if (edge_is_empty(&e->throttled)) e->favour_step = 0;
}

/* ---- a turn */

static void serve(struct edge_connection *k) {
    struct edge *e = k->edge;
    reserve(k);
    bool relaxed = !holds_much(k) || (k->inbound <= e->config.inbound_connection_max / 16 && !is_scarce(e));
    if (is_narrow(k) && relaxed && edge_is_empty(&k->waiting)) set_windows(k, e->config.stream_window);
    if (k->released && (k->inbound <= k->favoured_inbound || e->now >= k->favoured_at + FAVOUR_MS)) end_favour(k);
    k->released = false;
}

bool edge_flow_is_due(const struct edge *e) {
    return !edge_is_empty(&e->due) || edge_dispatch_is_due(e);
}

void edge_flow_turn(struct edge *e) {
    while (edge_flow_is_due(e)) {
        edge_dispatch_held(e);
        if (edge_is_empty(&e->due)) break;
        struct edge_connection *k = EDGE_OWNER(e->due.next, struct edge_connection, due);
        edge_unlink(&k->due);
        if (!k->gone && !k->closing) serve(k);
    }
    while (!edge_is_empty(&e->throttled) && e->stats.inbound <= e->config.inbound_max / 8 * 3) resume_first(e);
    if (edge_is_empty(&e->throttled)) return;
    if (!e->favoured) favour_first(e);
    if (!e->flow_timer.index && edge_timer_set(e, &e->flow_timer, e->now + TICK_MS)) e->failed = true;
}

void edge_flow_begin(struct edge_connection *k) {
    k->window = k->edge->config.stream_window;
    edge_list_init(&k->waiting);
    edge_list_init(&k->held_calls);
}

void edge_flow_end(struct edge_connection *k) {
    edge_unlink(&k->due);
    edge_unlink(&k->throttled);
    edge_unlink(&k->turn);
    end_favour(k);
}
