/* A library for LD_PRELOAD. It appends the writes, truncations, syncs and removals of the files
 * in the folder $RECORDED_FOLDER to the file $RECORDED_TRACE, which disk_model.py reads.
 * It knows the calls that SQLite makes on Linux. Only one thread may write at a time. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum kind { WRITE, TRUNCATE, SYNC, FAILED_SYNC, REMOVE };

static int is_recorded(const char *path) {
    const char *folder = getenv("RECORDED_FOLDER");
    return strncmp(path, folder, strlen(folder)) == 0;
}

/* The result is valid until the thread's next call. */
static const char *path_of(int file) {
    static __thread char path[PATH_MAX];
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = 0;
    return path;
}

static void record(enum kind kind, const char *path, off64_t offset, const void *data, size_t size) {
    if (!is_recorded(path)) return;
    uint64_t header[] = {kind, offset, strlen(path), size};
    struct iovec parts[] = {{header, sizeof header}, {(void *)path, strlen(path)}, {(void *)data, size}};
    int trace = open(getenv("RECORDED_TRACE"), O_WRONLY | O_APPEND | O_CREAT, 0600);
    if (writev(trace, parts, 3) < 0) abort();
    close(trace);
}

/* A program makes calls fail by setting a variable to the path of their file. */
static int must_fail(const char *variable, int file) {
    const char *path = getenv(variable);
    return path && strcmp(path, path_of(file)) == 0;
}

ssize_t pwrite64(int file, const void *data, size_t size, off64_t offset) {
    ssize_t written = syscall(SYS_pwrite64, file, data, size, offset);
    if (written > 0) record(WRITE, path_of(file), offset, data, written);
    return written;
}

ssize_t pread64(int file, void *data, size_t size, off64_t offset) {
    if (!must_fail("FAILING_READ", file)) return syscall(SYS_pread64, file, data, size, offset);
    errno = EIO;
    return -1;
}

int ftruncate64(int file, off64_t size) {
    int result = syscall(SYS_ftruncate, file, size);
    if (result == 0) record(TRUNCATE, path_of(file), size, NULL, 0);
    return result;
}

int unlink(const char *path) {
    int result = unlinkat(AT_FDCWD, path, 0);
    if (result == 0) record(REMOVE, path, 0, NULL, 0);
    return result;
}

/* The real disk need not sync, since only the model loses power. */
int fsync(int file) {
    int fails = must_fail("FAILING_SYNC", file);
    record(fails ? FAILED_SYNC : SYNC, path_of(file), 0, NULL, 0);
    if (!fails) return 0;
    errno = EIO;
    return -1;
}

int fdatasync(int) __attribute__((alias("fsync")));
int ftruncate(int, off_t) __attribute__((alias("ftruncate64")));
ssize_t pread(int, void *, size_t, off_t) __attribute__((alias("pread64")));
ssize_t pwrite(int, const void *, size_t, off_t) __attribute__((alias("pwrite64")));
