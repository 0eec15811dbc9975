/* Preloaded into a node, this delays each sync by the milliseconds in the file SLOW_SYNC_DIR/NODE_NAME. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(void) {
    const char *directory = getenv("SLOW_SYNC_DIR");
    const char *node = getenv("KEYVAL__NODE__NAME");
    char path[4096];
    if (!directory || !node) return;
    snprintf(path, sizeof path, "%s/%s", directory, node);
    FILE *file = fopen(path, "r");
    if (!file) return;
    unsigned milliseconds = 0;
    if (fscanf(file, "%u", &milliseconds) != 1) milliseconds = 0;
    fclose(file);
    usleep(milliseconds * 1000);
}

int fsync(int descriptor) {
    delay();
    return (int)syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    delay();
    return (int)syscall(SYS_fdatasync, descriptor);
}
