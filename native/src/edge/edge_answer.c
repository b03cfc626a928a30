/* The output of a call: messages, trailers, errors.
 *
 *   answered        HEADERS :status 200
 *   a message       a piece in the call's queue; nghttp2 asks for its bytes when the windows are open
 *   the end         the status, as trailers after the last piece; or alone, if there was no message
 *
 * Only this file decides what is sent in which state. An answer to a call that already has its status is dropped. */
#include "edge_inside.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define NAME(name, value, length) \
    {(uint8_t *)(name), (uint8_t *)(value), sizeof(name) - 1, (length), \
     NGHTTP2_NV_FLAG_NO_COPY_NAME}
#define FIXED(name, value) \
    {(uint8_t *)(name), (uint8_t *)(value), sizeof(name) - 1, sizeof(value) - 1, \
     NGHTTP2_NV_FLAG_NO_COPY_NAME | NGHTTP2_NV_FLAG_NO_COPY_VALUE}

/* ---- pieces */

struct edge_shared *edge_shared_new(struct edge *e, const uint8_t *bytes, size_t size) {
    struct edge_shared *s = edge_alloc(e, sizeof *s + size);
    if (!s) return NULL;
    s->serial = ++e->serial;
    s->references = 1;
    s->length = (uint32_t)size;
    e->streamed += size;
    if (size) memcpy(s->bytes, bytes, size);
    return s;
}

void edge_shared_let(struct edge *e, struct edge_shared *s) {
    if (s->references == 1) e->streamed -= s->length;
    if (--s->references == 0) edge_release(e, s);
}

/* Count the memory of a piece, or with `sign` -1 release it. A shared payload counts in edge.streamed by itself. */
static void count_piece(struct edge *e, struct edge_queue *q, const struct edge_piece *p, int64_t sign) {
    *q->owned += (uint64_t)(sign * p->cost);
    *(q->unread ? q->unread : &e->streamed) += (uint64_t)sign * (sizeof *p + (p->shared ? 0 : p->body));
}

uint32_t edge_queue_add(struct edge *e, struct edge_queue *q, const uint8_t *framing, const uint8_t *body,
                        uint32_t length, struct edge_shared *shared, bool charged, const uint8_t *suffix,
                        uint8_t suffix_length) {
    struct edge_piece *p = edge_alloc(e, sizeof *p + (shared ? 0 : length));
    if (!p) return 0;
    p->next = NULL;
    p->shared = shared;
    p->body = shared ? shared->length : length;
    p->sent = 0;
    p->cost = (uint32_t)sizeof *p + (charged ? p->body : 0);
    count_piece(e, q, p, 1);
    p->head = framing ? EDGE_FRAMING_BYTES : 0;
    p->suffix = suffix_length;
    if (framing) memcpy(p->framing, framing, EDGE_FRAMING_BYTES);
    if (suffix_length) memcpy(p->suffix_bytes, suffix, suffix_length);
    if (shared) shared->references++;
    else if (length) memcpy(p->bytes, body, length);
    if (!q->first) q->last = &q->first;
    *q->last = p;
    q->last = &p->next;
    q->bytes += p->head + (uint64_t)p->body + p->suffix;
    return p->cost;
}

static void remove_first(struct edge *e, struct edge_queue *q) {
    struct edge_piece *p = q->first;
    q->first = p->next;
    count_piece(e, q, p, -1);
    if (p->shared) edge_shared_let(e, p->shared);
    edge_release(e, p);
}

void edge_queue_drop(struct edge *e, struct edge_queue *q) {
    while (q->first) remove_first(e, q);
    q->bytes = 0;
}

/* Copy the part of [from, from + part) that lies at and after p->sent. Returns false when `size` is used up. */
static bool copy_part(struct edge_piece *p, uint32_t from, const uint8_t *part, uint32_t length, uint8_t **to,
                      size_t *size) {
    if (p->sent >= from + length) return true;
    uint32_t skip = p->sent - from, take = length - skip;
    if (take > *size) take = (uint32_t)*size;
    memcpy(*to, part + skip, take);
    *to += take;
    *size -= take;
    p->sent += take;
    return p->sent == from + length;
}

/* Take the next `size` bytes out of the queue, which has as many. */
void edge_queue_copy(struct edge *e, struct edge_queue *q, uint8_t *to, size_t size) {
    q->bytes -= size;
    while (q->first) {
        struct edge_piece *p = q->first;
        const uint8_t *body = p->shared ? p->shared->bytes : p->bytes;
        if (!copy_part(p, 0, p->framing, p->head, &to, &size) || !copy_part(p, p->head, body, p->body, &to, &size) ||
            !copy_part(p, p->head + p->body, p->suffix_bytes, p->suffix, &to, &size))
            return;
        remove_first(e, q);
    }
}

/* ---- back-pressure */

static bool is_long(const struct edge_call *c) {
    const struct edge_connection *k = c->connection;
    return edge_is_long(k->edge, c->queue.bytes) ||
           (c->queue.bytes && k->outbound >= k->edge->config.outbound_connection_high);
}

/* After a message was queued. EDGE_BLOCKED is reported only if the queue is still long after the next write. */
static void measure(struct edge_call *c) {
    struct edge_connection *k = c->connection;
    edge_evict(k->edge);
    if (k->gone || c->shape & EDGE_PIPE) return;
    if (c->flags & CALL_PACED && c->queue.bytes >= k->edge->config.outbound_high) c->flags |= CALL_UNGRANTED;
    if (c->flags & (CALL_BLOCKED | CALL_FINISHED) || !(c->flags & CALL_TOLD) || c->shape & EDGE_CALLS) return;
    if (is_long(c)) edge_call_list(c, &k->blocked_calls, CALL_BLOCKED);
}

static void go_on(struct edge_call *c) {
    edge_call_unlist(c, &c->connection->blocked_calls, CALL_BLOCKED);
    if (c->flags & CALL_BLOCKED_TOLD)
        edge_event(c->connection->edge, edge_call_id(c), EDGE_WRITABLE, c->method, 0, 0, NULL, 0, NULL, 0);
    c->flags &= (uint16_t)~CALL_BLOCKED_TOLD;
}

/* A call whose own queue is empty unblocks by itself (edge_answer_read), whatever the others hold, because a client that
 * doesn't read some of its streams must not stop the rest. */
void edge_answer_written(struct edge_connection *k) {
    struct edge *e = k->edge;
    bool has_room = k->outbound <= e->config.outbound_connection_high / 2;
    for (struct edge_call *c = k->blocked_calls, *next; c; c = next) {
        next = c->also_next;
        if (c->flags & CALL_BLOCKED_TOLD) {
            if (!has_room) return; /* those that were not reported are first in the list */
            if (!edge_is_long(e, 2 * c->queue.bytes)) go_on(c);
        } else if (is_long(c)) {
            c->flags |= CALL_BLOCKED_TOLD;
            edge_event(e, edge_call_id(c), EDGE_BLOCKED, c->method, 0, 0, NULL, 0, NULL, 0);
        } else {
            go_on(c);
        }
    }
}

/* ---- headers and trailers */

/* Encode the text by gRPC's rule: printable ASCII but '%' as it is, everything else as %XX. */
static size_t percent_encode(char *to, const char *text, size_t length) {
    static const char digits[] = "0123456789ABCDEF";
    size_t n = 0;
    for (size_t i = 0; i < length; i++) {
        unsigned char byte = (unsigned char)text[i];
        if (byte >= 0x20 && byte <= 0x7e && byte != '%') {
            to[n++] = (char)byte;
        } else {
            to[n++] = '%';
            to[n++] = digits[byte >> 4];
            to[n++] = digits[byte & 15];
        }
    }
    return n;
}

static size_t number(char *to, unsigned n) {
    return (size_t)sprintf(to, "%u", n);
}

/* The call has its status: it accepts no more input and no more answers. */
static void finish(struct edge_call *c, uint16_t status) {
    struct edge *e = c->connection->edge;
    c->status = status <= 16 ? (uint8_t)status : 2;
    c->flags |= CALL_FINISHED;
    if (!status && c->shape & EDGE_PROVES && c->metadata & (EDGE_TOKEN | EDGE_AUTHORIZATION)) edge_know(c->connection);
    edge_call_unlist(c, &c->connection->blocked_calls, CALL_BLOCKED);
    edge_call_unlist(c, &e->piped, CALL_PIPED);
    edge_timer_stop(e, &c->timer);
    edge_dispatch_finished(c);
    edge_call_tally(c, c->status);
}

/* There is no memory for the answer, or it can't be sent: reset the stream, and report the end of the call. */
static void give_up(struct edge_call *c) {
    bool pending = edge_call_is_pending(c);
    edge_answer_reset(c, NGHTTP2_INTERNAL_ERROR);
    if (pending) edge_event(c->connection->edge, edge_call_id(c), EDGE_CANCELLED, c->method, 13, 0, NULL, 0, NULL, 0);
}

static void submit_headers(struct edge_call *c) {
    nghttp2_nv head[] = {FIXED(":status", "200"), FIXED("content-type", "application/grpc")};
    nghttp2_data_provider provider = {{.ptr = c}, edge_answer_read};
    c->flags |= CALL_ANSWERED;
    if (nghttp2_submit_response(c->connection->session, c->stream, head, 2, &provider))
        give_up(c);
    edge_ready(c->connection);
}

void edge_answer_headers(struct edge_call *c) {
    if (!(c->flags & (CALL_ANSWERED | CALL_FINISHED | CALL_PLAIN))) submit_headers(c);
}

/* Tell nghttp2 that there is data again. That is needed only after it was told that there is none. */
static void resume(struct edge_call *c) {
    if (c->flags & CALL_DEFERRED) {
        c->flags &= (uint16_t)~CALL_DEFERRED;
        nghttp2_session_resume_data(c->connection->session, c->stream);
    }
    edge_ready(c->connection);
}

void edge_answer_message(struct edge_call *c, const uint8_t *payload, uint32_t length, struct edge_shared *shared,
                         const uint8_t *suffix, uint8_t suffix_length) {
    struct edge *e = c->connection->edge;
    bool plain = c->flags & CALL_PLAIN;
    if (c->flags & CALL_FINISHED || (plain && !(c->flags & CALL_ANSWERED)) || (plain && !length)) return;
    uint32_t whole = (shared ? shared->length : length) + suffix_length;
    uint8_t framing[] = {0, (uint8_t)(whole >> 24), (uint8_t)(whole >> 16), (uint8_t)(whole >> 8), (uint8_t)whole};
    bool charged = !shared || shared->serial != c->connection->last_shared;
    if (shared) c->connection->last_shared = shared->serial;
    uint32_t cost = edge_queue_add(e, &c->queue, plain ? NULL : framing, payload, length, shared, charged, suffix,
                                   suffix_length);
    if (!cost) {
        give_up(c);
        return;
    }
    edge_count_outbound(c->connection, (plain ? 0 : EDGE_FRAMING_BYTES) + (uint64_t)whole);
    e->stats.messages_out++;
    e->tallies[c->method].sent++;
    if (!plain) e->stats.payload_out += whole;
    if (c->flags & CALL_ANSWERED) resume(c);
    else submit_headers(c);
    measure(c);
}

void edge_answer_part(struct edge_call *c, const uint8_t *payload, uint32_t length, bool first) {
    struct edge *e = c->connection->edge;
    uint8_t framing[EDGE_FRAMING_BYTES] = {0};
    if (c->flags & (CALL_FINISHED | CALL_PLAIN)) return;
    bool valid = first == !(c->flags & CALL_ANSWERED);
    if (valid && first && length > 4) {
        for (int i = 0; i < 4; i++) framing[1 + i] = payload[3 - i];
        c->left = (uint32_t)payload[0] | (uint32_t)payload[1] << 8 | (uint32_t)payload[2] << 16 | (uint32_t)payload[3] << 24;
        payload += 4;
        length -= 4;
    }
    uint32_t cost = valid && length && length <= c->left
                        ? edge_queue_add(e, &c->queue, first ? framing : NULL, payload, length, NULL, true, NULL, 0)
                        : 0;
    if (!cost) {
        give_up(c);
        return;
    }
    c->left -= length;
    edge_count_outbound(c->connection, (first ? EDGE_FRAMING_BYTES : 0) + (uint64_t)length);
    e->stats.payload_out += length;
    e->stats.messages_out += first;
    e->tallies[c->method].sent += first;
    if (c->flags & CALL_ANSWERED) resume(c);
    else submit_headers(c);
    measure(c);
    if (!c->left) edge_answer_end(c, 0, "", 0);
}

/* Send the status alone: HEADERS that end the stream. */
static void submit_trailers_only(struct edge_call *c, uint16_t http, uint16_t status, const char *text, size_t length) {
    char http_digits[8], digits[8], encoded[3 * EDGE_TEXT_BYTES_MAX];
    if (length > EDGE_TEXT_BYTES_MAX) length = EDGE_TEXT_BYTES_MAX;
    nghttp2_nv head[] = {NAME(":status", http_digits, number(http_digits, http)),
                         FIXED("content-type", "application/grpc"),
                         NAME("grpc-status", digits, number(digits, status)),
                         NAME("grpc-message", encoded, percent_encode(encoded, text, length))};
    c->flags |= CALL_ANSWERED;
    if (nghttp2_submit_response(c->connection->session, c->stream, head, length ? 4 : 3, NULL))
        give_up(c);
    edge_ready(c->connection);
}

/* Whether UNAVAILABLE with this text says that nothing was done. */
static bool is_definite(const char *text, size_t length) {
    static const char no_leader[] = "etcdserver: no leader";
    return length == sizeof no_leader - 1 && !memcmp(text, no_leader, length);
}

void edge_answer_end(struct edge_call *c, uint16_t status, const char *text, size_t length) {
    struct edge *e = c->connection->edge;
    if (c->flags & CALL_FINISHED || (c->flags & CALL_PLAIN && !(c->flags & CALL_ANSWERED))) return;
    if (status == GRPC_UNAVAILABLE && c->shape & EDGE_RETRIED && !is_definite(text, length)) status = GRPC_UNKNOWN;
    finish(c, status);
    if (c->left) { /* trailers cannot follow half a message. After REFUSED_STREAM the client sends the call again */
        edge_answer_reset(c, c->shape & EDGE_MUTATES ? NGHTTP2_INTERNAL_ERROR : NGHTTP2_REFUSED_STREAM);
        return;
    }
    if (!(c->flags & CALL_ANSWERED)) {
        submit_trailers_only(c, 200, c->status, text, length);
        return;
    }
    if (length > EDGE_TEXT_BYTES_MAX) length = EDGE_TEXT_BYTES_MAX;
    if (length && (c->text = edge_alloc(e, length))) {
        memcpy(c->text, text, length);
        c->text_length = (uint32_t)length;
    }
    resume(c);
}

/* ---- streams whose messages are calls */

static void end_and_tell(struct edge_call *c, uint16_t status, const char *text, size_t length) {
    edge_answer_end(c, status, text, length);
    edge_event(c->connection->edge, edge_call_id(c), EDGE_CANCELLED, c->method, c->status, 0, NULL, 0, NULL, 0);
}

void edge_answer_maybe_end(struct edge_call *c) {
    if (c->flags & CALL_REMOTE_CLOSED && !(c->flags & CALL_FINISHED) && !c->unanswered) end_and_tell(c, 0, "", 0);
}

void edge_answer_call(struct edge_call *c, uint16_t status, const uint8_t *payload, uint32_t length) {
    if (c->flags & CALL_FINISHED || !c->unanswered) return;
    if (status) {
        end_and_tell(c, status, (const char *)payload, length);
        return;
    }
    if (!--c->unanswered) edge_call_unlist(c, &c->connection->edge->piped, CALL_PIPED);
    edge_answer_message(c, payload, length, NULL, NULL, 0);
    edge_answer_maybe_end(c);
}

static void submit_trailers(struct edge_call *c) {
    char digits[8], encoded[3 * EDGE_TEXT_BYTES_MAX];
    nghttp2_nv tail[] = {NAME("grpc-status", digits, number(digits, c->status)),
                         NAME("grpc-message", encoded, percent_encode(encoded, c->text, c->text_length))};
    nghttp2_submit_trailer(c->connection->session, c->stream, tail, c->text_length ? 2 : 1);
}

/* nghttp2 asks how many bytes there are to send, at most `length`. It then fetches them with send_data in
 * edge_http2.c. */
ssize_t edge_answer_read(nghttp2_session *session, int32_t stream, uint8_t *buffer, size_t length, uint32_t *flags,
                         nghttp2_data_source *source, void *user) {
    (void)session, (void)stream, (void)buffer, (void)user;
    struct edge_call *c = source->ptr;
    bool rest = c->queue.bytes <= length;
    if (!c->queue.bytes && !(c->flags & CALL_FINISHED)) {
        c->flags |= CALL_DEFERRED;
        if (c->flags & CALL_BLOCKED) go_on(c);
        if (c->flags & CALL_PACED && c->flags & CALL_UNGRANTED) edge_flow_grant(c);
        return NGHTTP2_ERR_DEFERRED;
    }
    if (c->queue.bytes) *flags |= NGHTTP2_DATA_FLAG_NO_COPY;
    if (!rest) return (ssize_t)length;
    if (c->flags & CALL_FINISHED) {
        *flags |= NGHTTP2_DATA_FLAG_EOF;
        if (!(c->flags & CALL_PLAIN)) {
            *flags |= NGHTTP2_DATA_FLAG_NO_END_STREAM;
            submit_trailers(c);
        }
    }
    return (ssize_t)c->queue.bytes;
}

/* ---- answers that aren't gRPC, and refusals */

/* Parse "content type\nname: value\n..." up to `end`. Returns how many headers there are; invalid lines are left
 * out. */
static size_t more_headers(nghttp2_nv *to, const uint8_t *at, const uint8_t *end) {
    size_t count = 0;
    for (bool first = true; at < end && count <= EDGE_HEADERS_MAX; first = false) {
        const uint8_t *line = memchr(at, '\n', (size_t)(end - at)), *colon;
        if (!line) line = end;
        if (first) {
            to[count++] = (nghttp2_nv)NAME("content-type", at, (size_t)(line - at));
        } else if ((colon = memchr(at, ':', (size_t)(line - at))) && colon > at && colon + 2 <= line) {
            to[count++] = (nghttp2_nv){(uint8_t *)at, (uint8_t *)colon + 2, (size_t)(colon - at),
                                       (size_t)(line - colon - 2), NGHTTP2_NV_FLAG_NONE};
        }
        at = line + 1;
    }
    return count;
}

void edge_answer_http(struct edge_call *c, uint16_t status, const uint8_t *payload, size_t length, bool more) {
    struct edge *e = c->connection->edge;
    const uint8_t *nul = memchr(payload, 0, length);
    if (!(c->flags & CALL_PLAIN) || c->flags & (CALL_FINISHED | CALL_ANSWERED)) return;
    if (!nul || status < 200 || status > 599) { /* not a valid answer */
        give_up(c);
        return;
    }
    size_t body = length - (size_t)(nul - payload) - 1, count = 0;
    char digits[8], size[24];
    if (!more) finish(c, 0);
    nghttp2_nv head[EDGE_HEADERS_MAX + 3] = {NAME(":status", digits, number(digits, status))};
    count = 1 + more_headers(head + 1, payload, nul);
    if (!more) head[count++] = (nghttp2_nv)NAME("content-length", size, number(size, (unsigned)body));
    nghttp2_data_provider provider = {{.ptr = c}, edge_answer_read};
    uint32_t cost = body ? edge_queue_add(e, &c->queue, NULL, nul + 1, (uint32_t)body, NULL, true, NULL, 0) : 0;
    if (body && !cost) {
        give_up(c);
        return;
    }
    if (body) edge_count_outbound(c->connection, body);
    c->flags |= CALL_ANSWERED;
    if (nghttp2_submit_response(c->connection->session, c->stream, head, count, body || more ? &provider : NULL))
        give_up(c);
    edge_ready(c->connection);
    if (body) measure(c);
}

void edge_answer_reset(struct edge_call *c, uint32_t code) {
    if (!(c->flags & CALL_FINISHED)) finish(c, 1);
    c->flags |= CALL_DISCARD_INPUT;
    nghttp2_submit_rst_stream(c->connection->session, NGHTTP2_FLAG_NONE, c->stream, code);
    edge_ready(c->connection);
}

/* The edge refuses the call: send the client an error, and report EDGE_CANCELLED if the call was passed on. If `http` is
 * not 200, the request was not gRPC. */
void edge_answer_refuse(struct edge_call *c, uint16_t http, uint16_t status, const char *format, ...) {
    char text[EDGE_TEXT_BYTES_MAX];
    va_list more;
    va_start(more, format);
    int length = vsnprintf(text, sizeof text, format, more);
    va_end(more);
    if (length >= (int)sizeof text) length = (int)sizeof text - 1;
    struct edge *e = c->connection->edge;
    bool pending = edge_call_is_pending(c);
    c->flags |= CALL_DISCARD_INPUT;
    if (c->flags & CALL_FINISHED) return;
    if (http == 200 && !(c->flags & CALL_PLAIN)) {
        edge_answer_end(c, status, text, (size_t)length);
    } else {
        finish(c, status);
        submit_trailers_only(c, http, status, text, (size_t)length);
    }
    if (pending) edge_event(e, edge_call_id(c), EDGE_CANCELLED, c->method, status, 0, NULL, 0, NULL, 0);
}

void edge_answer_stopped(struct edge_connection *k) {
    for (struct edge_call *c = k->calls; c; c = c->next)
        if (edge_call_may_apply(c)) edge_answer_refuse(c, 200, GRPC_UNAVAILABLE, "etcdserver: server stopped");
}
