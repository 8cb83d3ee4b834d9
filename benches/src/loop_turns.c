// A library for LD_PRELOAD that prints each turn of an event loop that is the longest so far.
//
// A turn lasts from one wait for events to the next. Time beyond its CPU time went to the disk, to
// a lock, or to other threads on the same core.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>

static __thread double began_ms, began_cpu_ms, longest_ms;

static double read_ms(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

static void end_turn(void) {
    double turn_ms = read_ms(CLOCK_MONOTONIC) - began_ms;
    if (began_ms == 0 || turn_ms <= longest_ms) return;
    longest_ms = turn_ms;
    char name[16];
    pthread_getname_np(pthread_self(), name, sizeof name);
    if (strncmp(name, "loop-", 5) != 0) return;
    double cpu_ms = read_ms(CLOCK_THREAD_CPUTIME_ID) - began_cpu_ms;
    fprintf(stderr, "longest turn of %s: %.1f ms, with %.1f ms of CPU\n", name, turn_ms, cpu_ms);
}

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int timeout_ms) {
    static __thread typeof(epoll_wait) *real_wait;
    if (!real_wait) real_wait = dlsym(RTLD_NEXT, "epoll_wait");
    end_turn();
    int count = real_wait(epoll, events, events_max, timeout_ms);
    began_ms = read_ms(CLOCK_MONOTONIC);
    began_cpu_ms = read_ms(CLOCK_THREAD_CPUTIME_ID);
    return count;
}
