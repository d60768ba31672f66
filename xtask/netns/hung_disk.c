// A preloaded library that makes one process's syncs hang while the file $HUNG_DISK_FILE exists.

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_when_unstuck(long call, int fd) {
    const char *file = getenv("HUNG_DISK_FILE");
    while (file && access(file, F_OK) == 0) {
        usleep(10000);
    }
    return syscall(call, fd);
}

int fsync(int fd) {
    return sync_when_unstuck(SYS_fsync, fd);
}

int fdatasync(int fd) {
    return sync_when_unstuck(SYS_fdatasync, fd);
}
