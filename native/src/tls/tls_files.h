/* A TLS context made from files, for new connections. All ports use it: edge_tls.c, zmtp_tls.c, tls_socket.c.
 *
 *   tls_files_read ──▶ context ──SSL_new──▶ a connection
 *   tls_files_refresh, before each connection: has a file changed? Then read all of them again.
 *
 * A check takes a stat() of each file, 3 us. A file that was read less than YOUNG_SECONDS after it was changed is read
 * again in any case, because a second change could have the same time. Files that don't fit each other, as in the middle
 * of a renewal, change nothing: the context stays what it was, and `error` says why. Open connections keep their
 * certificates.
 *
 * A process calls tls_survey each second. So an idle port also follows the files, and what it has loaded can be reported.
 *
 * The CRL is read independently of the other files. While it is unusable, every certificate is refused, as in etcd: the
 * previous list might admit a certificate that the new one revokes.
 *
 * TLS 1.2 or newer, without renegotiation and compression. Sessions are not resumed, so every new connection is checked
 * against the current CA and CRL. tls_trust.h says which certificates are accepted. */
#ifndef KVORUM_TLS_FILES_H
#define KVORUM_TLS_FILES_H

#include <openssl/ssl.h>
#include <stdbool.h>
#include <stdint.h>

/* cdef: begin */

struct tls_config {
    const char *certificate, *key;    /* PEM files: a certificate chain, and the key of its first certificate. Only one
                                         that connects may have none: NULL */
    const char *ca;                   /* PEM: the other side must present a certificate that this CA signed. NULL: who
                                         listens asks for none, who connects trusts the system's CAs */
    const char *crl;                  /* DER or PEM: the revoked certificates; needs `ca`; NULL: none */
    const char *hosts;                /* needs `ca`; a list with commas: the other's certificate must be for one of
                                         these; NULL: for any */
    const char *name;                 /* needs `ca`; a list with commas: the allowed common names, in which "\,"
                                         is a comma; NULL: any */
    const char *ciphers;              /* for TLS 1.2, in OpenSSL's names, with colons; NULL: those that HTTP/2
                                         permits */
    int version_min, version_max;     /* 12, 13 (TLS 1.2, 1.3); 0: the default */
    int unchecked;                    /* who connects accepts every certificate: no protection against an active
                                         attacker */
    int check_origin;                 /* who listens at a socket of zmtp.h: see zmtp_origin.h */
    int names_users;                  /* who listens as the edge, and needs `ca`: the common name of a client's
                                         certificate is its user (edge.h) */
    int skips_search;                 /* only the path that OpenSSL chooses counts (tls_paths.h) */
};

/* The validity of a certificate, in Unix seconds. All zero: there is none. */
struct tls_period {
    int64_t begins, ends;
};

/* What one set of files has loaded. The texts are valid until the set is used again. */
struct tls_state {
    const struct tls_config *config;
    struct tls_period chain;          /* the first to expire of the certificate and its signers in the same file */
    struct tls_period anchor;         /* the trusted CA that this chain leads to */
    struct tls_period trusted;        /* the first to expire of the trusted CAs that have not expired yet */
    const char *unusable;             /* the file that cannot be loaded now; NULL: none */
    const char *error;                /* why not */
};

/* Refresh the set with this index, of all sets in the process, and describe it. False: there are fewer. No other thread
 * may use or free the set meanwhile. */
bool tls_survey(int index, struct tls_state *state);
/* A set that no connection uses, so that tls_survey covers its files. The config is copied. NULL: no memory. */
struct tls_files *tls_spare_new(const struct tls_config *config);
void tls_spare_free(struct tls_files *f);
/* Why another process with the same config would refuse this certificate as a server's, or else as a client's: a static
 * text; "" if it would not. The host that it connects to, or is connected from, is not compared. */
const char *tls_own_refusal(const struct tls_config *config, bool as_server);

/* cdef: end */

enum {
    TLS_FILES = 4, /* certificate, key, CA, CRL */
    TLS_TEXTS = 7, /* the texts of a tls_config */
};

/* Identifies the content of a file that was read. All zero: the file didn't exist. */
struct tls_stamp {
    uint64_t device, inode;
    int64_t size, seconds, nanoseconds;
};

/* All zero is a valid beginning. Don't move it once it has a config. */
struct tls_files {
    const char *host;                 /* the name or address that this side connects to; NULL: it listens */
    void (*prepare)(SSL_CTX *context); /* more settings; NULL: none */
    SSL_CTX *context;                 /* NULL: the files have never been usable */
    STACK_OF(X509_CRL) *revocations;  /* NULL: the CRL is unusable, or there is none */
    struct tls_config config;         /* copies */
    struct tls_stamp stamps[TLS_FILES];
    bool young, crl_young;            /* they were read so soon after a change that a further change may not show */
    uint64_t loads, load_failures;    /* how often they were read; how often changed files were unusable */
    char error[512];                  /* the last one; after tls_files_refresh, with its consequence */
    const char *unusable;             /* the file that `error` is about */
    struct tls_period chain, anchor;  /* of the context */
    struct tls_period *trusted;       /* of its CAs */
    int trusted_count;
    struct tls_files *next;           /* in the list of all sets that have a config */
};

/* Use these files from now on. The config is copied. Returns 0; or -1 with the reason in `error`, and nothing has
 * changed. A CRL that does not exist yet is no error. */
int tls_files_read(struct tls_files *f, const struct tls_config *config);
/* Use these files, though they may be unusable now: they are read with the first tls_files_refresh. False: no memory. */
bool tls_files_use(struct tls_files *f, const struct tls_config *config);
/* Read the files again if they have changed. False: one is unusable, and `error` says why. */
bool tls_files_refresh(struct tls_files *f);
void tls_files_free(struct tls_files *f);

/* The common name of a certificate in UTF-8, for OPENSSL_free(); the last one, if there are several, as in Go. It may
 * contain a NUL. Returns its length, or -1: there is none, or no text. */
int tls_common_name(const X509 *certificate, unsigned char **name);

/* Why a handshake failed with this error of OpenSSL. NULL: the other side has just gone. */
const char *tls_reason(const SSL *tls, unsigned long error);

#endif
