/* Records what a process asks of the file system below one directory, for LD_PRELOAD. 64-bit Linux.

   crash_begin(root, record, fault, at)   from now on every change below `root` is added to the file `record`
   crash_mark(data, size)                 adds a remark of the process itself, in the order of the calls

   A fault is one of: KILL, the process ends before its change number `at`; SYNC, sync number `at` fails with EIO; FULL,
   write number `at` fails with ENOSPC. Syncs are recorded and not carried out: what they mean is the reader's matter.

   Memory that is shared with a file is compared with a copy at every sync and every mark; what differs is recorded as
   writes. What this library does not see (io_uring, stdio of libc) shows when the reader compares files at the end. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <sys/uio.h>
#include <unistd.h>

enum kind { MARK, CREATE, MKDIR, WRITE, RESIZE, SYNCED, SYNC_FAILED, RENAME, LINK, UNLINK, SYNC_ALL, WRITE_SYNCED, WRITE_LOST };
enum fault { NONE, KILL, SYNC, FULL };

struct event {
    uint64_t kind, file, offset, size, path, other; /* `size` bytes of data follow, then two paths of these lengths;
                                                       `offset` of a sync is 1 if it is one of data alone */
};

struct mapping {
    char *start, *copy;
    size_t length;
    off_t offset;
    int fd;
};

static pthread_mutex_t lock = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP;
static volatile int record = -1;
static char root[PATH_MAX];
static size_t root_length;
static enum fault fault;
static long fault_at, changes, syncs, writes;
static struct mapping mappings[64];

static void put(const void *data, size_t size)
{
    const char *from = data;
    while (size > 0) {
        long done = syscall(SYS_write, record, from, size);
        if (done <= 0)
            _exit(70);
        from += done;
        size -= done;
    }
}

static void emit(enum kind kind, uint64_t file, uint64_t offset, const void *data, uint64_t size, const char *path,
                 const char *other)
{
    struct event event = {kind, file, offset, size, strlen(path), strlen(other)};
    put(&event, sizeof event);
    if (data)
        put(data, size);
    put(path, event.path);
    put(other, event.other);
}

static int is_below(const char *path)
{
    return strncmp(path, root, root_length) == 0 && (path[root_length] == '/' || path[root_length] == 0);
}

/* Whether `fd` is a file below the root; its number, then. */
static int is_ours(int fd, uint64_t *file)
{
    char link[64], path[PATH_MAX];
    struct stat status;
    if (record < 0)
        return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t size = readlink(link, path, sizeof path - 1);
    if (size <= 0)
        return 0;
    path[size] = 0;
    if (!is_below(path) || fstat(fd, &status) != 0)
        return 0;
    *file = status.st_ino;
    return 1;
}

/* The absolute path of `name`, seen from the directory `at`; whether it lies below the root. */
static int locate(int at, const char *name, char *path)
{
    char link[64], base[PATH_MAX];
    if (record < 0 || !name)
        return 0;
    if (name[0] == '/') {
        snprintf(path, PATH_MAX, "%s", name);
        return is_below(path);
    }
    if (at == AT_FDCWD)
        snprintf(link, sizeof link, "/proc/self/cwd");
    else
        snprintf(link, sizeof link, "/proc/self/fd/%d", at);
    ssize_t size = readlink(link, base, sizeof base - 1);
    if (size <= 0)
        return 0;
    base[size == 1 ? 0 : size] = 0; /* The directory "/" becomes empty, since a slash is added below. */
    while (strncmp(name, "../", 3) == 0) { /* The kernel has resolved the symbolic links of `base`. */
        char *slash = strrchr(base, '/');
        if (slash)
            *slash = 0;
        name += 3;
    }
    if (snprintf(path, PATH_MAX, "%s/%s", base, name) >= PATH_MAX)
        return 0;
    return is_below(path);
}

static void compare(struct mapping *mapping)
{
    struct stat status;
    if (fstat(mapping->fd, &status) != 0)
        return;
    size_t end = status.st_size > mapping->offset ? status.st_size - mapping->offset : 0;
    if (end > mapping->length)
        end = mapping->length;
    for (size_t at = 0; at < end; at += 512) {
        size_t size = end - at < 512 ? end - at : 512;
        if (memcmp(mapping->start + at, mapping->copy + at, size) != 0) {
            memcpy(mapping->copy + at, mapping->start + at, size);
            emit(WRITE, status.st_ino, mapping->offset + at, mapping->copy + at, size, "", "");
        }
    }
}

static void compare_all(void)
{
    for (size_t i = 0; i < sizeof mappings / sizeof *mappings; i++)
        if (mappings[i].start)
            compare(&mappings[i]);
}

/* Called before each change: the errno that it fails with, or 0. */
static int step(enum fault kind)
{
    if (++changes == fault_at && fault == KILL) {
        compare_all();
        _exit(137);
    }
    if (kind == SYNC && ++syncs == fault_at && fault == SYNC)
        return EIO;
    if (kind == FULL && ++writes == fault_at && fault == FULL)
        return ENOSPC;
    return 0;
}

int crash_begin(const char *directory, const char *path, int kind, long at)
{
    snprintf(root, sizeof root, "%s", directory);
    root_length = strlen(root);
    fault = kind;
    fault_at = at;
    changes = syncs = writes = 0;
    record = syscall(SYS_openat, AT_FDCWD, path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    return record < 0 ? errno : 0;
}

void crash_mark(const char *data, size_t size)
{
    pthread_mutex_lock(&lock);
    compare_all();
    emit(MARK, changes, syncs, data, size, "", "");
    pthread_mutex_unlock(&lock);
}

static long fail(int error)
{
    errno = error;
    return -1;
}

/* -- contents */

/* Record what a file holds now in a range that was changed otherwise than by a buffer. */
static void emit_range(int fd, uint64_t file, off_t offset, size_t size)
{
    char link[64], block[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int reader = syscall(SYS_openat, AT_FDCWD, link, O_RDONLY | O_CLOEXEC);
    while (size > 0) {
        ssize_t got = pread(reader, block, size < sizeof block ? size : sizeof block, offset);
        if (got <= 0)
            break;
        emit(WRITE, file, offset, block, got, "", "");
        offset += got;
        size -= got;
    }
    close(reader);
}

static ssize_t write_at(int fd, const struct iovec *parts, int count, off_t offset, int flags)
{
    uint64_t file;
    int is_positioned = offset >= 0;
    if (!is_ours(fd, &file)) {
        if (!is_positioned)
            return syscall(SYS_writev, fd, parts, count);
        return syscall(SYS_pwritev2, fd, parts, count, offset, 0, flags);
    }
    pthread_mutex_lock(&lock);
    struct stat status;
    fstat(fd, &status);
    int mode = fcntl(fd, F_GETFL), is_synced = (mode & O_DSYNC) || (flags & (RWF_DSYNC | RWF_SYNC));
    off_t at = (mode & O_APPEND) || (flags & RWF_APPEND) ? status.st_size : is_positioned ? offset : lseek(fd, 0, SEEK_CUR);
    int failure = step(FULL), sync_failure = is_synced && !failure ? step(SYNC) : 0;
    ssize_t done = failure ? fail(failure)
                   : is_positioned ? syscall(SYS_pwritev2, fd, parts, count, offset, 0, flags & ~(RWF_DSYNC | RWF_SYNC))
                                   : syscall(SYS_writev, fd, parts, count);
    if (done > 0) {
        char *data = malloc(done);
        size_t filled = 0;
        for (int i = 0; i < count && filled < (size_t)done; i++) {
            size_t size = parts[i].iov_len < done - filled ? parts[i].iov_len : done - filled;
            memcpy(data + filled, parts[i].iov_base, size);
            filled += size;
        }
        emit(!is_synced ? WRITE : sync_failure ? WRITE_LOST : WRITE_SYNCED, file, at, data, done, "", "");
        free(data);
        if (sync_failure)
            done = fail(sync_failure);
    }
    int error = errno;
    pthread_mutex_unlock(&lock);
    errno = error;
    return done;
}

ssize_t write(int fd, const void *data, size_t size)
{
    if (record < 0)
        return syscall(SYS_write, fd, data, size);
    struct iovec part = {(void *)data, size};
    return write_at(fd, &part, 1, -1, 0);
}
ssize_t writev(int fd, const struct iovec *parts, int count) { return write_at(fd, parts, count, -1, 0); }
ssize_t pwrite(int fd, const void *data, size_t size, off_t offset)
{
    struct iovec part = {(void *)data, size};
    return write_at(fd, &part, 1, offset, 0);
}
ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) { return pwrite(fd, data, size, offset); }
ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t offset) { return write_at(fd, parts, count, offset, 0); }
ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t offset) { return write_at(fd, parts, count, offset, 0); }
ssize_t pwritev2(int fd, const struct iovec *parts, int count, off_t offset, int flags) { return write_at(fd, parts, count, offset, flags); }
ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t offset, int flags) { return write_at(fd, parts, count, offset, flags); }

ssize_t copy_file_range(int from, off64_t *from_at, int to, off64_t *to_at, size_t size, unsigned flags)
{
    uint64_t file;
    if (!is_ours(to, &file))
        return syscall(SYS_copy_file_range, from, from_at, to, to_at, size, flags);
    pthread_mutex_lock(&lock);
    off_t at = to_at ? *to_at : lseek(to, 0, SEEK_CUR);
    int failure = step(FULL);
    ssize_t done = failure ? fail(failure) : syscall(SYS_copy_file_range, from, from_at, to, to_at, size, flags);
    if (done > 0)
        emit_range(to, file, at, done);
    pthread_mutex_unlock(&lock);
    return done;
}

ssize_t sendfile(int to, int from, off_t *from_at, size_t size)
{
    uint64_t file;
    if (!is_ours(to, &file))
        return syscall(SYS_sendfile, to, from, from_at, size);
    pthread_mutex_lock(&lock);
    off_t at = lseek(to, 0, SEEK_CUR);
    int failure = step(FULL);
    ssize_t done = failure ? fail(failure) : syscall(SYS_sendfile, to, from, from_at, size);
    if (done > 0)
        emit_range(to, file, at, done);
    pthread_mutex_unlock(&lock);
    return done;
}
ssize_t sendfile64(int to, int from, off64_t *from_at, size_t size) { return sendfile(to, from, from_at, size); }

int ftruncate(int fd, off_t size)
{
    uint64_t file;
    if (!is_ours(fd, &file))
        return syscall(SYS_ftruncate, fd, size);
    pthread_mutex_lock(&lock);
    int failure = step(FULL);
    int result = failure ? fail(failure) : syscall(SYS_ftruncate, fd, size);
    if (result == 0)
        emit(RESIZE, file, size, NULL, 0, "", "");
    pthread_mutex_unlock(&lock);
    return result;
}
int ftruncate64(int fd, off64_t size) { return ftruncate(fd, size); }

int truncate(const char *name, off_t size)
{
    int fd = syscall(SYS_openat, AT_FDCWD, name, O_WRONLY | O_CLOEXEC);
    int result = fd < 0 ? -1 : ftruncate(fd, size), error = errno;
    if (fd >= 0)
        close(fd);
    errno = error;
    return result;
}
int truncate64(const char *name, off64_t size) { return truncate(name, size); }

int fallocate(int fd, int mode, off_t offset, off_t size)
{
    uint64_t file;
    struct stat before, after;
    if (!is_ours(fd, &file))
        return syscall(SYS_fallocate, fd, mode, offset, size);
    pthread_mutex_lock(&lock);
    fstat(fd, &before);
    int failure = step(FULL);
    int result = failure ? fail(failure) : syscall(SYS_fallocate, fd, mode, offset, size), error = errno;
    fstat(fd, &after);
    if (result == 0 && after.st_size != before.st_size)
        emit(RESIZE, file, after.st_size, NULL, 0, "", "");
    if (result == 0 && (mode & ~FALLOC_FL_KEEP_SIZE))
        emit_range(fd, file, offset, size);
    pthread_mutex_unlock(&lock);
    errno = error;
    return result;
}
int fallocate64(int fd, int mode, off64_t offset, off64_t size) { return fallocate(fd, mode, offset, size); }
int posix_fallocate(int fd, off_t offset, off_t size) { return fallocate(fd, 0, offset, size) ? errno : 0; }
int posix_fallocate64(int fd, off64_t offset, off64_t size) { return posix_fallocate(fd, offset, size); }

/* -- memory that is a file */

void *mmap(void *address, size_t length, int protection, int flags, int fd, off_t offset)
{
    uint64_t file;
    void *start = (void *)syscall(SYS_mmap, address, length, protection, flags, fd, offset);
    int is_shared = (flags & MAP_TYPE) == MAP_SHARED || (flags & MAP_TYPE) == MAP_SHARED_VALIDATE;
    if (record < 0 || start == MAP_FAILED || fd < 0 || !is_shared || !(protection & PROT_WRITE) || !is_ours(fd, &file))
        return start;
    pthread_mutex_lock(&lock);
    for (size_t i = 0; i < sizeof mappings / sizeof *mappings; i++)
        if (!mappings[i].start) {
            mappings[i] = (struct mapping){start, calloc(1, length), length, offset, dup(fd)};
            if (pread(fd, mappings[i].copy, length, offset) < 0)
                _exit(70);
            break;
        }
    pthread_mutex_unlock(&lock);
    return start;
}
void *mmap64(void *address, size_t length, int protection, int flags, int fd, off64_t offset)
{
    return mmap(address, length, protection, flags, fd, offset);
}

int munmap(void *address, size_t length)
{
    if (record >= 0) {
        pthread_mutex_lock(&lock);
        for (size_t i = 0; i < sizeof mappings / sizeof *mappings; i++)
            if (mappings[i].start == address) {
                compare(&mappings[i]);
                free(mappings[i].copy);
                close(mappings[i].fd);
                mappings[i].start = NULL;
            }
        pthread_mutex_unlock(&lock);
    }
    return syscall(SYS_munmap, address, length);
}

/* -- syncs */

static int sync_file(int fd, long call)
{
    uint64_t file;
    if (!is_ours(fd, &file))
        return syscall(call, fd);
    pthread_mutex_lock(&lock);
    compare_all();
    int failure = step(SYNC);
    emit(failure ? SYNC_FAILED : SYNCED, file, call == SYS_fdatasync, NULL, 0, "", "");
    pthread_mutex_unlock(&lock);
    return failure ? fail(failure) : 0;
}
int fsync(int fd) { return sync_file(fd, SYS_fsync); }
int fdatasync(int fd) { return sync_file(fd, SYS_fdatasync); }

int msync(void *address, size_t length, int flags)
{
    struct stat status;
    int failure = 0;
    if (record < 0)
        return syscall(SYS_msync, address, length, flags);
    pthread_mutex_lock(&lock);
    compare_all();
    for (size_t i = 0; i < sizeof mappings / sizeof *mappings && (flags & MS_SYNC); i++)
        if (mappings[i].start && (char *)address >= mappings[i].start &&
            (char *)address < mappings[i].start + mappings[i].length && fstat(mappings[i].fd, &status) == 0) {
            failure = step(SYNC);
            emit(failure ? SYNC_FAILED : SYNCED, status.st_ino, 0, NULL, 0, "", "");
        }
    pthread_mutex_unlock(&lock);
    return failure ? fail(failure) : 0;
}

/* Begins to write, and promises nothing: neither the size of the file nor the disk's own cache is cared for. */
int sync_file_range(int fd, off64_t offset, off64_t size, unsigned flags)
{
    uint64_t file;
    return is_ours(fd, &file) ? 0 : syscall(SYS_sync_file_range, fd, offset, size, flags);
}

static int sync_everything(void)
{
    pthread_mutex_lock(&lock);
    compare_all();
    int failure = step(SYNC);
    if (!failure)
        emit(SYNC_ALL, 0, 0, NULL, 0, "", "");
    pthread_mutex_unlock(&lock);
    return failure ? fail(failure) : 0;
}
void sync(void)
{
    if (record < 0)
        syscall(SYS_sync);
    else
        sync_everything();
}
int syncfs(int fd) { return record < 0 ? syscall(SYS_syncfs, fd) : sync_everything(); }

/* -- names */

static int open_file(int at, const char *name, int flags, mode_t mode)
{
    char path[PATH_MAX];
    struct stat before, now;
    if (!(flags & (O_CREAT | O_TRUNC)) || !locate(at, name, path))
        return syscall(SYS_openat, at, name, flags, mode);
    pthread_mutex_lock(&lock);
    int is_new = stat(path, &before) != 0;
    int failure = is_new ? step(NONE) : 0;
    int fd = failure ? fail(failure) : syscall(SYS_openat, at, name, flags, mode), error = errno;
    if (fd >= 0 && fstat(fd, &now) == 0) {
        if (is_new)
            emit(CREATE, now.st_ino, 0, NULL, 0, path, "");
        else if ((flags & O_TRUNC) && before.st_size > 0)
            emit(RESIZE, now.st_ino, 0, NULL, 0, "", "");
    }
    pthread_mutex_unlock(&lock);
    errno = error;
    return fd;
}

#define OPEN(at, name, flags)                                       \
    do {                                                            \
        mode_t mode = 0;                                            \
        if ((flags) & (O_CREAT | __O_TMPFILE)) {                    \
            va_list rest;                                           \
            va_start(rest, flags);                                  \
            mode = va_arg(rest, mode_t);                            \
            va_end(rest);                                           \
        }                                                           \
        return open_file(at, name, flags, mode);                    \
    } while (0)

int open(const char *name, int flags, ...) { OPEN(AT_FDCWD, name, flags); }
int open64(const char *name, int flags, ...) { OPEN(AT_FDCWD, name, flags); }
int openat(int at, const char *name, int flags, ...) { OPEN(at, name, flags); }
int openat64(int at, const char *name, int flags, ...) { OPEN(at, name, flags); }
int creat(const char *name, mode_t mode) { return open_file(AT_FDCWD, name, O_CREAT | O_WRONLY | O_TRUNC, mode); }
int creat64(const char *name, mode_t mode) { return creat(name, mode); }
int __open_2(const char *name, int flags) { return open_file(AT_FDCWD, name, flags, 0); }
int __open64_2(const char *name, int flags) { return open_file(AT_FDCWD, name, flags, 0); }
int __openat_2(int at, const char *name, int flags) { return open_file(at, name, flags, 0); }
int __openat64_2(int at, const char *name, int flags) { return open_file(at, name, flags, 0); }

int mkdirat(int at, const char *name, mode_t mode)
{
    char path[PATH_MAX];
    struct stat now;
    if (!locate(at, name, path))
        return syscall(SYS_mkdirat, at, name, mode);
    pthread_mutex_lock(&lock);
    if (stat(path, &now) != 0)
        step(NONE);
    int result = syscall(SYS_mkdirat, at, name, mode), error = errno;
    if (result == 0 && stat(path, &now) == 0)
        emit(MKDIR, now.st_ino, 0, NULL, 0, path, "");
    pthread_mutex_unlock(&lock);
    errno = error;
    return result;
}
int mkdir(const char *name, mode_t mode) { return mkdirat(AT_FDCWD, name, mode); }

static int change_name(enum kind kind, int at, const char *name, int other_at, const char *other_name, int flags)
{
    char path[PATH_MAX] = "", other[PATH_MAX] = "";
    int is_near = locate(at, name, path);
    if (other_name)
        is_near |= locate(other_at, other_name, other);
    pthread_mutex_lock(&lock);
    if (is_near)
        step(NONE);
    int result = kind == RENAME ? syscall(SYS_renameat2, at, name, other_at, other_name, flags)
                 : kind == LINK ? syscall(SYS_linkat, at, name, other_at, other_name, flags)
                                : syscall(SYS_unlinkat, at, name, flags);
    int error = errno;
    if (result == 0 && is_near)
        emit(kind, 0, 0, NULL, 0, path, other);
    pthread_mutex_unlock(&lock);
    errno = error;
    return result;
}

int rename(const char *name, const char *other) { return change_name(RENAME, AT_FDCWD, name, AT_FDCWD, other, 0); }
int renameat(int at, const char *name, int to, const char *other) { return change_name(RENAME, at, name, to, other, 0); }
int renameat2(int at, const char *name, int to, const char *other, unsigned flags)
{
    return change_name(RENAME, at, name, to, other, flags);
}
int link(const char *name, const char *other) { return change_name(LINK, AT_FDCWD, name, AT_FDCWD, other, 0); }
int linkat(int at, const char *name, int to, const char *other, int flags)
{
    return change_name(LINK, at, name, to, other, flags);
}
int unlink(const char *name) { return change_name(UNLINK, AT_FDCWD, name, 0, NULL, 0); }
int rmdir(const char *name) { return change_name(UNLINK, AT_FDCWD, name, 0, NULL, AT_REMOVEDIR); }
int unlinkat(int at, const char *name, int flags) { return change_name(UNLINK, at, name, 0, NULL, flags); }
int remove(const char *name)
{
    int result = unlink(name);
    return result != 0 && (errno == EISDIR || errno == EPERM) ? rmdir(name) : result;
}
