// Linux calls that need _GNU_SOURCE. A module that is imported beside Swift's Glibc cannot define it, because fd_set
// would have two definitions. So the calls are compiled here and declared without it.
#pragma once
#include <spawn.h>
#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

/// Whether a capability (capabilities(7)) is in the calling thread's effective set.
bool clinux_has_effective_capability(int capability);
/// CAP_NET_ADMIN.
extern const int clinux_cap_net_admin;
/// mallopt(3): makes all threads allocate from one arena. Call it before the first thread is started.
void clinux_share_heap(void);
/// eventfd(2) with EFD_CLOEXEC and EFD_NONBLOCK. Returns the descriptor, or -1 with errno.
int clinux_eventfd(void);
/// eventfd_write(3) of 1.
void clinux_eventfd_signal(int descriptor);
/// pipe2(2) with O_CLOEXEC. Returns 0, or -1 with errno.
int clinux_pipe(int ends[2]);
/// memfd_create(2) with MFD_CLOEXEC. Returns the descriptor, or -1 with errno.
int clinux_memory_file(void);

/// Whether memmem(3) finds the part. Swift's generic search is far slower.
bool clinux_contains(const void *bytes, size_t length, const void *part, size_t part_length);

/// recvmmsg(2) with MSG_WAITFORONE: a blocking socket waits only for the first message. `messages` is an array of
/// struct mmsghdr. Returns the number of messages, or -1 with errno.
int clinux_receive_messages(int descriptor, void *messages, unsigned int count);

/// A packet socket (packet(7)) that receives ARP packets, and TCP and UDP to this port, on all interfaces. Needs
/// CAP_NET_RAW. Returns the descriptor, or -1 with errno.
int clinux_watch_packets(unsigned short port);
/// Receives one such packet, starting at the header of its protocol (ETH_P_IP or ETH_P_ARP). Never blocks. Returns the
/// packet's length, or -1 with errno.
ssize_t clinux_next_packet(int descriptor, void *buffer, size_t length, int *protocol, bool *is_outgoing, bool *is_ours);

/// setns(2) into a network namespace. Returns 0, or -1 with errno.
int clinux_enter_network_namespace(int descriptor);
/// unshare(2): moves the calling thread into a new network namespace. Returns 0, or -1 with errno.
int clinux_unshare_network_namespace(void);
/// posix_spawnp(3), but the child never holds a descriptor besides the three in `kept`, which must be sorted. Linux
/// before 5.9 cannot do that, and leaves the others to `actions`. Returns 0 or an error number.
int clinux_spawn(
    pid_t *pid, const posix_spawn_file_actions_t *actions, const posix_spawnattr_t *attributes, char *const *arguments,
    char *const *environment, const int kept[3]);
/// posix_spawn_file_actions_addclosefrom_np(3).
int clinux_spawn_close_from(posix_spawn_file_actions_t *actions, int first);
