/* Preloaded by tests, to make the size of a file system look like a user's quota. The file system reports plenty
 * of free space, and a write that does not fit fails with EDQUOT. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

int statvfs(const char *path, struct statvfs *disk) {
    memset(disk, 0, sizeof *disk);
    disk->f_bsize = disk->f_frsize = 4096;
    disk->f_blocks = disk->f_bfree = disk->f_bavail = 1 << 28;
    return 0;
}

ssize_t write(int file, const void *bytes, size_t count) {
    ssize_t written = syscall(SYS_write, file, bytes, count);
    if (written < 0 && errno == ENOSPC) errno = EDQUOT;
    return written;
}

int posix_fallocate(int file, off_t start, off_t count) {
    if (syscall(SYS_fallocate, file, 0, start, count) == 0) return 0;
    return errno == ENOSPC ? EDQUOT : errno;
}
