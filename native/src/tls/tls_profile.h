/* What Go's crypto/x509 refuses although OpenSSL accepts it. The paths that tls_paths.c finds are checked against this,
 * so that the search admits nobody whom etcd refuses. Policy constraints and mappings, which are rare and whose rules
 * differ, are refused altogether. tls_constraints.h has the rules for name constraints.
 *
 * OpenSSL's own path is exempt, because running clusters may rely on it. */
#ifndef KVORUM_TLS_PROFILE_H
#define KVORUM_TLS_PROFILE_H

#include <openssl/x509.h>
#include <stdbool.h>

/* Verification errors above OpenSSL's X509_V_ERR_*. */
enum { TLS_ERR_ALGORITHM = 1000, TLS_ERR_SERIAL, TLS_ERR_POLICY };

bool tls_is_supported_key(const EVP_PKEY *key);
/* `path` leads from the leaf to an anchor, and OpenSSL has verified all but its name constraints. `presented` is all
 * that the other side has sent. Returns X509_V_OK or a verification error. */
int tls_check_profile(STACK_OF(X509) *path, STACK_OF(X509) *presented);

#endif
