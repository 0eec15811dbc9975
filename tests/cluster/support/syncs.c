/* Preloaded into a node, this logs, delays or fails its syncs, as the files in SYNCS_DIR say. See syncs.rs. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static FILE *open_in(const char *directory, const char *name, const char *mode) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s", directory, name);
    return fopen(path, mode);
}

static int sync_with(long call, int descriptor) {
    const char *directory = getenv("SYNCS_DIR");
    const char *node = getenv("KEYVAL__NODE__NAME");
    char link[64], path[4096] = "", failing[4096] = "";
    unsigned milliseconds = 0;
    FILE *file;
    if (!directory) return (int)syscall(call, descriptor);
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (readlink(link, path, sizeof path - 1) < 0) return -1;
    if ((file = open_in(directory, "log", "a"))) {
        fprintf(file, "%s\n", path);
        fclose(file);
    }
    if (node && (file = open_in(directory, node, "r"))) {
        if (fscanf(file, "%u", &milliseconds) != 1) milliseconds = 0;
        fclose(file);
        usleep(milliseconds * 1000);
    }
    if ((file = open_in(directory, "failing", "r"))) {
        if (!fgets(failing, sizeof failing, file)) failing[0] = 0;
        fclose(file);
    }
    if (strcmp(path, failing) != 0) return (int)syscall(call, descriptor);
    errno = EIO;
    return -1;
}

int fsync(int descriptor) {
    return sync_with(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    return sync_with(SYS_fdatasync, descriptor);
}
