/* For LD_PRELOAD: a resolver for names that end with ".test". It asks no server.
 *
 *   hangs.test    creates the file $TEST_LOOKUP, and fails when that file has been removed
 *   itself.test   127.0.0.1; the first socket that connects after the lookup gets the called port as its own
 *   caller.test   127.0.0.1
 *   others        unknown */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static bool connects_to_itself, has_connected_to_itself;

int getaddrinfo(const char *name, const char *port, const struct addrinfo *wish, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (!name || !strstr(name, ".test")) return real(name, port, wish, found);
    if (!strcmp(name, "hangs.test")) {
        const char *mark = getenv("TEST_LOOKUP");
        close(creat(mark, 0600));
        while (!access(mark, F_OK)) usleep(1000);
        return EAI_AGAIN;
    }
    connects_to_itself = !strcmp(name, "itself.test") && !has_connected_to_itself;
    if (strcmp(name, "itself.test") && strcmp(name, "caller.test")) return EAI_NONAME;
    return real("127.0.0.1", port, wish, found);
}

int connect(int fd, const struct sockaddr *address, socklen_t size) {
    int (*real)(int, const struct sockaddr *, socklen_t) = dlsym(RTLD_NEXT, "connect");
    if (!connects_to_itself) return real(fd, address, size);
    connects_to_itself = false;
    has_connected_to_itself = true;
    if (bind(fd, address, size)) abort();
    int result = real(fd, address, size);
    close(creat(getenv("TEST_LOOKUP"), 0600));
    return result;
}
