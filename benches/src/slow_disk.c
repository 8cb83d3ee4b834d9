// A library for LD_PRELOAD that adds DELAY_NS to each durable write. `slow_disk.rs` compiles it.
//
// It has the calls that Switchboard and Redis use. Threads wait at the same time, as they do for a
// disk on the network.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

_Static_assert(sizeof(long) == sizeof(off64_t), "an offset must fit in one argument of syscall");

static void delay(void) {
    struct timespec rest = {.tv_nsec = DELAY_NS};
    while (nanosleep(&rest, &rest) != 0 && errno == EINTR) {}
}

int fsync(int file) {
    delay();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay();
    return syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    if (fcntl(file, F_GETFL) & O_DSYNC) {
        delay();
    }
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}
