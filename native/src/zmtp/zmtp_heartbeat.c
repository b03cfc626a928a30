/* ZMTP's heartbeats (rfc.zeromq.org/spec/37). See zmtp_inside.h.
 *
 * The peer's liveness. A peer that has sent a PING with a time to live is disconnected when it then sends nothing for so
 * long. Every byte counts, also one that has not been read yet. Silence is added up check by check, and a late check adds
 * little, so a pause of this process or machine is not held against the peer.
 *
 * Our liveness. On a slow link, a peer's PING waits behind its requests while its timeout runs. So a peer that keeps
 * sending and gets nothing back receives a PONG without a PING. ZeroMQ counts it as traffic, and hides it from the program.
 * A client that asks for chunks is treated so from the start, because even its first PING can wait behind a request.
 *
 * ZMTP 3.0 has neither command, and some of its implementations fail on a PONG. Others announce 3.0 and have heartbeats
 * nevertheless, such as JeroMQ. So a peer of 3.0 gets empty messages instead of PONGs, until it has sent a PING.
 *
 * A DEALER with silence_ms_max uses both from the other side: it sends the PINGs, and reconnects after that much silence.
 * TCP's acknowledgements would prove less, because a proxy sends them also when it forwards nothing. Its peer is
 * always a member, and those up to 0.8.0 announce 3.0 but respond to PINGs, so it ignores the announced version.
 *
 * The owner can also be busy for seconds, for example with joining a response of a gigabyte. With `pongs_while_busy`, a
 * thread then sends PONGs in its place. It does so only while the owner's thread uses CPU time, and for a limited time, so
 * peers still leave an owner that is blocked or in an endless loop. It begins with the first peer that has a time to live. */
#define _GNU_SOURCE
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "zmtp_inside.h"

enum { CHECK_MS = 250 };
enum { STAND_IN_MS = 500, BUSY_CPU_MS = 5, BUSY_MS_MAX = 15000 }; /* busy: so much CPU time in one STAND_IN_MS */
enum { NAME_BYTES = 5, CONTEXT_AT = 7, CONTEXT_BYTES_MAX = 16, TTL_UNIT_MS = 100 }; /* of a PING */

/* While output is queued, the peer either receives that or does not read. Then it gets no PONG. */
static void send_pong(struct zmtp *z, struct connection *c, const void *context, size_t size) {
    if (!STAILQ_EMPTY(&c->out.pieces)) return;
    unsigned char pong[2 + NAME_BYTES + CONTEXT_BYTES_MAX] = {COMMAND, (unsigned char)(NAME_BYTES + size), 4, 'P', 'O', 'N', 'G'};
    memcpy(pong + 2 + NAME_BYTES, context, size);
    struct iovec all = {pong, 2 + NAME_BYTES + size}, inner = {pong + 2, NAME_BYTES + size};
    if (c->curve)
        zmtp_push_sealed(z, c, &inner, 1, SEALED_COMMAND);
    else
        zmtp_push(z, c, &all, 1, false);
}

/* Send a PONG without a PING, or an empty message if the peer may not know PONGs. Clients ignore those, also between chunks. */
static void send_sign_of_life(struct zmtp *z, struct connection *c) {
    if (c->knows_pong) return send_pong(z, c, "", 0);
    if (!STAILQ_EMPTY(&c->out.pieces)) return;
    unsigned char empty[2] = {0}; /* no flags, and no length */
    struct iovec all = {empty, sizeof empty}, inner = {empty, 0};
    if (c->curve)
        zmtp_push_sealed(z, c, &inner, 1, 0);
    else
        zmtp_push(z, c, &all, 1, true);
}

/* Queued output is a sign of life too, and causes a PONG when it arrives. */
static void send_ping(struct zmtp *z, struct connection *c) {
    if (!STAILQ_EMPTY(&c->out.pieces)) return;
    uint32_t ttl = z->limits.ttl_ms / TTL_UNIT_MS;
    unsigned char ping[2 + CONTEXT_AT] = {COMMAND, CONTEXT_AT, 4, 'P', 'I', 'N', 'G', (unsigned char)(ttl >> 8), (unsigned char)ttl};
    struct iovec all = {ping, sizeof ping};
    zmtp_push(z, c, &all, 1, false);
}

void zmtp_begin_pings(struct zmtp *z, struct connection *c) {
    if (!z->limits.silence_ms_max) return;
    c->has_heartbeats = c->knows_pong = true;
    c->ttl_ms = z->limits.silence_ms_max;
    zmtp_note_input(z, c);
    send_ping(z, c);
}

int zmtp_silence_ms(const struct zmtp *z, const void *name, size_t name_size) {
    const struct connection *c = z->dial ? z->peer : zmtp_named(z, name, name_size);
    if (!c) return -1;
    return c->has_received ? 0 : (int)c->silent_ms;
}

void zmtp_note_input(struct zmtp *z, struct connection *c) {
    if (!c->has_heartbeats) return;
    c->has_received = true;
    if (z->heartbeats_at) return;
    z->checked_at = zmtp_milliseconds();
    z->heartbeats_at = z->checked_at + CHECK_MS;
}

void zmtp_answer_ping(struct zmtp *z, struct connection *c, const unsigned char *body, size_t size) {
    if (size < CONTEXT_AT || size > CONTEXT_AT + CONTEXT_BYTES_MAX || memcmp(body, "\4PING", NAME_BYTES)) return;
    if (!z->limits.silence_ms_max) c->ttl_ms = (uint32_t)(body[NAME_BYTES] << 8 | body[NAME_BYTES + 1]) * TTL_UNIT_MS;
    c->has_heartbeats = c->knows_pong = true;
    zmtp_note_input(z, c);
    send_pong(z, c, body + CONTEXT_AT, size - CONTEXT_AT);
}

/* Whether this side is behind: the owner has not taken the peer's messages, or its bytes have not been read. */
static bool has_unhandled_input(const struct connection *c) {
    int unread = 0;
    return c->messages || (!ioctl(c->fd, FIONREAD, &unread) && unread > 0);
}

/* `passed_ms`: since the last check. False: the peer's time to live has run out. */
static bool check(struct zmtp *z, struct connection *c, uint32_t passed_ms) {
    bool needs_ping = z->limits.silence_ms_max && !(c->has_received && c->has_sent);
    if (c->has_received) {
        if (c->is_unanswered && !c->has_sent) send_sign_of_life(z, c);
        c->is_unanswered = !c->has_sent;
        c->silent_ms = 0;
    } else {
        c->is_unanswered &= !c->has_sent;
        if (c->ttl_ms) c->silent_ms += passed_ms;
    }
    c->has_received = c->has_sent = false;
    if (needs_ping) send_ping(z, c);
    if (!c->ttl_ms || c->silent_ms < c->ttl_ms) return true;
    c->silent_ms = 0;
    return has_unhandled_input(c);
}

static void end_silent(struct zmtp *z, struct connection *c) {
    if (z->dial) {
        char reason[ZMTP_REASON_BYTES];
        snprintf(reason, sizeof reason, "the connection is stuck: no response for %g s", c->ttl_ms / 1000.0);
        zmtp_refuse(z, c, reason);
        struct linger reset = {.l_onoff = 1}; /* discard the unsent data instead of delivering it late */
        setsockopt(c->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
    }
    zmtp_end(z, c);
}

static void start_stand_in(struct zmtp *z);

void zmtp_check_heartbeats(struct zmtp *z) {
    if (!z->heartbeats_at) return;
    int64_t now = zmtp_milliseconds();
    if (now < z->heartbeats_at) return;
    int64_t passed = now - z->checked_at;
    uint32_t passed_ms = (uint32_t)(passed < 2 * CHECK_MS ? passed : 2 * CHECK_MS);
    bool has_ttls = false;
    for (uint32_t i = 0; i < z->slots_count; i++) {
        struct connection *c = z->slots[i];
        if (!c || !c->open || !c->has_heartbeats) continue;
        if (check(z, c, passed_ms))
            has_ttls |= c->ttl_ms > 0;
        else
            end_silent(z, c);
    }
    z->checked_at = now;
    /* At a multiple of CHECK_MS, so that one wake-up serves all sockets of the process. */
    z->heartbeats_at = has_ttls ? now - now % CHECK_MS + CHECK_MS : 0;
    if (has_ttls && z->limits.pongs_while_busy && !z->stand_in.runs) start_stand_in(z);
}

/* ---- while the owner is busy */

static int64_t cpu_milliseconds(clockid_t clock) {
    struct timespec used = {0};
    clock_gettime(clock, &used); /* if the owner's thread has ended, the time stays 0 */
    return (int64_t)used.tv_sec * 1000 + used.tv_nsec / 1000000;
}

static void pong_all(struct zmtp *z) {
    for (uint32_t i = 0; i < z->slots_count; i++) {
        struct connection *c = z->slots[i];
        if (!c || !c->open || !c->has_heartbeats) continue;
        zmtp_write_queue(c);
        send_sign_of_life(z, c);
    }
}

static void *stand_in(void *socket) {
    struct zmtp *z = socket;
    struct stand_in *s = &z->stand_in;
    pthread_mutex_lock(&z->lock);
    for (int64_t used = cpu_milliseconds(s->owner_clock); s->runs;) {
        int64_t wake_at = zmtp_milliseconds() + STAND_IN_MS, used_before = used;
        pthread_cond_timedwait(&s->stop, &z->lock, &(struct timespec){wake_at / 1000, wake_at % 1000 * 1000000});
        used = cpu_milliseconds(s->owner_clock);
        int64_t late = z->heartbeats_at ? zmtp_milliseconds() - z->heartbeats_at : 0;
        if (late > CHECK_MS && late < BUSY_MS_MAX && used - used_before >= BUSY_CPU_MS) pong_all(z);
    }
    pthread_mutex_unlock(&z->lock);
    return NULL;
}

/* If this fails, the next check tries again. */
static void start_stand_in(struct zmtp *z) {
    struct stand_in *s = &z->stand_in;
    pthread_condattr_t monotonic;
    if (pthread_getcpuclockid(pthread_self(), &s->owner_clock) || pthread_condattr_init(&monotonic)) return;
    bool has_condition = !pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC) && !pthread_cond_init(&s->stop, &monotonic);
    pthread_condattr_destroy(&monotonic);
    if (!has_condition) return;
    sigset_t all, before; /* signals must interrupt the owner's wait */
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    s->runs = !pthread_create(&s->thread, NULL, stand_in, z);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (s->runs) pthread_setname_np(s->thread, "kvorum-pongs");
    if (!s->runs) pthread_cond_destroy(&s->stop);
}

void zmtp_stop_stand_in(struct zmtp *z) {
    struct stand_in *s = &z->stand_in;
    if (!s->runs) return;
    pthread_mutex_lock(&z->lock);
    s->runs = false;
    pthread_cond_signal(&s->stop);
    pthread_mutex_unlock(&z->lock);
    pthread_join(s->thread, NULL);
    pthread_cond_destroy(&s->stop);
}
