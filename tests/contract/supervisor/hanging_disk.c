/* While the file that HANGING_DISK names exists, each sync waits, as on a disk that has stopped. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_for_disk(void) {
    const char *flag = getenv("HANGING_DISK");
    while (flag && access(flag, F_OK) == 0) usleep(20000);
}

int fsync(int file) {
    wait_for_disk();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_disk();
    return syscall(SYS_fdatasync, file);
}
