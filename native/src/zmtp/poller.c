#include "poller.h"

#include <dlfcn.h>
#include <errno.h>
#include <poll.h>
#include <stdbool.h>
#include <stdlib.h>
#include <time.h>

#include "zmtp_curve.h"

/* From zmq.h; the numbers are part of libzmq's ABI. */
#define ZMQ_DONTWAIT 1
#define ZMQ_SNDMORE 2
#define ZMQ_FD 14
#define ZMQ_EVENTS 15
#define ZMQ_POLLIN 1

typedef struct zmq_msg {
    _Alignas(void *) unsigned char opaque[64];
} zmq_msg;

static struct {
    int (*getsockopt)(void *, int, void *, size_t *);
    int (*send)(void *, const void *, size_t, int);
    int (*msg_init)(zmq_msg *);
    int (*msg_recv)(zmq_msg *, void *, int);
    void *(*msg_data)(zmq_msg *);
    size_t (*msg_size)(const zmq_msg *);
    int (*msg_more)(const zmq_msg *);
    int (*msg_close)(zmq_msg *);
} zmq;

struct source {
    void *socket;      /* libzmq's, or NULL */
    struct zmtp *zmtp; /* our own, or NULL. If both are NULL: a plain file descriptor */
    int fd;
    bool dry; /* libzmq's: see poller.h */
};

struct poller {
    int count;
    struct source sources[POLLER_MAX];
    int held;
    zmq_msg messages[POLLER_MESSAGES * POLLER_PARTS]; /* libzmq's; `parts` points into them */
    struct zmtp_part parts[POLLER_MESSAGES * POLLER_PARTS];
};

int poller_load(const char *library, const char **missing) {
    const struct {
        const char *name;
        void *place;
    } wanted[] = {
        {"zmq_getsockopt", &zmq.getsockopt}, {"zmq_send", &zmq.send},         {"zmq_msg_init", &zmq.msg_init},
        {"zmq_msg_recv", &zmq.msg_recv},     {"zmq_msg_data", &zmq.msg_data}, {"zmq_msg_size", &zmq.msg_size},
        {"zmq_msg_more", &zmq.msg_more},     {"zmq_msg_close", &zmq.msg_close},
    };
    *missing = library;
    void *handle = dlopen(library, RTLD_NOW);
    if (!handle) return -1;
    for (size_t i = 0; i < sizeof wanted / sizeof *wanted; i++) {
        void *found = dlsym(handle, wanted[i].name);
        if (!found) {
            *missing = wanted[i].name;
            return -1;
        }
        *(void **)wanted[i].place = found;
    }
    curve_load(handle); /* without it, poller_curve fails */
    return 0; /* the handle stays open, so that the functions stay loaded */
}

struct poller *poller_new(void) {
    return calloc(1, sizeof(struct poller));
}

static void release(struct poller *p) {
    while (p->held) zmq.msg_close(&p->messages[--p->held]);
}

void poller_free(struct poller *p) {
    if (!p) return;
    release(p);
    for (int i = 0; i < p->count; i++) zmtp_free(p->sources[i].zmtp);
    free(p);
}

static int add(struct poller *p, struct source source) {
    int number = 0;
    while (number < p->count && p->sources[number].fd >= 0) number++;
    if (number == POLLER_MAX) {
        errno = EMFILE;
        return -1;
    }
    p->sources[number] = source;
    if (number == p->count) p->count++;
    return number;
}

void poller_remove(struct poller *p, int source) {
    zmtp_free(p->sources[source].zmtp);
    p->sources[source] = (struct source){.fd = -1};
}

int poller_add_socket(struct poller *p, uintptr_t socket) {
    struct source source = {.socket = (void *)socket};
    size_t size = sizeof source.fd;
    if (zmq.getsockopt(source.socket, ZMQ_FD, &source.fd, &size)) return -1;
    return add(p, source);
}

int poller_add_fd(struct poller *p, int fd) {
    return add(p, (struct source){.fd = fd});
}

/* Add a socket. Returns -1 with errno if `z` is NULL or there is no room. */
static int add_zmtp(struct poller *p, struct zmtp *z) {
    int source = z ? add(p, (struct source){.zmtp = z, .fd = zmtp_fd(z)}) : -1;
    int error = errno;
    if (source < 0) zmtp_free(z);
    errno = error;
    return source;
}

int poller_add_router(struct poller *p, const struct zmtp_limits *limits, const int *fds, int count) {
    struct zmtp *z = zmtp_router(limits);
    for (int i = 0; z && i < count; i++) {
        if (!zmtp_listen(z, fds[i])) continue;
        int error = errno;
        zmtp_free(z);
        errno = error;
        return -1;
    }
    return add_zmtp(p, z);
}

int poller_add_dealer(struct poller *p, const struct zmtp_limits *limits, const char *host, const char *port,
                      const char *source) {
    return add_zmtp(p, zmtp_dealer(limits, host, port, source));
}

int poller_encrypt(struct poller *p, int source, const struct tls_config *config, const char *host) {
    return zmtp_encrypt(p->sources[source].zmtp, config, host);
}

int poller_curve(struct poller *p, int source, const unsigned char *secret) {
    return zmtp_curve(p->sources[source].zmtp, secret);
}

int poller_allow(struct poller *p, int source, const unsigned char *keys, uint32_t count) {
    return zmtp_allow(p->sources[source].zmtp, keys, count);
}

int poller_rekey(struct poller *p, int source, const unsigned char *secrets, uint32_t count) {
    return zmtp_rekey(p->sources[source].zmtp, secrets, count);
}

void poller_disconnect_key(struct poller *p, int source, const unsigned char *key) {
    zmtp_disconnect_key(p->sources[source].zmtp, key);
}

int poller_serve_version(struct poller *p, int source, const char *json) {
    return zmtp_serve_version(p->sources[source].zmtp, json);
}

int poller_advise(struct poller *p, int source, const char *text, int counted) {
    return zmtp_advise(p->sources[source].zmtp, text, counted);
}

const void *poller_client_key(struct poller *p, int source, const char *name, size_t name_size) {
    return zmtp_client_key(p->sources[source].zmtp, name, name_size);
}

uint32_t poller_connections(struct poller *p, int source) {
    return zmtp_connections(p->sources[source].zmtp);
}

uint64_t poller_refusals(struct poller *p, int source) {
    return zmtp_refusals(p->sources[source].zmtp);
}

const char *poller_refusal(struct poller *p, int source) {
    return zmtp_refusal(p->sources[source].zmtp);
}

const char *poller_address(struct poller *p, int source, const char *name, size_t name_size) {
    return zmtp_address(p->sources[source].zmtp, name, name_size);
}

void poller_enable_chunks(struct poller *p, int source, const char *name, size_t name_size) {
    zmtp_enable_chunks(p->sources[source].zmtp, name, name_size);
}

uint64_t poller_queued(struct poller *p, int source, const char *name, size_t name_size) {
    return zmtp_queued(p->sources[source].zmtp, name, name_size);
}

void poller_disconnect(struct poller *p, int source, const char *name, size_t name_size) {
    zmtp_disconnect(p->sources[source].zmtp, name, name_size);
}

void poller_pause(struct poller *p, int source, const char *name, size_t name_size, int paused) {
    zmtp_pause(p->sources[source].zmtp, name, name_size, paused);
}

int poller_detach(struct poller *p, int source, const char *name, size_t name_size, unsigned char *state, size_t *size) {
    return zmtp_detach(p->sources[source].zmtp, name, name_size, state, size);
}

int poller_attach(struct poller *p, int source, int fd, const unsigned char *state, size_t size, unsigned char *name) {
    return zmtp_attach(p->sources[source].zmtp, fd, state, size, name);
}

struct zmtp *poller_zmtp(struct poller *p, int source) {
    return p->sources[source].zmtp;
}

/* 1: there is something. 0: there is nothing, and the descriptor will report a change. */
static int ask(struct source *source) {
    if (source->zmtp) return zmtp_serve(source->zmtp);
    if (!source->socket) return 1;
    int events = 0;
    size_t size = sizeof events;
    while (zmq.getsockopt(source->socket, ZMQ_EVENTS, &events, &size))
        if (errno != EINTR) return -1;
    source->dry = !(events & ZMQ_POLLIN);
    return !source->dry;
}

static int64_t milliseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

/* Milliseconds until one of our own sockets has a timeout; -1: none has. */
static int timeout_of(const struct poller *p, uint64_t which) {
    int least = -1;
    for (int i = 0; i < p->count; i++) {
        int its = which >> i & 1 && p->sources[i].zmtp ? zmtp_timeout_ms(p->sources[i].zmtp) : -1;
        if (its >= 0 && (least < 0 || its < least)) least = its;
    }
    return least;
}

int poller_wait(struct poller *p, uint64_t which, int timeout_ms, uint64_t *ready) {
    struct pollfd polled[POLLER_MAX];
    int64_t until = timeout_ms > 0 ? milliseconds() + timeout_ms : 0;
    *ready = 0;
    release(p);
    for (int i = 0; i < p->count; i++) {
        struct source *source = &p->sources[i];
        polled[i] = (struct pollfd){.fd = which >> i & 1 ? source->fd : -1, .events = POLLIN};
        if (!(which >> i & 1)) continue;
        int found = source->zmtp ? zmtp_has_something(source->zmtp) : source->socket && !source->dry ? ask(source) : 0;
        if (found < 0) return -1;
        *ready |= (uint64_t)found << i;
    }
    for (;;) {
        int due = timeout_of(p, which);
        bool is_sooner = due >= 0 && (timeout_ms < 0 || due <= timeout_ms);
        if (poll(polled, (nfds_t)p->count, *ready ? 0 : is_sooner ? due : timeout_ms) < 0) return -1;
        for (int i = 0; i < p->count; i++) {
            struct source *source = &p->sources[i];
            if (!(which >> i & 1) || !(polled[i].revents || (is_sooner && source->zmtp))) continue;
            int found = ask(source);
            if (found < 0) return -1;
            *ready |= (uint64_t)found << i;
        }
        if (*ready || !timeout_ms) return 0;
        if (timeout_ms < 0) continue;
        int64_t left = until - milliseconds(); /* the bytes completed no message, or the time is up */
        timeout_ms = left > 0 ? (int)left : 0;
    }
}

/* Receive the next part into `m`. 1, 0 if there is none now, -1. */
static int receive(struct source *source, zmq_msg *m) {
    zmq.msg_init(m);
    while (zmq.msg_recv(m, source->socket, ZMQ_DONTWAIT) < 0) {
        if (errno == EINTR) continue;
        int error = errno;
        zmq.msg_close(m);
        errno = error;
        return error == EAGAIN ? 0 : -1;
    }
    return 1;
}

/* Drop the parts after those that are kept. */
static int skip(struct source *source) {
    for (bool more = true; more;) {
        zmq_msg m;
        if (receive(source, &m) < 1) return -1; /* libzmq delivers whole messages, so there is a next part */
        more = zmq.msg_more(&m);
        zmq.msg_close(&m);
    }
    return 0;
}

static int take_own(struct poller *p, struct zmtp *z, int *dry) {
    uint64_t bytes = 0;
    int taken = 0;
    for (int messages = 0; messages < POLLER_MESSAGES && bytes <= POLLER_BYTES; messages++) {
        int count = zmtp_take(z, p->parts + taken, POLLER_PARTS);
        if (!count) break;
        for (; count; count--) bytes += p->parts[taken++].size;
    }
    *dry = !zmtp_has_messages(z);
    return taken;
}

int poller_take(struct poller *p, int number, const struct zmtp_part **parts, int *dry) {
    struct source *source = &p->sources[number];
    uint64_t bytes = 0;
    release(p);
    *parts = p->parts;
    if (source->zmtp) return take_own(p, source->zmtp, dry);
    source->dry = false;
    for (int messages = 0; messages < POLLER_MESSAGES && bytes <= POLLER_BYTES && !source->dry; messages++) {
        for (int part = 0, more = 1; more; part++) {
            zmq_msg *m = &p->messages[p->held];
            int found = receive(source, m);
            if (found < 0 || (!found && part)) return -1;
            if (!found) {
                source->dry = true;
                break;
            }
            more = zmq.msg_more(m);
            bool last = !more || part + 1 == POLLER_PARTS;
            size_t size = zmq.msg_size(m);
            p->parts[p->held++] = (struct zmtp_part){.data = zmq.msg_data(m), .size = size, .last = last};
            bytes += size;
            if (last && more && skip(source)) return -1;
            if (last) break;
        }
    }
    *dry = source->dry;
    return p->held;
}

static int send_part(struct source *source, const char *data, size_t size, int flags) {
    while (zmq.send(source->socket, data, size, flags) < 0)
        if (errno != EINTR) return errno;
    return 0;
}

int poller_send(struct poller *p, int number, const char *name, size_t name_size, const char *head, size_t head_size,
                const char *body, size_t body_size, int blocking) {
    struct source *source = &p->sources[number];
    if (source->zmtp) return zmtp_send(source->zmtp, name, name_size, head, head_size, body, body_size);
    int flags = blocking ? 0 : ZMQ_DONTWAIT;
    source->dry = false;
    int error = name_size ? send_part(source, name, name_size, flags | ZMQ_SNDMORE) : 0;
    if (!error) error = send_part(source, head, head_size, body_size ? flags | ZMQ_SNDMORE : flags);
    if (!error && body_size) error = send_part(source, body, body_size, flags);
    return error;
}

int poller_disconnected(struct poller *p, int source) {
    return zmtp_disconnected(p->sources[source].zmtp);
}

int poller_silence_ms(struct poller *p, int source, const char *name, size_t name_size) {
    return zmtp_silence_ms(p->sources[source].zmtp, name, name_size);
}

uint32_t poller_closed_ports(struct poller *p, int source) {
    return zmtp_closed_ports(p->sources[source].zmtp);
}
