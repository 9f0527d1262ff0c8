// Preloaded, it makes every fsync and fdatasync take 1 ms more, as on a cloud's block storage.
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int after_a_pause(long call, int file) {
    struct timespec left = {.tv_nsec = 1000000};
    // A signal must not shorten the pause.
    while (nanosleep(&left, &left) != 0) {
    }
    return (int)syscall(call, file);
}

int fsync(int file) { return after_a_pause(SYS_fsync, file); }

int fdatasync(int file) { return after_a_pause(SYS_fdatasync, file); }
