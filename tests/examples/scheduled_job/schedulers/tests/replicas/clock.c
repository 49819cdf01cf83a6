/* Adds CLOCK_OFFSET_MS to the wall clock of a process that preloads this library. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int (*real)(clockid_t, struct timespec *) = dlsym(RTLD_NEXT, "clock_gettime");
    int status = real(clock, time);
    const char *offset = getenv("CLOCK_OFFSET_MS");
    if (status == 0 && clock == CLOCK_REALTIME && offset != NULL) {
        long long nanos = time->tv_sec * 1000000000LL + time->tv_nsec + atoll(offset) * 1000000LL;
        time->tv_sec = nanos / 1000000000LL;
        time->tv_nsec = nanos % 1000000000LL;
    }
    return status;
}
