/*
 * A disk whose syncs are always slow, for processes under test. Preload it before other libraries that replace syncs, so
 * that data is not durable until the wait is over.
 *
 *   SLOW_SYNC_MICROSECONDS  how much longer each sync takes
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <unistd.h>

static useconds_t delay;
static int (*next_fsync)(int), (*next_fdatasync)(int);

__attribute__((constructor)) static void start(void) {
  const char *text = getenv("SLOW_SYNC_MICROSECONDS");
  delay = text ? atoi(text) : 0;
  next_fsync = dlsym(RTLD_NEXT, "fsync");
  next_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
}

int fsync(int fd) {
  usleep(delay);
  return next_fsync(fd);
}

int fdatasync(int fd) {
  usleep(delay);
  return next_fdatasync(fd);
}
