// The library that disk.rs preloads. A fault is active while the directory $IDEM_FAULTS has a file of its name.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static int is_active(const char *fault) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("IDEM_FAULTS"), fault);
    return access(path, F_OK) == 0;
}

static int fail(int error) {
    errno = error;
    return -1;
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    ssize_t (*next)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    return is_active("full") ? fail(ENOSPC) : next(file, bytes, count, offset);
}

// No power is cut, so the real disk would only add delays.
int fsync(int file) {
    (void)file;
    while (is_active("stalled")) usleep(5000);
    if (is_active("slow")) usleep(30000);
    return is_active("broken") ? fail(EIO) : 0;
}

int fdatasync(int file) {
    return fsync(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int (*next)(clockid_t, struct timespec *) = dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time);
    if (clock == CLOCK_REALTIME && is_active("unset-clock")) time->tv_sec = 60;
    return result;
}
