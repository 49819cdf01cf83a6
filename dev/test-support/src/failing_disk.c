// The library that `Postgres::start_on_failing_disk` preloads. The server's working directory is its data directory.
#include <errno.h>
#include <unistd.h>

int fdatasync(int file) {
    if (unlink("../fail-next-flush") != 0) return 0;
    errno = EIO;
    return -1;
}

// Recovery flushes every file, which would only add delays.
int fsync(int file) { return 0; }
