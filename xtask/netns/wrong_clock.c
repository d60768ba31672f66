// A preloaded library that shifts one process's wall clock, which time namespaces can't do.
// $CLOCK_OFFSET_LINK names a symbolic link whose target is the offset in seconds. Replacing the link makes the clock jump.

#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long offset_s(void) {
    const char *link = getenv("CLOCK_OFFSET_LINK");
    char text[32] = {0};
    int saved_errno = errno;

    long offset = link && readlink(link, text, sizeof text - 1) > 0 ? atol(text) : 0;
    errno = saved_errno;
    return offset;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (syscall(SYS_clock_gettime, clock, now) != 0) {
        return -1;
    }
    if (clock == CLOCK_REALTIME) {
        now->tv_sec += offset_s();
    }
    return 0;
}
