/* See zmtp_dial.h. */
#define _GNU_SOURCE
#include "zmtp_dial.h"

#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "zmtp.h"

enum {
    FAILURE_BYTES = 256,
    CLOSED_HANDSHAKES = 3, /* in a row, before they are reported: a single one may be a peer that is stopping */
};

struct dial {
    char *host, *port;
    char *source; /* NULL: the kernel chooses the address */
    uint32_t pause_ms, pause_ms_max;
    int connect_ms;
    int wanted, ending; /* eventfds */
    int found[2];       /* a pipe of file descriptors; -1 only wakes the owner */
    atomic_uint closed_ports; /* see dial_closed_ports */
    atomic_bool good;
    atomic_bool looking_up, freed; /* each side sets its own flag and then reads the other's, so one of them sees both */
    atomic_int users;              /* the owner and the thread; the last one to leave frees everything */
    pthread_t thread;
    pthread_mutex_t lock;        /* protects `failure` */
    char failure[FAILURE_BYTES]; /* "": nothing to report */
    bool opened;                 /* the owner's: the current connection has finished its handshake */
    uint32_t closed_handshakes;  /* the owner's: consecutive connections that ended earlier, for no known reason */
};

static void set_failure(struct dial *d, const char *text) {
    pthread_mutex_lock(&d->lock);
    snprintf(d->failure, sizeof d->failure, "%s", text);
    pthread_mutex_unlock(&d->lock);
}

static void ring(int event) {
    uint64_t one = 1;
    ssize_t put = write(event, &one, sizeof one); /* fails only after 2^64 of them */
    (void)put;
}

/* Wait until `fd` (-1: none) has one of `events`, or the time is up. False: the owner wants the thread to end. */
static bool await(const struct dial *d, int fd, short events, int timeout_ms) {
    struct pollfd polled[] = {{.fd = d->ending, .events = POLLIN}, {.fd = fd, .events = events}};
    while (poll(polled, 2, timeout_ms) < 0 && errno == EINTR) continue;
    return !polled[0].revents;
}

/* Whether the socket has a connection with another one. If nobody listens at a port of this machine, the kernel may give
 * that port to the caller, which then reaches itself. Such a connection is reset, so that the port is free at once. */
static bool is_connected(int fd) {
    struct sockaddr_storage own = {0}, peer = {0};
    socklen_t own_size = sizeof own, peer_size = sizeof peer;
    if (getsockname(fd, (struct sockaddr *)&own, &own_size) || getpeername(fd, (struct sockaddr *)&peer, &peer_size))
        return false;
    if (memcmp(&own, &peer, sizeof own)) return true;
    struct linger reset = {.l_onoff = 1};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
    return false;
}

/* Wait for the result of a connect() in progress. Returns 0 or an errno. */
static int await_connect(const struct dial *d, int fd) {
    int error = 0;
    socklen_t size = sizeof error;
    if (!await(d, fd, POLLOUT, d->connect_ms)) return ECANCELED;
    struct pollfd finished = {.fd = fd, .events = POLLOUT};
    if (poll(&finished, 1, 0) <= 0) return ETIMEDOUT;
    return getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) ? errno : error;
}

/* Bind the socket to the source address, if there is one. While the host lacks it, or if it is of another family, the
 * kernel chooses: a peer may accept that connection too. Returns 0 or an errno. */
static int bind_source(const struct dial *d, int fd, int family) {
    if (!d->source) return 0;
    struct addrinfo wish = {.ai_flags = AI_NUMERICHOST, .ai_family = family, .ai_socktype = SOCK_STREAM}, *found = NULL;
    if (getaddrinfo(d->source, NULL, &wish, &found)) return 0;
    int yes = 1; /* connect() chooses the port, as it does without a source address */
    setsockopt(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &yes, sizeof yes);
    int error = bind(fd, found->ai_addr, found->ai_addrlen) ? errno : 0;
    freeaddrinfo(found);
    return error == EADDRNOTAVAIL ? 0 : error;
}

/* Returns a connected socket, or -1 with errno. */
static int connect_to(const struct dial *d, const struct sockaddr *address, socklen_t size) {
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) return -1;
    int error = bind_source(d, fd, address->sa_family);
    if (!error && connect(fd, address, size)) error = errno;
    if (error == EINPROGRESS) error = await_connect(d, fd);
    if (!error && is_connected(fd)) return fd;
    close(fd);
    errno = error ? error : ECONNREFUSED;
    return -1;
}

/* Append "ADDRESS: ERROR" to `failure`. The address is left out if it is the host itself. */
static void describe(const struct dial *d, const struct addrinfo *a, int error, char failure[FAILURE_BYTES]) {
    char address[NI_MAXHOST] = "", text[FAILURE_BYTES];
    if (a && (getnameinfo(a->ai_addr, a->ai_addrlen, address, sizeof address, NULL, 0, NI_NUMERICHOST) ||
              !strcmp(address, d->host)))
        *address = 0;
    size_t used = strlen(failure);
    snprintf(failure + used, FAILURE_BYTES - used, "%s%.64s%s%s", used ? "; " : "", address, *address ? ": " : "",
             strerror_r(error, text, sizeof text));
}

/* Only the first of the attempts that the owner has not counted wakes it, so they cannot fill the pipe. */
static void count_closed_port(struct dial *d) {
    int none = -1;
    if (atomic_fetch_add(&d->closed_ports, 1)) return;
    ssize_t put = write(d->found[1], &none, sizeof none);
    (void)put;
}

/* Returns a connected socket; or -1, with the reason in `failure`, which is empty at the call. */
static int attempt(struct dial *d, char failure[FAILURE_BYTES]) {
    int fd = -1;
    if (!d->port) {
        struct sockaddr_un path = {.sun_family = AF_UNIX};
        memcpy(path.sun_path, d->host, strlen(d->host)); /* dial_new has checked its length */
        fd = connect_to(d, (struct sockaddr *)&path, sizeof path);
        if (fd < 0) describe(d, NULL, errno, failure);
        return fd;
    }
    struct addrinfo wish = {.ai_socktype = SOCK_STREAM}, *found = NULL;
    atomic_store(&d->looking_up, true);
    int error = atomic_load(&d->freed) ? EAI_AGAIN : getaddrinfo(d->host, d->port, &wish, &found);
    atomic_store(&d->looking_up, false);
    if (error) {
        snprintf(failure, FAILURE_BYTES, "its name does not resolve: %s", gai_strerror(error));
        return -1;
    }
    bool closed = false;
    for (struct addrinfo *a = found; a && fd < 0; a = a->ai_next) {
        fd = connect_to(d, a->ai_addr, a->ai_addrlen);
        closed |= fd < 0 && errno == ECONNREFUSED;
        if (fd < 0) describe(d, a, errno, failure);
    }
    freeaddrinfo(found);
    size_t used = strlen(failure);
    if (fd < 0 && d->source) snprintf(failure + used, FAILURE_BYTES - used, " (preferred source address %.64s)", d->source);
    if (fd < 0 && closed) count_closed_port(d);
    return fd;
}

static void leave(struct dial *d) {
    if (atomic_fetch_sub(&d->users, 1) > 1) return;
    for (int fd = dial_take(d); fd >= 0; fd = dial_take(d)) close(fd);
    const int all[] = {d->wanted, d->ending, d->found[0], d->found[1]};
    for (size_t i = 0; i < sizeof all / sizeof *all; i++)
        if (all[i] >= 0) close(all[i]);
    pthread_mutex_destroy(&d->lock);
    free(d->host);
    free(d->port);
    free(d->source);
    free(d);
}

static void connect_when_wanted(struct dial *d) {
    uint32_t pause = 0;
    while (await(d, d->wanted, POLLIN, -1)) {
        uint64_t wishes;
        ssize_t got = read(d->wanted, &wishes, sizeof wishes);
        (void)got;
        if (atomic_exchange(&d->good, false)) pause = d->pause_ms;
        for (int fd = -1; fd < 0;) {
            if (pause && !await(d, -1, 0, (int)pause)) return;
            pause = pause ? 2 * pause : d->pause_ms;
            if (pause > d->pause_ms_max) pause = d->pause_ms_max;
            char failure[FAILURE_BYTES] = "";
            fd = attempt(d, failure);
            set_failure(d, fd < 0 ? failure : "");
            if (fd >= 0 && write(d->found[1], &fd, sizeof fd) != sizeof fd) close(fd); /* the pipe is never full */
        }
    }
}

static void *run(void *argument) {
    connect_when_wanted(argument);
    leave(argument);
    return NULL;
}

struct dial *dial_new(const char *host, const char *port, const char *source, const struct zmtp_limits *limits) {
    struct dial *d = calloc(1, sizeof *d);
    if (!d) return NULL;
    *d = (struct dial){.wanted = -1, .ending = -1, .found = {-1, -1}};
    d->pause_ms = limits->retry_ms;
    d->pause_ms_max = limits->retry_ms_max;
    d->connect_ms = limits->round_trip_ms > ZMTP_CONNECT_MS ? (int)limits->round_trip_ms : ZMTP_CONNECT_MS;
    pthread_mutex_init(&d->lock, NULL);
    int error = !port && strlen(host) >= sizeof((struct sockaddr_un *)NULL)->sun_path ? ENAMETOOLONG : 0;
    d->host = strdup(host);
    d->port = port ? strdup(port) : NULL;
    d->source = source ? strdup(source) : NULL;
    d->wanted = eventfd(1, EFD_CLOEXEC | EFD_NONBLOCK);
    d->ending = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (!error && (!d->host || (port && !d->port) || (source && !d->source))) error = ENOMEM;
    if (!error && (d->wanted < 0 || d->ending < 0 || pipe2(d->found, O_CLOEXEC | O_NONBLOCK))) error = errno;
    if (!error) {
        sigset_t all, before; /* the owner's thread handles signals */
        sigfillset(&all);
        pthread_sigmask(SIG_SETMASK, &all, &before);
        atomic_store(&d->users, 2);
        error = pthread_create(&d->thread, NULL, run, d);
        pthread_sigmask(SIG_SETMASK, &before, NULL);
    }
    if (!error) return d;
    atomic_store(&d->users, 1);
    leave(d);
    errno = error;
    return NULL;
}

void dial_free(struct dial *d) {
    if (!d) return;
    atomic_store(&d->freed, true);
    ring(d->ending);
    if (atomic_load(&d->looking_up))
        pthread_detach(d->thread);
    else
        pthread_join(d->thread, NULL);
    leave(d);
}

int dial_fd(const struct dial *d) {
    return d->found[0];
}

int dial_take(struct dial *d) {
    int fd;
    while (read(d->found[0], &fd, sizeof fd) == sizeof fd)
        if (fd >= 0) return fd;
    return -1;
}

uint32_t dial_closed_ports(struct dial *d) {
    return atomic_exchange(&d->closed_ports, 0);
}

void dial_done(struct dial *d) {
    d->opened = true;
    atomic_store(&d->good, true);
}

void dial_again(struct dial *d) {
    d->closed_handshakes = d->opened ? 0 : d->closed_handshakes + 1;
    d->opened = false;
    ring(d->wanted);
}

bool dial_failure(struct dial *d, char *reason, size_t size) {
    pthread_mutex_lock(&d->lock);
    bool failed = *d->failure;
    if (failed) snprintf(reason, size, "%s", d->failure);
    *d->failure = 0;
    pthread_mutex_unlock(&d->lock);
    if (!failed && !d->opened && d->closed_handshakes >= CLOSED_HANDSHAKES) {
        snprintf(reason, size, "the connection ends during the handshake; the peer's log may say why");
        failed = true;
    }
    if (failed) d->closed_handshakes = 0;
    return failed;
}

void dial_explained(struct dial *d) {
    d->closed_handshakes = 0;
}
