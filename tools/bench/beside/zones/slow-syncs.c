// slow-syncs [--writes] FILE PROGRAM [ARGUMENT]...
//
// Becomes the program, and delays each of its syncs by a millisecond for each byte that the file has at that time.
// While another process has locked the file (flock(2)), the syncs stall. With --writes, so do writes at a position.
// The kernel reports the syncs to a child process (seccomp_unotify(2)). LD_PRELOAD would not reach a static program.
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <string.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int listener, file;

static void *delay(void *unused) {
    static pthread_mutex_t receiving = PTHREAD_MUTEX_INITIALIZER;
    for (struct stat status;;) {
        struct seccomp_notif call = {0};
        // Without the lock, each sync would wake all threads.
        pthread_mutex_lock(&receiving);
        int is_gone = ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call);
        pthread_mutex_unlock(&receiving);
        if (is_gone) continue;
        if (fstat(file, &status)) err(1, "cannot read the size of the file");
        if (call.data.nr == SYS_fsync || call.data.nr == SYS_fdatasync) usleep(status.st_size * 1000);
        flock(file, LOCK_SH);
        flock(file, LOCK_UN);
        struct seccomp_notif_resp response = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
    }
    return unused;
}

int main(int count, char **words) {
    enum { CONCURRENT_SYNCS_MAX = 16 };
    int has_writes = count > 1 && !strcmp(words[1], "--writes");
    count -= has_writes, words += has_writes;
    if (count < 3) errx(2, "usage: slow-syncs [--writes] FILE PROGRAM [ARGUMENT]...");
    if ((file = open(words[1], O_RDONLY | O_CLOEXEC)) < 0) err(1, "cannot open %s", words[1]);
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 6, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 5, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwrite64, 3, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev2, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, has_writes ? SECCOMP_RET_USER_NOTIF : SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
    if (listener < 0) err(1, "cannot intercept syncs");
    pid_t program = getpid();
    if (fork()) {
        execv(words[2], words + 2);
        err(1, "cannot run %s", words[2]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != program) return 0;
    for (int thread = 0; thread < CONCURRENT_SYNCS_MAX; thread++) pthread_create(&(pthread_t){0}, NULL, delay, NULL);
    pause();
}
