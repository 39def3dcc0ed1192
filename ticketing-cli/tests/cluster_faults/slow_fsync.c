/* LD_PRELOAD library that delays or fails fsync and fdatasync.
 *
 * SLOW_FSYNC names a control file containing "MILLISECONDS TEXT". A sync of a file whose path contains TEXT takes that
 * long. The control file is read again while a sync waits, so a test can end the delay. A negative delay
 * makes the sync fail. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static long delay_ms(const char *path) {
    FILE *control = fopen(getenv("SLOW_FSYNC"), "re");
    if (!control) return 0;
    long delay;
    char text[64];
    if (fscanf(control, "%ld %63s", &delay, text) != 2 || !strstr(path, text)) delay = 0;
    fclose(control);
    return delay;
}

static int delayed(long call, int fd) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0) abort();
    if (delay_ms(path) < 0) {
        errno = EIO;
        return -1;
    }
    for (long start = now_ms(); now_ms() - start < delay_ms(path);) usleep(5000);
    return syscall(call, fd);
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
