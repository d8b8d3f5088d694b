/* Preloaded into a process under test. Slows down its flushes and steps its wall clock.
 * host.rs compiles this file and writes the faults into the file that PLUMERIA_HOST names. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Interval at which a delayed flush reads its delay again, so that it ends with the fault. */
constexpr int SLICE_MS = 10;

static volatile struct {
    int64_t flush_ms;
    int64_t step_s;
} *faults;
static int (*system_clock_gettime)(clockid_t, struct timespec *);

[[gnu::constructor]] static void attach() {
    const char *path = getenv("PLUMERIA_HOST");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *mapped = mmap(nullptr, sizeof *faults, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    close(file);
    system_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    faults = mapped;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    /* The constructor of another library can run before attach(). */
    if (!faults) return syscall(SYS_clock_gettime, clock, time);
    int result = system_clock_gettime(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) time->tv_sec += faults->step_s;
    return result;
}

static int64_t monotonic_ms() {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static int slow_flush(long call, int file) {
    int64_t began_ms = monotonic_ms();
    while (faults && monotonic_ms() - began_ms < faults->flush_ms) usleep(SLICE_MS * 1000);
    return syscall(call, file);
}

int fsync(int file) { return slow_flush(SYS_fsync, file); }

int fdatasync(int file) { return slow_flush(SYS_fdatasync, file); }
