/* Preloaded by tests, to give one process wrong clocks. The file $CLOCK_OFFSETS has two 64-bit
 * numbers, which may change at any time: the seconds to add to CLOCK_REALTIME and to CLOCK_MONOTONIC.
 * CLOCK_BOOTTIME stays right. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *offsets;

__attribute__((constructor)) static void map_offsets(void) {
    int file = open(getenv("CLOCK_OFFSETS"), O_RDONLY);
    offsets = mmap(NULL, 2 * sizeof *offsets, PROT_READ, MAP_SHARED, file, 0);
    if (offsets == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (offsets && clock == CLOCK_REALTIME) time->tv_sec += offsets[0];
    if (offsets && clock == CLOCK_MONOTONIC) time->tv_sec += offsets[1];
    return result;
}
