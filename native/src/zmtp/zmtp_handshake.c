/* See zmtp_inside.h. */
#define _GNU_SOURCE
#include <endian.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "zmtp_dial.h"
#include "zmtp_inside.h"
#include "zmtp_origin.h"

enum { GREETING_BYTES = 64, MAJOR_AT = 10, MINOR_AT = 11, MECHANISM_AT = 12 };
enum { TLS_HANDSHAKE = 22 }; /* the first byte of what a caller with TLS sends */
static const unsigned char properties[] = "\13Socket-Type\0\0\0\6ROUTER\10Identity\0\0\0"; /* and the literal's own zero */

static const unsigned char greeting[GREETING_BYTES] = {0xff, [9] = 0x7f, 3, 1, 'N', 'U', 'L', 'L'};
static const unsigned char curve_greeting[GREETING_BYTES] = {0xff, [9] = 0x7f, 3, 1, 'C', 'U', 'R', 'V', 'E', [32] = 1};

/* Send our greeting. With CURVE, the mechanism waits for the peer's greeting: libzmq's clients end the connection as soon
 * as they read another mechanism than theirs, perhaps before they have said which one that is. */
static void send_greeting(struct zmtp *z, struct connection *c) {
    struct iovec all = {(void *)greeting, c->curve ? MECHANISM_AT : GREETING_BYTES};
    zmtp_push(z, c, &all, 1, false);
}

static void begin_greeting(struct zmtp *z, struct connection *c) {
    c->owes_greeting = z->version != NULL;
    if (!c->owes_greeting) send_greeting(z, c);
}

static void send_mechanism(struct zmtp *z, struct connection *c) {
    struct iovec rest = {(void *)((c->curve ? curve_greeting : greeting) + MECHANISM_AT), GREETING_BYTES - MECHANISM_AT};
    zmtp_push(z, c, &rest, 1, false);
}

void zmtp_refuse_tls(struct zmtp *z, const struct connection *c) {
    char reason[ZMTP_REASON_BYTES] = "";
    zmtp_tls_explain(c->tls, reason);
    zmtp_refuse(z, c, reason);
}

static void accept_peer(struct zmtp *z, struct connection *c) {
    c->secure = true;
    begin_greeting(z, c);
}

static void refuse_origin(struct zmtp *z, struct connection *c, bool is_known) {
    zmtp_refuse(z, c, is_known ? "its certificate is for other hosts than this" : "too many addresses are being checked");
    zmtp_end(z, c);
}

/* Check the address of a peer whose certificate is good. Meanwhile, only the end of its connection is noticed. */
static void check_origin(struct zmtp *z, struct connection *c) {
    c->origin = origin_check(c->tls, c->address);
    if (c->origin == ORIGIN_GOOD) return accept_peer(z, c);
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = (uint64_t)ORIGIN << 32 | c->slot}, none = {.data.u64 = c->slot};
    if (c->origin < 0 || epoll_ctl(z->epoll, EPOLL_CTL_ADD, c->origin, &event))
        return refuse_origin(z, c, c->origin == ORIGIN_WRONG);
    epoll_ctl(z->epoll, EPOLL_CTL_MOD, c->fd, &none);
}

void zmtp_take_origin(struct zmtp *z, struct connection *c) {
    char is_good = 0;
    if (c->origin < 0 || (read(c->origin, &is_good, 1) < 0 && errno == EAGAIN)) return; /* the event was for another */
    if (!is_good) return refuse_origin(z, c, true);
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = c->slot};
    epoll_ctl(z->epoll, EPOLL_CTL_MOD, c->fd, &event);
    close(c->origin);
    c->origin = -1;
    accept_peer(z, c);
}

void zmtp_secure(struct zmtp *z, struct connection *c) {
    int awaited = zmtp_tls_handshake(c->tls);
    if (awaited < 0) {
        zmtp_refuse_tls(z, c);
        return zmtp_end(z, c);
    }
    zmtp_want(z, c, awaited == EPOLLOUT);
    if (awaited) return;
    if (zmtp_tls_checks_origin(z->tls))
        check_origin(z, c);
    else
        accept_peer(z, c);
}

static void begin_tls(struct zmtp *z, struct connection *c) {
    char reason[ZMTP_REASON_BYTES] = "";
    c->tls = zmtp_tls_begin(z->tls, c->fd, reason);
    zmtp_refuse(z, c, reason);
    if (!c->tls) return zmtp_end(z, c);
    if (z->dial) zmtp_secure(z, c); /* the caller speaks first */
}

void zmtp_begin_handshake(struct zmtp *z, struct connection *c) {
    if (z->curve && *c->address && !(c->curve = curve_new()))
        zmtp_end(z, c);
    else if (z->tls && !c->plain)
        begin_tls(z, c);
    else
        begin_greeting(z, c);
}

/* The second half of a greeting does not matter. */
bool zmtp_greet(struct zmtp *z, struct connection *c) {
    const unsigned char *g = c->in + c->from;
    size_t have = c->to - c->from;
    if (have > 0 && c->owes_greeting) {
        if (g[0] >= 'A' && g[0] <= 'Z') return zmtp_read_http(z, c);
        c->owes_greeting = false;
        send_greeting(z, c);
    }
    if (have > 0 && g[0] == TLS_HANDSHAKE) zmtp_refuse(z, c, "it uses TLS, but this side does not");
    if ((have > 0 && g[0] != 0xff) || (have > 9 && !(g[9] & 1)) || (have > MAJOR_AT && g[MAJOR_AT] < 3)) return false;
    if (have < GREETING_BYTES) return true;
    if (c->curve && z->advice && !memcmp(g + MECHANISM_AT, greeting + MECHANISM_AT, 20)) {
        if (z->advice_is_counted) zmtp_refuse(z, c, "it does not use CURVE");
        curve_free(c->curve);
        c->curve = NULL;
        c->keyless = true;
    }
    if (c->curve || c->keyless) send_mechanism(z, c);
    if (memcmp(g + MECHANISM_AT, (c->curve ? curve_greeting : greeting) + MECHANISM_AT, 20)) {
        if (c->curve) zmtp_refuse(z, c, "it does not use CURVE");
        return false;
    }
    c->greeted = true;
    c->knows_pong = g[MAJOR_AT] > 3 || g[MINOR_AT] >= 1;
    c->from = c->whole = c->scanned = c->from + GREETING_BYTES;
    if (c->curve) return true; /* the client speaks first */
    unsigned char ready[8 + sizeof properties] = "\4\51\5READY";
    memcpy(ready + 8, properties, sizeof properties);
    if (z->dial) memcpy(ready + 24, "DEALER", 6);
    struct iovec all = {ready, sizeof ready};
    zmtp_push(z, c, &all, 1, false);
    return true;
}

static bool is(const unsigned char *data, size_t size, const char *text) {
    return size == strlen(text) && !memcmp(data, text, size);
}

/* Check the properties of a peer, of which only its socket type matters. */
static bool is_partner(const struct zmtp *z, const unsigned char *body, size_t size) {
    bool fits = false;
    for (size_t at = 0; at < size;) {
        size_t name = body[at++];
        if (!name || size - at < name + 4) return false;
        uint32_t length;
        memcpy(&length, body + at + name, sizeof length);
        length = be32toh(length);
        const unsigned char *value = body + at + name + 4;
        if (size - at - name - 4 < length) return false;
        if (name == 11 && !strncasecmp((const char *)body + at, "Socket-Type", name))
            fits = is(value, length, "DEALER") || is(value, length, "ROUTER") ||
                   is(value, length, z->dial ? "REP" : "REQ");
        at += name + 4 + length;
    }
    return fits;
}

static void opened(struct zmtp *z, struct connection *c) {
    c->open = true;
    zmtp_list(c, *c->address ? &z->silent : NULL);
    if (!z->dial) return;
    z->peer = c;
    dial_done(z->dial);
    zmtp_begin_pings(z, c);
    queue_move(&z->waiting, &c->out);
    zmtp_flush(z, c);
}

void zmtp_refuse_key(struct zmtp *z, const struct connection *c, const unsigned char *key) {
    char text[CURVE_TEXT_BYTES], reason[CURVE_TEXT_BYTES + 40];
    curve_text(key, text);
    snprintf(reason, sizeof reason, "its key is not allowed: %s", text);
    zmtp_refuse(z, c, reason);
}

/* Handle a command of CURVE's handshake. False: the connection must end. */
static bool shake_curve(struct zmtp *z, struct connection *c, unsigned char *body, size_t size) {
    unsigned char answer[2 + CURVE_ANSWER_BYTES] = {COMMAND};
    const unsigned char *its = NULL;
    size_t found = 0;
    enum curve_step step = curve_shake(z->curve, c->curve, body, size, answer + 2, &its, &found);
    if (step == CURVE_BROKEN) zmtp_refuse(z, c, "its CURVE handshake is wrong, or for another server's key");
    if (step == CURVE_BROKEN || (step == CURVE_SHOWN && !is_partner(z, its, found))) return false;
    if (step == CURVE_SHOWN) found = curve_ready(c->curve, properties, sizeof properties, answer + 2);
    answer[1] = (unsigned char)found;
    struct iovec all = {answer, 2 + found};
    zmtp_push(z, c, &all, 1, false);
    if (step == CURVE_FORBIDDEN) zmtp_refuse_key(z, c, curve_client(c->curve));
    if (step == CURVE_SHOWN) opened(z, c);
    return step != CURVE_FORBIDDEN;
}

bool zmtp_shake(struct zmtp *z, struct connection *c, unsigned char *body, size_t size) {
    if (c->keyless) return true; /* READY and heartbeats are ignored, so it never opens */
    if (c->curve) return shake_curve(z, c, body, size);
    if (size < 6 || memcmp(body, "\5READY", 6) || !is_partner(z, body + 6, size - 6)) return false;
    opened(z, c);
    return true;
}

void zmtp_send_advice(struct zmtp *z, struct connection *c, const unsigned char *batch, size_t size) {
    enum { HEADER = 16, KIND_AT = 5, STATUS_AT = 6 }; /* of a record */
    enum { CALL = 0, REPLY = 1, STREAM_OPEN = 2, STREAM_CLOSE = 4, PERMISSION_DENIED = 7 };
    uint32_t length;
    for (uint64_t at = 0; !c->advised && at + HEADER <= size; at += HEADER + (uint64_t)le32toh(length)) {
        unsigned char head[9], record[HEADER];
        memcpy(record, batch + at, HEADER);
        memcpy(&length, record, sizeof length);
        if (record[KIND_AT] != CALL && record[KIND_AT] != STREAM_OPEN) continue;
        size_t text = strlen(z->advice);
        length = htole32((uint32_t)text);
        memcpy(record, &length, sizeof length);
        record[KIND_AT] = record[KIND_AT] == CALL ? REPLY : STREAM_CLOSE;
        record[STATUS_AT] = PERMISSION_DENIED;
        record[STATUS_AT + 1] = 0;
        struct iovec parts[] = {{head, (size_t)zmtp_frame_head(head, HEADER + text, 0)}, {record, HEADER}, {z->advice, text}};
        zmtp_push(z, c, parts, 3, true);
        c->advised = true;
    }
}
