/* Writing: frames are gathered in one buffer for all connections, and what a socket doesn't take is kept.
 *
 *   answers ---> edge_ready() ---> edge_flush(): the scratch buffer ---> socket
 *                                                      +---> `out`, until epoll says that there is room
 *
 * This file also enforces memory_max. A connection pays for its answers; a shared payload counts once. */
#include "edge_inside.h"

#include <errno.h>
#include <string.h>
#include <sys/socket.h>

void edge_ready(struct edge_connection *k) {
    if (k->ready) return;
    k->ready = true;
    k->ready_next = k->edge->ready;
    k->edge->ready = k;
}

/* Write as many of the bytes as possible. Returns how many, or -1 if the connection is lost. */
static int64_t write_some(struct edge_connection *k, const uint8_t *bytes, size_t size) {
    int64_t n;
    do n = k->tls ? edge_tls_write(k, bytes, size) : send(k->socket, bytes, size, MSG_NOSIGNAL);
    while (n < 0 && errno == EINTR);
    if (n < 0 && errno == EAGAIN) return 0;
    if (n < 0) {
        edge_lose(k, k->closing ? k->reason : EDGE_BY_PEER);
        return -1;
    }
    k->edge->stats.bytes_out += (uint64_t)n;
    if (k->closing) edge_connection_await_reader(k);
    return n;
}

/* Write `out`. Returns true if nothing is left. */
static bool write_rest(struct edge_connection *k) {
    while (k->out) {
        int64_t n = write_some(k, k->out + k->out_at, k->out_size - k->out_at);
        if (n <= 0) return false;
        k->out_at += (uint32_t)n;
        if (k->out_at < k->out_size) continue;
        edge_release(k->edge, k->out);
        k->out = NULL;
    }
    return true;
}

/* Write the scratch buffer, and keep what the socket doesn't take. Returns true if it took everything. */
static bool write_scratch(struct edge_connection *k) {
    struct edge *e = k->edge;
    size_t at = 0;
    while (at < e->scratch_used) {
        int64_t n = write_some(k, e->scratch + at, e->scratch_used - at);
        if (n < 0) return false;
        if (n == 0) break;
        at += (size_t)n;
    }
    if (at == e->scratch_used) return true;
    k->out_size = (uint32_t)(e->scratch_used - at);
    k->out_at = 0;
    k->out = edge_alloc(e, k->out_size);
    if (k->out) memcpy(k->out, e->scratch + at, k->out_size);
    else edge_lose(k, EDGE_BY_US);
    return false;
}

static void fill(struct edge_connection *k) {
    struct edge *e = k->edge;
    e->scratch_used = 0;
    if (k->session) {
        edge_http2_fill(k);
    } else {
        e->scratch_used = k->queue.bytes < EDGE_SCRATCH_BYTES ? k->queue.bytes : EDGE_SCRATCH_BYTES;
        edge_queue_copy(e, &k->queue, e->scratch, e->scratch_used);
        k->outbound -= e->scratch_used;
        e->stats.outbound -= e->scratch_used;
    }
}

/* Everything is written. Close the connection if it was waiting for that. */
static void finish_writing(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (k->shut && !k->call_count) edge_connection_close(k, EDGE_BY_US);
    else if (k->session && !k->closing && edge_http2_over(k))
        edge_connection_close(k, k->peer_left ? EDGE_BY_PEER : EDGE_BAD_PROTOCOL);
    if (!k->closing || k->lingering) return;
    if (k->ended) {
        edge_lose(k, k->reason);
        return;
    }
    k->lingering = true;
    if (k->tls) SSL_shutdown(k->tls);
    shutdown(k->socket, SHUT_WR);
    if (edge_timer_set(e, &k->timer, e->now + EDGE_LINGER_MS)) e->failed = true;
}

/* The connection could carry more, so only the windows of their streams hold its responses back. */
static bool is_withheld(struct edge_connection *k) {
    return k->unread && k->session && !k->out && !k->more && nghttp2_session_get_remote_window_size(k->session) > 0;
}

static void tell_unread(struct edge_connection *k) {
    uint64_t change = k->unread > k->unread_told ? k->unread - k->unread_told : k->unread_told - k->unread;
    if (!k->unread || change >= k->edge->config.outbound_high) k->unread_told = k->unread;
    else change = 0;
    bool withheld = k->unread_told && is_withheld(k);
    if (!change && withheld == k->withheld_told) return;
    k->withheld_told = withheld;
    uint64_t report = k->unread_told | (uint64_t)withheld << 63;
    uint8_t bytes[8];
    for (int i = 0; i < 8; i++) bytes[i] = (uint8_t)(report >> 8 * i);
    edge_event(k->edge, edge_connection_id(k), EDGE_UNREAD, 0, 0, 0, bytes, sizeof bytes, NULL, 0);
}

static void write_all(struct edge_connection *k) {
    struct edge *e = k->edge;
    k->more = false;
    for (int i = 0; !k->gone && write_rest(k); i++) {
        if (i == EDGE_WRITES_MAX) {
            k->more = true; /* epoll reports it again at once, after the others */
            break;
        }
        fill(k);
        if (!e->scratch_used) finish_writing(k);
        if (!e->scratch_used || k->gone || !write_scratch(k)) break;
    }
    if (k->gone) return;
    edge_answer_written(k);
    tell_unread(k);
    if (k->mode == MODE_HTTP1 && k->blocked != edge_is_long(e, k->blocked ? 2 * k->outbound : k->outbound)) {
        k->blocked = !k->blocked;
        edge_event(e, edge_connection_id(k), k->blocked ? EDGE_BLOCKED : EDGE_WRITABLE, 0, 0, 0, NULL, 0, NULL, 0);
    }
    edge_interest(k);
}

void edge_flush(struct edge *e) {
    while (e->ready) {
        struct edge_connection *k = e->ready;
        e->ready = k->ready_next;
        if (!k->gone && k->mode > MODE_HANDSHAKE) write_all(k);
        k->ready = false; /* only now, so that it can't enter the list again while it writes */
    }
}

/* ---- the memory of answers */

static uint64_t holds(const struct edge_connection *k) {
    return k->owned + k->inbound + (uint64_t)k->call_count * EDGE_CALL_BYTES;
}

bool edge_is_long(const struct edge *e, uint64_t queued) {
    return queued && (queued >= e->config.outbound_high || queued + e->streamed >= e->config.outbound_max);
}

/* Close one connection at a time, because its memory is free only after edge_reap(). */
void edge_drop(struct edge_connection *k) {
    k->edge->evicting = true;
    k->edge->stats.floods++;
    k->edge->stats.dropped++;
    edge_lose(k, EDGE_TOO_MUCH); /* no GOAWAY: a client that reads nothing would not read it either */
}

void edge_evict(struct edge *e) {
    struct edge_connection *most = NULL;
    if (e->stats.memory <= edge_memory_max(e) || e->evicting) return;
    e->stats.over_memory_max++;
    for (struct edge_connection *k = e->connections; k; k = k->next)
        if (!k->gone && (!most || holds(k) > holds(most))) most = k;
    if (most) edge_drop(most);
}

bool edge_may_hold(struct edge_connection *k, uint64_t added) {
    struct edge *e = k->edge;
    struct edge_connection *most = k;
    if (e->stats.inbound + added <= e->config.inbound_max || e->evicting) return true;
    e->stats.over_inbound_max++;
    for (struct edge_connection *other = e->connections; other; other = other->next)
        if (!other->gone && other->inbound > most->inbound + added) most = other;
    if (most != k) edge_drop(most);
    return most != k;
}

void edge_count_outbound(struct edge_connection *k, uint64_t added) {
    k->outbound += added;
    k->edge->stats.outbound += added;
}

void edge_connection_write(struct edge_connection *k, const uint8_t *bytes, uint32_t size) {
    struct edge *e = k->edge;
    if (!size) return;
    uint32_t cost = edge_queue_add(e, &k->queue, NULL, bytes, size, NULL, true, NULL, 0);
    if (!cost) {
        edge_lose(k, EDGE_BY_US);
        return;
    }
    edge_count_outbound(k, size);
    edge_ready(k);
    edge_evict(e);
}
