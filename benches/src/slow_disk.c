// A library for LD_PRELOAD that adds DELAY_NS to each durable write. `slow_disk.rs` compiles it.
//
// It has the calls that Switchboard and Redis use. Threads wait at the same time, as they do for a
// disk on the network. With BYTES_PER_S, the bytes of all durable writes also share that throughput.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

_Static_assert(sizeof(long) == sizeof(off64_t), "an offset must fit in one argument of syscall");

#ifndef BYTES_PER_S
#define BYTES_PER_S 0
#endif
#define NS_PER_S 1000000000L
#define FILES_MAX 4096

// For each descriptor, the bytes since its last sync.
static _Atomic long unsynced[FILES_MAX];
static _Atomic long busy_until_ns;

// How long the disk takes for these bytes and for all earlier ones.
static long enqueue_bytes(long bytes, long bytes_per_s) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    long now = time.tv_sec * NS_PER_S + time.tv_nsec;
    long busy = busy_until_ns;
    long end;
    do {
        end = (busy > now ? busy : now) + (long)((double)bytes * NS_PER_S / bytes_per_s);
    } while (!atomic_compare_exchange_weak(&busy_until_ns, &busy, end));
    return end - now;
}

static void delay(int file) {
    long ns = DELAY_NS;
    if (BYTES_PER_S > 0) {
        ns += enqueue_bytes(atomic_exchange(&unsynced[(unsigned)file % FILES_MAX], 0), BYTES_PER_S);
    }
    struct timespec rest = {.tv_sec = ns / NS_PER_S, .tv_nsec = ns % NS_PER_S};
    while (nanosleep(&rest, &rest) != 0 && errno == EINTR) {}
}

int fsync(int file) {
    delay(file);
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay(file);
    return syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    unsynced[(unsigned)file % FILES_MAX] += length;
    if (fcntl(file, F_GETFL) & O_DSYNC) {
        delay(file);
    }
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}
