/* See tls_files.h. */
#include "tls_files.h"

#include <errno.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>

#include "tls_periods.h"
#include "tls_trust.h"

enum { YOUNG_SECONDS = 2 };
enum { CRL = TLS_FILES - 1 }; /* its index in the stamps; the files of the context come before it */
enum { SECURITY_LEVEL = 1 };  /* RSA from 1024 bits and no SHA-1, as in Go, whatever the system's default is */

static struct tls_files *sets; /* all that have a config */
static pthread_mutex_t sets_lock = PTHREAD_MUTEX_INITIALIZER;

static SSL_CTX *complain(struct tls_files *f, SSL_CTX *context, const char *what, const char *file) {
    unsigned long error = ERR_peek_error();
    const char *reason = ERR_SYSTEM_ERROR(error) ? strerror(ERR_GET_REASON(error)) : ERR_reason_error_string(error);
    snprintf(f->error, sizeof f->error, "%s %s: %s", what, file, reason ? reason : "it is of no use");
    f->unusable = file;
    ERR_clear_error();
    SSL_CTX_free(context);
    return NULL;
}

const char *tls_reason(const SSL *tls, unsigned long error) {
    if (!error) return NULL;
    long verdict = SSL_get_verify_result(tls);
    const char *reason = ERR_reason_error_string(error);
    if (ERR_GET_REASON(error) == SSL_R_CERTIFICATE_VERIFY_FAILED && verdict != X509_V_OK)
        reason = tls_verdict_text(verdict);
    return reason ? reason : "it does not speak TLS";
}

static bool demand_certificates(SSL_CTX *context, const char *ca) {
    STACK_OF(X509_NAME) *names = SSL_load_client_CA_file(ca);
    if (!names || SSL_CTX_load_verify_file(context, ca) != 1) {
        sk_X509_NAME_pop_free(names, X509_NAME_free);
        return false;
    }
    SSL_CTX_set_client_CA_list(context, names);
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
    return true;
}

/* The strength of this side's own chain is for the other side to judge. A root that is signed with SHA-1 is common in it.
 * `standard` is OpenSSL's function. */
static int permit_own_chain(const SSL *tls, const SSL_CTX *context, int operation, int bits, int nid, void *other,
                            void *standard) {
    if (operation == SSL_SECOP_CA_MD || operation == SSL_SECOP_CA_KEY) return 1;
    return ((__typeof__(&permit_own_chain))standard)(tls, context, operation, bits, nid, other, NULL);
}

/* Use the first private key of a PEM file. As in Go, its content decides the format (PKCS #1, PKCS #8 or SEC 1): tools
 * disagree about the labels. */
static bool use_key(SSL_CTX *context, const char *path) {
    static const char label[] = "PRIVATE KEY";
    BIO *file = BIO_new_file(path, "r");
    EVP_PKEY *key = NULL;
    char *name, *header;
    unsigned char *der;
    long size;
    for (bool found = false; !found && file && PEM_read_bio(file, &name, &header, &der, &size);) {
        const unsigned char *at = der;
        found = strlen(name) >= strlen(label) && !strcmp(name + strlen(name) - strlen(label), label);
        if (found && (strstr(name, "ENCRYPTED") || strstr(header, "ENCRYPTED")))
            ERR_raise(ERR_LIB_PEM, PEM_R_UNSUPPORTED_ENCRYPTION);
        else if (found)
            key = d2i_AutoPrivateKey(NULL, &at, size);
        OPENSSL_free(name);
        OPENSSL_free(header);
        OPENSSL_clear_free(der, (size_t)size);
    }
    if (key) ERR_clear_error(); /* of the formats that were tried first */
    bool used = key && SSL_CTX_use_PrivateKey(context, key) == 1 && SSL_CTX_check_private_key(context) == 1;
    EVP_PKEY_free(key);
    BIO_free(file);
    return used;
}

/* A context from the current files. NULL: the reason is in f->error. */
static SSL_CTX *load(struct tls_files *f, const struct tls_config *c) {
    ERR_clear_error();
    SSL_CTX *context = SSL_CTX_new(f->host ? TLS_client_method() : TLS_server_method());
    if (!context) return complain(f, NULL, "TLS", "");
    SSL_CTX_set_cert_verify_callback(context, tls_verify, f);
    SSL_CTX_set_security_level(context, SECURITY_LEVEL);
    SSL_CTX_set0_security_ex_data(context, (void *)SSL_CTX_get_security_callback(context));
    SSL_CTX_set_security_callback(context, permit_own_chain);
    SSL_CTX_set_min_proto_version(context, c->version_min == 13 ? TLS1_3_VERSION : TLS1_2_VERSION);
    SSL_CTX_set_max_proto_version(context, c->version_max == 12 ? TLS1_2_VERSION : 0);
    SSL_CTX_set_options(context, SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION | SSL_OP_NO_TICKET |
                                     SSL_OP_CIPHER_SERVER_PREFERENCE | SSL_OP_IGNORE_UNEXPECTED_EOF);
    SSL_CTX_set_mode(context, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER |
                                  SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_num_tickets(context, 0);
    SSL_CTX_set_default_passwd_cb_userdata(context, ""); /* never ask at the terminal */
    if (f->prepare) f->prepare(context);
    const char *ciphers = c->ciphers ? c->ciphers : "ECDHE+AESGCM:ECDHE+CHACHA20";
    if (SSL_CTX_set_cipher_list(context, ciphers) != 1) return complain(f, context, "ciphers", ciphers);
    if (c->certificate && SSL_CTX_use_certificate_chain_file(context, c->certificate) != 1)
        return complain(f, context, "certificate", c->certificate);
    if (c->key && !use_key(context, c->key)) return complain(f, context, "key", c->key);
    if (c->ca && !demand_certificates(context, c->ca)) return complain(f, context, "CA", c->ca);
    if (f->host && !c->ca) {
        if (SSL_CTX_set_default_verify_paths(context) != 1) return complain(f, context, "CAs", "of the system");
        SSL_CTX_set_verify(context, SSL_VERIFY_PEER, NULL);
    }
    if (f->host && c->unchecked) SSL_CTX_set_verify(context, SSL_VERIFY_NONE, NULL);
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

static bool same(const struct tls_stamp *a, const struct tls_stamp *b, size_t count) {
    return !memcmp(a, b, count * sizeof *a); /* a stamp has no padding */
}

static bool young(const struct tls_stamp *stamps, size_t count) {
    int64_t now = time(NULL);
    for (size_t i = 0; i < count; i++)
        if (stamps[i].seconds <= now && now - stamps[i].seconds < YOUNG_SECONDS) return true;
    return false;
}

/* `stamps` were taken before the files are read, so the next check finds a change in between. */
static bool read_context(struct tls_files *f, const struct tls_config *c, const struct tls_stamp stamps[TLS_FILES]) {
    bool is_young = young(stamps, CRL);
    SSL_CTX *context = load(f, c);
    if (!context) return false;
    if (!tls_periods(f, context, c->ca != NULL)) return complain(f, context, "no memory for", "TLS") != NULL;
    SSL_CTX_free(f->context); /* its connections have references of their own */
    f->context = context;
    memcpy(f->stamps, stamps, CRL * sizeof *stamps);
    f->young = is_young;
    return true;
}

/* NULL with errno: the reason is in f->error. */
static STACK_OF(X509_CRL) *read_lists(struct tls_files *f, const char *path) {
    STACK_OF(X509_CRL) *lists = tls_read_revocations(path);
    int error = errno;
    if (!lists) f->unusable = path;
    if (!lists)
        snprintf(f->error, sizeof f->error, "CRL %s: %s", path,
                 error == EBADMSG ? "it is damaged, or not a revocation list in DER or PEM" : strerror(error));
    errno = error;
    return lists;
}

static void use_lists(struct tls_files *f, STACK_OF(X509_CRL) *lists) {
    sk_X509_CRL_pop_free(f->revocations, X509_CRL_free);
    f->revocations = lists;
}

bool tls_files_refresh(struct tls_files *f) {
    struct tls_stamp stamps[TLS_FILES];
    look(&f->config, stamps);
    bool context_due = !f->context || f->young || !same(stamps, f->stamps, CRL);
    bool lists_due = f->config.crl && (!f->revocations || f->crl_young || !same(&stamps[CRL], &f->stamps[CRL], 1));
    const char *consequence = NULL;
    if (context_due && !read_context(f, &f->config, stamps))
        consequence = f->context ? "the previous files are used" : "there are no connections";
    if (lists_due) {
        f->stamps[CRL] = stamps[CRL];
        f->crl_young = young(&stamps[CRL], 1);
        use_lists(f, read_lists(f, f->config.crl));
        if (!f->revocations) consequence = "every certificate is refused";
    }
    if (!consequence) {
        f->loads += context_due || lists_due;
        return true;
    }
    size_t used = strlen(f->error);
    snprintf(f->error + used, sizeof f->error - used, "; until that is fixed, %s", consequence);
    f->load_failures++;
    return false;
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

static void set_listed(struct tls_files *f, bool listed) {
    pthread_mutex_lock(&sets_lock);
    struct tls_files **place = &sets;
    while (*place && *place != f) place = &(*place)->next;
    if (*place && !listed) {
        *place = f->next;
    } else if (!*place && listed) {
        f->next = NULL;
        *place = f;
    }
    pthread_mutex_unlock(&sets_lock);
}

bool tls_files_use(struct tls_files *f, const struct tls_config *config) {
    struct tls_config copy = *config;
    if (!copy_texts(&copy)) return false;
    drop_texts(&f->config);
    f->config = copy;
    set_listed(f, true);
    return true;
}

int tls_files_read(struct tls_files *f, const struct tls_config *config) {
    struct tls_config copy = *config;
    if (!copy_texts(&copy)) {
        snprintf(f->error, sizeof f->error, "TLS: no memory");
        return -1;
    }
    struct tls_stamp stamps[TLS_FILES];
    look(&copy, stamps);
    STACK_OF(X509_CRL) *lists = copy.crl ? read_lists(f, copy.crl) : NULL;
    if ((copy.crl && !lists && errno != ENOENT) || !read_context(f, &copy, stamps)) {
        sk_X509_CRL_pop_free(lists, X509_CRL_free);
        drop_texts(&copy);
        return -1;
    }
    use_lists(f, lists);
    f->crl_young = true; /* its stamp is taken by the next refresh */
    f->loads++;
    drop_texts(&f->config);
    f->config = copy;
    set_listed(f, true);
    return 0;
}

void tls_files_free(struct tls_files *f) {
    set_listed(f, false);
    free(f->trusted);
    f->trusted = NULL;
    f->trusted_count = 0;
    drop_texts(&f->config);
    use_lists(f, NULL);
    SSL_CTX_free(f->context);
    f->context = NULL;
}

const char *tls_own_refusal(const struct tls_config *config, bool as_server) {
    struct tls_files other = {.host = as_server ? "" : NULL};
    if (!config->certificate || tls_files_read(&other, config)) return "the files are unusable";
    int error = tls_verify_own(&other);
    tls_files_free(&other);
    return error ? tls_verdict_text(error) : "";
}

/* ---- all sets of the process */

bool tls_survey(int index, struct tls_state *state) {
    pthread_mutex_lock(&sets_lock);
    struct tls_files *f = sets;
    while (f && index--) f = f->next;
    pthread_mutex_unlock(&sets_lock);
    if (!f) return false;
    bool usable = tls_files_refresh(f);
    *state = (struct tls_state){&f->config, f->chain, f->anchor, .unusable = usable ? NULL : f->unusable,
                                .error = usable ? "" : f->error};
    state->trusted = tls_next_to_expire(f->trusted, f->trusted_count, time(NULL));
    return true;
}

struct tls_files *tls_spare_new(const struct tls_config *config) {
    struct tls_files *f = calloc(1, sizeof *f);
    if (f && tls_files_use(f, config)) return f;
    free(f);
    return NULL;
}

void tls_spare_free(struct tls_files *f) {
    tls_files_free(f);
    free(f);
}
