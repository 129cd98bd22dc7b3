/* While the file that HANGING_DISK names exists, each sync waits, as on a disk that has stopped.
   If that file is not empty, the disk is only slow: a sync takes a millisecond for each of its bytes. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_for_disk(void) {
    const char *flag = getenv("HANGING_DISK");
    struct stat found;
    while (flag && stat(flag, &found) == 0) {
        if (found.st_size > 0) {
            usleep(found.st_size * 1000);
            return;
        }
        usleep(20000);
    }
}

int fsync(int file) {
    wait_for_disk();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_disk();
    return syscall(SYS_fdatasync, file);
}
