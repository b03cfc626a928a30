/* See zmtp_origin.h. */
#define _GNU_SOURCE
#include "zmtp_origin.h"

#include <fcntl.h>
#include <netdb.h>
#include <openssl/x509v3.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "zmtp_names.h"

enum {
    THREADS_MAX = 16, /* DNS may take long, and each holds a thread so long */
    NAME_BYTES = 256,
};

struct question {
    int answer; /* the write end of the pipe */
    int count;
    char address[NAME_BYTES];
    char names[][NAME_BYTES]; /* room for all of a certificate, whose size OpenSSL limits */
};

static atomic_int threads;

/* Whether one of the certificate's names is this one, or *.example.com covers it. */
static bool is_named(const void *question, const char *host) {
    const struct question *q = question;
    for (int i = 0; i < q->count; i++) {
        const char *name = q->names[i];
        size_t host_size = strlen(host), size = strlen(name) - 1;
        if (!strcasecmp(name, host)) return true;
        if (!strncmp(name, "*.", 2) && host_size > size && !strcasecmp(host + host_size - size, name + 1)) return true;
    }
    return false;
}

/* Whether this name has the caller's address. An IPv4 address can be in an AAAA record, in its mapped form. */
static bool leads_to(const char *name, const char *address) {
    struct addrinfo wish = {.ai_socktype = SOCK_STREAM}, *found;
    bool same = false;
    if (getaddrinfo(name, NULL, &wish, &found)) return false;
    for (struct addrinfo *a = found; a && !same; a = a->ai_next) {
        char text[NAME_BYTES];
        same = !getnameinfo(a->ai_addr, a->ai_addrlen, text, sizeof text, NULL, 0, NI_NUMERICHOST) &&
               (!strcmp(text, address) || (!strncmp(text, "::ffff:", 7) && !strcmp(text + 7, address)));
    }
    freeaddrinfo(found);
    return same;
}

/* Whether the certificate covers the name that the system gives the caller. It can be from a service that
 * zmtp_names.h does not ask, such as LDAP or mDNS. */
static bool has_system_name(const struct question *q) {
    struct addrinfo wish = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM}, *own;
    char host[NI_MAXHOST];
    if (getaddrinfo(q->address, NULL, &wish, &own)) return false;
    int error = getnameinfo(own->ai_addr, own->ai_addrlen, host, sizeof host, NULL, 0, NI_NAMEREQD);
    freeaddrinfo(own);
    return !error && is_named(q, host);
}

static bool ask_dns(const struct question *q) {
    if (address_has_name(q->address, is_named, q)) return true;
    for (int i = 0; i < q->count; i++)
        if (q->names[i][0] != '*' && leads_to(q->names[i], q->address)) return true;
    return has_system_name(q);
}

static void *run(void *argument) {
    struct question *q = argument;
    char answer = (char)ask_dns(q);
    ssize_t put = write(q->answer, &answer, 1); /* fails if the connection has ended meanwhile */
    (void)put;
    close(q->answer);
    free(q);
    atomic_fetch_sub(&threads, 1);
    return NULL;
}

static int ask(struct question *q) {
    int ends[2];
    if (atomic_fetch_add(&threads, 1) >= THREADS_MAX || pipe2(ends, O_CLOEXEC | O_NONBLOCK)) {
        atomic_fetch_sub(&threads, 1);
        free(q);
        return ORIGIN_UNKNOWN;
    }
    q->answer = ends[1];
    pthread_t thread;
    sigset_t all, before; /* the owner's thread handles signals */
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = pthread_create(&thread, NULL, run, q);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (!error) {
        pthread_detach(thread);
        return ends[0];
    }
    atomic_fetch_sub(&threads, 1);
    close(ends[0]);
    close(ends[1]);
    free(q);
    return ORIGIN_UNKNOWN;
}

/* Collect the names of a certificate. Returns whether it also has addresses. */
static bool collect(const GENERAL_NAMES *all, struct question *q) {
    bool has_addresses = false;
    for (int i = 0; i < sk_GENERAL_NAME_num(all); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(all, i);
        has_addresses = has_addresses || name->type == GEN_IPADD;
        if (name->type != GEN_DNS) continue;
        int length = ASN1_STRING_length(name->d.dNSName);
        const unsigned char *text = ASN1_STRING_get0_data(name->d.dNSName);
        if (length <= 0 || length >= NAME_BYTES || memchr(text, 0, (size_t)length)) continue;
        memcpy(q->names[q->count++], text, (size_t)length); /* the zero behind it is there: calloc */
    }
    return has_addresses;
}

int origin_check(const SSL *tls, const char *address) {
    X509 *certificate = SSL_get0_peer_certificate(tls);
    if (!certificate || X509_check_ip_asc(certificate, address, 0) == 1) return ORIGIN_GOOD;
    GENERAL_NAMES *all = X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    struct question *q = calloc(1, sizeof *q + (all ? (size_t)sk_GENERAL_NAME_num(all) : 0) * NAME_BYTES);
    if (!q) {
        GENERAL_NAMES_free(all);
        return ORIGIN_UNKNOWN;
    }
    bool has_addresses = collect(all, q);
    GENERAL_NAMES_free(all);
    strncpy(q->address, address, sizeof q->address - 1);
    if (q->count) return ask(q);
    free(q);
    return has_addresses ? ORIGIN_WRONG : ORIGIN_GOOD;
}
