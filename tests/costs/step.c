// A library that is preloaded into every server. It counts system calls, and lets a scheduler
// (world.py) run one event loop at a time, under one virtual clock.
//
// A thread that would sleep in epoll_wait tells the scheduler its deadline instead, and waits for an
// order. The clock advances by a fixed time for each call, so every run forms the same batches.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <sched.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

// Declares `real`, the function that this library hides.
#define REAL(function)                 \
  static __typeof__(function) *real;   \
  if (!real) real = dlsym(RTLD_NEXT, #function)

#define THREAD_LOCAL static __thread __attribute__((tls_model("initial-exec")))

enum { MAX_THREADS = 1023, MAX_DESCRIPTORS = 4096, SECOND = 1000000000 };

// In the order of COUNTS in world.py. A signal is a write to another thread's eventfd.
enum Count { SENDS, READS, POLLS, SIGNALS, SLEEPS, WAKEUPS, BYTES, CLOCKS, FILE_WRITES };

enum Order { RUN = 'g', START_COUNTING = 's', ZERO_COUNTS = 'z', DUMP_COUNTS = 'd' };

struct Identity {
  int64_t process;
  int64_t thread;
  char name[32];
};

struct Thread {
  struct Identity identity;
  int64_t counts[10];
};

// The file STEP_COUNTS, which the scheduler and all servers map. Times are in nanoseconds.
static struct {
  int64_t now;
  int64_t wall_offset;
  int64_t thread_count;
  int64_t is_stepped;
  int64_t padding[12];
  struct Thread threads[MAX_THREADS];
} *shared;

THREAD_LOCAL struct Thread *this_thread;

// This thread's connection to the scheduler. Zero unless the thread runs an event loop.
THREAD_LOCAL int scheduler;

static void register_thread(void) {
  if (!shared) {
    int file = open(getenv("STEP_COUNTS"), O_RDWR);
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
  }
  this_thread = &shared->threads[__sync_fetch_and_add(&shared->thread_count, 1) % MAX_THREADS];
  this_thread->identity.process = getpid();
  this_thread->identity.thread = gettid();
  prctl(PR_GET_NAME, this_thread->identity.name);
}

static void count(enum Count what, int64_t amount, int64_t nanoseconds) {
  if (!this_thread) register_thread();
  this_thread->counts[what] += amount;
  if (scheduler) shared->now += nanoseconds;
}

static ssize_t count_write(enum Count what, ssize_t written) {
  count(what, 1, what == SENDS ? 6000 : 1000);
  if (written > 0 && what == SENDS) count(BYTES, written, 0);
  return written;
}

static enum { UNKNOWN, OTHER, SOCKET } descriptors[MAX_DESCRIPTORS];

// A write to a file blocks, so it counts as a sleep.
static enum Count kind_of_write(int descriptor, size_t length) {
  if (descriptor < 0 || descriptor >= MAX_DESCRIPTORS) return SIGNALS;
  if (descriptors[descriptor] == UNKNOWN) {
    int type;
    socklen_t size = sizeof type;
    long failed = syscall(SYS_getsockopt, descriptor, SOL_SOCKET, SO_TYPE, &type, &size);
    descriptors[descriptor] = failed ? OTHER : SOCKET;
  }
  if (descriptors[descriptor] == SOCKET) return SENDS;
  return length == sizeof(uint64_t) ? SIGNALS : SLEEPS;
}

int close(int descriptor) {
  if (descriptor >= 0 && descriptor < MAX_DESCRIPTORS) descriptors[descriptor] = UNKNOWN;
  return syscall(SYS_close, descriptor);
}

ssize_t write(int descriptor, const void *bytes, size_t length) {
  REAL(write);
  enum Count kind = kind_of_write(descriptor, length);
  return count_write(kind, real(descriptor, bytes, length));
}

ssize_t writev(int descriptor, const struct iovec *parts, int part_count) {
  REAL(writev);
  enum Count kind = kind_of_write(descriptor, 0);
  return count_write(kind, real(descriptor, parts, part_count));
}

// An event loop writes its ring to the page cache, which does not block.
ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
  REAL(pwrite64);
  if (scheduler) count(FILE_WRITES, 1, 2000);
  return real(descriptor, bytes, length, offset);
}

ssize_t send(int descriptor, const void *bytes, size_t length, int flags) {
  REAL(send);
  return count_write(SENDS, real(descriptor, bytes, length, flags));
}

ssize_t sendmsg(int descriptor, const struct msghdr *message, int flags) {
  REAL(sendmsg);
  return count_write(SENDS, real(descriptor, message, flags));
}

ssize_t read(int descriptor, void *bytes, size_t length) {
  REAL(read);
  count(READS, 1, 2000);
  return real(descriptor, bytes, length);
}

ssize_t recv(int descriptor, void *bytes, size_t length, int flags) {
  REAL(recv);
  count(READS, 1, 2000);
  return real(descriptor, bytes, length, flags);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *span, struct timespec *left) {
  REAL(clock_nanosleep);
  if (scheduler) count(SLEEPS, 1, 70000);
  if (scheduler && shared->is_stepped) return 0;
  return real(clock, flags, span, left);
}

int nanosleep(const struct timespec *span, struct timespec *left) {
  return clock_nanosleep(CLOCK_MONOTONIC, 0, span, left) ? -1 : 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  REAL(clock_gettime);
  count(CLOCKS, 1, 50);
  int is_cpu_time = clock == CLOCK_THREAD_CPUTIME_ID || clock == CLOCK_PROCESS_CPUTIME_ID || clock < 0;
  if (!shared->is_stepped || is_cpu_time) return real(clock, time);
  int64_t now = shared->now;
  if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) now += shared->wall_offset;
  time->tv_sec = now / SECOND;
  time->tv_nsec = now % SECOND;
  return 0;
}

// Valkey reads the processor's own clock if it finds its frequency in this file.
FILE *fopen64(const char *path, const char *mode) {
  REAL(fopen64);
  return strcmp(path, "/proc/cpuinfo") ? real(path, mode) : NULL;
}

FILE *fopen(const char *path, const char *mode) { return fopen64(path, mode); }

// The smallest ELF image in which rustix finds the two functions that it wants from the vDSO.
struct Vdso {
  Elf64_Ehdr header;
  Elf64_Phdr segments[2];
  Elf64_Dyn dynamic[4];
  Elf64_Sym symbols[3];
  uint32_t hash_table[6];
  char names[48];
};

static Elf64_Sym symbol(const struct Vdso *image, Elf64_Word name, void *function) {
  return (Elf64_Sym){
      .st_name = name,
      .st_info = ELF64_ST_INFO(STB_GLOBAL, STT_FUNC),
      .st_shndx = 1,
      .st_value = (char *)function - (const char *)image,
  };
}

// keyval reads the clock through the vDSO, so it gets one that leads to the function above.
unsigned long getauxval(unsigned long type) {
  REAL(getauxval);
  static struct Vdso *vdso;
  if (type != AT_SYSINFO_EHDR) return real(type);
  if (vdso) return (unsigned long)vdso;
  // A symbol is an offset from the image, which must therefore lie below all code.
  struct Vdso *image = mmap((void *)0x40000, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  *image = (struct Vdso){
      .header = {.e_phoff = offsetof(struct Vdso, segments), .e_phnum = 2},
      .segments = {
          {.p_type = PT_LOAD, .p_flags = PF_R | PF_X, .p_memsz = 1ul << 48},
          {.p_type = PT_DYNAMIC, .p_offset = offsetof(struct Vdso, dynamic), .p_memsz = sizeof image->dynamic},
      },
      .dynamic = {
          {DT_STRTAB, {offsetof(struct Vdso, names)}},
          {DT_SYMTAB, {offsetof(struct Vdso, symbols)}},
          {DT_HASH, {offsetof(struct Vdso, hash_table)}},
      },
      .symbols = {[1] = symbol(image, 1, clock_gettime), [2] = symbol(image, 22, getcpu)},
      // One bucket, whose chain has both symbols.
      .hash_table = {1, 3, 1, 0, 2, 0},
      .names = "\0__vdso_clock_gettime\0__vdso_getcpu",
  };
  vdso = image;
  return (unsigned long)vdso;
}

// Sends the scheduler this thread's identity, and its epoll descriptor to watch.
static void connect_to_scheduler(int epoll) {
  struct sockaddr_un address = {.sun_family = AF_UNIX};
  strncpy(address.sun_path, getenv("STEP_SOCKET"), sizeof address.sun_path - 1);
  int connection = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (connect(connection, (struct sockaddr *)&address, sizeof address)) _exit(1);

  _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof epoll)] = {0};
  struct iovec body = {&this_thread->identity, sizeof this_thread->identity};
  struct msghdr message = {.msg_iov = &body, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
  struct cmsghdr *header = CMSG_FIRSTHDR(&message);
  header->cmsg_len = CMSG_LEN(sizeof epoll);
  header->cmsg_level = SOL_SOCKET;
  header->cmsg_type = SCM_RIGHTS;
  memcpy(CMSG_DATA(header), &epoll, sizeof epoll);
  syscall(SYS_sendmsg, connection, &message, 0);
  scheduler = connection;
}

static enum Order wait_for_order(int64_t deadline) {
  char order;
  long received;
  syscall(SYS_write, scheduler, &deadline, sizeof deadline);
  do {
    received = syscall(SYS_read, scheduler, &order, 1);
  } while (received < 0);
  if (!received) _exit(1);
  return order;
}

int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout_ms) {
  REAL(epoll_wait);
  count(POLLS, 1, 1000);
  if (!shared->is_stepped) return real(epoll, events, capacity, timeout_ms);
  if (scheduler) {
    int ready = real(epoll, events, capacity, 0);
    if (ready || !timeout_ms) return ready;
  } else {
    connect_to_scheduler(epoll);
  }
  int64_t deadline = timeout_ms < 0 ? INT64_MAX : shared->now + timeout_ms * 1000000ll;
  for (;;) {
    switch (wait_for_order(deadline)) {
      case START_COUNTING:
        CALLGRIND_START_INSTRUMENTATION;
        break;
      case ZERO_COUNTS:
        CALLGRIND_ZERO_STATS;
        break;
      case DUMP_COUNTS:
        CALLGRIND_DUMP_STATS;
        break;
      case RUN: {
        int ready = real(epoll, events, capacity, 0);
        if (!ready && shared->now < deadline) break;
        count(WAKEUPS, 1, 0);
        return ready;
      }
    }
  }
}
