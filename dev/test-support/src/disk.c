// The library that disk.rs preloads. The length of `<file>.flushed` is how much of `<file>` has reached the disk.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <sys/stat.h>

static void mark(int file, off_t length) {
    char name[PATH_MAX + 16];
    sprintf(name, "/dev/fd/%d", file);
    char *target = realpath(name, NULL);
    if (target == NULL) return; // The file has been deleted.
    sprintf(name, "%s.flushed", target);
    free(target);
    int marker = open(name, O_RDWR | O_CREAT, S_IRUSR | S_IWUSR);
    if (ftruncate(marker, length) != 0) abort();
    close(marker);
}

int fdatasync(int file) {
    int (*flush)(int) = dlsym(RTLD_NEXT, "fdatasync");
    struct stat status;
    if (fstat(file, &status) != 0 || !S_ISREG(status.st_mode)) return flush(file);
    while (access(getenv("IDEM_DISK_STALL"), F_OK) == 0) usleep(5000);
    // The power cut is simulated, so the real disk would only add delays.
    mark(file, status.st_size);
    return 0;
}
