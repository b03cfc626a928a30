/* TLS for a server that has a thread for each connection: the metrics port (native/tls_socket.py). The files and the
 * rules are those of the other ports (tls_files.h). ALPN offers HTTP/1.1.
 *
 * Sockets are non-blocking. The functions of a tls_server, and TLS_HANDSHAKE of its connections, must not run at the same
 * time: a handshake uses the revocation lists that tls_server_accept replaces. */
#ifndef KVORUM_TLS_SOCKET_H
#define KVORUM_TLS_SOCKET_H

#include "tls_files.h"

/* cdef: begin */

enum tls_operation { TLS_HANDSHAKE, TLS_READ, TLS_WRITE, TLS_CLOSE };
enum tls_outcome { TLS_WANTS_READ = -1, TLS_WANTS_WRITE = -2, TLS_FAILED = -3 };

struct tls_server;
struct ssl_st;

/* The config is copied; the files are read by tls_server_accept. NULL: no memory. */
struct tls_server *tls_server_new(const struct tls_config *config);
/* All connections must have been freed. */
void tls_server_free(struct tls_server *s);
/* Begin TLS on a socket, which stays the caller's. NULL: the files have never been usable, or there is no memory. */
struct ssl_st *tls_server_accept(struct tls_server *s, int fd);
/* Why the last tls_server_accept could not use the current files; "" if it could. */
const char *tls_server_error(const struct tls_server *s);

/* Returns a number of bytes (0: the client has closed the connection; 1 for a finished handshake), or a tls_outcome. With
 * TLS_FAILED, `reason` is set to a static text; NULL: the client has just gone. */
int tls_socket_step(struct ssl_st *tls, enum tls_operation operation, void *bytes, int size, const char **reason);
/* origin_check of zmtp_origin.h, after the handshake. Returns a pipe that gets the result, or else a tls_origin. */
enum tls_origin { TLS_ORIGIN_GOOD = -1, TLS_ORIGIN_REFUSED = -2 };
int tls_socket_origin(struct ssl_st *tls, const char *address);
void tls_socket_free(struct ssl_st *tls);

/* cdef: end */

#endif
