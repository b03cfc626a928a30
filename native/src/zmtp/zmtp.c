/* See zmtp.h and zmtp_inside.h. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "zmtp_dial.h"
#include "zmtp_inside.h"

enum {
    EVENTS_MAX = 64,
    PAUSE_MS = 100,       /* until the next accept(), if there was no free descriptor */
    HANDSHAKES_MAX = 512, /* at the same time; one more ends the oldest */
    HANDSHAKES_MIN = 16,  /* see handshakes_max */
    STEPS_MAX = 8, /* of handshakes with TLS or CURVE in one round: one takes up to 1 ms, and messages are waiting */
};

int64_t zmtp_milliseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

/* A time limit of at least `ms` that allows for the round trips of TLS and ZMTP. */
static int extended_ms(const struct zmtp *z, int ms) {
    int needed = 4 * (int)z->limits.round_trip_ms;
    return needed > ms ? needed : ms;
}

static int64_t handshake_deadline(const struct zmtp *z, const struct connection *c) {
    return c->since + extended_ms(z, ZMTP_HANDSHAKE_MS);
}

static void tune(int fd, int dead_ms) {
    const struct {
        int option, value;
    } wanted[] = {{TCP_KEEPIDLE, 5}, {TCP_KEEPINTVL, 5}, {TCP_KEEPCNT, 3}, {TCP_USER_TIMEOUT, dead_ms}};
    int yes = 1;
    if (setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes)) return; /* not TCP: a local socket */
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &yes, sizeof yes);
    for (size_t i = 0; i < sizeof wanted / sizeof *wanted; i++)
        setsockopt(fd, IPPROTO_TCP, wanted[i].option, &wanted[i].value, sizeof wanted[i].value);
}

/* The system forgets the address when the peer has closed the connection, maybe even before it was accepted. What came from it
 * can still be read, so it must not be taken for a local one. */
static void note_address(struct connection *c) {
    struct sockaddr_storage own = {0}, peer;
    socklen_t size = sizeof own;
    if (!getsockname(c->fd, (struct sockaddr *)&own, &size) && own.ss_family == AF_UNIX) return;
    strcpy(c->address, "unknown");
    size = sizeof peer;
    if (getpeername(c->fd, (struct sockaddr *)&peer, &size)) return;
    getnameinfo((struct sockaddr *)&peer, size, c->address, sizeof c->address, NULL, 0, NI_NUMERICHOST);
    if (!strncmp(c->address, "::ffff:", 7)) memmove(c->address, c->address + 7, strlen(c->address + 7) + 1);
}

void zmtp_refuse(struct zmtp *z, const struct connection *c, const char *reason) {
    if (!*reason) return;
    snprintf(z->refusal, sizeof z->refusal, "%s%s%s", c->address, *c->address ? ": " : "", reason);
    z->refused = true;
    z->refusals++;
    if (z->dial) dial_explained(z->dial);
}

/* With queue_offline, messages whose sending has not begun wait for the next connection. */
static void keep_unsent(struct zmtp *z, struct connection *c) {
    struct piece *first;
    while ((first = STAILQ_FIRST(&c->out.pieces)) && (first->sent || first->begun || !first->ends_message))
        queue_drop_first(&c->out);
    queue_move(&c->out, &z->waiting);
}

void zmtp_list(struct connection *c, struct list *list) {
    if (c->list) {
        TAILQ_REMOVE(&c->list->all, c, place);
        c->list->count--;
    }
    c->list = list;
    if (list) {
        TAILQ_INSERT_TAIL(&list->all, c, place);
        list->count++;
    }
}

void zmtp_end(struct zmtp *z, struct connection *c) {
    if (c == z->peer) {
        z->peer = NULL;
        z->broken = true;
        if (z->limits.queue_offline) keep_unsent(z, c);
    }
    zmtp_list(c, NULL);
    if (c->messages) TAILQ_REMOVE(&z->ready, c, ready);
    if (c->is_emptied) STAILQ_REMOVE(&z->emptied, c, connection, emptied);
    z->slots[c->slot] = NULL;
    if (c->slot < z->vacant) z->vacant = c->slot;
    SSL_free(c->tls);
    curve_free(c->curve);
    if (c->origin >= 0) close(c->origin);
    if (c->is_attached && c->fd >= 0) { /* close() does neither while there is another descriptor */
        epoll_ctl(z->epoll, EPOLL_CTL_DEL, c->fd, NULL);
        shutdown(c->fd, SHUT_RDWR);
    }
    if (c->fd >= 0) close(c->fd);
    queue_clear(&c->out);
    zmtp_clear_backlog(c);
    zmtp_release_input(z, c);
    free(c);
    if (z->dial) dial_again(z->dial);
}

/* A low connections_max means that the process has few descriptors, and a handshake takes one, too. */
static uint32_t handshakes_max(const struct zmtp *z) {
    uint32_t half = z->limits.connections_max / 2;
    if (!z->limits.connections_max || half > HANDSHAKES_MAX) return HANDSHAKES_MAX;
    return half < HANDSHAKES_MIN ? HANDSHAKES_MIN : half;
}

struct connection *zmtp_add(struct zmtp *z, int fd) {
    uint32_t slot = z->vacant;
    while (slot < z->slots_count && z->slots[slot]) slot++;
    if (slot == z->slots_count) {
        uint32_t count = slot ? 2 * slot : 4;
        struct connection **slots = realloc(z->slots, count * sizeof *slots);
        if (!slots) {
            close(fd);
            return NULL;
        }
        memset(slots + slot, 0, (count - slot) * sizeof *slots);
        z->slots = slots;
        z->slots_count = count;
    }
    struct connection *c = calloc(1, sizeof *c);
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = slot};
    if (!c || epoll_ctl(z->epoll, EPOLL_CTL_ADD, fd, &event)) {
        free(c);
        close(fd);
        return NULL;
    }
    *c = (struct connection){.fd = fd, .slot = slot, .serial = ++z->serial, .since = zmtp_milliseconds(), .origin = -1};
    STAILQ_INIT(&c->out.pieces);
    STAILQ_INIT(&c->backlog.batches);
    z->slots[slot] = c;
    z->vacant = slot + 1;
    return c;
}

/* False: no memory. */
static bool begin(struct zmtp *z, int fd, bool plain) {
    struct connection *c = zmtp_add(z, fd);
    if (!c) return false;
    tune(fd, extended_ms(z, ZMTP_DEAD_MS));
    c->plain = plain;
    zmtp_list(c, &z->handshaking);
    if (z->handshaking.count > handshakes_max(z)) {
        struct connection *oldest = TAILQ_FIRST(&z->handshaking.all);
        char reason[ZMTP_REASON_BYTES];
        snprintf(reason, sizeof reason, "too many connections wait for their handshake (the limit is %u)", handshakes_max(z));
        zmtp_refuse(z, oldest, reason);
        zmtp_end(z, oldest);
    }
    if (!z->dial) note_address(c);
    zmtp_begin_handshake(z, c);
    return true;
}

/* Accept a bounded number of connections; epoll reports the others again. With TLS, each may have the files read. */
static void accept_some(struct zmtp *z, uint32_t listener) {
    for (int left = z->tls ? STEPS_MAX : EVENTS_MAX; left; left--) {
        int fd = accept4(z->listening[listener], NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
        if (fd >= 0) {
            begin(z, fd, listener < z->limits.plain_listeners);
        } else if (errno == EMFILE || errno == ENFILE || errno == ENOBUFS || errno == ENOMEM) {
            z->accept_paused_until = zmtp_milliseconds() + PAUSE_MS;
            return;
        } else if (errno == EAGAIN) {
            return;
        } /* other errors concern the one connection, which is lost */
    }
}

static void accept_more(struct zmtp *z, bool wanted) {
    for (int i = 0; i < z->listening_count; i++) {
        struct epoll_event event = {.events = wanted ? EPOLLIN : 0,
                                    .data.u64 = (uint64_t)LISTENING << 32 | (uint32_t)i};
        epoll_ctl(z->epoll, EPOLL_CTL_MOD, z->listening[i], &event);
    }
}

void zmtp_keep_limit(struct zmtp *z) {
    uint32_t max = z->limits.connections_max;
    while (max && z->silent.count + z->heard.count > max) {
        struct list *list = z->silent.count > max / 4 ? &z->silent : &z->heard;
        struct connection *victim = TAILQ_FIRST(&list->all);
        char reason[ZMTP_REASON_BYTES];
        snprintf(reason, sizeof reason,
                 "there are too many connections (the limit, %u, depends on RLIMIT_NOFILE), and this one has sent nothing "
                 "for longest",
                 max);
        zmtp_refuse(z, victim, reason);
        zmtp_end(z, victim);
    }
}

/* End handshakes that take too long, and accept again when descriptors may be free. */
static void check_deadlines(struct zmtp *z) {
    struct connection *first = TAILQ_FIRST(&z->handshaking.all);
    if (!first && !z->accept_paused_until) return;
    int64_t now = zmtp_milliseconds();
    for (; first && handshake_deadline(z, first) <= now; first = TAILQ_FIRST(&z->handshaking.all)) {
        if (z->dial) zmtp_refuse(z, first, "it did not finish the handshake in time");
        zmtp_end(z, first);
    }
    if (z->accept_paused_until && z->accept_paused_until <= now) {
        z->accept_paused_until = 0;
        accept_more(z, true);
    }
}

bool zmtp_serve(struct zmtp *z) {
    struct epoll_event events[EVENTS_MAX];
    pthread_mutex_lock(&z->lock);
    zmtp_release_taken(z);
    int count = epoll_wait(z->epoll, events, EVENTS_MAX, 0), steps = 0;
    bool has_room = false;
    bool awaits_open = z->limits.notify_open && !z->peer;
    for (int i = 0; i < count; i++) {
        uint32_t index = (uint32_t)events[i].data.u64;
        switch ((enum kind)(events[i].data.u64 >> 32)) {
        case LISTENING:
            accept_some(z, index);
            break;
        case DIALLED: {
            int fd = dial_take(z->dial);
            if (fd >= 0 && !begin(z, fd, false)) dial_again(z->dial);
            if (z->limits.notify_closed_port) z->closed_ports += dial_closed_ports(z->dial);
            break;
        }
        case ORIGIN:
            if (z->slots[index]) zmtp_take_origin(z, z->slots[index]);
            break;
        case CONNECTION: {
            struct connection *c = z->slots[index];
            if (!c) break; /* ended by an event before */
            if (c->origin >= 0) { /* the peer has gone before its address was checked */
                zmtp_end(z, c);
                break;
            }
            if (c->tls && !c->secure) {
                if (steps++ < STEPS_MAX) zmtp_secure(z, c); /* epoll reports the others again */
                break;
            }
            if (c->curve && !c->open && steps++ >= STEPS_MAX) break;
            if (events[i].events & EPOLLOUT) zmtp_flush(z, c);
            if (c->room_wanted && !c->out.messages && !c->backlog.count) {
                c->room_wanted = false;
                has_room = true;
            }
            if (events[i].events & (EPOLLIN | EPOLLHUP | EPOLLERR)) zmtp_read(z, c);
        }
        }
    }
    if (z->accept_paused_until) accept_more(z, false);
    zmtp_keep_limit(z);
    check_deadlines(z);
    zmtp_check_heartbeats(z);
    pthread_mutex_unlock(&z->lock);
    return has_room || (awaits_open && z->peer) || zmtp_has_something(z);
}

bool zmtp_has_something(const struct zmtp *z) {
    return zmtp_has_messages(z) || (z->broken && z->limits.notify_disconnect) || z->closed_ports;
}

uint32_t zmtp_closed_ports(struct zmtp *z) {
    uint32_t count = z->closed_ports;
    z->closed_ports = 0;
    return count;
}

bool zmtp_disconnected(struct zmtp *z) {
    bool broken = z->broken;
    z->broken = false;
    return broken;
}

int zmtp_fd(const struct zmtp *z) {
    return z->epoll;
}

/* The earlier of two times, of which 0 means never. */
static int64_t earlier(int64_t one, int64_t other) {
    return !one || (other && other < one) ? other : one;
}

int zmtp_timeout_ms(const struct zmtp *z) {
    struct connection *first = TAILQ_FIRST(&z->handshaking.all);
    int64_t due = earlier(first ? handshake_deadline(z, first) : 0, earlier(z->accept_paused_until, z->heartbeats_at));
    if (!due) return -1;
    int64_t left = due - zmtp_milliseconds();
    return left > 0 ? (int)left : 0;
}

struct zmtp *zmtp_router(const struct zmtp_limits *limits) {
    struct zmtp *z = calloc(1, sizeof *z);
    if (!z) return NULL;
    z->lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    z->limits = *limits;
    if (!limits->message_max) z->limits.message_max = ZMTP_UNLIMITED;
    TAILQ_INIT(&z->handshaking.all);
    TAILQ_INIT(&z->silent.all);
    TAILQ_INIT(&z->heard.all);
    TAILQ_INIT(&z->ready);
    STAILQ_INIT(&z->emptied);
    STAILQ_INIT(&z->waiting.pieces);
    z->epoll = epoll_create1(EPOLL_CLOEXEC);
    if (z->epoll >= 0) return z;
    free(z);
    return NULL;
}

int zmtp_listen(struct zmtp *z, int fd) {
    struct epoll_event event = {.events = EPOLLIN,
                                .data.u64 = (uint64_t)LISTENING << 32 | (uint32_t)z->listening_count};
    if (z->listening_count == LISTENING_MAX) errno = EMFILE;
    if (z->listening_count == LISTENING_MAX || fcntl(fd, F_SETFL, O_NONBLOCK) ||
        epoll_ctl(z->epoll, EPOLL_CTL_ADD, fd, &event))
        return -1;
    z->listening[z->listening_count++] = fd;
    return 0;
}

struct zmtp *zmtp_dealer(const struct zmtp_limits *limits, const char *host, const char *port, const char *source) {
    struct zmtp *z = zmtp_router(limits);
    if (!z) return NULL;
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = (uint64_t)DIALLED << 32};
    z->dial = dial_new(host, port, source, limits);
    if (z->dial && !epoll_ctl(z->epoll, EPOLL_CTL_ADD, dial_fd(z->dial), &event)) return z;
    int error = errno;
    zmtp_free(z);
    errno = error;
    return NULL;
}

int zmtp_encrypt(struct zmtp *z, const struct tls_config *config, const char *host) {
    z->tls = zmtp_tls_new(config, host);
    return z->tls ? 0 : -1;
}

int zmtp_curve(struct zmtp *z, const unsigned char *secret) {
    z->curve = curve_keys_new(secret);
    z->limits.message_max += CURVE_HEAD_BYTES;
    return z->curve ? 0 : -1;
}

int zmtp_allow(struct zmtp *z, const unsigned char *keys, uint32_t count) {
    return curve_allow(z->curve, keys, count) ? 0 : -1;
}

int zmtp_rekey(struct zmtp *z, const unsigned char *secrets, uint32_t count) {
    return curve_rekey(z->curve, secrets, count) ? 0 : -1;
}

int zmtp_advise(struct zmtp *z, const char *text, bool counted) {
    free(z->advice);
    z->advice = strdup(text);
    z->advice_is_counted = counted;
    return z->advice ? 0 : -1;
}

uint32_t zmtp_connections(const struct zmtp *z) {
    return z->handshaking.count + z->silent.count + z->heard.count;
}

uint64_t zmtp_refusals(const struct zmtp *z) {
    return z->refusals;
}

const char *zmtp_refusal(struct zmtp *z) {
    bool is_new = z->refused || (z->dial && dial_failure(z->dial, z->refusal, sizeof z->refusal));
    z->refused = false;
    return is_new ? z->refusal : NULL;
}

void zmtp_free(struct zmtp *z) {
    if (!z) return;
    zmtp_stop_stand_in(z);
    struct dial *dial = z->dial;
    z->dial = NULL; /* don't connect again */
    for (uint32_t i = 0; i < z->slots_count; i++)
        if (z->slots[i]) zmtp_end(z, z->slots[i]);
    dial_free(dial);
    zmtp_tls_free(z->tls);
    curve_keys_free(z->curve);
    for (int i = 0; i < z->listening_count; i++) close(z->listening[i]);
    close(z->epoll);
    queue_clear(&z->waiting);
    free(z->advice);
    free(z->version);
    free(z->slots);
    free(z->spare);
    free(z);
}
