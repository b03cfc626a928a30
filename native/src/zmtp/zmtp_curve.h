/* CURVE for a ROUTER of zmtp.c: ZeroMQ's own encryption and authentication (rfc.zeromq.org/spec/26).
 *
 *   client                                         here
 *     HELLO     a new key pair, C' ──────────────▶   proves that the client knows the ROUTER's public key
 *               a new key pair, S' ◀──── WELCOME
 *     INITIATE  the client's own key, C ─────────▶   proves that it has C's secret key. Is C allowed?
 *                                  ◀────── READY   or ERROR "400"
 *     MESSAGE ◀──────────────────────────▶ MESSAGE   with the key that C' and S' make, which nobody has afterwards
 *
 * All cryptography is libsodium's, the one that libzmq uses. This file only has the layout of the commands.
 *
 * Before a client has shown an allowed key, it costs its buffer, `struct curve`, and four multiplications on the curve
 * (0.1 ms each). One that doesn't know the ROUTER's public key costs one. HELLO does not name the key that it is for, so
 * a ROUTER with two keys tries both, which can cost one more. */
#ifndef KVORUM_ZMTP_CURVE_H
#define KVORUM_ZMTP_CURVE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    CURVE_KEY_BYTES = 32,
    CURVE_OWN_KEYS_MAX = 2,
    CURVE_HEAD_BYTES = 33,    /* in front of the data of a frame; the last of them has the data's flags */
    CURVE_ANSWER_BYTES = 168, /* the longest command of a handshake that is sent */
    CURVE_PROPERTIES_BYTES = 64, /* ... and most of its properties */
};

/* Find libsodium's functions, among the dependencies of `library`, a handle of dlopen. False: there are none. */
bool curve_load(void *library);

/* The keys of a ROUTER: its own, and those of its clients. */
struct curve_keys;
/* `secret` has CURVE_KEY_BYTES. NULL with errno; ENOSYS: libsodium is missing. */
struct curve_keys *curve_keys_new(const unsigned char *secret);
void curve_keys_free(struct curve_keys *k);
/* Replace the ROUTER's secret keys. Handshakes that have begun go on. False: `count` is not 1 to CURVE_OWN_KEYS_MAX. */
bool curve_rekey(struct curve_keys *k, const unsigned char *secrets, uint32_t count);
/* Let in these clients, by their public keys, and no others. Open connections stay. False: no memory, and nothing has
 * changed. */
bool curve_allow(struct curve_keys *k, const unsigned char *keys, uint32_t count);
bool curve_is_allowed(const struct curve_keys *k, const unsigned char *key);

/* A connection. NULL: no memory. */
struct curve;
struct curve *curve_new(void);
void curve_free(struct curve *c);
/* The client's own public key, after CURVE_SHOWN or CURVE_FORBIDDEN. */
const unsigned char *curve_client(const struct curve *c);

/* All that an open connection needs to go on elsewhere. Only one copy may be used: two would repeat a nonce. */
struct curve_session {
    unsigned char shared[CURVE_KEY_BYTES], client[CURVE_KEY_BYTES];
    uint64_t sent, received;
};
void curve_save(const struct curve *c, struct curve_session *session);
/* NULL: no memory. */
struct curve *curve_resume(const struct curve_session *session);

enum curve_step {
    CURVE_BROKEN,    /* this is not CURVE, or for another server's key */
    CURVE_GO_ON,     /* send `answer` */
    CURVE_SHOWN,     /* the client is allowed: check its properties, and send curve_ready */
    CURVE_FORBIDDEN, /* it isn't: send `answer`, and end the connection */
};

/* Handle a command of the handshake, which is decrypted where it is. `size` gets that of the answer or, if CURVE_SHOWN,
 * that of the client's properties, to which `properties` points. */
enum curve_step curve_shake(const struct curve_keys *k, struct curve *c, unsigned char *command, size_t command_size,
                            unsigned char answer[CURVE_ANSWER_BYTES], const unsigned char **properties, size_t *size);
/* Make the last command of the handshake, with at most CURVE_PROPERTIES_BYTES. Returns its size. */
size_t curve_ready(struct curve *c, const void *properties, size_t size, unsigned char answer[CURVE_ANSWER_BYTES]);

/* Encrypt a frame to `to`, which has room for CURVE_HEAD_BYTES more than the data. The data may be in its place there. */
void curve_seal(struct curve *c, unsigned char *to, const void *data, size_t size, unsigned char flags);
/* Decrypt a frame where it is. False: it doesn't come from the client, or comes again. */
bool curve_open(struct curve *c, unsigned char *frame, size_t size);

/* A public key as people read it (rfc.zeromq.org/spec/32). */
enum { CURVE_TEXT_BYTES = 41 };
void curve_text(const unsigned char *key, char text[CURVE_TEXT_BYTES]);

#endif
