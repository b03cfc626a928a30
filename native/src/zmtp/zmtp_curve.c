/* See zmtp_curve.h. The names of keys are the specification's: C and C' are the client's, S and S' the server's. */
#include <dlfcn.h>
#include <endian.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "zmtp_curve.h"

enum { KEY = CURVE_KEY_BYTES, MAC = 16, NONCE = 24, LONG_NONCE = 16, SHORT_NONCE = 8, COOKIE = 96 };

/* Where things are in the commands. Boxes begin with their MAC. */
enum {
    HELLO_KEY = 80,
    HELLO_NONCE = HELLO_KEY + KEY,
    HELLO_BOX = HELLO_NONCE + SHORT_NONCE,
    HELLO_BYTES = HELLO_BOX + MAC + 64,
    WELCOME_NONCE = 8,
    WELCOME_BOX = WELCOME_NONCE + LONG_NONCE,
    WELCOME_BYTES = WELCOME_BOX + MAC + KEY + COOKIE,
    INITIATE_NONCE = 9 + COOKIE,
    INITIATE_BOX = INITIATE_NONCE + SHORT_NONCE,
    INITIATE_KEY = INITIATE_BOX + MAC,
    VOUCH_NONCE = INITIATE_KEY + KEY,
    VOUCH_BOX = VOUCH_NONCE + LONG_NONCE,
    INITIATE_PROPERTIES = VOUCH_BOX + MAC + 2 * KEY,
    READY_NONCE = 6,
    READY_BOX = READY_NONCE + SHORT_NONCE,
    MESSAGE_NONCE = 8,
    MESSAGE_BOX = MESSAGE_NONCE + SHORT_NONCE,
    MESSAGE_FLAGS = MESSAGE_BOX + MAC,
};
_Static_assert(WELCOME_BYTES <= (int)CURVE_ANSWER_BYTES, "WELCOME fits");
_Static_assert(READY_BOX + MAC + CURVE_PROPERTIES_BYTES <= (int)CURVE_ANSWER_BYTES, "READY fits");
_Static_assert(MESSAGE_FLAGS + 1 == (int)CURVE_HEAD_BYTES, "the flags are the last byte before the data");

typedef unsigned char byte;

/* Libsodium's, and one of libzmq's. Those that return an int return 0, or -1 for a forged box or a weak key. Boxes may be
 * made and opened where they are. */
static struct {
    int (*init)(void);
    void (*random)(void *, size_t);
    void (*erase)(void *, size_t);
    int (*make_pair)(byte *public, byte *secret);
    int (*public_of)(byte *public, const byte *secret);
    int (*agree)(byte *shared, const byte *public, const byte *secret);
    int (*seal)(byte *box, const byte *data, unsigned long long size, const byte *nonce, const byte *shared);
    int (*open)(byte *data, const byte *box, unsigned long long size, const byte *nonce, const byte *shared);
    char *(*text)(char *text, const byte *data, size_t size);
} sodium;
static bool is_loaded;

bool curve_load(void *library) {
    const struct {
        const char *name;
        void *place;
    } wanted[] = {
        {"sodium_init", &sodium.init},
        {"randombytes_buf", &sodium.random},
        {"sodium_memzero", &sodium.erase},
        {"crypto_box_keypair", &sodium.make_pair},
        {"crypto_scalarmult_base", &sodium.public_of},
        {"crypto_box_beforenm", &sodium.agree},
        {"crypto_box_easy_afternm", &sodium.seal},
        {"crypto_box_open_easy_afternm", &sodium.open},
        {"zmq_z85_encode", &sodium.text},
    };
    for (size_t i = 0; i < sizeof wanted / sizeof *wanted; i++) {
        void *found = dlsym(library, wanted[i].name);
        if (!found) return false;
        *(void **)wanted[i].place = found;
    }
    return is_loaded = true;
}

/* ---- the keys of a ROUTER */

struct curve_keys {
    struct {
        byte secret[KEY], public[KEY];
    } own[CURVE_OWN_KEYS_MAX];
    uint32_t own_count;
    byte *allowed; /* sorted */
    uint32_t count;
};

struct curve_keys *curve_keys_new(const byte *secret) {
    if (!is_loaded || sodium.init() < 0) {
        errno = ENOSYS;
        return NULL;
    }
    struct curve_keys *k = calloc(1, sizeof *k);
    if (k) curve_rekey(k, secret, 1);
    return k;
}

bool curve_rekey(struct curve_keys *k, const byte *secrets, uint32_t count) {
    if (!count || count > CURVE_OWN_KEYS_MAX) return false;
    sodium.erase(k->own, sizeof k->own);
    for (uint32_t i = 0; i < count; i++) {
        memcpy(k->own[i].secret, secrets + i * KEY, KEY);
        sodium.public_of(k->own[i].public, k->own[i].secret);
    }
    k->own_count = count;
    return true;
}

void curve_keys_free(struct curve_keys *k) {
    if (!k) return;
    sodium.erase(k->own, sizeof k->own);
    free(k->allowed);
    free(k);
}

static int compare(const void *one, const void *other) {
    return memcmp(one, other, KEY);
}

bool curve_allow(struct curve_keys *k, const byte *keys, uint32_t count) {
    byte *allowed = malloc((size_t)count * KEY + 1);
    if (!allowed) return false;
    memcpy(allowed, keys, (size_t)count * KEY);
    qsort(allowed, count, KEY, compare);
    free(k->allowed);
    k->allowed = allowed;
    k->count = count;
    return true;
}

bool curve_is_allowed(const struct curve_keys *k, const byte *key) {
    return k->count && bsearch(key, k->allowed, k->count, KEY, compare);
}

/* ---- the handshake */

struct curve {
    bool is_welcome;         /* INITIATE is next */
    byte secret[KEY];        /* s', until it is open */
    byte transient[KEY];     /* C', until it is open */
    byte shared[KEY];        /* of C' and S' */
    byte client[KEY];        /* C */
    byte server[KEY];        /* S: the one that HELLO was for */
    uint64_t sent, received; /* the last nonces, which rise */
};

struct curve *curve_new(void) {
    return calloc(1, sizeof(struct curve));
}

void curve_free(struct curve *c) {
    if (!c) return;
    sodium.erase(c, sizeof *c);
    free(c);
}

const byte *curve_client(const struct curve *c) {
    return c->client;
}

void curve_save(const struct curve *c, struct curve_session *session) {
    memcpy(session->shared, c->shared, KEY);
    memcpy(session->client, c->client, KEY);
    session->sent = c->sent;
    session->received = c->received;
}

struct curve *curve_resume(const struct curve_session *session) {
    struct curve *c = curve_new();
    if (!c) return NULL;
    memcpy(c->shared, session->shared, KEY);
    memcpy(c->client, session->client, KEY);
    c->sent = session->sent;
    c->received = session->received;
    return c;
}

static const byte *nonce(byte made[NONCE], const char *prefix, const byte *rest) {
    size_t size = strlen(prefix);
    memcpy(made, prefix, size);
    memcpy(made + size, rest, NONCE - size);
    return made;
}

static void put_next(struct curve *c, byte *to) {
    uint64_t next = htobe64(++c->sent);
    memcpy(to, &next, sizeof next);
}

static uint64_t number(const byte *from) {
    uint64_t found;
    memcpy(&found, from, sizeof found);
    return be64toh(found);
}

/* Find the ROUTER's key that HELLO is for. `shared` gets the key that it makes with C'. */
static bool find_server_key(const struct curve_keys *k, struct curve *c, const byte *hello, byte shared[KEY]) {
    byte with[NONCE], zeros[64];
    nonce(with, "CurveZMQHELLO---", hello + HELLO_NONCE);
    for (uint32_t i = 0; i < k->own_count; i++) {
        if (sodium.agree(shared, c->transient, k->own[i].secret) ||
            sodium.open(zeros, hello + HELLO_BOX, MAC + sizeof zeros, with, shared))
            continue;
        memcpy(c->server, k->own[i].public, KEY);
        return true;
    }
    return false;
}

static enum curve_step welcome(const struct curve_keys *k, struct curve *c, byte *hello, size_t size, byte *answer,
                               size_t *answer_size) {
    byte with[NONCE], shared[KEY];
    if (size != HELLO_BYTES || memcmp(hello, "\5HELLO\1", 7)) return CURVE_BROKEN;
    memcpy(c->transient, hello + HELLO_KEY, KEY);
    if (!find_server_key(k, c, hello, shared)) return CURVE_BROKEN;
    /* A server without a state for each connection would find its keys in the cookie that the client returns. Here it
     * means nothing. */
    memcpy(answer, "\7WELCOME", 8);
    sodium.random(answer + WELCOME_NONCE, LONG_NONCE);
    sodium.make_pair(answer + WELCOME_BOX + MAC, c->secret);
    sodium.random(answer + WELCOME_BOX + MAC + KEY, COOKIE);
    nonce(with, "WELCOME-", answer + WELCOME_NONCE);
    sodium.seal(answer + WELCOME_BOX, answer + WELCOME_BOX + MAC, KEY + COOKIE, with, shared);
    sodium.erase(shared, KEY);
    c->is_welcome = true;
    *answer_size = WELCOME_BYTES;
    return CURVE_GO_ON;
}

/* Whether the client has the secret key of C: with it, it has boxed C' and S for S'. */
static bool is_vouched(const struct curve *c, byte *initiate) {
    byte with[NONCE], shared[KEY], *vouch = initiate + VOUCH_BOX;
    nonce(with, "VOUCH---", initiate + VOUCH_NONCE);
    bool is_boxed = !sodium.agree(shared, c->client, c->secret) &&
                    !sodium.open(vouch, vouch, MAC + 2 * KEY, with, shared);
    sodium.erase(shared, KEY);
    return is_boxed && !memcmp(vouch, c->transient, KEY) && !memcmp(vouch + KEY, c->server, KEY);
}

static enum curve_step admit(const struct curve_keys *k, struct curve *c, byte *initiate, size_t size, byte *answer,
                             const byte **properties, size_t *found) {
    byte with[NONCE];
    if (size < INITIATE_PROPERTIES || memcmp(initiate, "\10INITIATE", 9)) return CURVE_BROKEN;
    nonce(with, "CurveZMQINITIATE", initiate + INITIATE_NONCE);
    if (sodium.agree(c->shared, c->transient, c->secret) ||
        sodium.open(initiate + INITIATE_KEY, initiate + INITIATE_BOX, size - INITIATE_BOX, with, c->shared))
        return CURVE_BROKEN;
    memcpy(c->client, initiate + INITIATE_KEY, KEY);
    if (!is_vouched(c, initiate)) return CURVE_BROKEN;
    if (!curve_is_allowed(k, c->client)) {
        *found = sizeof "\5ERROR\003400" - 1; /* what libzmq sends, and reports to the client's program */
        memcpy(answer, "\5ERROR\003400", *found);
        return CURVE_FORBIDDEN;
    }
    c->received = number(initiate + INITIATE_NONCE);
    sodium.erase(c->secret, KEY);
    *properties = initiate + INITIATE_PROPERTIES;
    *found = size - INITIATE_PROPERTIES;
    return CURVE_SHOWN;
}

enum curve_step curve_shake(const struct curve_keys *k, struct curve *c, byte *command, size_t command_size,
                            byte answer[CURVE_ANSWER_BYTES], const byte **properties, size_t *size) {
    return c->is_welcome ? admit(k, c, command, command_size, answer, properties, size)
                         : welcome(k, c, command, command_size, answer, size);
}

size_t curve_ready(struct curve *c, const void *properties, size_t size, byte answer[CURVE_ANSWER_BYTES]) {
    byte with[NONCE];
    memcpy(answer, "\5READY", 6);
    put_next(c, answer + READY_NONCE);
    nonce(with, "CurveZMQREADY---", answer + READY_NONCE);
    sodium.seal(answer + READY_BOX, properties, size, with, c->shared);
    return READY_BOX + MAC + size;
}

/* ---- messages */

void curve_seal(struct curve *c, byte *to, const void *data, size_t size, byte flags) {
    byte with[NONCE];
    memcpy(to, "\7MESSAGE", 8);
    put_next(c, to + MESSAGE_NONCE);
    nonce(with, "CurveZMQMESSAGES", to + MESSAGE_NONCE);
    to[MESSAGE_FLAGS] = flags;
    if (data != to + CURVE_HEAD_BYTES) memcpy(to + CURVE_HEAD_BYTES, data, size);
    sodium.seal(to + MESSAGE_BOX, to + MESSAGE_FLAGS, 1 + size, with, c->shared);
}

bool curve_open(struct curve *c, byte *frame, size_t size) {
    byte with[NONCE];
    if (size < CURVE_HEAD_BYTES || memcmp(frame, "\7MESSAGE", 8)) return false;
    uint64_t its = number(frame + MESSAGE_NONCE);
    if (its <= c->received) return false;
    c->received = its;
    nonce(with, "CurveZMQMESSAGEC", frame + MESSAGE_NONCE);
    return !sodium.open(frame + MESSAGE_FLAGS, frame + MESSAGE_BOX, size - MESSAGE_BOX, with, c->shared);
}

void curve_text(const byte *key, char text[CURVE_TEXT_BYTES]) {
    sodium.text(text, key, KEY);
}
