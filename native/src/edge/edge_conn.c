/* Connections: sockets, protocol detection, reading, closing. Writing is in edge_write.c.
 *
 *   accepted --(TLS)--> handshake ---> sniff --+-- the HTTP/2 preface --> a session
 *                           |            |     +-- anything else ------> HTTP/1: bytes pass through
 *                           +-- handshake_ms --> closed
 *
 * With EDGE_TLS_OPTIONAL, the first byte decides whether there is a handshake. Handshakes wait in a queue, of which each
 * poll serves a few, so that a flood of new connections does not delay the calls of the others.
 *
 * To close a connection, send everything, then FIN, then wait for the peer's FIN, at most EDGE_LINGER_MS. If a socket
 * is closed with unread bytes in it, the kernel resets the connection, and the peer may never read the last bytes. An
 * HTTP/1 connection may have a long response to send first. It is given up only if it takes nothing for assembly_ms. */
#define _GNU_SOURCE /* accept4 */
#include "edge_inside.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

static const uint8_t preface[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
#define PREFACE_BYTES (sizeof(preface) - 1)

/* ---- the table of connections */

static struct edge_connection **slot(const struct edge *e, uint32_t id) {
    return &e->table[id & (e->table_size - 1)];
}

struct edge_connection *edge_connection_find(const struct edge *e, uint32_t id) {
    struct edge_connection *k = *slot(e, id);
    while (k && k->id != id) k = k->hash_next;
    return k && !k->gone && !k->closing ? k : NULL;
}

static bool taken(const struct edge *e, uint32_t id) {
    const struct edge_connection *k = *slot(e, id);
    while (k && k->id != id) k = k->hash_next;
    return k;
}

static bool table_grow(struct edge *e) {
    uint32_t size = 2 * e->table_size;
    struct edge_connection **table = edge_alloc(e, size * sizeof *table);
    if (!table) return false;
    memset(table, 0, size * sizeof *table);
    edge_release(e, e->table);
    e->table = table;
    e->table_size = size;
    for (struct edge_connection *k = e->connections; k; k = k->next) {
        k->hash_next = *slot(e, k->id);
        *slot(e, k->id) = k;
    }
    return true;
}

/* ---- accepting */

static void add_to_list(struct edge *e, struct edge_connection *k) {
    k->prev = NULL;
    k->next = e->connections;
    if (k->next) k->next->prev = k;
    else e->oldest = k;
    e->connections = k;
}

static void remove_from_list(struct edge *e, struct edge_connection *k) {
    if (k->next) k->next->prev = k->prev;
    else e->oldest = k->prev;
    if (k->prev) k->prev->next = k->next;
    else e->connections = k->next;
}

/* A number for the client's address; for IPv6, of its network. Few others have the same. */
static uint16_t address_of(int socket) {
    union {
        struct sockaddr any;
        struct sockaddr_in four;
        struct sockaddr_in6 six;
        struct sockaddr_storage room;
    } peer = {0};
    socklen_t size = sizeof peer;
    uint64_t bits = 0;
    if (getpeername(socket, &peer.any, &size)) return 0;
    const uint8_t *six = peer.six.sin6_addr.s6_addr;
    if (peer.any.sa_family == AF_INET) memcpy(&bits, &peer.four.sin_addr, 4);
    else if (peer.any.sa_family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(&peer.six.sin6_addr)) memcpy(&bits, six + 12, 4);
    else if (peer.any.sa_family == AF_INET6) memcpy(&bits, six, 8);
    return (uint16_t)((bits * 0x9E3779B97F4A7C15u >> 32) % EDGE_ADDRESSES);
}

int edge_connect(struct edge *e, int socket, int tls, bool http_only) {
    int on = 1, idle = 30;
    struct edge_connection *k = NULL;
    if (e->stats.connections < e->table_size || table_grow(e)) k = edge_alloc(e, sizeof *k);
    if (!k) {
        close(socket);
        return -1;
    }
    memset(k, 0, sizeof *k);
    /* These fail for sockets that aren't TCP's, which is harmless. A vanished peer is noticed after five minutes. */
    setsockopt(socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    setsockopt(socket, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
    setsockopt(socket, IPPROTO_TCP, TCP_KEEPIDLE, &idle, sizeof idle);
    setsockopt(socket, IPPROTO_TCP, TCP_KEEPINTVL, &idle, sizeof idle);
    k->source.kind = EDGE_CONNECTION;
    k->edge = e;
    k->socket = socket;
    k->http_only = http_only;
    k->mode = tls == EDGE_TLS_OPTIONAL ? MODE_FIRST_BYTE : tls ? MODE_HANDSHAKE : MODE_SNIFF;
    k->timer.of = EDGE_TIMER_CONNECTION;
    k->heard = e->now;
    k->queue.owned = &k->owned;
    k->interest = EPOLLIN;
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = k};
    if ((k->mode == MODE_HANDSHAKE && !edge_tls_begin(k)) ||
        edge_timer_set(e, &k->timer, e->now + e->config.handshake_ms) ||
        epoll_ctl(e->epoll, EPOLL_CTL_ADD, socket, &event)) {
        edge_tls_end(k);
        edge_timer_stop(e, &k->timer);
        edge_release(e, k);
        close(socket);
        return -1;
    }
    do e->last_id++;
    while (!e->last_id || taken(e, e->last_id));
    k->id = e->last_id;
    k->hash_next = *slot(e, k->id);
    *slot(e, k->id) = k;
    add_to_list(e, k);
    k->address = address_of(socket);
    e->places[k->address]++;
    e->stats.connections++;
    e->stats.accepted++;
    return 0;
}

/* Whether a connection may be closed for another one: nothing is under way, and nothing is in the socket's buffers. Of
 * HTTP/1 only the gateway knows what is under way, and says EDGE_IDLE. */
static bool is_idle(const struct edge_connection *k) {
    int unread = 0, unsent = 0;
    if (k->gone || (k->mode == MODE_HTTP1 && !k->idle) || k->call_count || k->out || k->queue.first || k->ready) return false;
    if (k->edge->now < k->heard + EDGE_IDLE_MS || ioctl(k->socket, FIONREAD, &unread) || unread) return false;
    return !ioctl(k->socket, TIOCOUTQ, &unsent) && !unsent;
}

/* All places are taken. Of the connections that were looked at least recently, the first idle one is closed for the new
 * one. Any client can begin a call on each connection, and never end it. So if there is none, one goes whose address has the
 * most places, and more than the new one's would have; and if that is the new one's own, one that is not known, but only
 * where there are users. Returns false if none was found. */
static bool make_room(struct edge *e, uint16_t address) {
    struct edge_connection *found = NULL, *stranger = NULL;
    uint32_t most = e->places[address] + 1;
    for (int i = 0; i < EDGE_LOOKED_AT_MAX && e->oldest; i++) {
        struct edge_connection *k = e->oldest;
        remove_from_list(e, k);
        add_to_list(e, k);
        if (is_idle(k)) {
            found = k;
            break;
        }
        if (!k->gone && !k->known && !stranger) stranger = k;
        if (k->gone || e->places[k->address] <= most) continue;
        found = k;
        most = e->places[k->address];
    }
    if (!found && e->knows) found = stranger;
    if (found) edge_lose(found, EDGE_TOO_MUCH);
    return found;
}

void edge_accept(struct edge *e, struct edge_listener *l) {
    for (int i = 0; i < EDGE_ACCEPTS_MAX; i++) {
        int socket = accept4(l->socket, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (socket < 0 && (errno == EMFILE || errno == ENFILE)) {
            /* Without a free descriptor the connection stays pending and epoll reports it again at once. So accept it
             * with the spare descriptor, and close it. */
            close(e->spare);
            socket = accept4(l->socket, NULL, NULL, SOCK_CLOEXEC);
            uint16_t address = socket >= 0 ? address_of(socket) : 0;
            if (socket >= 0) close(socket);
            e->spare = open("/dev/null", O_RDONLY | O_CLOEXEC);
            e->stats.refused++;
            e->stats.over_descriptors++;
            make_room(e, address); /* for the next one */
            return;
        }
        if (socket < 0 && (errno == EINTR || errno == ECONNABORTED)) continue;
        if (socket < 0) return;
        bool full = e->stats.connections - e->leaving >= e->config.connections_max;
        bool has_memory = e->stats.memory <= edge_memory_max(e);
        e->stats.over_connections_max += full;
        e->stats.over_memory_max += !has_memory;
        bool accepted = has_memory && (!full || make_room(e, address_of(socket)));
        if (!accepted) close(socket);
        if (!accepted || edge_connect(e, socket, l->tls, l->http_only)) e->stats.refused++;
    }
}

void edge_connection_peer(const struct edge_connection *k, char text[EDGE_PEER_BYTES]) {
    char host[INET6_ADDRSTRLEN] = "";
    union {
        struct sockaddr any;
        struct sockaddr_in four;
        struct sockaddr_in6 six;
        struct sockaddr_storage room;
    } peer;
    socklen_t size = sizeof peer;
    *text = 0;
    if (!getpeername(k->socket, &peer.any, &size)) {
        bool mapped = peer.any.sa_family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(&peer.six.sin6_addr);
        if (peer.any.sa_family == AF_INET && inet_ntop(AF_INET, &peer.four.sin_addr, host, sizeof host))
            snprintf(text, EDGE_PEER_BYTES, "%s:%u", host, ntohs(peer.four.sin_port));
        else if (mapped && inet_ntop(AF_INET, peer.six.sin6_addr.s6_addr + 12, host, sizeof host))
            snprintf(text, EDGE_PEER_BYTES, "%s:%u", host, ntohs(peer.six.sin6_port));
        else if (peer.any.sa_family == AF_INET6 && inet_ntop(AF_INET6, &peer.six.sin6_addr, host, sizeof host))
            snprintf(text, EDGE_PEER_BYTES, "[%s]:%u", host, ntohs(peer.six.sin6_port));
    }
}

/* Report EDGE_OPENED, with the client's address and user. */
static void tell_opened(struct edge_connection *k, int protocol) {
    char text[EDGE_PEER_BYTES];
    uint8_t user[EDGE_USER_BYTES_MAX];
    size_t length;
    edge_connection_peer(k, text);
    k->told = true;
    k->unidentified = edge_tls_user(k, user, &length);
    uint8_t security = k->unidentified ? EDGE_TLS_USER : k->tls ? EDGE_TLS : EDGE_PLAIN;
    edge_event(k->edge, edge_connection_id(k), EDGE_OPENED, security, (uint16_t)protocol, 0, text, strlen(text), user,
               length);
}

/* ---- reading */

static void keep_alive(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (!e->config.keepalive_ms) edge_timer_stop(e, &k->timer);
    else if (edge_timer_set(e, &k->timer, e->now + e->config.keepalive_ms)) e->failed = true;
}

static void pass_on(struct edge_connection *k, const uint8_t *bytes, size_t size) {
    k->idle = false;
    k->passed++;
    edge_event(k->edge, edge_connection_id(k), EDGE_BYTES, 0, 0, 0, bytes, size, NULL, 0);
}

static void sniff(struct edge_connection *k, const uint8_t *bytes, size_t size) {
    struct edge *e = k->edge;
    size_t from = k->sniffed, n = 0;
    while (from + n < PREFACE_BYTES && n < size && bytes[n] == preface[from + n]) n++;
    k->sniffed = (uint8_t)(from + n);
    if (k->sniffed == PREFACE_BYTES) {
        k->mode = MODE_HTTP2;
        keep_alive(k);
        tell_opened(k, EDGE_HTTP2);
        edge_http2_begin(k);
        if (k->held) edge_connection_follow_mode(k);
        if (!k->gone) edge_http2_input(k, preface, PREFACE_BYTES);
        if (!k->gone && !k->closing && size > n) edge_http2_input(k, bytes + n, size - n);
    } else if (n < size) {
        if (k->tls_h2) {
            edge_lose(k, EDGE_BAD_PROTOCOL);
            return;
        }
        k->mode = MODE_HTTP1;
        edge_timer_stop(e, &k->timer);
        tell_opened(k, EDGE_HTTP1);
        if (k->sniffed) pass_on(k, preface, k->sniffed);
        pass_on(k, bytes + n, size - n);
    }
}

static void input(struct edge_connection *k, const uint8_t *bytes, size_t size) {
    if (k->closing) return; /* lingering: only the peer's end matters */
    if (k->mode == MODE_HTTP2) edge_http2_input(k, bytes, size);
    else if (k->mode == MODE_HTTP1) pass_on(k, bytes, size);
    else sniff(k, bytes, size);
}

static void end_of_input(struct edge_connection *k) {
    if (k->mode == MODE_HTTP1 && !k->lingering) { /* the client may still read */
        k->ended = true;
        if (!k->closing) edge_event(k->edge, edge_connection_id(k), EDGE_HALF_CLOSED, 0, 0, 0, NULL, 0, NULL, 0);
        return;
    }
    edge_lose(k, k->closing ? k->reason : EDGE_BY_PEER);
}

static bool readable(const struct edge_connection *k) {
    if (k->ended || k->handshake.next || ((k->paused || k->throttled.next) && !k->closing)) return false;
    if (k->mode == MODE_HTTP1) return !k->blocked;
    return !(k->mode == MODE_HTTP2 && k->out && edge_http2_choked(k));
}

static void read_some(struct edge_connection *k) {
    struct edge *e = k->edge;
    int most = k->tls ? 4 * EDGE_READS_MAX : EDGE_READS_MAX; /* TLS returns one record at a time, of at most 16 KiB */
    for (int i = 0; i < most && !k->gone && readable(k) && !edge_batch_full(e); i++) {
        size_t size = edge_flow_read_size(k);
        if (!size) return;
        int64_t n = k->tls ? edge_tls_read(k, e->read_buffer, size) : recv(k->socket, e->read_buffer, size, 0);
        if (n < 0 && errno == EINTR) continue;
        if (n < 0 && errno == EAGAIN) return;
        if (n < 0) edge_lose(k, k->closing ? k->reason : EDGE_BY_PEER);
        if (n == 0) end_of_input(k);
        if (n <= 0) return;
        e->stats.bytes_in += (uint64_t)n;
        if (k->favoured_at) e->favoured_bytes += (uint64_t)n;
        k->heard = e->now;
        if (k->asked) {
            k->asked = 0;
            keep_alive(k);
        }
        input(k, e->read_buffer, (size_t)n);
        if (!k->tls && (size_t)n < size) return;
    }
}

/* A TLS handshake begins with a record of type 22, which is the first byte of no HTTP request. */
static void detect_tls(struct edge_connection *k) {
    uint8_t first;
    ssize_t n = recv(k->socket, &first, 1, MSG_PEEK);
    if (n < 0 && (errno == EAGAIN || errno == EINTR)) return;
    if (n <= 0) edge_lose(k, EDGE_BY_PEER);
    else if (first != SSL3_RT_HANDSHAKE) k->mode = MODE_SNIFF;
    else if (edge_tls_begin(k)) k->mode = MODE_HANDSHAKE;
    else edge_lose(k, EDGE_BY_US);
}

void edge_connection_io(struct edge_connection *k, uint32_t events) {
    if (!k->gone && k->mode == MODE_FIRST_BYTE) detect_tls(k);
    if (k->gone || k->mode == MODE_FIRST_BYTE) return;
    if (k->mode != MODE_HANDSHAKE) {
        if (events & (EPOLLHUP | EPOLLERR) && !readable(k)) edge_lose(k, EDGE_BY_PEER);
        else if (events & ~(uint32_t)EPOLLOUT || k->tls_wants_write) read_some(k);
        if (k->out || events & EPOLLOUT) edge_ready(k);
    } else if (!k->handshake.next) {
        edge_append(&k->edge->handshakes, &k->handshake);
        return; /* most leave the queue in this poll, so epoll is told only when it reports one again */
    }
    edge_interest(k);
}

void edge_handshakes(struct edge *e) {
    for (int i = 0; i < EDGE_HANDSHAKES_MAX && !edge_is_empty(&e->handshakes); i++) {
        struct edge_connection *k = EDGE_OWNER(e->handshakes.next, struct edge_connection, handshake);
        edge_unlink(&k->handshake);
        int done = k->gone ? 0 : edge_tls_handshake(k);
        if (done < 0) {
            e->stats.handshake_failures++;
            edge_lose(k, EDGE_BAD_PROTOCOL);
        } else if (done) {
            k->mode = MODE_SNIFF;
            read_some(k);
        }
        edge_interest(k);
    }
}

/* ---- the events that epoll reports */

void edge_interest(struct edge_connection *k) {
    if (k->gone) return;
    uint32_t interest = (readable(k) ? EPOLLIN : 0u) | (k->out || k->more || k->tls_wants_write ? EPOLLOUT : 0u);
    if (interest == k->interest) return;
    k->interest = interest;
    struct epoll_event event = {.events = interest, .data.ptr = k};
    epoll_ctl(k->edge->epoll, EPOLL_CTL_MOD, k->socket, &event);
}

/* ---- closing */

void edge_connection_await_reader(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (k->mode != MODE_HTTP1 || !k->closing || k->lingering) return;
    uint64_t at = e->now + e->config.assembly_ms;
    if (edge_timer_set(e, &k->timer, e->draining && e->drain_at < at ? e->drain_at : at)) e->failed = true;
}

void edge_connection_close(struct edge_connection *k, int reason) {
    if (k->closing || k->gone) return;
    k->closing = true;
    k->reason = (uint16_t)reason;
    if (edge_timer_set(k->edge, &k->timer, k->edge->now + EDGE_LINGER_MS)) k->edge->failed = true;
    edge_connection_await_reader(k);
    edge_ready(k);
}

void edge_lose(struct edge_connection *k, int reason) {
    if (k->gone) return;
    k->gone = true;
    k->reason = (uint16_t)reason;
    k->gone_next = k->edge->gone;
    k->edge->gone = k;
    k->edge->leaving++;
    k->edge->places[k->address]--;
}

void edge_know(struct edge_connection *k) {
    k->known = k->edge->knows = true;
}

void edge_reap(struct edge *e) {
    e->evicting = false;
    while (e->gone) {
        struct edge_connection *k = e->gone, **at = slot(e, k->id);
        e->gone = k->gone_next;
        while (*at != k) at = &(*at)->hash_next;
        *at = k->hash_next;
        remove_from_list(e, k);
        if (k->session) edge_http2_drop(k);
        e->stats.outbound -= k->queue.bytes;
        edge_queue_drop(e, &k->queue);
        edge_release(e, k->out);
        edge_tls_end(k);
        edge_unlink(&k->handshake);
        edge_timer_stop(e, &k->timer);
        close(k->socket); /* epoll drops it by itself */
        if (k->told) edge_event(e, edge_connection_id(k), EDGE_CLOSED, 0, k->reason, 0, NULL, 0, NULL, 0);
        edge_release(e, k);
        e->stats.connections--;
        e->leaving--;
    }
}

/* ---- timers */

/* Nothing was read for keepalive_ms: send a PING. Nothing was read since the PING: close. Otherwise set the timer for
 * when that could be due. */
static void ask(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (k->throttled.next) { /* it has sent something, which the edge has not read */
        k->heard = e->now;
        k->asked = 0;
    }
    uint64_t next = k->heard + e->config.keepalive_ms;
    if (k->asked) {
        e->stats.timeouts++;
        edge_lose(k, EDGE_TOO_LATE);
        return;
    }
    if (next <= e->now) {
        k->asked = e->now;
        edge_http2_ping(k);
        next = e->now + e->config.keepalive_timeout_ms;
    }
    if (edge_timer_set(e, &k->timer, next)) e->failed = true;
}

void edge_connection_timer(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (k->gone) return;
    if (k->closing) {
        edge_lose(k, k->reason);
    } else if (k->mode < MODE_HTTP2 || (e->draining && e->now >= e->drain_at)) {
        e->stats.timeouts++;
        edge_answer_stopped(k);
        edge_flush(e);
        edge_lose(k, EDGE_TOO_LATE);
    } else if (e->draining) {
        k->shut = true;
        if (k->session) edge_http2_shutdown(k, true);
        if (edge_timer_set(e, &k->timer, e->drain_at)) e->failed = true;
    } else if (k->held && e->mode >= EDGE_REFUSE) {
        edge_lose(k, EDGE_BY_US);
    } else if (k->dismissed && !k->shut) {
        k->shut = true;
        edge_http2_shutdown(k, true);
        keep_alive(k);
    } else if (k->session) {
        ask(k);
    }
}

void edge_connection_drain(struct edge_connection *k) {
    struct edge *e = k->edge;
    edge_connection_await_reader(k);
    if (k->gone || k->closing) return;
    if (k->mode < MODE_HTTP2 || k->held) {
        edge_lose(k, EDGE_BY_US);
        return;
    }
    uint64_t at = e->drain_at;
    if (k->session) {
        edge_http2_shutdown(k, false);
        if (e->now + EDGE_NOTICE_MS < at) at = e->now + EDGE_NOTICE_MS;
    }
    if (edge_timer_set(e, &k->timer, at)) e->failed = true;
}

void edge_connection_release(struct edge_connection *k) {
    k->held = false;
    keep_alive(k);
    edge_ready(k);
}

void edge_connection_follow_mode(struct edge_connection *k) {
    struct edge *e = k->edge;
    if (k->gone || k->closing || !k->session || k->dismissed) return;
    if (e->mode == EDGE_SERVE) {
        edge_connection_release(k);
    } else if (!k->held) {
        k->dismissed = true;
        k->asked = 0;
        edge_http2_shutdown(k, false);
        if (edge_timer_set(e, &k->timer, e->now + EDGE_NOTICE_MS)) e->failed = true;
    } else if (e->mode == EDGE_HOLD) {
        keep_alive(k);
    } else if (!k->tls) { /* without TLS, HTTP/2 carries only gRPC */
        edge_lose(k, EDGE_BY_US);
    } else if (edge_timer_set(e, &k->timer, e->now + EDGE_NOTICE_MS)) {
        e->failed = true;
    }
}
