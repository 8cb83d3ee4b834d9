// A library for LD_PRELOAD that adds up the bytes of all calls of memcpy and memmove.
//
// The sum is the first word of the file that COPIED_BYTES names. It is exact only under valgrind,
// which runs one thread at a time. Short copies that the compiler has inlined are not counted.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

enum { GET_AUXILIARY_VECTOR = 0x41555856 };

static void *(*next_memmove)(void *, const void *, size_t);
static uint64_t unreported;
static uint64_t *copied = &unreported;

__attribute__((constructor)) static void map_sum(void) {
    int file = open(getenv("COPIED_BYTES"), O_RDWR);
    copied = mmap(NULL, sizeof *copied, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (copied == MAP_FAILED) abort();
}

// Under valgrind, prctl(PR_GET_AUXV) names a vDSO that valgrind has unmapped, and rustix would crash.
// If the call fails, rustix reads /proc/self/auxv, which valgrind corrects.
__attribute__((constructor)) static void refuse_auxiliary_vector(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_prctl, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[0])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, GET_AUXILIARY_VECTOR, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EINVAL),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter);
}

void *memmove(void *to, const void *from, size_t length) {
    if (!next_memmove) next_memmove = dlsym(RTLD_NEXT, "memmove");
    *copied += length;
    return next_memmove(to, from, length);
}

void *memcpy(void *to, const void *from, size_t length) { return memmove(to, from, length); }
