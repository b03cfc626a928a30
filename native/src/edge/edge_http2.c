/* HTTP/2: one nghttp2 session per connection. This file has the session's callbacks, and the limits on what a peer may
 * do.
 *
 * nghttp2 parses frames and headers, keeps windows and states, and ends a session that breaks HTTP/2's rules. HTTP's
 * rules for headers are checked here. A peer that keeps all rules and still does harm is stopped with GOAWAY
 * ENHANCE_YOUR_CALM:
 *   frames without content (PING, SETTINGS, PRIORITY, empty DATA, unknown)      a budget, `noise`, which answers refill
 *   calls begun and reset at once (CVE-2023-44487)                              a budget, `resets`
 *   header blocks without end (CONTINUATION, CVE-2024-28182)                    a count, continuations_max
 *   very large headers in a few bytes (HPACK)                                   header_list_max, in edge_headers.c
 *   needless keep-alive pings (etcd: sooner than every 5 s)                     strikes, "too_many_pings"
 * DATA with content is never counted, not even on a closed stream: a client may have a whole window of it in flight when
 * its call is refused. nghttp2 has limits of its own, which differ between versions and stop honest clients, so
 * lift_library_limits() puts them out of reach. One has no option: from 1.72 on, nghttp2 resets a stream whose headers
 * exceed header_list_max, before the edge can refuse the call with a status. */
#include "edge_inside.h"

#include <string.h>

enum {
    SETTINGS_COST = 10,
    INVALID_COST = 10,
    YOUNG_MS = 100,             /* a call that is reset later has cost its client as much as an ordinary call */
    UNREAD_CALLS_MAX = 100000   /* a client that reads nothing is not read once about so many calls have frames queued */
};

static struct edge_call *call_of(struct edge_connection *k, int32_t stream) {
    return nghttp2_session_get_stream_user_data(k->session, stream);
}

void edge_http2_goaway(struct edge_connection *k, uint32_t code, const char *text, int reason) {
    if (k->closing || k->gone) return;
    edge_connection_close(k, reason);
    nghttp2_submit_goaway(k->session, NGHTTP2_FLAG_NONE, nghttp2_session_get_last_proc_stream_id(k->session), code,
                          (const uint8_t *)text, strlen(text));
}

static int flood(struct edge_connection *k, const char *what) {
    k->edge->stats.floods++;
    k->edge->stats.over_frame_budget++;
    edge_http2_goaway(k, NGHTTP2_ENHANCE_YOUR_CALM, what, EDGE_TOO_MUCH);
    return NGHTTP2_ERR_CALLBACK_FAILURE;
}

/* Charge the budget `noise`. Returns NULL, or the text for the GOAWAY if the budget is used up. */
static const char *charge_noise(struct edge_connection *k, uint32_t cost) {
    const struct edge_config *config = &k->edge->config;
    if (edge_spend(k->edge, &k->noise, config->noise_burst, config->noise_rate, cost)) return NULL;
    return "too many frames that carry nothing";
}

static int spend(struct edge_connection *k, uint32_t cost) {
    const char *excess = charge_noise(k, cost);
    return excess ? flood(k, excess) : 0;
}

/* A stream is reset; `c` is NULL if it has no call. Clients cancel any number of established streams, or of calls that
 * have waited, so only the reset of a young call without a response counts. */
static int spend_reset(struct edge_connection *k, const struct edge_call *c) {
    struct edge *e = k->edge;
    if (c && (c->flags & (CALL_ANSWERED | CALL_FINISHED) || e->now - c->begun >= YOUNG_MS)) return 0;
    if (edge_spend(e, &k->resets, e->config.reset_burst, e->config.reset_rate, 1)) return 0;
    return flood(k, "too many calls reset");
}

/* ---- counting frames
 *
 * nghttp2 has no callback for a frame that it ignores, such as one of an unknown type or for a closed stream. So the edge
 * reads the frames' headers itself, before nghttp2 gets them.
 *
 *   0        3      4       5        9
 *   | length | type | flags | stream | payload ...            big-endian */

/* Count the frame with the header `head`. Returns NULL, or the text for the GOAWAY if it exceeds a limit. */
static const char *count_frame(struct edge_connection *k, const uint8_t *head, uint32_t length) {
    struct edge_frames *f = &k->frames;
    uint8_t type = head[3], flags = head[4];
    switch (type) {
    case NGHTTP2_CONTINUATION:
        return ++f->continuations > k->edge->config.continuations_max ? "too many CONTINUATION frames" : NULL;
    case NGHTTP2_HEADERS: {
        int32_t stream = (head[5] & 0x7f) << 24 | head[6] << 16 | head[7] << 8 | head[8];
        f->continuations = 0;
        if (stream <= f->last_stream) return charge_noise(k, 1); /* it begins no call */
        f->last_stream = stream;
        return NULL;
    }
    case NGHTTP2_DATA:
        return length || flags & NGHTTP2_FLAG_END_STREAM ? NULL : charge_noise(k, 1);
    case NGHTTP2_SETTINGS:
        return flags & NGHTTP2_FLAG_ACK ? NULL : charge_noise(k, SETTINGS_COST);
    case NGHTTP2_PING:
        return flags & NGHTTP2_FLAG_ACK ? NULL : charge_noise(k, 1);
    case NGHTTP2_RST_STREAM:
    case NGHTTP2_WINDOW_UPDATE:
        return NULL;
    default:
        return charge_noise(k, 1);
    }
}

/* Count the frames in the connection's next `*size` bytes. Returns NULL, or what count_frame() has returned for the first
 * frame over a limit. `*size` then ends before the last byte of that frame's header. */
static const char *count_frames(struct edge_connection *k, const uint8_t *bytes, size_t *size) {
    struct edge_frames *f = &k->frames;
    for (size_t at = 0; at < *size;) {
        size_t wanted = f->skip ? f->skip : sizeof f->head - f->head_used;
        size_t n = wanted < *size - at ? wanted : *size - at;
        if (f->skip) {
            f->skip -= (uint32_t)n;
        } else {
            memcpy(f->head + f->head_used, bytes + at, n);
            f->head_used += (uint8_t)n;
        }
        at += n;
        if (f->head_used < sizeof f->head) continue;
        f->head_used = 0;
        f->skip = (uint32_t)(f->head[0] << 16 | f->head[1] << 8 | f->head[2]);
        const char *excess = count_frame(k, f->head, f->skip);
        if (excess) {
            *size = at - 1;
            return excess;
        }
    }
    return NULL;
}

/* ---- callbacks of the session */

static int on_invalid_frame(nghttp2_session *session, const nghttp2_frame *frame, int error, void *user) {
    (void)session, (void)frame, (void)error;
    return spend(user, INVALID_COST);
}

static int on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *user) {
    struct edge_connection *k = user;
    if (frame->hd.type != NGHTTP2_HEADERS || frame->headers.cat != NGHTTP2_HCAT_REQUEST) return 0;
    /* The last GOAWAY may still wait for the socket, and nghttp2 accepts streams until it is sent. The client will send
     * this call again elsewhere. The stream is closed with the GOAWAY. */
    if (k->shut || k->closing) return 0;
    struct edge_call *c = edge_call_new(k, frame->hd.stream_id);
    if (!c) return NGHTTP2_ERR_CALLBACK_FAILURE;
    nghttp2_session_set_stream_user_data(session, frame->hd.stream_id, c);
    return 0;
}

/* HTTP's rules for the headers of a request (RFC 9113, 8.2 and 8.3). nghttp2's own check is off, because it would
 * refuse etcd's clients up to 3.4: if the endpoint is a URL, they send all of it as :authority. The edge ignores that
 * field and passes nothing on as HTTP, so a wrong one can do no harm. It ignores content-length, too. Like nghttp2, it
 * drops an invalid field and refuses a request whose headers could deceive. */
enum verdict { FINE, LEFT_OUT, MALFORMED };

static bool named(const uint8_t *name, size_t length, const char *wanted) {
    return length == strlen(wanted) && !memcmp(name, wanted, length);
}

/* nghttp2 has these three checks only from 1.50 on, and RHEL 9 and Ubuntu 22.04 have 1.43. */

static bool is_value(const uint8_t *value, size_t length) {
    if (!length) return true;
    uint8_t first = value[0], last = value[length - 1];
    if (first == ' ' || first == '\t' || last == ' ' || last == '\t') return false;
    return nghttp2_check_header_value(value, length);
}

/* A method is a token, like a header's name, but it may have capitals. */
static bool is_method(const uint8_t *value, size_t length) {
    for (size_t i = 0; i < length; i++) {
        bool is_capital = value[i] >= 'A' && value[i] <= 'Z';
        if (!is_capital && !nghttp2_check_header_name(value + i, 1)) return false;
    }
    return length > 0;
}

static bool is_path(const uint8_t *value, size_t length) {
    for (size_t i = 0; i < length; i++)
        if (value[i] <= ' ' || value[i] == 0x7f) return false;
    return length > 0;
}

static enum verdict judge_pseudo(struct edge_call *c, const uint8_t *name, size_t name_length, const uint8_t *value,
                                 size_t length) {
    uint8_t which = 0;
    bool sound = is_value(value, length);
    if (named(name, name_length, ":method")) which = SEEN_METHOD, sound = is_method(value, length);
    else if (named(name, name_length, ":path")) which = SEEN_PATH, sound = is_path(value, length);
    else if (named(name, name_length, ":scheme")) which = SEEN_SCHEME;
    else if (named(name, name_length, ":authority")) which = SEEN_AUTHORITY;
    if (!which || !sound || c->seen & (which | SEEN_REGULAR)) return MALFORMED;
    c->seen |= which;
    return FINE;
}

static enum verdict judge(struct edge_call *c, const uint8_t *name, size_t name_length, const uint8_t *value,
                          size_t length) {
    static const char *const of_connections[] = {"connection", "keep-alive", "proxy-connection", "transfer-encoding",
                                                 "upgrade"};
    if (name_length && name[0] == ':') return judge_pseudo(c, name, name_length, value, length);
    c->seen |= SEEN_REGULAR;
    for (size_t i = 0; i < name_length; i++)
        if (name[i] >= 'A' && name[i] <= 'Z') return MALFORMED;
    for (size_t i = 0; i < sizeof of_connections / sizeof of_connections[0]; i++)
        if (named(name, name_length, of_connections[i])) return MALFORMED;
    if (named(name, name_length, "te") && !named(value, length, "trailers")) return MALFORMED;
    if (!nghttp2_check_header_name(name, name_length) || !is_value(value, length)) return LEFT_OUT;
    return FINE;
}

static int reset(struct edge_connection *k, struct edge_call *c) {
    if (!(c->seen & SEEN_RESET)) nghttp2_submit_rst_stream(k->session, NGHTTP2_FLAG_NONE, c->stream, NGHTTP2_PROTOCOL_ERROR);
    c->seen |= SEEN_RESET;
    return spend(k, INVALID_COST);
}

/* The call was not reported, and is reset. */
static int malformed(struct edge_connection *k, struct edge_call *c) {
    c->flags |= CALL_BEGUN | CALL_DISCARD_INPUT;
    return reset(k, c);
}

static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name, size_t name_length,
                     const uint8_t *value, size_t value_length, uint8_t flags, void *user) {
    (void)session, (void)flags;
    struct edge_connection *k = user;
    struct edge_call *c = call_of(k, frame->hd.stream_id);
    if (!c || c->flags & CALL_BEGUN) return 0;
    enum verdict verdict = judge(c, name, name_length, value, value_length);
    if (verdict == MALFORMED) return malformed(k, c);
    if (verdict == FINE) edge_call_header(c, name, name_length, value, value_length);
    return 0;
}

/* ---- pings
 *
 * grpc-go estimates the bandwidth-delay product (BDP) to size its window: it sends a PING when data arrives, unless its last
 * one is unanswered, and counts the bytes until the answer. With one small call after the other, that is a PING for each
 * call, and two more wake-ups at both ends. The client learns nothing from them, because it widens its window only after
 * a count above 42 KiB. So such a PING is answered when BDP_BYTES were sent since the last answer, or after bdp_ping_ms.
 * A connection with much data gets the answer at once. So does every other PING. */

enum { BDP_BYTES = 16 << 10 };
static const uint8_t bdp_ping[8] = {2, 4, 16, 16, 9, 14, 7, 7};

static void answer_ping(struct edge_connection *k, const uint8_t *data) {
    if (k->closing || k->gone) return;
    if (nghttp2_submit_ping(k->session, NGHTTP2_FLAG_ACK, data)) flood(k, "too many unread answers to pings");
    edge_ready(k);
}

void edge_http2_answer_bdp(struct edge_connection *k) {
    edge_timer_stop(k->edge, &k->bdp_timer);
    k->bdp_bytes = 0;
    answer_ping(k, bdp_ping);
}

static void on_bdp_ping(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (k->bdp_timer.index) edge_http2_answer_bdp(k); /* the one before */
    if (k->bdp_bytes >= BDP_BYTES || edge_timer_set(e, &k->bdp_timer, e->now + e->config.bdp_ping_ms))
        edge_http2_answer_bdp(k);
}

/* Count pings like grpc-go: one is allowed after we have sent something, and else one every ping_min_ms. */
static int on_ping(struct edge_connection *k, const uint8_t *data) {
    const struct edge *e = k->edge;
    uint64_t before = k->ping_at;
    k->ping_at = e->now;
    if (k->ping_reset) {
        k->ping_reset = false;
        k->strikes = 0;
    } else if (before && e->now - before < e->config.ping_min_ms && ++k->strikes > e->config.ping_strikes_max) {
        return flood(k, "too_many_pings");
    }
    if (memcmp(data, bdp_ping, sizeof bdp_ping)) answer_ping(k, data);
    else on_bdp_ping(k);
    return k->closing ? NGHTTP2_ERR_CALLBACK_FAILURE : 0;
}

/* ---- callbacks for whole frames and their data */

static int on_frame(nghttp2_session *session, const nghttp2_frame *frame, void *user) {
    (void)session;
    struct edge_connection *k = user;
    struct edge_call *c = NULL;
    switch (frame->hd.type) {
    case NGHTTP2_HEADERS:
        c = call_of(k, frame->hd.stream_id);
        if (!c) break;
        if (!(c->flags & CALL_BEGUN)) {
            if ((c->seen & SEEN_NEEDED) != SEEN_NEEDED) return malformed(k, c);
            if (k->edge->mode >= EDGE_REFUSE && c->flags & CALL_GRPC && !k->dismissed) {
                edge_lose(k, EDGE_BY_US);
                return NGHTTP2_ERR_CALLBACK_FAILURE;
            }
            if (k->held) edge_connection_release(k);
            edge_call_begun(c);
        } else if (!(frame->hd.flags & NGHTTP2_FLAG_END_STREAM)) {
            return reset(k, c); /* trailers end a stream */
        }
        break;
    case NGHTTP2_DATA:
        c = call_of(k, frame->hd.stream_id);
        break;
    case NGHTTP2_PING:
        if (!(frame->hd.flags & NGHTTP2_FLAG_ACK)) return on_ping(k, frame->ping.opaque_data);
        break;
    case NGHTTP2_GOAWAY:
        k->peer_left = true;
        break;
    case NGHTTP2_RST_STREAM:
        c = call_of(k, frame->hd.stream_id);
        if (!c || c->flags & CALL_FINISHED) return 0;
        k->edge->stats.resets++;
        return spend_reset(k, c);
    }
    if (c && frame->hd.flags & NGHTTP2_FLAG_END_STREAM) edge_call_half_closed(c);
    if (c && frame->hd.type == NGHTTP2_DATA) edge_flow_received(c);
    return 0;
}

static int on_data(nghttp2_session *session, uint8_t flags, int32_t stream, const uint8_t *data, size_t size,
                   void *user) {
    (void)flags;
    struct edge_call *c = call_of(user, stream);
    if (c) edge_call_data(c, data, size);
    else nghttp2_session_consume_connection(session, size);
    return 0;
}

static int on_stream_close(nghttp2_session *session, int32_t stream, uint32_t error_code, void *user) {
    (void)session;
    struct edge_call *c = call_of(user, stream);
    if (c) edge_call_drop(c, error_code);
    return 0;
}

/* A client that has its answer and goes on sending is told to stop (RFC 9113, 8.1). A client can also break rules call
 * by call so that the edge resets them (CVE-2025-8671): that counts as if the client had reset them. */
static int on_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user) {
    struct edge_connection *k = user;
    const struct edge_config *config = &k->edge->config;
    if (frame->hd.type == NGHTTP2_RST_STREAM && frame->rst_stream.error_code != NGHTTP2_NO_ERROR)
        spend_reset(k, call_of(k, frame->hd.stream_id));
    if (frame->hd.type != NGHTTP2_HEADERS && frame->hd.type != NGHTTP2_DATA) return 0;
    k->ping_reset = true;
    if (k->noise.left < config->noise_burst) k->noise.left++; /* a client may send a PING or the like with each call */
    k->bdp_bytes += frame->hd.length;
    if (k->bdp_timer.index && k->bdp_bytes >= BDP_BYTES) edge_http2_answer_bdp(k);
    if (!(frame->hd.flags & NGHTTP2_FLAG_END_STREAM)) return 0;
    struct edge_call *c = call_of(k, frame->hd.stream_id);
    if (c && !(c->flags & CALL_REMOTE_CLOSED))
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, frame->hd.stream_id, NGHTTP2_NO_ERROR);
    return 0;
}

/* Write the bytes that edge_answer_read() announced, after their frame's header, into the scratch buffer. */
static int send_data(nghttp2_session *session, nghttp2_frame *frame, const uint8_t *head, size_t length,
                     nghttp2_data_source *source, void *user) {
    (void)session, (void)frame;
    struct edge_connection *k = user;
    struct edge *e = k->edge;
    struct edge_call *c = source->ptr;
    if (e->scratch_used >= EDGE_SCRATCH_BYTES) return NGHTTP2_ERR_WOULDBLOCK;
    memcpy(e->scratch + e->scratch_used, head, 9);
    edge_queue_copy(e, &c->queue, e->scratch + e->scratch_used + 9, length);
    e->scratch_used += 9 + length;
    k->outbound -= length;
    e->stats.outbound -= length;
    return 0;
}

/* ---- begin and end of a session */

/* Each of these options came with its limit, and distributions port both to older versions. So the library that is loaded
 * decides, not the header or the version number: a weak symbol is NULL if the library lacks it. */
[[gnu::weak]] void nghttp2_option_set_stream_reset_rate_limit(nghttp2_option *option, uint64_t burst, uint64_t rate);
[[gnu::weak]] void nghttp2_option_set_max_continuations(nghttp2_option *option, size_t count);
[[gnu::weak]] void nghttp2_option_set_glitch_rate_limit(nghttp2_option *option, uint64_t burst, uint64_t rate);
[[gnu::weak]] void nghttp2_option_set_max_outbound_queue_size(nghttp2_option *option, size_t count);

static void lift_library_limits(struct edge *e) {
    /* 1.57 counts every RST_STREAM, also those that spend_reset() allows. */
    if (nghttp2_option_set_stream_reset_rate_limit)
        nghttp2_option_set_stream_reset_rate_limit(e->option, UINT32_MAX, UINT32_MAX);
    /* 1.61 allows 8 CONTINUATION frames. */
    if (nghttp2_option_set_max_continuations)
        nghttp2_option_set_max_continuations(e->option, e->config.continuations_max + 1);
    /* 1.67 counts "glitches": a PRIORITY frame with each call, and up to 1.68 the rest of a refused request. */
    if (nghttp2_option_set_glitch_rate_limit) nghttp2_option_set_glitch_rate_limit(e->option, UINT32_MAX, UINT32_MAX);
    /* 1.71 ends a connection with 5,000 queued frames. edge_http2_choked() stops reading from it instead. */
    if (nghttp2_option_set_max_outbound_queue_size) nghttp2_option_set_max_outbound_queue_size(e->option, SIZE_MAX);
}

int edge_http2_setup(struct edge *e) {
    nghttp2_session_callbacks *to;
    if (nghttp2_session_callbacks_new(&e->callbacks) || nghttp2_option_new(&e->option)) return -1;
    to = e->callbacks;
    nghttp2_session_callbacks_set_on_invalid_frame_recv_callback(to, on_invalid_frame);
    nghttp2_session_callbacks_set_on_begin_headers_callback(to, on_begin_headers);
    nghttp2_session_callbacks_set_on_header_callback(to, on_header);
    nghttp2_session_callbacks_set_on_frame_recv_callback(to, on_frame);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(to, on_data);
    nghttp2_session_callbacks_set_on_stream_close_callback(to, on_stream_close);
    nghttp2_session_callbacks_set_on_frame_send_callback(to, on_frame_sent);
    nghttp2_session_callbacks_set_send_data_callback(to, send_data);
    nghttp2_option_set_no_http_messaging(e->option, 1); /* see judge() */
    nghttp2_option_set_no_auto_window_update(e->option, 1);
    nghttp2_option_set_no_auto_ping_ack(e->option, 1);
    nghttp2_option_set_no_closed_streams(e->option, 1);
    lift_library_limits(e);
    return 0;
}

void edge_http2_begin(struct edge_connection *k) {
    struct edge *e = k->edge;
    const struct edge_config *config = &e->config;
    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, config->stream_window},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, config->header_list_max},
        {NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, config->streams_max},
    };
    /* Without a limit, the last setting is omitted, as in grpc-go. */
    size_t count = sizeof settings / sizeof settings[0] - (config->streams_max == UINT32_MAX);
    edge_flow_begin(k);
    k->held = e->mode != EDGE_SERVE;
    k->bdp_timer.of = EDGE_TIMER_BDP;
    k->frames = (struct edge_frames){.skip = NGHTTP2_CLIENT_MAGIC_LEN};
    k->resets = (struct edge_budget){config->reset_burst, e->now};
    k->noise = (struct edge_budget){config->noise_burst, e->now};
    if (nghttp2_session_server_new3(&k->session, e->callbacks, k, e->option, &e->memory) ||
        nghttp2_submit_settings(k->session, NGHTTP2_FLAG_NONE, settings, count) ||
        nghttp2_session_set_local_window_size(k->session, NGHTTP2_FLAG_NONE, 0, (int32_t)config->connection_window)) {
        edge_lose(k, EDGE_BY_US);
        return;
    }
    edge_ready(k);
}

void edge_http2_input(struct edge_connection *k, const uint8_t *bytes, size_t size) {
    const char *excess = count_frames(k, bytes, &size);
    ssize_t n = nghttp2_session_mem_recv(k->session, bytes, size);
    if (n < 0) {
        /* The session has ended. flood() has sent the GOAWAY, or it is sent now. */
        edge_http2_goaway(k, n == NGHTTP2_ERR_FLOODED ? NGHTTP2_ENHANCE_YOUR_CALM : NGHTTP2_PROTOCOL_ERROR, "",
                          n == NGHTTP2_ERR_FLOODED ? EDGE_TOO_MUCH : EDGE_BAD_PROTOCOL);
        return;
    }
    if (excess && !k->closing) flood(k, excess);
    if (nghttp2_session_want_write(k->session) || !nghttp2_session_want_read(k->session)) edge_ready(k);
    if (k->unread_told) edge_ready(k); /* the connection's window counts for EDGE_UNREAD */
}

void edge_http2_fill(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (k->held && !k->closing) return;
    while (e->scratch_used < EDGE_SCRATCH_BYTES) {
        const uint8_t *bytes;
        ssize_t n = nghttp2_session_mem_send(k->session, &bytes);
        if (n < 0) edge_lose(k, EDGE_BY_US);
        if (n <= 0) break;
        memcpy(e->scratch + e->scratch_used, bytes, (size_t)n);
        e->scratch_used += (size_t)n;
    }
}

bool edge_http2_over(const struct edge_connection *k) {
    return !nghttp2_session_want_read(k->session) && !nghttp2_session_want_write(k->session);
}

bool edge_http2_choked(const struct edge_connection *k) {
    size_t calls = k->edge->config.streams_max < UNREAD_CALLS_MAX ? k->edge->config.streams_max : UNREAD_CALLS_MAX;
    return nghttp2_session_get_outbound_queue_size(k->session) > calls + 1000;
}

void edge_http2_ping(struct edge_connection *k) {
    nghttp2_submit_ping(k->session, NGHTTP2_FLAG_NONE, NULL);
    edge_ready(k);
}

/* Called twice: the first GOAWAY asks the client to begin no new calls; the last, after the client has had time to read
 * the first, refuses them. */
void edge_http2_shutdown(struct edge_connection *k, bool last) {
    if (!last) nghttp2_submit_shutdown_notice(k->session);
    else
        nghttp2_submit_goaway(k->session, NGHTTP2_FLAG_NONE, nghttp2_session_get_last_proc_stream_id(k->session),
                              NGHTTP2_NO_ERROR, NULL, 0);
    edge_ready(k);
}

void edge_http2_drop(struct edge_connection *k) {
    while (k->calls) edge_call_drop(k->calls, NGHTTP2_NO_ERROR);
    edge_flow_end(k);
    edge_timer_stop(k->edge, &k->bdp_timer);
    nghttp2_session_del(k->session);
    k->session = NULL;
}
