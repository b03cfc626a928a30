/* See tls_files.h. */
#include "tls_files.h"

#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>

enum { YOUNG_SECONDS = 2 };

/* Without this, OpenSSL would ask for the password of an encrypted key at the terminal. */
static int no_password(char *to, int size, int writing, void *user) {
    (void)to, (void)size, (void)writing, (void)user;
    return 0;
}

static SSL_CTX *complain(struct tls_files *f, SSL_CTX *context, const char *what, const char *file) {
    unsigned long error = ERR_peek_error();
    const char *reason = ERR_SYSTEM_ERROR(error) ? strerror(ERR_GET_REASON(error)) : ERR_reason_error_string(error);
    snprintf(f->error, sizeof f->error, "%s %s: %s", what, file, reason ? reason : "it is of no use");
    ERR_clear_error();
    SSL_CTX_free(context);
    return NULL;
}

/* ---- whose certificate is accepted */

/* Whether a certificate is for one of `hosts`, names or addresses. Only its alternative names count, as in Go. */
static bool is_for(X509 *certificate, const char *hosts) {
    for (size_t length; *hosts; hosts += length + (hosts[length] == ',')) {
        char host[256];
        length = strcspn(hosts, ",");
        if (length >= sizeof host) continue;
        memcpy(host, hosts, length);
        host[length] = 0;
        int found = X509_check_ip_asc(certificate, host, 0);
        if (found == -2) /* not an address */
            found = X509_check_host(certificate, host, length,
                                    X509_CHECK_FLAG_NEVER_CHECK_SUBJECT | X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS, NULL);
        if (found == 1) return true;
    }
    return false;
}

int tls_common_name(const X509 *certificate, unsigned char **name) {
    const X509_NAME *subject = X509_get_subject_name(certificate);
    int at = -1;
    for (int next; (next = X509_NAME_get_index_by_NID(subject, NID_commonName, at)) >= 0;) at = next;
    return at < 0 ? -1 : ASN1_STRING_to_UTF8(name, X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, at)));
}

static bool is_named(const X509 *certificate, const char *name) {
    unsigned char *text;
    int length = tls_common_name(certificate, &text);
    if (length < 0) return false;
    bool same = (size_t)length == strlen(name) && !memcmp(text, name, (size_t)length);
    OPENSSL_free(text);
    return same;
}

/* OpenSSL calls this for each certificate of the other side's chain, its own last. */
static int judge(int well, X509_STORE_CTX *chain) {
    const SSL *ssl = X509_STORE_CTX_get_ex_data(chain, SSL_get_ex_data_X509_STORE_CTX_idx());
    const struct tls_config *c = &((struct tls_files *)SSL_CTX_get_app_data(SSL_get_SSL_CTX(ssl)))->config;
    int found = X509_STORE_CTX_get_error(chain);
    if (!well && (found == X509_V_ERR_CRL_HAS_EXPIRED || found == X509_V_ERR_CRL_NOT_YET_VALID)) {
        X509_STORE_CTX_set_error(chain, X509_V_OK); /* as in etcd: the list still revokes what it names, and no more */
        return 1;
    }
    if (!well || X509_STORE_CTX_get_error_depth(chain)) return well;
    X509 *certificate = X509_STORE_CTX_get_current_cert(chain);
    int error = c->hosts && !is_for(certificate, c->hosts)    ? X509_V_ERR_HOSTNAME_MISMATCH
                : c->name && !is_named(certificate, c->name) ? X509_V_ERR_APPLICATION_VERIFICATION
                                                              : X509_V_OK;
    if (error) X509_STORE_CTX_set_error(chain, error);
    return !error;
}

const char *tls_reason(const SSL *tls, unsigned long error) {
    if (!error) return NULL;
    long verdict = SSL_get_verify_result(tls);
    const char *reason = ERR_reason_error_string(error);
    if (ERR_GET_REASON(error) == SSL_R_CERTIFICATE_VERIFY_FAILED && verdict != X509_V_OK)
        reason = verdict == X509_V_ERR_APPLICATION_VERIFICATION ? "its common name is not the one that is allowed"
                                                               : X509_verify_cert_error_string(verdict);
    return reason ? reason : "it does not speak TLS";
}

static bool demand_certificates(SSL_CTX *context, const char *ca) {
    STACK_OF(X509_NAME) *names = SSL_load_client_CA_file(ca);
    if (!names || SSL_CTX_load_verify_file(context, ca) != 1) {
        sk_X509_NAME_pop_free(names, X509_NAME_free);
        return false;
    }
    SSL_CTX_set_client_CA_list(context, names);
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, judge);
    return true;
}

static bool refuse_revoked(SSL_CTX *context, const char *crl) {
    X509_STORE *store = SSL_CTX_get_cert_store(context);
    X509_LOOKUP *lookup = X509_STORE_add_lookup(store, X509_LOOKUP_file());
    return lookup && X509_load_crl_file(lookup, crl, X509_FILETYPE_PEM) > 0 &&
           X509_STORE_set_flags(store, X509_V_FLAG_CRL_CHECK);
}

/* A context from the current files. NULL: the reason is in f->error. */
static SSL_CTX *load(struct tls_files *f, const struct tls_config *c) {
    ERR_clear_error();
    SSL_CTX *context = SSL_CTX_new(f->connects ? TLS_client_method() : TLS_server_method());
    if (!context) return complain(f, NULL, "TLS", "");
    SSL_CTX_set_app_data(context, f);
    SSL_CTX_set_min_proto_version(context, c->version_min == 13 ? TLS1_3_VERSION : TLS1_2_VERSION);
    SSL_CTX_set_max_proto_version(context, c->version_max == 12 ? TLS1_2_VERSION : 0);
    SSL_CTX_set_options(context, SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION | SSL_OP_NO_TICKET |
                                     SSL_OP_CIPHER_SERVER_PREFERENCE | SSL_OP_IGNORE_UNEXPECTED_EOF);
    SSL_CTX_set_mode(context, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER |
                                  SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_num_tickets(context, 0);
    SSL_CTX_set_default_passwd_cb(context, no_password);
    if (f->prepare) f->prepare(context);
    const char *ciphers = c->ciphers ? c->ciphers : "ECDHE+AESGCM:ECDHE+CHACHA20";
    if (SSL_CTX_set_cipher_list(context, ciphers) != 1) return complain(f, context, "ciphers", ciphers);
    if (c->certificate && SSL_CTX_use_certificate_chain_file(context, c->certificate) != 1)
        return complain(f, context, "certificate", c->certificate);
    if (c->key && (SSL_CTX_use_PrivateKey_file(context, c->key, SSL_FILETYPE_PEM) != 1 ||
                   SSL_CTX_check_private_key(context) != 1))
        return complain(f, context, "key", c->key);
    if (c->ca && !demand_certificates(context, c->ca)) return complain(f, context, "CA", c->ca);
    if (f->connects && !c->ca) {
        if (SSL_CTX_set_default_verify_paths(context) != 1) return complain(f, context, "CAs", "of the system");
        SSL_CTX_set_verify(context, SSL_VERIFY_PEER, judge);
    }
    if (f->connects && c->unchecked) SSL_CTX_set_verify(context, SSL_VERIFY_NONE, NULL);
    if (c->crl && !refuse_revoked(context, c->crl)) return complain(f, context, "CRL", c->crl);
    return context;
}

/* ---- the files, and whether they have changed */

static void look(const struct tls_config *c, struct tls_stamp stamps[TLS_FILES]) {
    const char *const names[TLS_FILES] = {c->certificate, c->key, c->ca, c->crl};
    memset(stamps, 0, TLS_FILES * sizeof *stamps);
    for (int i = 0; i < TLS_FILES; i++) {
        struct stat found;
        if (!names[i] || stat(names[i], &found)) continue;
        stamps[i] = (struct tls_stamp){found.st_dev, found.st_ino, found.st_size, found.st_ctim.tv_sec,
                                       found.st_ctim.tv_nsec};
    }
}

static bool same(const struct tls_stamp a[TLS_FILES], const struct tls_stamp b[TLS_FILES]) {
    for (int i = 0; i < TLS_FILES; i++)
        if (a[i].device != b[i].device || a[i].inode != b[i].inode || a[i].size != b[i].size ||
            a[i].seconds != b[i].seconds || a[i].nanoseconds != b[i].nanoseconds)
            return false;
    return true;
}

static bool young(const struct tls_stamp stamps[TLS_FILES]) {
    int64_t now = time(NULL);
    for (int i = 0; i < TLS_FILES; i++)
        if (stamps[i].seconds <= now && now - stamps[i].seconds < YOUNG_SECONDS) return true;
    return false;
}

/* First stat(), then read: a change in between is found by the next check. */
static bool read_files(struct tls_files *f, const struct tls_config *c) {
    struct tls_stamp stamps[TLS_FILES];
    look(c, stamps);
    SSL_CTX *context = load(f, c);
    if (!context) return false;
    SSL_CTX_free(f->context); /* its connections have references of their own */
    f->context = context;
    memcpy(f->stamps, stamps, sizeof stamps);
    f->young = young(stamps);
    f->loads++;
    return true;
}

void tls_files_refresh(struct tls_files *f) {
    struct tls_stamp stamps[TLS_FILES];
    look(&f->config, stamps);
    if (f->context && !f->young && same(stamps, f->stamps)) return;
    if (!read_files(f, &f->config)) f->load_failures++;
}

/* ---- the config */

static void list_texts(struct tls_config *c, const char **texts[TLS_TEXTS]) {
    const char **const all[TLS_TEXTS] = {&c->certificate, &c->key, &c->ca, &c->crl, &c->hosts, &c->name, &c->ciphers};
    memcpy(texts, all, sizeof all);
}

static void drop_texts(struct tls_config *c) {
    const char **texts[TLS_TEXTS];
    list_texts(c, texts);
    for (int i = 0; i < TLS_TEXTS; i++) free((char *)*texts[i]);
    memset(c, 0, sizeof *c);
}

static bool copy_texts(struct tls_config *c) {
    const char **texts[TLS_TEXTS];
    bool copied = true;
    list_texts(c, texts);
    for (int i = 0; i < TLS_TEXTS; i++) {
        if (!*texts[i]) continue;
        *texts[i] = strdup(*texts[i]);
        copied = copied && *texts[i];
    }
    if (!copied) drop_texts(c);
    return copied;
}

bool tls_files_use(struct tls_files *f, const struct tls_config *config) {
    struct tls_config copy = *config;
    if (!copy_texts(&copy)) return false;
    drop_texts(&f->config);
    f->config = copy;
    return true;
}

int tls_files_read(struct tls_files *f, const struct tls_config *config) {
    struct tls_config copy = *config;
    if (!copy_texts(&copy)) {
        snprintf(f->error, sizeof f->error, "TLS: no memory");
        return -1;
    }
    if (!read_files(f, &copy)) {
        drop_texts(&copy);
        return -1;
    }
    drop_texts(&f->config);
    f->config = copy;
    return 0;
}

void tls_files_free(struct tls_files *f) {
    drop_texts(&f->config);
    SSL_CTX_free(f->context);
    f->context = NULL;
}
