/* libFuzzer target: the scanner reads any bytes without a fault, and all positions that it writes are in the batch.
 *
 * The first byte limits the room for the numbers. Run by tests/native/fuzz.py. tests/storage/fuzz_parsers.py compares
 * the scanner's results with those of the other parsers. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "scanner.h"

#define CHECK(what) ((what) ? (void)0 : broken(#what))

static void broken(const char *what) {
    fprintf(stderr, "fuzz_scanner: not so: %s\n", what);
    abort();
}

static void check_part(const uint64_t *part, size_t size) {
    CHECK(part[0] <= part[1] && part[1] <= size);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t given) {
    if (given < 1) return 0;
    size_t size = given - 1, enough = size / 2, room = data[0] % 4 ? enough : data[0];
    uint8_t *batch = malloc(size ? size : 1); /* a separate allocation, so that the sanitizer sees a read past its
                                                 end */
    uint64_t *out = malloc((room ? room : 1) * sizeof *out), others;
    memcpy(batch, data + 1, size);
    int64_t found = scan_batch(batch, size, size, out, room, &others);
    CHECK(found >= -2 && (found != -2 || room < enough) && found <= (int64_t)room);
    size_t n = found > 0 ? (size_t)found : 0, seen = 0;
    CHECK(n % SCAN_NUMBERS == 0);
    for (const uint64_t *o = out; o < out + n; o += SCAN_NUMBERS) {
        for (int part = 2; part < SCAN_NUMBERS; part += 2) check_part(o + part, size);
        CHECK(o[0] == (o[4] < o[5] ? SCAN_PUT : SCAN_OTHER));
        seen += o[0] == SCAN_OTHER;
    }
    CHECK(found < 0 || seen == others);
    scan_status(batch, out, n);
    free(batch);
    free(out);
    return 0;
}
