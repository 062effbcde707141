// A preloaded library that shifts the wall clock and the boot clock by the offsets in OFFSETS_FILE.
// `clock.rs` compiles it and writes that file.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The writer fills the unused slot and then switches to it, so that no process reads a partial offset.
static const struct {
    struct {
        int64_t wall_s;
        int64_t boot_s;
    } slots[2];
    _Atomic uint8_t current;
} *offsets;

static int (*real_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_offsets(void) {
    int file = open(OFFSETS_FILE, O_RDONLY | O_CLOEXEC);
    offsets = mmap(NULL, sizeof *offsets, PROT_READ, MAP_SHARED, file, 0);
    if (offsets == MAP_FAILED) {
        perror("failed to map " OFFSETS_FILE);
        abort();
    }
    close(file);
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    // Another library's constructor can run first.
    if (!real_clock_gettime) {
        return syscall(SYS_clock_gettime, clock, time);
    }
    int result = real_clock_gettime(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        time->tv_sec += offsets->slots[offsets->current].wall_s;
    } else if (result == 0 && clock == CLOCK_BOOTTIME) {
        time->tv_sec += offsets->slots[offsets->current].boot_s;
    }
    return result;
}

// Without the offset, a file that was just written would appear to be years old.
int statx(int dir, const char *path, int flags, unsigned int mask, struct statx *status) {
    int result = syscall(SYS_statx, dir, path, flags, mask, status);
    if (result == 0 && offsets) {
        status->stx_mtime.tv_sec += offsets->slots[offsets->current].wall_s;
    }
    return result;
}
