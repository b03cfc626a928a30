/* Finds the paths from a certificate to a trust anchor as Go's crypto/x509 does, and has OpenSSL verify each.
 *
 * OpenSSL builds one path, by names and key identifiers, and looks at signatures only afterwards. So it takes a
 * certificate with its CA's subject for self-signed, picks the wrong one of two CAs with the same name, and misses a CA
 * that was issued again with another serial number. Go tries every certificate with the issuer's name whose key has made
 * the signature, and accepts if any path is valid.
 *
 * A path that is found here must pass OpenSSL's checks, and also those in which Go is stricter (tls_profile.h). Its name
 * constraints follow Go's rules alone (tls_constraints.h), so the search may accept the path that OpenSSL has refused. */
#ifndef KVORUM_TLS_PATHS_H
#define KVORUM_TLS_PATHS_H

#include <openssl/x509.h>
#include <stdbool.h>
#include <stdint.h>

/* Verify the certificate of `chain` for `usage`, which is XKU_SSL_SERVER or XKU_SSL_CLIENT. OpenSSL's own path is tried
 * first, and with `skips_search` no other. Returns X509_V_OK or a verification error. */
int tls_verify_paths(X509_STORE_CTX *chain, uint32_t usage, bool skips_search);

#endif
