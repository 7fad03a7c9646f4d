#define _GNU_SOURCE
#include "CLinux.h"
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <malloc.h>
#include <math.h>
#include <pthread.h>
#include <signal.h>
#include <sched.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <stdint.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

const int clinux_cap_net_admin = CAP_NET_ADMIN;

bool clinux_has_effective_capability(int capability) {
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3, .pid = 0};
    struct __user_cap_data_struct data[_LINUX_CAPABILITY_U32S_3];
    if (capability < 0 || capability >= 32 * _LINUX_CAPABILITY_U32S_3) return false;
    if (syscall(SYS_capget, &header, data) != 0) return false;
    return data[capability / 32].effective >> (capability % 32) & 1;
}

void clinux_share_heap(void) { mallopt(M_ARENA_MAX, 1); }

int clinux_eventfd(void) { return eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK); }

void clinux_eventfd_signal(int descriptor) { eventfd_write(descriptor, 1); }

int clinux_pipe(int ends[2]) { return pipe2(ends, O_CLOEXEC); }

int clinux_memory_file(void) { return memfd_create("felt", MFD_CLOEXEC); }

bool clinux_contains(const void *bytes, size_t length, const void *part, size_t part_length) {
    return memmem(bytes, length, part, part_length) != NULL;
}

int clinux_receive_messages(int descriptor, void *messages, unsigned int count) {
    return recvmmsg(descriptor, messages, count, MSG_WAITFORONE, NULL);
}

int clinux_watch_packets(unsigned short port) {
    // Offsets count from the network header.
    struct sock_filter program[] = {
        BPF_STMT(BPF_LD | BPF_H | BPF_ABS, SKF_AD_OFF + SKF_AD_PROTOCOL),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, ETH_P_ARP, 9, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, ETH_P_IP, 0, 9),
        BPF_STMT(BPF_LD | BPF_B | BPF_ABS, 9), // Protocol.
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, IPPROTO_TCP, 1, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, IPPROTO_UDP, 0, 6),
        BPF_STMT(BPF_LD | BPF_H | BPF_ABS, 6), // Fragment offset.
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, 0x1fff, 4, 0),
        BPF_STMT(BPF_LDX | BPF_B | BPF_MSH, 0), // The header's length.
        BPF_STMT(BPF_LD | BPF_H | BPF_IND, 2), // Destination port.
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, port, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, 0xffff),
        BPF_STMT(BPF_RET | BPF_K, 0),
    };
    struct sock_fprog filter = {.len = sizeof program / sizeof *program, .filter = program};
    // With protocol 0 it receives nothing until the filter is in place.
    int descriptor = socket(AF_PACKET, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (descriptor < 0) return -1;
    struct sockaddr_ll all = {.sll_family = AF_PACKET, .sll_protocol = htons(ETH_P_ALL)};
    if (setsockopt(descriptor, SOL_SOCKET, SO_ATTACH_FILTER, &filter, sizeof filter) == 0 &&
        bind(descriptor, (struct sockaddr *)&all, sizeof all) == 0) return descriptor;
    int code = errno;
    close(descriptor);
    errno = code;
    return -1;
}

ssize_t clinux_next_packet(
    int descriptor, void *buffer, size_t length, int *protocol, bool *is_outgoing, bool *is_ours) {
    struct sockaddr_ll source = {0};
    socklen_t size = sizeof source;
    ssize_t count = recvfrom(descriptor, buffer, length, MSG_DONTWAIT, (struct sockaddr *)&source, &size);
    *protocol = ntohs(source.sll_protocol);
    *is_outgoing = source.sll_pkttype == PACKET_OUTGOING;
    *is_ours = source.sll_pkttype == PACKET_HOST;
    return count;
}

int clinux_enter_network_namespace(int descriptor) { return setns(descriptor, CLONE_NEWNET); }

int clinux_unshare_network_namespace(void) { return unshare(CLONE_NEWNET); }

// Swift's static runtime refers to hypotf, which got a new symbol version in glibc 2.35. With this definition the
// programs also start on glibc 2.34 (RHEL 9). The squares of floats cannot overflow a double.
__attribute__((visibility("hidden"))) float hypotf(float x, float y) {
    return isinf(x) || isinf(y) ? INFINITY : (float)sqrt((double)x * x + (double)y * y);
}

int clinux_spawn_close_from(posix_spawn_file_actions_t *actions, int first) {
    return posix_spawn_file_actions_addclosefrom_np(actions, first);
}

struct spawn_request {
    pid_t *pid;
    const posix_spawn_file_actions_t *actions;
    const posix_spawnattr_t *attributes;
    char *const *arguments, *const *environment;
    const int *kept;
    int code;
};

static void *spawn_with_own_descriptors(void *context) {
    struct spawn_request *request = context;
    if (close_range(request->kept[2] + 1, ~0U, CLOSE_RANGE_UNSHARE) == 0) {
        for (int index = 0, first = 0; index < 3; first = request->kept[index++] + 1) {
            if (first < request->kept[index]) close_range(first, request->kept[index] - 1, 0);
        }
    }
    request->code = posix_spawnp(
        request->pid, request->arguments[0], request->actions, request->attributes, request->arguments,
        request->environment);
    return NULL;
}

// A child begins with copies of its parent's descriptors. If the parent ends before the child has closed them, its locks
// and ports outlive it. So the parent is a thread with a table of its own: a thread cannot outlive the process.
int clinux_spawn(
    pid_t *pid, const posix_spawn_file_actions_t *actions, const posix_spawnattr_t *attributes, char *const *arguments,
    char *const *environment, const int kept[3]) {
    struct spawn_request request = {pid, actions, attributes, arguments, environment, kept, 0};
    pthread_t thread;
    // The thread inherits this mask. A handler that ran there would find its descriptors closed, and lose the signal.
    sigset_t all, former;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &former);
    int code = pthread_create(&thread, NULL, spawn_with_own_descriptors, &request);
    pthread_sigmask(SIG_SETMASK, &former, NULL);
    if (code != 0) return code;
    pthread_join(thread, NULL);
    return request.code;
}
