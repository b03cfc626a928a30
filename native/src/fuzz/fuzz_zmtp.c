/* libFuzzer target: whatever bytes come to a socket of zmtp.h, it neither crashes nor leaks, and each message that it gives
 * consists of bytes that came.
 *
 * The bits of the first byte choose: 1 a good handshake is sent first, 2 the bytes come in small pieces, 4 each message is
 * answered, 8 the client never reads, 16 the socket wants CURVE, 32 each message also gets a large answer in chunks, 64 the
 * check of heartbeats is always due. In place of libsodium there are functions here that don't
 * encrypt: else no input would get behind the first box. Run by tests/native/fuzz.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "zmtp.h"
#include "zmtp_curve.h"
#include "zmtp_inside.h"

enum { KEY = 32, MAC = 16 };
typedef unsigned char byte;

#define FAKE __attribute__((visibility("default")))
FAKE int sodium_init(void) { return 0; }
FAKE void randombytes_buf(void *to, size_t size) { memset(to, 7, size); }
FAKE void sodium_memzero(void *to, size_t size) { memset(to, 0, size); }
FAKE int crypto_box_keypair(byte *public, byte *secret) { return memset(public, 1, KEY) == memset(secret, 2, KEY); }
FAKE int crypto_scalarmult_base(byte *public, const byte *secret) { return memset(public, 3, KEY) == secret; }
FAKE int crypto_box_beforenm(byte *shared, const byte *public, const byte *secret) {
    return memset(shared, 4, KEY) == public && !secret;
}
FAKE int crypto_box_easy_afternm(byte *box, const byte *data, unsigned long long size) {
    memmove(box + MAC, data, size);
    memset(box, 0, MAC);
    return 0;
}
FAKE int crypto_box_open_easy_afternm(byte *data, const byte *box, unsigned long long size) {
    if (size < MAC) return -1;
    memmove(data, box + MAC, size - MAC);
    return 0;
}
FAKE char *zmq_z85_encode(char *text, const byte *data, size_t size) {
    memset(text, 'a' + data[0] % 20, size * 5 / 4);
    text[size * 5 / 4] = 0;
    return text;
}

#define CHECK(what) ((what) ? (void)0 : broken(#what))

enum { PARTS = 4, MESSAGE_MAX = 3000 };

static const char handshake[] = "\xff\0\0\0\0\0\0\0\0\x7f\3\0NULL\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"
                                "\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\4\x1c\5READY\13Socket-Type\0\0\0\6DEALER";

static void broken(const char *what) {
    fprintf(stderr, "fuzz_zmtp: not so: %s (%s)\n", what, strerror(errno));
    abort();
}

union address {
    struct sockaddr any;
    struct sockaddr_un local;
    struct sockaddr_in port;
};

/* A listener at an address that the system chooses, and a client of it. CURVE and chunks are only for clients over TCP. */
static int connected(struct zmtp *z, bool tcp) {
    union address own = {.any.sa_family = tcp ? AF_INET : AF_UNIX};
    socklen_t size = tcp ? sizeof own.port : sizeof own.any.sa_family;
    int listener = socket(own.any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int client = socket(own.any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    struct linger at_once = {1, 0}; /* keep no port of a closed connection */
    CHECK(listener >= 0 && client >= 0 && !setsockopt(client, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once));
    static uint32_t used; /* a closed connection keeps its port for a minute, at its address */
    if (tcp) own.port.sin_addr.s_addr = htonl(INADDR_LOOPBACK + used++ % 1000000);
    CHECK(!bind(listener, &own.any, size) && !listen(listener, 1));
    size = sizeof own;
    CHECK(!getsockname(listener, &own.any, &size));
    while (connect(client, &own.any, size)) CHECK(errno == EINTR); /* libFuzzer's alarm; the next call waits on */
    CHECK(!zmtp_listen(z, listener));
    return client;
}

/* The sanitizers report a loan that is released twice, never, or too early. */
static void answer_in_chunks(struct zmtp *z, const void *name, size_t size) {
    zmtp_enable_chunks(z, name, ZMTP_NAME_BYTES);
    if (!zmtp_borrows(z, name, ZMTP_NAME_BYTES, size)) return;
    void *data = calloc(1, size + 1);
    int error = zmtp_lend(z, name, ZMTP_NAME_BYTES, &(struct zmtp_loan){data, size, free, data});
    CHECK(!error || error == EHOSTUNREACH || error == EAGAIN);
}

/* Take what has come. Returns how many bytes that was, heads of frames not counted. */
static uint64_t take(struct zmtp *z, uint8_t choices) {
    struct zmtp_part parts[PARTS];
    uint64_t bytes = 0;
    for (int count; (count = zmtp_take(z, parts, PARTS));) {
        CHECK(count >= 2 && count <= PARTS && parts[0].size == ZMTP_NAME_BYTES && parts[count - 1].last);
        for (int i = 1; i < count; i++) {
            uint8_t *copy = malloc(parts[i].size + 1); /* the sanitizer sees a part that isn't all there */
            memcpy(copy, parts[i].data, parts[i].size);
            free(copy);
            bytes += parts[i].size;
            CHECK(parts[i].size <= MESSAGE_MAX && parts[i].last == (i == count - 1));
        }
        if (choices & 32) answer_in_chunks(z, parts[0].data, parts[1].size * parts[1].size);
        if (choices & 4) {
            int error = zmtp_send(z, parts[0].data, ZMTP_NAME_BYTES, parts[1].data, parts[1].size, parts[1].data, parts[1].size);
            CHECK(!error || error == EHOSTUNREACH || error == EAGAIN);
        }
    }
    return bytes;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    const struct zmtp_limits limits = {.message_max = MESSAGE_MAX, .queue_max = 3};
    static char room[1 << 16];
    uint64_t taken = 0;
    if (!size) return 0;
    uint8_t choices = data[0];
    struct zmtp *z = zmtp_router(&limits);
    CHECK(z);
    if (choices & 16) {
        byte key[KEY];
        CHECK(curve_load(dlopen(NULL, RTLD_NOW)) && !zmtp_curve(z, memset(key, 5, KEY)) && !zmtp_allow(z, memset(key, 6, KEY), 1));
    }
    int client = connected(z, choices & (16 | 32));
    if (choices & 1) CHECK(send(client, handshake, sizeof handshake - 1, MSG_NOSIGNAL) == sizeof handshake - 1);
    size_t step = choices & 2 ? 1 + size / 16 : size;
    for (size_t at = 1; at < size; at += step) {
        size_t n = size - at < step ? size - at : step;
        if (send(client, data + at, n, MSG_NOSIGNAL | MSG_DONTWAIT) < 0) break;
        if (choices & 64 && z->heartbeats_at) z->heartbeats_at = z->checked_at = 1;
        zmtp_serve(z);
        taken += take(z, choices);
        while (!(choices & 8) && recv(client, room, sizeof room, MSG_DONTWAIT) > 0) continue;
    }
    for (int i = 0; i < 4; i++) { /* accepted, then read */
        zmtp_serve(z);
        taken += take(z, choices);
    }
    CHECK(taken < size);
    close(client);
    zmtp_serve(z);
    CHECK(!take(z, 0));
    zmtp_free(z);
    return 0;
}
