/* TLS below the connections of zmtp.c. The files are read again when they have changed (tls_files.h).
 *
 *   connect or accept ──▶ TLS handshake ──▶ ZMTP handshake ──▶ messages           both within ZMTP_HANDSHAKE_MS
 *
 * Before a peer has shown its certificate, no byte of it reaches ZMTP. It costs a buffer for one record, and at most
 * 100 kB for its certificates. A caller accepts only a certificate for the host that it calls.
 *
 * OpenSSL writes without MSG_NOSIGNAL, so the process must ignore SIGPIPE, as Python does. */
#ifndef KVORUM_ZMTP_TLS_H
#define KVORUM_ZMTP_TLS_H

#include <openssl/ssl.h>
#include <sys/uio.h>

#include "tls_files.h"

enum { ZMTP_REASON_BYTES = 600 };

struct zmtp_tls;

/* For a caller, `host` is a name or an address; for a listener it is NULL. NULL: no memory. */
struct zmtp_tls *zmtp_tls_new(const struct tls_config *config, const char *host);
void zmtp_tls_free(struct zmtp_tls *t);

/* Begin TLS on a socket. NULL: it isn't possible. `reason` gets why, and also why changed files are not used. */
SSL *zmtp_tls_begin(struct zmtp_tls *t, int fd, char reason[ZMTP_REASON_BYTES]);

/* Go on with the handshake. Returns 0 when it is done; EPOLLIN or EPOLLOUT: what it waits for; -1 if it failed. */
int zmtp_tls_handshake(SSL *tls);
/* Whether the caller's address must be checked, too (zmtp_origin.h). */
bool zmtp_tls_checks_origin(const struct zmtp_tls *t);
/* Why the handshake or reading has just failed. `reason` stays as it is if the other side has only gone. */
void zmtp_tls_explain(const SSL *tls, char reason[ZMTP_REASON_BYTES]);

/* Like recv(). Data may be left in `tls`, where epoll doesn't see it: SSL_has_pending() tells. */
ssize_t zmtp_tls_read(SSL *tls, void *to, size_t room);
/* Like sendmsg(). After less than everything was sent, the next call must begin with the rest, and have at least as
 * much. */
ssize_t zmtp_tls_write(SSL *tls, const struct iovec *parts, int count);

#endif
