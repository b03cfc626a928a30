/* The input of a call: headers, then messages in gRPC's framing, then the end.
 *
 *   | 0 or 1: compressed | u32 length, big-endian | message ... | 0 or 1 | length | ...         over any DATA frames
 *
 * A unary call is reported when its one message and the end have arrived; a stream when its headers have arrived, and
 * then message by message. A call that breaks a rule is answered here, in the words of grpc-go, and is not reported.
 *
 * The flow-control window that DATA uses is returned to the connection at once. A stream's window is returned when its
 * messages are handed on, or when Python says so (EDGE_GRANTED). A message that is larger than the window gets window
 * back while it grows. So for each stream a peer can send stream_window and one message. inbound_connection_max and
 * inbound_max bound the sum. Above them, a call that needs more memory ends with RESOURCE_EXHAUSTED; if it waited for
 * memory instead, it would wait for other clients. But above inbound_max, a connection that holds more than the caller's is
 * closed instead: strangers can begin messages, and never end them. */
#include "edge_inside.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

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
    k->call_count++;
    e->stats.streams++;
    e->stats.calls++;
    edge_evict(e);
    return k->gone ? NULL : c;
}

const uint16_t edge_bounds_ms[11] = {5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000};

static uint64_t nanoseconds(void) {
    struct timespec t;
    clock_gettime(CLOCK_REALTIME, &t);
    return (uint64_t)t.tv_sec * 1000000000 + (uint64_t)t.tv_nsec;
}

void edge_call_tally(struct edge_call *c, uint16_t status) {
    struct edge *e = c->connection->edge;
    struct edge_method_stats *tally = &e->tallies[c->method];
    uint64_t ms = e->now - c->begun;
    size_t i = 0;
    while (i < sizeof edge_bounds_ms / sizeof edge_bounds_ms[0] && ms > edge_bounds_ms[i]) i++;
    tally->ended[status]++;
    tally->lasted[i]++;
    tally->lasted_ms += ms;
    if (c->span && c->method) {
        c->span->ended = nanoseconds();
        edge_event(e, edge_call_id(c), EDGE_TRACED, c->method, status, 0, c->span, sizeof *c->span, NULL, 0);
    }
}

/* Count the memory of an unfinished call: the message being assembled, and the token. */
void edge_call_hold(struct edge_call *c, int64_t bytes) {
    c->connection->inbound += (uint64_t)bytes;
    c->connection->edge->stats.inbound += (uint64_t)bytes;
}

static void drop_token(struct edge_call *c) {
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
        if (c->flags & CALL_TOLD)
            edge_event(e, edge_call_id(c), EDGE_CANCELLED, c->method, status, 0, NULL, 0, NULL, 0);
        edge_call_tally(c, status);
    }
    edge_call_unlist(c, &k->blocked_calls, CALL_BLOCKED);
    edge_call_unlist(c, &e->piped, CALL_PIPED);
    edge_timer_stop(e, &c->timer);
    drop_message(c);
    k->outbound -= c->queue.bytes;
    e->stats.outbound -= c->queue.bytes;
    edge_queue_drop(e, &c->queue);
    drop_token(c);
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

/* ---- headers */

static bool is(const uint8_t *name, const char *wanted, size_t length) {
    return !memcmp(name, wanted, length);
}

static bool keep(struct edge *e, char **to, uint32_t *length, const uint8_t *value, size_t size) {
    char *copy = edge_alloc(e, size + 1);
    if (!copy) return false;
    memcpy(copy, value, size);
    copy[size] = 0;
    edge_release(e, *to);
    *to = copy;
    *length = (uint32_t)size;
    return true;
}

static void note_token(struct edge_call *c, uint8_t which, const uint8_t *value, size_t length) {
    /* `token` takes precedence over `authorization`, and the first of each counts. */
    if (c->metadata & EDGE_TOKEN || (c->metadata & EDGE_AUTHORIZATION && which == EDGE_AUTHORIZATION)) return;
    struct edge *e = c->connection->edge;
    drop_token(c);
    if (length > EDGE_TOKEN_BYTES_MAX || c->connection->inbound + length > e->config.inbound_connection_max) {
        c->bad = BAD_HEADERS_TOO_LARGE;
    } else if (keep(e, &c->token, &c->token_length, value, length)) {
        c->metadata = (uint8_t)((c->metadata & ~(EDGE_TOKEN | EDGE_AUTHORIZATION)) | which);
        edge_call_hold(c, (int64_t)length);
    } else {
        e->failed = true;
    }
}

/* Keep a header for EDGE_REQUEST, which exists over TLS alone. gRPC clients have mostly sent their content type by now,
 * and skip this. */
static void note_more(struct edge_call *c, const uint8_t *name, size_t name_length, const uint8_t *value,
                      size_t length) {
    struct edge *e = c->connection->edge;
    size_t size = name_length + length + 2;
    if (!c->connection->tls || c->flags & CALL_GRPC) return;
    if (c->more_length + size > EDGE_MORE_BYTES_MAX || c->connection->inbound + size > e->config.inbound_connection_max) {
        c->bad = BAD_HEADERS_TOO_LARGE;
        return;
    }
    char *more = edge_realloc(e, c->more, c->more_length + size);
    if (!more) {
        e->failed = true;
        return;
    }
    c->more = more;
    more += c->more_length;
    *more++ = 0;
    memcpy(more, name, name_length);
    more[name_length] = 0;
    memcpy(more + name_length + 1, value, length);
    c->more_length += (uint32_t)size;
    edge_call_hold(c, (int64_t)size);
}

/* The first client-api-version counts. */
static void note_version(struct edge_call *c, const uint8_t *value, size_t length) {
    struct edge *e = c->connection->edge;
    uint32_t i = 2;
    if (c->version || c->metadata & EDGE_BAD_VERSION) return;
    if (!edge_utf8(value, length)) {
        c->metadata |= EDGE_BAD_VERSION;
        return;
    }
    while (i < e->version_count && (e->versions[i].length != length || memcmp(e->versions[i].text, value, length))) i++;
    if (length > EDGE_VERSION_BYTES_MAX || i == EDGE_VERSIONS_MAX) {
        i = 1;
    } else if (i == e->version_count) {
        memcpy(e->versions[i].text, value, length);
        e->versions[i].length = (uint32_t)length;
        e->version_count++;
    }
    c->version = (uint8_t)i;
}

static void trace(struct edge_call *c, const uint8_t *parent) {
    struct edge *e = c->connection->edge;
    if (c->span || !(c->span = edge_alloc(e, sizeof *c->span))) return; /* without memory, only the span is missing */
    memset(c->span, 0, sizeof *c->span);
    c->span->begun = nanoseconds();
    if (parent) memcpy(c->span->parent, parent, EDGE_TRACEPARENT_BYTES);
}

/* Two hexadecimal digits with the version, 32 and 16 that aren't all 0, and two with flags, of which 1 means that the
 * client records the call; a dash between them. An invalid one counts as none, and so does one of a later version that
 * is longer. */
static void note_parent(struct edge_call *c, const uint8_t *value, size_t length) {
    static const char zeros[] = "00000000000000000000000000000000";
    if (length != EDGE_TRACEPARENT_BYTES || is(value, "ff", 2) || is(value + 3, zeros, 32) || is(value + 36, zeros, 16))
        return;
    for (size_t i = 0; i < length; i++) {
        bool dash = i == 2 || i == 35 || i == 52;
        bool digit = (value[i] >= '0' && value[i] <= '9') || (value[i] >= 'a' && value[i] <= 'f');
        if (dash ? value[i] != '-' : !digit) return;
    }
    c->has_parent = true;
    if ((value[54] <= '9' ? value[54] - '0' : value[54] - 'a' + 10) & 1) trace(c, value);
}

/* 1 to 8 digits and a unit: H, M, S, m, u, n. Rounded up to milliseconds. The clock is read here, because the client
 * may have sent this header after `now` was cached. */
static void note_timeout(struct edge_call *c, const uint8_t *value, size_t length) {
    static const char units[] = "HMSmun";
    static const uint64_t nanoseconds[] = {3600000000000, 60000000000, 1000000000, 1000000, 1000, 1};
    uint64_t n = 0;
    c->bad = c->bad ? c->bad : BAD_TIMEOUT;
    if (length < 2 || length > 9) return;
    for (size_t i = 0; i + 1 < length; i++) {
        if (value[i] < '0' || value[i] > '9') return;
        n = 10 * n + (uint64_t)(value[i] - '0');
    }
    const char *unit = memchr(units, value[length - 1], sizeof units - 1);
    if (!unit) return;
    if (c->bad == BAD_TIMEOUT) c->bad = 0;
    uint64_t scale = nanoseconds[unit - units];
    uint64_t ms = scale >= 1000000 ? n * (scale / 1000000) : (n * scale + 999999) / 1000000;
    c->deadline = ms ? edge_milliseconds() + ms : 1; /* 1: it has passed */
}

static void note_method(struct edge_call *c, const uint8_t *value, size_t length) {
    static const char *const names[] = {"", "POST", "GET", "HEAD", "PUT", "DELETE", "OPTIONS"};
    c->request = REQUEST_OTHER;
    for (uint8_t i = REQUEST_POST; i < REQUEST_OTHER; i++)
        if (length == strlen(names[i]) && is(value, names[i], length)) c->request = i;
}

void edge_call_header(struct edge_call *c, const uint8_t *name, size_t name_length, const uint8_t *value,
                      size_t length) {
    struct edge *e = c->connection->edge;
    size_t size = name_length + length + 32;
    if (size > e->config.header_list_max - c->headers) {
        c->bad = BAD_HEADERS_TOO_LARGE;
        return;
    }
    c->headers += (uint32_t)size;
    switch (name_length) {
    case 5:
        if (is(name, ":path", 5) && !keep(e, &c->path, &c->path_length, value, length)) e->failed = true;
        else if (is(name, "token", 5)) note_token(c, EDGE_TOKEN, value, length);
        break;
    case 6:
        if (is(name, "origin", 6) && length && length <= EDGE_ORIGIN_BYTES_MAX)
            note_more(c, name, name_length, value, length);
        break;
    case 7:
        if (is(name, ":method", 7)) note_method(c, value, length);
        break;
    case 9:
        if (is(name, "hasleader", 9) && length == 4 && is(value, "true", 4)) c->metadata |= EDGE_HAS_LEADER;
        break;
    case 11:
        if (e->trace_per_million >= 0 && is(name, "traceparent", 11)) note_parent(c, value, length);
        break;
    case 12:
        if (is(name, "grpc-timeout", 12)) {
            note_timeout(c, value, length);
            note_more(c, name, name_length, value, length);
        } else if (is(name, "content-type", 12) && length >= 16 && is(value, "application/grpc", 16) &&
                 (length == 16 || value[16] == '+' || value[16] == ';'))
            c->flags |= CALL_GRPC;
        break;
    case 19:
        if (is(name, "grpc-metadata-token", 19)) note_more(c, name, name_length, value, length);
        break;
    case 23:
        if (is(name, "grpc-metadata-hasleader", 23)) note_more(c, name, name_length, value, length);
        break;
    case 27:
        if (is(name, "grpc-metadata-authorization", 27)) note_more(c, name, name_length, value, length);
        break;
    case 18:
        if (is(name, "client-api-version", 18)) note_version(c, value, length);
        else if (is(name, "grpcgateway-accept", 18)) c->metadata |= EDGE_PROXIED;
        break;
    case 13:
        if (is(name, "authorization", 13)) {
            note_token(c, EDGE_AUTHORIZATION, value, length);
            note_more(c, name, name_length, value, length);
        } else if (is(name, "grpc-encoding", 13) && !(length == 8 && is(value, "identity", 8))) {
            if (length >= sizeof c->encoding) length = sizeof c->encoding - 1;
            memcpy(c->encoding, value, length);
        }
        break;
    }
}

/* The clock is rounded down, so a deadline has certainly passed only in the millisecond after it. */
static bool expired(const struct edge_call *c) {
    return c->deadline && c->deadline < c->connection->edge->now;
}

static void set_timer(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    uint64_t at = c->deadline ? c->deadline + (edge_call_may_apply(c) ? EDGE_WRITE_GRACE_MS : 1) : 0;
    if (!at || (c->assembly && c->assembly < at)) at = c->assembly;
    if (!at) edge_timer_stop(e, &c->timer);
    else if (!(c->timer.index && c->timer.at == at) && edge_timer_set(e, &c->timer, at)) e->failed = true;
}

static void tell_begun(struct edge_call *c, uint8_t kind, const void *payload, size_t length) {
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
            drop_token(c);
        } else {
            edge_answer_refuse(c, 415, 3, "invalid gRPC request content-type");
        }
    } else if (c->request != REQUEST_POST) {
        edge_answer_refuse(c, 405, GRPC_INTERNAL, "a gRPC request's :method should be POST");
    } else if (c->bad == BAD_TIMEOUT) {
        edge_answer_refuse(c, 400, GRPC_INTERNAL, "malformed grpc-timeout");
    } else if (!find_method(e, c)) {
        c->flags |= CALL_DISCARD_INPUT;
        bool long_one = c->path_length > EDGE_PATH_BYTES_MAX;
        tell_begun(c, EDGE_UNKNOWN, c->path, long_one ? EDGE_PATH_BYTES_MAX : c->path_length);
    } else {
        e->tallies[c->method].started++;
        if (!(c->metadata & EDGE_BAD_VERSION)) e->versions[c->version].started[c->method]++;
        if (e->trace_per_million > 0 && !c->has_parent && random() % 1000000 < e->trace_per_million) trace(c, NULL);
        if (c->deadline) set_timer(c);
        if (c->metadata) c->shape &= (uint8_t)~EDGE_CALLS;
        if (c->shape & EDGE_STREAM) tell_begun(c, EDGE_BEGUN, NULL, 0);
    }
    if (!(c->flags & CALL_PLAIN)) {
        edge_release(e, c->path);
        c->path = NULL;
        drop_more(c);
    }
    if (c->flags & (CALL_TOLD | CALL_DISCARD_INPUT)) drop_token(c);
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
    if (k->inbound + added <= e->config.inbound_connection_max && e->stats.memory + added <= e->config.memory_max &&
        edge_may_hold(k, added))
        message = edge_realloc(e, c->message, room);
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
    if (c->flags & CALL_DISCARD_INPUT) return false;
    if ((uint64_t)c->want + EDGE_FRAMING_BYTES > e->config.stream_window / 2) c->flags |= CALL_GREW;
    return true;
}

/* Whether the batch `calls` takes its message. One read can complete many large messages, and the others become
 * events. */
static bool fits(const struct edge_call *c) {
    const struct edge *e = c->connection->edge;
    return !c->connection->unidentified && e->calls.size < e->config.batch_bytes &&
           e->call_count < e->config.batch_records;
}

static void complete(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    if (c->framing[0] && !edge_gzip_unpack(c)) return;
    c->framing_have = 0;
    c->flags &= (uint16_t)~CALL_GREW;
    e->stats.messages_in++;
    e->stats.payload_in += c->have;
    e->tallies[c->method].received++;
    if (!(c->shape & EDGE_STREAM)) {
        c->flags |= CALL_HAS_MESSAGE;
        return;
    }
    bool is_call = c->shape & EDGE_CALLS;
    if (is_call) {
        c->unanswered++;
        if (!(c->flags & CALL_PIPED)) edge_call_list(c, &e->piped, CALL_PIPED);
    }
    if (is_call && fits(c)) edge_call_record(c);
    else edge_event(e, edge_call_id(c), EDGE_MESSAGE, c->method, 0, 0, c->message, c->have, NULL, 0);
    drop_message(c);
}

/* The input of a request that isn't gRPC. A body that is too large is read to its end, for clients that write
 * everything before they read. */
static void take_plain(struct edge_call *c, const uint8_t *data, size_t size) {
    c->flags |= CALL_GREW;
    if (!c->bad && size > c->connection->edge->config.message_max - c->have) {
        c->bad = BAD_BODY_TOO_LARGE;
        drop_message(c);
    }
    if (c->bad || !edge_call_grow(c, (uint32_t)size, UINT32_MAX)) return;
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
    c->owed += (uint32_t)size;
    if (c->flags & CALL_PLAIN) take_plain(c, data, size);
    else take(c, data, size);
    if (c->flags & CALL_DISCARD_INPUT) {
        drop_message(c);
        return;
    }
    if (c->flags & CALL_GREW || (c->shape & (EDGE_STREAM | EDGE_GRANTED)) == EDGE_STREAM) edge_call_grant(c);
    bool partial = c->framing_have || c->message || c->flags & CALL_PLAIN;
    bool next = c->shape & EDGE_STREAM && k->edge->stats.messages_in != messages; /* the timed message is complete */
    if (partial == (c->assembly != 0) && !(partial && next)) return;
    c->assembly = partial ? k->edge->now + k->edge->config.assembly_ms : 0;
    set_timer(c);
}

void edge_call_grant(struct edge_call *c) {
    if (!c->owed || c->flags & CALL_REMOTE_CLOSED) return;
    nghttp2_session_consume_stream(c->connection->session, c->stream, c->owed);
    c->owed = 0;
    edge_ready(c->connection);
}

/* ---- the end of the input */

static void dispatch(struct edge_call *c) {
    if (expired(c)) edge_call_timer(c);
    else if (!(c->shape & EDGE_PIPE) || c->metadata || !fits(c)) tell_begun(c, EDGE_CALL, c->message, c->have);
    else if (edge_call_record(c)) edge_call_list(c, &c->connection->edge->piped, CALL_PIPED);
}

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
    else dispatch(c);
    drop_message(c);
    drop_token(c);
    c->assembly = 0;
    if (!(c->flags & CALL_FINISHED)) set_timer(c);
}

void edge_call_timer(struct edge_call *c) {
    struct edge *e = c->connection->edge;
    e->stats.timeouts++;
    if (edge_call_may_apply(c))
        edge_answer_refuse(c, 200, GRPC_UNAVAILABLE, "etcdserver: request timed out");
    else if (expired(c))
        edge_answer_refuse(c, 200, GRPC_DEADLINE_EXCEEDED, "context deadline exceeded");
    else
        edge_answer_refuse(c, c->flags & CALL_PLAIN ? 408 : 200, GRPC_RESOURCE_EXHAUSTED,
                           "the message was not whole within %u ms", e->config.assembly_ms);
    drop_message(c);
}
