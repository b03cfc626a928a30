/* See tls_socket.h. */
#include "tls_socket.h"

#include <openssl/err.h>
#include <stdlib.h>

#include "zmtp_origin.h"

struct tls_server {
    struct tls_files files;
    bool failed; /* the last refresh */
};

static int choose(SSL *ssl, const unsigned char **out, unsigned char *out_length, const unsigned char *in,
                  unsigned in_length, void *user) {
    (void)ssl, (void)user;
    static const unsigned char ours[] = "\x08http/1.1";
    unsigned char *chosen;
    if (SSL_select_next_proto(&chosen, out_length, ours, sizeof ours - 1, in, in_length) != OPENSSL_NPN_NEGOTIATED)
        return SSL_TLSEXT_ERR_NOACK;
    *out = chosen;
    return SSL_TLSEXT_ERR_OK;
}

static void offer_http1(SSL_CTX *context) {
    SSL_CTX_set_alpn_select_cb(context, choose, NULL);
}

struct tls_server *tls_server_new(const struct tls_config *config) {
    struct tls_server *s = calloc(1, sizeof *s);
    if (!s) return NULL;
    s->files.prepare = offer_http1;
    if (tls_files_use(&s->files, config)) return s;
    free(s);
    return NULL;
}

void tls_server_free(struct tls_server *s) {
    tls_files_free(&s->files);
    free(s);
}

SSL *tls_server_accept(struct tls_server *s, int fd) {
    s->failed = !tls_files_refresh(&s->files);
    SSL *tls = s->files.context ? SSL_new(s->files.context) : NULL;
    if (tls && SSL_set_fd(tls, fd)) {
        SSL_set_accept_state(tls);
        return tls;
    }
    ERR_clear_error();
    SSL_free(tls);
    return NULL;
}

const char *tls_server_error(const struct tls_server *s) {
    return s->failed ? s->files.error : "";
}

int tls_socket_step(SSL *tls, enum tls_operation operation, void *bytes, int size, const char **reason) {
    ERR_clear_error();
    int result = operation == TLS_HANDSHAKE ? SSL_do_handshake(tls)
                 : operation == TLS_READ    ? SSL_read(tls, bytes, size)
                 : operation == TLS_WRITE   ? SSL_write(tls, bytes, size)
                                            : SSL_shutdown(tls);
    if (result > 0) return result;
    int error = SSL_get_error(tls, result);
    *reason = tls_reason(tls, ERR_peek_last_error());
    ERR_clear_error();
    if (error == SSL_ERROR_WANT_READ) return TLS_WANTS_READ;
    if (error == SSL_ERROR_WANT_WRITE) return TLS_WANTS_WRITE;
    return error == SSL_ERROR_ZERO_RETURN && operation == TLS_READ ? 0 : TLS_FAILED;
}

int tls_socket_origin(SSL *tls, const char *address) {
    int result = origin_check(tls, address);
    return result >= 0 ? result : result == ORIGIN_GOOD ? TLS_ORIGIN_GOOD : TLS_ORIGIN_REFUSED;
}

void tls_socket_free(SSL *tls) {
    SSL_free(tls);
}
