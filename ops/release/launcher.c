/* TREE/bin/NAME runs the script TREE/libexec/NAME with the tree's own Python, isolated from the host's.
 *
 * TREE is found without symbolic links, so a running node keeps its release when the installer selects another one.
 * A shell script would not do, because the image has no shell.
 *
 * As process 1, it starts tini first, which forwards signals and reaps orphans.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { CANNOT_START = 71 }; /* as in cluster/runtime/exits.py */

static _Noreturn void fail(const char *what) {
    fprintf(stderr, "kvorum: %s: %s\n", what, strerror(errno));
    exit(CANNOT_START);
}

static char *join(const char *tree, const char *folder, const char *name) {
    char *path;
    if (asprintf(&path, "%s/%s/%s", tree, folder, name) < 0) fail("asprintf");
    return path;
}

/* Removes the last part of `path`, and returns it. */
static const char *cut(char *path) {
    char *slash = strrchr(path, '/');
    if (slash == NULL) return "";
    *slash = '\0';
    return slash + 1;
}

int main(int count, char **given) {
    char *tree = realpath("/proc/self/exe", NULL);
    if (tree == NULL) fail("/proc/self/exe");
    const char *name = cut(tree);
    cut(tree);

    char **words = calloc((size_t)count + 4, sizeof *words);
    if (words == NULL) fail("calloc");
    int is_init = getpid() == 1;
    words[0] = join(tree, "libexec", is_init ? "tini" : "python");
    words[1] = is_init ? "--" : "-I";
    words[2] = join(tree, is_init ? "bin" : "libexec", name);
    for (int at = 1; at < count; at++) words[at + 2] = given[at];
    execv(words[0], words);
    fprintf(stderr, "kvorum: %s needs the other files of its release; link to it instead of copying it\n", name);
    fail(words[0]);
}
