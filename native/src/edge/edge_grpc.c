/* The input of a call: headers, then messages in gRPC's framing, then the end.
 *
 *   | 0 or 1: compressed | u32 length, big-endian | message ... | 0 or 1 | length | ...         over any DATA frames
 *
 * A unary call is reported when its one message and the end have arrived; a stream when its headers have arrived, and
 * then message by message. A call that breaks a rule is answered here, in the words of grpc-go, and is not reported.
 *
 * Flow control (edge_flow.c) keeps unfinished messages below inbound_connection_max and inbound_max. Above them, a call
 * that needs more memory ends with RESOURCE_EXHAUSTED. But above inbound_max, a connection that holds more than the
 * caller's is closed instead: unauthenticated clients can begin messages, and never end them. */
#include "edge_inside.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* ---- the table of methods */

static uint32_t hash(const char *path, size_t length) { /* FNV-1a */
    uint32_t h = 2166136261u;
    for (size_t i = 0; i < length; i++) h = (h ^ (uint8_t)path[i]) * 16777619u;
    return h;
}

bool edge_method_add(struct edge *e, const struct edge_method *m) {
    size_t length = strlen(m->path);
    if (!m->number || m->path[0] != '/' || length >= EDGE_PATH_BYTES_MAX) {
        errno = EINVAL;
        return false;
    }
    uint32_t at = hash(m->path, length) % EDGE_METHODS_MAX;
    while (e->methods[at].path) at = (at + 1) % EDGE_METHODS_MAX;
    e->methods[at].path = edge_alloc(e, length + 1);
    if (!e->methods[at].path) return false;
    memcpy(e->methods[at].path, m->path, length + 1);
    e->methods[at].length = (uint32_t)length;
    e->methods[at].number = m->number;
    e->methods[at].shape = m->shape;
    e->known[m->number] = true;
    return true;
}

static bool find_method(const struct edge *e, struct edge_call *c) {
    uint32_t at = hash(c->path, c->path_length) % EDGE_METHODS_MAX;
    for (; e->methods[at].path; at = (at + 1) % EDGE_METHODS_MAX) {
        if (e->methods[at].length != c->path_length || memcmp(e->methods[at].path, c->path, c->path_length)) continue;
        c->method = e->methods[at].number;
        c->shape = e->methods[at].shape;
        if (c->shape & EDGE_PIPE) c->queue.unread = &c->connection->unread;
        return true;
    }
    return false;
}

/* ---- begin and end of a call */

struct edge_call *edge_call_new(struct edge_connection *k, int32_t stream) {
    struct edge *e = k->edge;
    struct edge_call *c = edge_alloc(e, sizeof *c);
    if (!c) return NULL;
    memset(c, 0, sizeof *c);
    c->connection = k;
    c->stream = stream;
    c->timer.of = EDGE_TIMER_CALL;
    c->begun = e->now;
    c->queue.owned = &k->owned;
    c->next = k->calls;
    if (k->calls) k->calls->prev = c;
    k->calls = c;
    if (++k->call_count == e->config.streams_max) e->stats.over_streams_max++;
    e->stats.streams++;
    e->stats.calls++;
    edge_evict(e);
    return k->gone ? NULL : c;
}

const uint16_t edge_bounds_ms[11] = {5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000};

/* Whether the deadline may have passed for the client. Its clock started before the request arrived here, and grpcio
 * rounds the timeout up by as much as 1%. cluster/gateway/json_calls.py has the same margin. */
static bool is_due(const struct edge_call *c) {
    enum { TRANSIT_MS = 50 };
    uint64_t timeout = c->deadline > c->begun ? c->deadline - c->begun : 0;
    uint64_t margin = timeout / 50 + (timeout / 10 < TRANSIT_MS ? timeout / 10 : TRANSIT_MS);
    return c->deadline && c->connection->edge->now + margin >= c->deadline;
}

/* The status that a call counts with. What is no fault of the server must not count as one in etcd's alerts. */
static uint16_t counted_status(const struct edge_call *c, uint16_t status) {
    bool oversized = !(c->shape & EDGE_STREAM) && c->want > c->connection->edge->config.message_max;
    if (oversized && status == GRPC_RESOURCE_EXHAUSTED) return GRPC_INVALID_ARGUMENT; /* etcd does not count it at all */
    return c->waits_since && status && is_due(c) ? GRPC_CANCELLED : status;
}

void edge_call_tally(struct edge_call *c, uint16_t status) {
    struct edge *e = c->connection->edge;
    struct edge_method_stats *tally = &e->tallies[c->method];
    uint64_t ms = (c->waits_since ? c->waits_since : e->now) - c->begun;
    size_t i = 0;
    while (i < sizeof edge_bounds_ms / sizeof edge_bounds_ms[0] && ms > edge_bounds_ms[i]) i++;
    tally->ended[counted_status(c, status)]++;
    if (!c->bulk) {
        tally->lasted[i]++;
        tally->lasted_ms += ms;
    }
    if (c->span && c->method) {
        c->span->ended = edge_nanoseconds();
        edge_event(e, edge_call_id(c), EDGE_TRACED, c->method, status, 0, c->span, sizeof *c->span, NULL, 0);
    }
}

/* Count the memory of an unfinished call: the message being assembled, and the token. */
void edge_call_hold(struct edge_call *c, int64_t bytes) {
    c->connection->inbound += (uint64_t)bytes;
    c->connection->edge->stats.inbound += (uint64_t)bytes;
}

void edge_call_drop_token(struct edge_call *c) {
    edge_release(c->connection->edge, c->token);
    edge_call_hold(c, -(int64_t)c->token_length);
    c->token = NULL;
    c->token_length = 0;
}

static void drop_more(struct edge_call *c) {
    edge_release(c->connection->edge, c->more);
    edge_call_hold(c, -(int64_t)c->more_length);
    c->more = NULL;
    c->more_length = 0;
}

static void drop_message(struct edge_call *c) {
    edge_release(c->connection->edge, c->message);
    edge_call_hold(c, -(int64_t)c->room);
    c->message = NULL;
    c->have = c->want = c->room = 0;
    edge_flow_release(c);
}

void edge_call_drop_request(struct edge_call *c) {
    drop_message(c);
    edge_call_drop_token(c);
}

void edge_call_list(struct edge_call *c, struct edge_call **list, uint16_t flag) {
    c->flags |= flag;
    c->also_prev = NULL;
    c->also_next = *list;
    if (*list) (*list)->also_prev = c;
    *list = c;
    if (flag == CALL_PIPED) c->connection->edge->piped_count++;
}

void edge_call_unlist(struct edge_call *c, struct edge_call **list, uint16_t flag) {
    if (!(c->flags & flag)) return;
    c->flags &= (uint16_t)~flag;
    if (c->also_next) c->also_next->also_prev = c->also_prev;
    if (c->also_prev) c->also_prev->also_next = c->also_next;
    else *list = c->also_next;
    if (flag == CALL_PIPED) c->connection->edge->piped_count--;
}

void edge_call_drop(struct edge_call *c, uint32_t error_code) {
    struct edge_connection *k = c->connection;
    struct edge *e = k->edge;
    if (!(c->flags & CALL_FINISHED)) {
        uint16_t status = error_code == NGHTTP2_CANCEL || error_code == NGHTTP2_NO_ERROR || k->gone ? 1 : GRPC_INTERNAL;
        if (edge_call_is_pending(c))
            edge_event(e, edge_call_id(c), EDGE_CANCELLED, c->method, status, 0, NULL, 0, NULL, 0);
        edge_call_tally(c, is_due(c) ? GRPC_DEADLINE_EXCEEDED : GRPC_CANCELLED);
    }
    edge_call_unlist(c, &k->blocked_calls, CALL_BLOCKED);
    edge_call_unlist(c, &e->piped, CALL_PIPED);
    edge_timer_stop(e, &c->timer);
    drop_message(c);
    edge_dispatch_finished(c);
    if (k->unread_told && !k->gone) edge_ready(k); /* for EDGE_UNREAD */
    k->outbound -= c->queue.bytes;
    e->stats.outbound -= c->queue.bytes;
    edge_queue_drop(e, &c->queue);
    edge_call_drop_token(c);
    edge_release(e, c->path);
    drop_more(c);
    edge_release(e, c->text);
    edge_release(e, c->span);
    if (c->next) c->next->prev = c->prev;
    if (c->prev) c->prev->next = c->next;
    else k->calls = c->next;
    k->call_count--;
    e->stats.streams--;
    edge_release(e, c);
}

/* ---- the end of the headers */

/* The clock is rounded down, so a deadline has certainly passed only in the millisecond after it. */
bool edge_call_expired(const struct edge_call *c) {
    return c->deadline && c->deadline < c->connection->edge->now;
}

void edge_call_set_timer(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    uint64_t at = c->deadline ? c->deadline + (edge_call_may_apply(c) ? EDGE_WRITE_GRACE_MS : 1) : 0;
    if (!at || (c->assembly && c->assembly < at)) at = c->assembly;
    if (!at || (c->flags & CALL_FINISHED && !c->assembly)) edge_timer_stop(e, &c->timer);
    else if (!(c->timer.index && c->timer.at == at) && edge_timer_set(e, &c->timer, at)) e->failed = true;
}

void edge_call_tell(struct edge_call *c, uint8_t kind, const void *payload, size_t length) {
    c->flags |= CALL_TOLD;
    edge_event(c->connection->edge, edge_call_id(c), kind, c->method, c->metadata, c->deadline, payload, length,
               c->token, c->token_length);
}

void edge_call_begun(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    c->flags |= CALL_BEGUN;
    if (c->bad == BAD_HEADERS_TOO_LARGE) {
        edge_answer_refuse(c, c->flags & CALL_GRPC ? 200 : 431, GRPC_RESOURCE_EXHAUSTED,
                           "received metadata is over %u bytes", e->config.header_list_max);
    } else if (!(c->flags & CALL_GRPC)) {
        /* Over TLS, the edge can't know beforehand whether a connection is for gRPC, so it serves both here, as etcd
         * does. */
        if (c->connection->tls && c->path) {
            c->flags |= CALL_PLAIN;
            c->bad = 0;
            c->deadline = 0; /* the gateway's JSON handler watches the deadline and answers in JSON */
            edge_call_drop_token(c);
        } else {
            edge_answer_refuse(c, 415, 3, "invalid gRPC request content-type");
        }
    } else if (c->connection->http_only) {
        edge_answer_refuse(c, 200, GRPC_UNIMPLEMENTED,
                           "this address (--listen-client-http-urls) does not serve gRPC; use one of --listen-client-urls");
    } else if (c->request != REQUEST_POST) {
        edge_answer_refuse(c, 405, GRPC_INTERNAL, "a gRPC request's :method should be POST");
    } else if (c->bad == BAD_TIMEOUT) {
        edge_answer_refuse(c, 400, GRPC_INTERNAL, "malformed grpc-timeout");
    } else if (!find_method(e, c)) {
        c->flags |= CALL_DISCARD_INPUT;
        bool long_one = c->path_length > EDGE_PATH_BYTES_MAX;
        edge_call_tell(c, EDGE_UNKNOWN, c->path, long_one ? EDGE_PATH_BYTES_MAX : c->path_length);
    } else {
        e->tallies[c->method].started++;
        if (!(c->metadata & EDGE_BAD_VERSION)) e->versions[c->version].started[c->method]++;
        if (e->trace_per_million > 0 && !c->has_parent && random() % 1000000 < e->trace_per_million)
            edge_call_trace(c, NULL);
        if (c->deadline) edge_call_set_timer(c);
        if (c->shape & EDGE_CALLS) c->flags |= CALL_PACED;
        if (c->metadata) c->shape &= (uint8_t)~EDGE_CALLS;
        if (c->shape & EDGE_STREAM) edge_call_tell(c, EDGE_BEGUN, NULL, 0);
    }
    if (!(c->flags & CALL_PLAIN)) {
        edge_release(e, c->path);
        c->path = NULL;
        drop_more(c);
    }
    if (c->flags & (CALL_TOLD | CALL_DISCARD_INPUT)) edge_call_drop_token(c);
}

/* ---- messages */

/* Make room for `more` bytes of a message that will have `want`. */
bool edge_call_grow(struct edge_call *c, uint32_t more, uint32_t want) {
    struct edge_connection *k = c->connection;
    struct edge *e = k->edge;
    if (c->room - c->have >= more) return true;
    uint64_t room = 2 * (uint64_t)c->have > c->have + (uint64_t)more ? 2 * (uint64_t)c->have : c->have + (uint64_t)more;
    if (room < 256) room = 256;
    if (room > want) room = want;
    uint64_t added = room - c->room;
    uint8_t *message = NULL;
    if (k->inbound + added > e->config.inbound_connection_max) e->stats.over_inbound_connection_max++;
    else if (e->stats.memory + added > edge_memory_max(e)) e->stats.over_memory_max++;
    else if (edge_may_hold(k, added)) message = edge_realloc(e, c->message, room);
    if (!message) {
        edge_answer_refuse(c, 200, GRPC_RESOURCE_EXHAUSTED, "etcdserver: too many requests");
        drop_message(c);
        return false;
    }
    edge_call_hold(c, (int64_t)added);
    c->message = message;
    c->room = (uint32_t)room;
    return true;
}

/* The five bytes before a message have arrived. Returns whether the edge accepts the message. */
static bool admit(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    const uint8_t *f = c->framing;
    c->want = (uint32_t)f[1] << 24 | (uint32_t)f[2] << 16 | (uint32_t)f[3] << 8 | f[4];
    if (f[0] > 1)
        edge_answer_refuse(c, 200, GRPC_INTERNAL, "grpc: received unexpected payload format %u", f[0]);
    else if (f[0] && !c->encoding[0])
        edge_answer_refuse(c, 200, GRPC_INTERNAL, "grpc: compressed flag set with identity or empty encoding");
    else if (c->encoding[0] && strcmp(c->encoding, "gzip"))
        edge_answer_refuse(c, 200, GRPC_UNIMPLEMENTED, "grpc: Decompressor is not installed for grpc-encoding \"%s\"",
                           c->encoding);
    else if (c->want > e->config.message_max)
        edge_answer_refuse(c, 200, GRPC_RESOURCE_EXHAUSTED, "grpc: received message larger than max (%u vs. %u)",
                           c->want, e->config.message_max);
    else if (c->flags & CALL_HAS_MESSAGE)
        edge_answer_refuse(c, 200, GRPC_INTERNAL, "grpc: more than one message in a unary call");
    return !(c->flags & CALL_DISCARD_INPUT);
}

bool edge_call_unpack(struct edge_call *c) {
    if (!(c->flags & CALL_PACKED)) return true;
    c->flags &= (uint16_t)~CALL_PACKED;
    if (!edge_gzip_unpack(c)) return false;
    c->connection->edge->stats.payload_in += c->have;
    return true;
}

static void complete(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    edge_unlink(&c->link); /* it needs no more window */
    if (c->framing[0]) c->flags |= CALL_PACKED;
    else e->stats.payload_in += c->have;
    if (c->shape & EDGE_STREAM && !edge_call_unpack(c)) return;
    c->framing_have = 0;
    e->stats.messages_in++;
    e->tallies[c->method].received++;
    if (!(c->shape & EDGE_STREAM)) {
        c->flags |= CALL_HAS_MESSAGE;
        return;
    }
    if (c->shape & EDGE_GRANTED) c->flags |= CALL_UNGRANTED;
    bool is_call = c->shape & EDGE_CALLS;
    if (is_call) {
        c->unanswered++;
        if (!(c->flags & CALL_PIPED)) edge_call_list(c, &e->piped, CALL_PIPED);
    }
    if (is_call && edge_dispatch_fits(c)) edge_call_record(c);
    else edge_event(e, edge_call_id(c), EDGE_MESSAGE, c->method, 0, 0, c->message, c->have, NULL, 0);
    drop_message(c);
}

/* The input of a request that isn't gRPC. A body that is too large is read to its end, for clients that write
 * everything before they read. */
static void take_plain(struct edge_call *c, const uint8_t *data, size_t size) {
    uint32_t most = c->connection->edge->config.message_max;
    if (!c->bad && size > most - c->have) {
        c->bad = BAD_BODY_TOO_LARGE;
        drop_message(c);
    }
    if (c->bad || !edge_call_grow(c, (uint32_t)size, most)) return;
    memcpy(c->message + c->have, data, size);
    c->have += (uint32_t)size;
}

static void take(struct edge_call *c, const uint8_t *data, size_t size) {
    while (!(c->flags & CALL_DISCARD_INPUT)) {
        if (c->framing_have < EDGE_FRAMING_BYTES) {
            if (!size) return;
            c->framing[c->framing_have++] = *data++;
            size--;
            if (c->framing_have < EDGE_FRAMING_BYTES || !admit(c)) continue;
        }
        uint32_t n = c->want - c->have;
        if (n > size) n = (uint32_t)size;
        if (n && !edge_call_grow(c, n, c->want)) return;
        if (n) memcpy(c->message + c->have, data, n);
        c->have += n;
        data += n;
        size -= n;
        if (c->have < c->want) return;
        complete(c);
    }
}

void edge_call_data(struct edge_call *c, const uint8_t *data, size_t size) {
    struct edge_connection *k = c->connection;
    nghttp2_session_consume_connection(k->session, size);
    if (c->flags & CALL_DISCARD_INPUT) return;
    uint64_t messages = k->edge->stats.messages_in;
    if (c->flags & CALL_PLAIN) take_plain(c, data, size);
    else take(c, data, size);
    if (c->flags & CALL_DISCARD_INPUT) {
        drop_message(c);
        return;
    }
    bool partial = c->framing_have || c->message || c->flags & CALL_PLAIN;
    bool next = c->shape & EDGE_STREAM && k->edge->stats.messages_in != messages; /* the timed message is complete */
    if (partial == (c->assembly != 0) && !(partial && next)) return;
    c->assembly = partial ? k->edge->now + k->edge->config.assembly_ms : 0;
    edge_call_set_timer(c);
}

/* ---- the end of the input */

static void request(struct edge_call *c) {
    static const char *const names[] = {"", "POST", "GET", "HEAD", "PUT", "DELETE", "OPTIONS", "OTHER"};
    struct edge *e = c->connection->edge;
    const char *name = names[c->request];
    size_t length = strlen(name), size = length + 1 + c->path_length;
    char *line = edge_alloc(e, size + c->more_length);
    if (!line) {
        e->failed = true;
        return;
    }
    memcpy(line, name, length);
    line[length] = ' ';
    memcpy(line + length + 1, c->path, c->path_length);
    if (c->more) memcpy(line + size, c->more, c->more_length);
    c->flags |= CALL_TOLD;
    edge_event(e, edge_call_id(c), EDGE_REQUEST, 0, 0, 0, c->message, c->have, line, size + c->more_length);
    drop_more(c);
    edge_release(e, line);
}

void edge_call_half_closed(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    c->flags |= CALL_REMOTE_CLOSED;
    if (c->flags & CALL_DISCARD_INPUT) return;
    bool complete_call = false;
    c->assembly = 0;
    if (c->flags & CALL_PLAIN && c->bad)
        edge_answer_refuse(c, 413, GRPC_RESOURCE_EXHAUSTED, "the body is over %u bytes", e->config.message_max);
    else if (c->flags & CALL_PLAIN) request(c);
    else if (c->framing_have) edge_answer_refuse(c, 200, GRPC_INTERNAL, "unexpected EOF");
    else if (c->shape & EDGE_CALLS)
        edge_answer_maybe_end(c);
    else if (c->shape & EDGE_STREAM)
        edge_event(e, edge_call_id(c), EDGE_HALF_CLOSED, c->method, 0, 0, NULL, 0, NULL, 0);
    else if (!(c->flags & CALL_HAS_MESSAGE))
        edge_answer_refuse(c, 200, GRPC_INTERNAL, "grpc: no message in a unary call");
    else complete_call = true;
    if (complete_call) edge_dispatch(c);
    else edge_call_drop_request(c);
    edge_call_set_timer(c);
}

void edge_call_timer(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    if (c->assembly && !edge_call_expired(c)) {
        c->assembly = edge_flow_assembly_end(c);
        if (c->assembly > e->now) {
            edge_call_set_timer(c);
            return;
        }
        e->stats.over_assembly_ms++;
    }
    e->stats.timeouts++;
    if (edge_call_may_apply(c))
        edge_answer_refuse(c, 200, GRPC_UNAVAILABLE, "etcdserver: request timed out");
    else if (edge_call_expired(c))
        edge_answer_refuse(c, 200, GRPC_DEADLINE_EXCEEDED, "context deadline exceeded");
    else
        edge_answer_refuse(c, c->flags & CALL_PLAIN ? 408 : 200, GRPC_RESOURCE_EXHAUSTED,
                           "the message was not whole within %u ms", e->config.assembly_ms);
    drop_message(c);
}
