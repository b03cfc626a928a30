/* All names of an address, as Go's resolver finds them for etcd. getnameinfo() returns only the first.
 *
 * The sources are /etc/hosts (all lines, with their aliases) and the PTR records in DNS, in the order of
 * /etc/nsswitch.conf. The first source that knows the address hides the other. Nothing is cached. */
#ifndef KVORUM_ZMTP_NAMES_H
#define KVORUM_ZMTP_NAMES_H

#include <stdbool.h>

typedef bool name_test(const void *context, const char *name);

/* Whether `test` accepts a name of `address`, which is text. It gets only valid host names, without a final dot. This
 * blocks while DNS is asked. A source that fails has no names. */
bool address_has_name(const char *address, name_test *test, const void *context);

#endif
