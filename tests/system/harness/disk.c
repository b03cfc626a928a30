/* Makes syncs and writes hang or fail for tests. LD_PRELOAD it into a process, and write a command into the file that
 * TEST_DISK names:
 *
 *   block PART       syncs of files whose path contains PART hang while the file has this command
 *   slow PART MS     such syncs take MS milliseconds longer
 *   full PART        such syncs fail with ENOSPC
 *   fail PART N      the N-th sync of such a file since the start of the process fails with EIO; later syncs succeed, as
 *                    with a kernel that has marked the lost pages clean
 *
 *   write PART N     the same for writes at a position, of which half the bytes are written (a torn write)
 *
 * Without the file, or with an empty one, everything is normal. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static long calls;

/* Read the command for this file: its action and, for fail, N. */
static int asked(int fd, char *action, long *nth) {
    char text[512] = {0}, link[64], path[4096] = {0}, part[256];
    const char *name = getenv("TEST_DISK");
    int file = name ? open(name, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return 0;
    ssize_t size = read(file, text, sizeof text - 1);
    close(file);
    *nth = 0;
    if (size <= 0 || sscanf(text, "%15s %255s %ld", action, part, nth) < 2) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0) return 0;
    return strstr(path, part) != NULL;
}

/* Whether this call is the one that `wanted` shall make fail. */
static int fails(int fd, const char *wanted) {
    char action[16];
    long nth;
    if (!asked(fd, action, &nth) || strcmp(action, wanted) != 0) return 0;
    pthread_mutex_lock(&lock);
    long count = ++calls;
    pthread_mutex_unlock(&lock);
    if (count != nth) return 0;
    errno = EIO;
    return 1;
}

static int synced(int fd, const char *name) {
    char action[16];
    long nth;
    while (asked(fd, action, &nth) && strcmp(action, "block") == 0) usleep(5000);
    if (asked(fd, action, &nth) && strcmp(action, "slow") == 0) usleep(1000 * (useconds_t)nth);
    if (asked(fd, action, &nth) && strcmp(action, "full") == 0) {
        errno = ENOSPC;
        return -1;
    }
    if (fails(fd, "fail")) return -1;
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    return real(fd);
}

static ssize_t written(int fd, const void *data, size_t size, off_t at, const char *name) {
    ssize_t (*real)(int, const void *, size_t, off_t) = (ssize_t (*)(int, const void *, size_t, off_t))dlsym(RTLD_NEXT, name);
    if (!fails(fd, "write")) return real(fd, data, size, at);
    (void)!real(fd, data, size / 2, at);
    errno = EIO;
    return -1;
}

int fsync(int fd) { return synced(fd, "fsync"); }
int fdatasync(int fd) { return synced(fd, "fdatasync"); }
ssize_t pwrite(int fd, const void *data, size_t size, off_t at) { return written(fd, data, size, at, "pwrite"); }
ssize_t pwrite64(int fd, const void *data, size_t size, off_t at) { return written(fd, data, size, at, "pwrite64"); }
