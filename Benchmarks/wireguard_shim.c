// Makes an unchanged feltd use wireguard-go instead of the kernel's WireGuard. Load it with LD_PRELOAD.
//
// Generic netlink goes to the Unix socket that WIREGUARD_TRANSLATOR names (wireguard_netlink.py), and TUN devices are
// reported as WireGuard devices. The containers' packets cost no additional system call.
#include <linux/rtnetlink.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

static const struct sockaddr_nl kernel = {.nl_family = AF_NETLINK};

static int option_of(int descriptor, int name) {
    int value = -1;
    getsockopt(descriptor, SOL_SOCKET, name, &value, &(socklen_t){sizeof value});
    return value;
}

// A connected SOCK_SEQPACKET socket keeps the borders of messages, and ignores the address in sendto(2).
int socket(int domain, int type, int protocol) {
    const char *path = getenv("WIREGUARD_TRANSLATOR");
    bool is_generic = domain == AF_NETLINK && protocol == NETLINK_GENERIC;
    if (!is_generic || !path) return syscall(SYS_socket, domain, type, protocol);
    struct sockaddr_un translator = {.sun_family = AF_UNIX};
    snprintf(translator.sun_path, sizeof translator.sun_path, "%s", path);
    int descriptor = syscall(SYS_socket, AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
    if (descriptor < 0) return -1;
    if (connect(descriptor, (struct sockaddr *)&translator, sizeof translator) == 0) return descriptor;
    close(descriptor);
    return -1;
}

int bind(int descriptor, const struct sockaddr *address, socklen_t length) {
    if (address->sa_family == AF_NETLINK && option_of(descriptor, SO_DOMAIN) == AF_UNIX) return 0;
    return syscall(SYS_bind, descriptor, address, length);
}

// Whether the caller has room for exactly a netlink address.
static bool expects_netlink(const struct sockaddr *address, const socklen_t *length) {
    return address && *length == sizeof kernel;
}

static void hide_translator(struct sockaddr *address, socklen_t *length) {
    if (address->sa_family != AF_UNIX) return;
    memcpy(address, &kernel, sizeof kernel);
    *length = sizeof kernel;
}

int getsockname(int descriptor, struct sockaddr *address, socklen_t *length) {
    bool is_netlink = expects_netlink(address, length);
    int result = syscall(SYS_getsockname, descriptor, address, length);
    if (result == 0 && is_netlink) hide_translator(address, length);
    return result;
}

// Renames the kind in IFLA_LINKINFO. The longer name overwrites the TUN device's details, whose rest becomes padding.
static void rename_kind(struct rtattr *information) {
    static const char name[] = "wireguard";
    struct rtattr *kind = RTA_DATA(information);
    int rest = (int)RTA_PAYLOAD(information) - (int)RTA_SPACE(sizeof name);
    if (rest < (int)sizeof(struct rtattr) || kind->rta_type != IFLA_INFO_KIND || strcmp(RTA_DATA(kind), "tun")) return;
    kind->rta_len = RTA_LENGTH(sizeof name);
    memcpy(RTA_DATA(kind), name, sizeof name);
    struct rtattr *padding = (struct rtattr *)((char *)kind + RTA_SPACE(sizeof name));
    *padding = (struct rtattr){.rta_len = rest, .rta_type = IFLA_INFO_UNSPEC};
}

static void rename_tun_devices(struct nlmsghdr *message, int size) {
    for (; NLMSG_OK(message, size); message = NLMSG_NEXT(message, size)) {
        if (message->nlmsg_type != RTM_NEWLINK && message->nlmsg_type != RTM_DELLINK) continue;
        int left = IFLA_PAYLOAD(message);
        for (struct rtattr *field = IFLA_RTA(NLMSG_DATA(message)); RTA_OK(field, left); field = RTA_NEXT(field, left)) {
            if ((field->rta_type & NLA_TYPE_MASK) == IFLA_LINKINFO) rename_kind(field);
        }
    }
}

ssize_t recvfrom(int descriptor, void *buffer, size_t size, int flags, struct sockaddr *sender, socklen_t *length) {
    bool is_netlink = expects_netlink(sender, length);
    ssize_t count = syscall(SYS_recvfrom, descriptor, buffer, size, flags, sender, length);
    if (count < 0 || !is_netlink) return count;
    bool is_route = sender->sa_family == AF_NETLINK && option_of(descriptor, SO_PROTOCOL) == NETLINK_ROUTE;
    if (is_route && (size_t)count <= size) rename_tun_devices(buffer, count);
    hide_translator(sender, length);
    return count;
}
