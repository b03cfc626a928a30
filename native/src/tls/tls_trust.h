/* Which certificates are accepted. The rules are those of etcd, that is of Go's crypto/x509, where OpenSSL's differ:
 *
 *   - Every certificate of the CA file is a trust anchor, also an intermediate CA whose root is not in the file.
 *   - An issuer is found by its name and signature, and one valid path is enough (tls_paths.h).
 *   - Name constraints apply only to alternative names (tls_constraints.h).
 *   - The extended key usages of the whole chain count, and "any" is one. A leaf's key usage does not.
 *   - An issuer of version 3 must be marked as a CA.
 *   - RSA keys have at least 1024 bits. SHA-1 and MD5 are refused, except in the signature of the trust anchor.
 *   - Only alternative names count as host names. A wildcard is the whole first label.
 *   - A revocation list is a set of serial numbers, compared with every certificate that the other side presents. Its
 *     dates and its signature are not checked: the file is trusted, as the CA file is. A CA needs no list. */
#ifndef KVORUM_TLS_TRUST_H
#define KVORUM_TLS_TRUST_H

#include <openssl/x509.h>
#include <stdbool.h>

/* Verification errors beside OpenSSL's X509_V_ERR_*. */
enum { TLS_ERR_COMMON_NAME = X509_V_ERR_APPLICATION_VERIFICATION, TLS_ERR_NO_LIST = X509_V_ERR_UNABLE_TO_GET_CRL };

/* Verify the other side's chain by the rules of `files`, a struct tls_files. For SSL_CTX_set_cert_verify_callback. */
int tls_verify(X509_STORE_CTX *chain, void *files);

struct tls_files;
/* Verify the certificate that `f` has loaded as if the other side presented it, for whichever host. Returns X509_V_OK or
 * a verification error. */
int tls_verify_own(const struct tls_files *f);
/* A static text for a verification error. */
const char *tls_verdict_text(long error);

/* The revocation lists of a file: one in DER, or any number in PEM. NULL with errno; EBADMSG: the file is damaged, or
 * has no list. */
STACK_OF(X509_CRL) *tls_read_revocations(const char *path);

#endif
